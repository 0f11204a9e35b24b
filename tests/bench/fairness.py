"""Checks that no action is rejected below capacity, and that a flood does not harm a small tenant.

Each case measures the capacity of a new cluster with one tenant. That tenant then offers a multiple of the capacity,
beside a small tenant. Prints one line of JSON per case, and exits with 1 if a target is missed.
docs/operations/benchmarks.md describes the method.

Requires Linux. Run it on an idle machine.
"""

import argparse
import asyncio
import concurrent.futures
import functools
import gc
import json
import resource
import sys
from typing import NamedTuple

import shop
from cluster import resident_mib
from conversations import TENANTS
from load import closed_loop, open_loop

SMALL_TENANT_PER_S = 20
P99_MS_MAX = 200
MEMORY_MIB_MAX = 1_024


class Case(NamedTuple):
    """The large tenant's requests, the connections that measure the capacity, and the multiple that it offers."""

    caller: type
    connections: int
    load: float


CASES = {
    "conversations": Case(shop.Caller, 64, 0.8),
    "batches": Case(shop.BatchCaller, 12, 0.8),
    "flood": Case(shop.BatchCaller, 12, 3),
}


async def measure_capacity(callers, seconds):
    await closed_loop(callers, seconds / 5)
    results = await closed_loop(callers, seconds)
    for caller in callers:
        caller.close()
    return results["decided_per_s"]


def offer(new_caller, actions_per_s, seconds):
    gc.disable()
    return asyncio.run(open_loop(new_caller, actions_per_s, seconds))


def measure(binary, case, seconds):
    # The small tenant has its own process, so that its latency excludes the work of generating the flood.
    with shop.started(binary) as (cluster, keys), concurrent.futures.ProcessPoolExecutor(1) as process:
        new_caller = functools.partial(case.caller, keys, TENANTS[0])
        callers = [new_caller(number) for number in range(case.connections)]
        capacity = asyncio.run(measure_capacity(callers, seconds / 2))

        neighbour = process.submit(offer, functools.partial(shop.Caller, keys, TENANTS[1]), SMALL_TENANT_PER_S, seconds)
        large = offer(new_caller, case.load * capacity, seconds)
        small = neighbour.result()
        memory_mib = max(resident_mib(cluster.pid(node))[1] for node in shop.NODES)

    targets = {
        "the load is offered": large["offered_per_s"] >= 0.95 * case.load * capacity,
        "the small tenant has no failure": not small["failed"] and not small["not_sent"],
        f"each node stays below {MEMORY_MIB_MAX} MiB": memory_mib < MEMORY_MIB_MAX,
    }
    if case.load < 1:
        targets["the large tenant has no failure"] = not large["failed"]
        targets["every action is sent"] = not large["not_sent"]
    else:
        targets[f"the small tenant's p99 is below {P99_MS_MAX} ms"] = small["p99_ms"] < P99_MS_MAX
        targets["excess load gets `overloaded` and a retry time"] = set(large["failed"]) == {"overloaded"}
        targets["the large tenant keeps half of the capacity"] = large["decided_per_s"] >= capacity / 2
    missed = [target for target, is_met in targets.items() if not is_met]
    return {"capacity_per_s": capacity, "large": large, "small": small, "peak_rss_mib": memory_mib, "missed": missed}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", metavar="BINARY")
    parser.add_argument("--seconds", type=float, default=30, help="duration of the load at a fixed rate")
    parser.add_argument("--case", action="append", choices=CASES, help="run only this case; may be repeated")
    options = parser.parse_args()
    # A flood needs thousands of connections.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    has_missed = False
    for name in options.case or CASES:
        for binary in options.binaries:
            results = measure(binary, CASES[name], options.seconds)
            print(json.dumps({"case": name, "binary": binary} | results), flush=True)
            has_missed |= bool(results["missed"])
    sys.exit(int(has_missed))


if __name__ == "__main__":
    main()
