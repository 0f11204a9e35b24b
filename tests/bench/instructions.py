"""Counts the instructions that a node executes per request, and compares two builds.

Each build runs as a single node under Callgrind, and gets the same requests one at a time. The count covers
the whole path from the HTTP listener to the audit log, except for the kernel. Unlike a time, it hardly
depends on what else the machine is doing.

Usage: instructions.py BINARY [BASELINE_BINARY]

Exits with 1 if BINARY needs at least 5 % more instructions than BASELINE_BINARY in any case. Requires Valgrind.
"""

import random
import re
import subprocess
import sys
import time

from cluster import Client, Cluster, running
from workload import result, script, shell_command, small_action

TENANT = "bench"
REGRESSION = 1.05

# The name of each case, its request, and the number of requests that are measured.
CASES = [
    ("small action", small_action, 400),
    ("shell command", shell_command, 400),
    ("20 KB script", script, 60),
    ("50 KB result", result, 60),
]


def executed(pid, directory):
    """Returns the number of instructions since the previous call."""
    subprocess.run(["callgrind_control", "--dump", str(pid)], check=True, capture_output=True)
    [dump] = directory.glob("counts.*")
    count = re.search(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[1]
    dump.unlink()
    return int(count)


def measure(binary):
    """Returns the instructions per request of each case."""
    with Cluster(binary, nodes=1) as cluster:
        with cluster.started():
            cluster.cli("tenant", "put", TENANT)
            cluster.cli("limit", "set", TENANT, "pace", "--rate", "100000", "--period", "1", "--key", "agent")

        valgrind = ["valgrind", "--tool=callgrind", "--fair-sched=yes", f"--callgrind-out-file={cluster.path}/counts"]
        command = [*valgrind, cluster.binary, "node", "--config", cluster.data / "node-1/config.toml"]
        with running(command, cluster.log) as node:
            cluster.wait_until_ready(node)
            return {name: measure_case(cluster, node.pid, request, count) for name, request, count in CASES}


def measure_case(cluster, pid, request, count):
    rng = random.Random(1)
    requests = [request(rng) for _ in range(20 + count)]

    def send(requests):
        with Client(1) as client:
            for number, (path, body) in enumerate(requests):
                client.request("POST", path, body | {"tenant": TENANT, "agent_id": f"a{number % 10}", "session": "s"})

    # The first requests start the actors and fill the caches.
    send(requests[:20])
    executed(pid, cluster.path)
    begun = time.monotonic()
    send(requests[20:])
    elapsed_s = time.monotonic() - begun
    busy = executed(pid, cluster.path)

    # Timers run in proportion to the elapsed time, so subtract what an idle node executes in the same time.
    time.sleep(elapsed_s)
    return (busy - executed(pid, cluster.path)) // count


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    counts = measure(sys.argv[1])
    baseline = measure(sys.argv[2]) if len(sys.argv) == 3 else {}
    for name, count in counts.items():
        change = f"{baseline[name]:14,} {count / baseline[name] - 1:+7.1%}" if baseline else ""
        print(f"{name:14} {count:14,} {change}")

    regressions = [name for name in baseline if counts[name] >= baseline[name] * REGRESSION]
    if regressions:
        sys.exit(f"slower than the baseline: {', '.join(regressions)}")


if __name__ == "__main__":
    main()
