"""Compares three Nethical nodes with OPA, Redis and replicated PostgreSQL, on the same conversations and rules.

Prints every round and the medians as JSON. Fails if an action gets a wrong verdict or none.
With --aged, it instead compares a cluster that has served many users with a new one.
docs/operations/benchmarks.md describes the method.

Requires Linux, and opa, redis-server and PostgreSQL's programs on the PATH. Run it on an idle machine.
"""

import argparse
import asyncio
import collections
import contextlib
import functools
import gc
import json
import math
import os
import pathlib
import re
import statistics
import sys
import time

import aged
import peers
import shop
from cluster import Client, eventually, resident_mib
from conversations import TENANTS
from load import closed_loop

PEERS = "OPA, Redis and PostgreSQL"


def cpu_s(pid):
    """Returns the user and system time of a process and its children, including those that have exited."""
    ticks = 0
    for path in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            fields = (path / "stat").read_text().rpartition(")")[2].split()
            if str(pid) in (path.name, fields[1]):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


async def measure(callers, pids, seconds, rate):
    before = {name: cpu_s(pid) for name, pid in pids.items()}
    generator_before = time.process_time()
    results = await closed_loop(callers, seconds, rate)
    generator_s = time.process_time() - generator_before
    if not results["decided"]:
        raise RuntimeError(f"no action was decided: {results}")
    if math.isfinite(rate) and results["decided_per_s"] < 0.95 * rate:
        raise RuntimeError(f"the rate was not reached; choose a lower one: {results}")

    cpu_us = {name: round(1e6 * (cpu_s(pid) - before[name]) / results["decided"]) for name, pid in pids.items()}
    for caller in callers:
        caller.close()
    return results | {
        "cpu_us": sum(cpu_us.values()),
        "cpu_us_by_server": cpu_us,
        "generator_cpu_us": round(1e6 * generator_s / results["decided"]),
    }


def cache_lookups(cluster):
    lookups = collections.Counter()
    for node in shop.NODES:
        with Client(node, cluster.token()) as client:
            page = client.request("GET", "/metrics").decode()
        for result, count in re.findall(r'(?m)^nethical_policy_cache_lookups_total\{.*result="(\w+)".* (\d+)$', page):
            lookups[result] += int(count)
    return lookups


async def watch_snapshots(cluster, sizes):
    """Records the size of each snapshot file that a replica writes from now on."""
    begun_ns = time.time_ns()
    directories = [path.with_name("snap") for path in cluster.data.rglob("wal")]
    while True:
        await asyncio.sleep(0.5)
        for path in (path for directory in directories for path in directory.glob("*.snap")):
            with contextlib.suppress(FileNotFoundError):
                status = path.stat()
                if status.st_mtime_ns > begun_ns:
                    sizes[path, status.st_mtime_ns] = status.st_size


async def measure_nethical(binary, tenants, seconds, rate, earlier_users=None):
    """If `earlier_users` is a number, each user has a budget, and that many are served before the measurement."""
    with shop.started(binary) as (cluster, keys):
        if earlier_users is not None:
            aged.set_user_budgets(cluster)
        if earlier_users:
            await aged.age(cluster, keys, earlier_users)
        callers = [shop.Caller(keys, tenant, number) for number, tenant in enumerate(tenants)]
        await closed_loop(callers, seconds / 10)

        records = cluster.records()
        lookups = cache_lookups(cluster)
        snapshots = {}
        watcher = asyncio.create_task(watch_snapshots(cluster, snapshots))
        results = await measure(callers, {f"node-{node}": cluster.pid(node) for node in shop.NODES}, seconds, rate)
        watcher.cancel()

        check_records(lambda: cluster.records() - records, results)
        lookups = cache_lookups(cluster) - lookups
        return results | {
            "peak_rss_mib": max(resident_mib(cluster.pid(node))[1] for node in shop.NODES),
            "table_fill_percent": aged.fill_percent(cluster),
            "snapshots": len(snapshots),
            "snapshots_mib": sum(snapshots.values()) >> 20,
            "policy_cache_hit_percent": round(100 * lookups["hit"] / lookups.total(), 1),
        }


async def measure_peers(tenants, seconds, rate):
    with peers.started(len(tenants)) as pids:
        callers = [peers.Caller(tenant) for tenant in tenants]
        records = (await closed_loop(callers, seconds / 10))["decided"]
        results = await measure(callers, pids, seconds, rate)
        check_records(lambda: int(peers.sql("SELECT count(*) FROM audit")) - records, results)
        return results


def check_records(count, results):
    eventually(lambda: count() >= results["decided"], "some decisions have no record")


def medians(rounds):
    names = [name for name, value in rounds[0].items() if not isinstance(value, dict)]
    return {name: statistics.median(one[name] for one in rounds) for name in names}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", metavar="BINARY")
    parser.add_argument("--seconds", type=float, default=60, help="duration of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--connections", type=int, default=64, help="number of concurrent conversations")
    parser.add_argument("--rate", type=float, default=math.inf, help="actions per second; the default is no limit")
    parser.add_argument("--no-peers", action="store_true", help="measure only Nethical")
    parser.add_argument("--aged", type=int, metavar="USERS", help="compare with a cluster that has served USERS users")
    options = parser.parse_args()
    # The pauses of the cycle collector would be measured as latency.
    gc.disable()

    tenants = [TENANTS[number % len(TENANTS)] for number in range(options.connections)]
    systems = {binary: functools.partial(measure_nethical, binary) for binary in options.binaries}
    if options.aged:
        systems = {
            f"{binary}, {age}": functools.partial(measure_nethical, binary, earlier_users=users)
            for binary in options.binaries
            for age, users in [("new", 0), ("aged", options.aged)]
        }
    elif not options.no_peers:
        systems = {PEERS: measure_peers} | systems

    rounds = {name: [] for name in systems}
    for _ in range(options.rounds):
        for name, system in systems.items():
            # Flush the previous system's files, so that they are not written during this measurement.
            os.sync()
            results = asyncio.run(system(tenants, options.seconds, options.rate))
            rounds[name].append(results)
            if PEERS in rounds:
                results["cpu_ratio"] = round(rounds[PEERS][-1]["cpu_us"] / results["cpu_us"], 2)
            print(name, results, file=sys.stderr)

    print(json.dumps({"rounds": rounds, "medians": {name: medians(rounds[name]) for name in rounds}}, indent=2))
    if any(one["failed"] for results in rounds.values() for one in results):
        sys.exit("some actions got a wrong verdict or none")
    # A larger state is written less often, so a round of an aged cluster may include no snapshot.
    if not options.aged and any(one.get("snapshots") == 0 for results in rounds.values() for one in results):
        sys.exit("a round was too short to include a snapshot; increase --seconds")


if __name__ == "__main__":
    main()
