"""Sends records through one node with a backup and storage tiers, and measures the node at several sizes.

At each size, the script waits until the old segments are cold, and prints one line of JSON. It has the times for a
restart, a query and a proof, and the memory and disk usage. The script needs Linux, wrk and about
42 GB of disk space for 100 million records. It stops early if the disk would fill up.

The restarts are graceful, the page cache is not dropped, and the object store is a local directory.

Usage: storage.py BINARY [MILLIONS...]

The default sizes are 1, 10 and 100 million records.
"""

import json
import random
import shutil
import statistics
import subprocess
import sys
import time

from cluster import ROOT, Client, Cluster, resident_mib

TENANT = "bench"
AGENTS = 10_000
BATCH = 250
#: The disk space per record in the cold tier, and for the records that have not reached it yet, in bytes.
RECORD_BYTES = 340
RESERVE_BYTES = 8 * 10**9
#: The load pauses while more than this many segments wait for the cold tier. Each takes up to 80 MB, including its backup.
BACKLOG_MAX = 60
#: The time limit for each wait until segments have moved to the cold tier, in seconds.
TIERING_S = 1_800
SAMPLES = 15
RESTARTS = 3
PAGES_MAX = 20


def action(rng):
    """Returns a very small action, so that 100 million records fit on a small disk."""
    sender = {"tenant": TENANT, "agent_id": f"agent-{rng.randrange(AGENTS)}"}
    return sender | {"kind": "tool_call", "name": "find_crate", "args": {"crate": rng.randrange(10**6)}}


def logs(client):
    """Returns the number of records in each partition."""
    partitions = json.loads(client.request("GET", "/v1/status"))["partitions"]
    return {partition["id"]: partition["leaves"] for partition in partitions if partition["id"] != 1}


def segments_by_tier(cluster):
    """Returns the number of closed segments in each tier."""
    tiers = json.loads(cluster.cli("audit", "storage", "-o", "json"))["tiers"]
    return {tier["tier"]: tier["segments"] for tier in tiers}


def wait_for_tiers(cluster, client, rng, backlog_max):
    """Returns the segments in each tier once at most `backlog_max` closed segments are not cold."""
    deadline = time.monotonic() + TIERING_S
    while (segments := segments_by_tier(cluster))["hot"] + segments["warm"] > backlog_max:
        if time.monotonic() > deadline:
            sys.exit(f"the segments did not become cold: {segments}")
        # A partition measures the age of its segments by the time of its newest record.
        client.request("POST", "/v1/decisions:batch", {"actions": [action(rng) for _ in range(20)]})
        time.sleep(5)
    return segments


def fill(cluster, client, records, rng):
    """Sends batches until the logs have `records` records. Returns the rate and the highest memory usage.

    The rate includes the pauses for tiering.
    """
    bodies = cluster.path / "bodies"
    batches = [json.dumps({"actions": [action(rng) for _ in range(BATCH)]}) for _ in range(400)]
    bodies.write_text(
        "".join(batch.replace("find_crate", 'find_crate", "session": "NONCE', 1) + "\n" for batch in batches)
    )

    begun = time.monotonic()
    before = sum(logs(client).values())
    while (stored := sum(logs(client).values())) < records:
        if shutil.disk_usage(cluster.path).free < RESERVE_BYTES / 4:
            sys.exit(f"the disk is nearly full after {stored} records")
        wait_for_tiers(cluster, client, rng, BACKLOG_MAX)
        command = ["wrk", "-t1", "-c8", "-d5s", "--timeout=30s", "-s", ROOT / "tests/bench/wrk.lua"]
        output = subprocess.check_output([*command, f"{cluster.url(1)}/v1/decisions:batch", "--", bodies], text=True)
        if "failed=0 " not in output:
            sys.exit(f"requests failed after {stored} records:\n{output}")
    _, peak_mib = resident_mib(cluster.pid(1))
    return {"records": stored, "per_s": round((stored - before) / (time.monotonic() - begun)), "peak_mib": peak_mib}


def read_first_record(client, path):
    """Requests pages until one has a record.

    A page of a query can be empty, because its work is limited, or because a download from the cold tier timed out.
    """
    response = client.request("GET", path)
    for _ in range(PAGES_MAX):
        if b'"leaf' in response:
            return
        page = json.loads(response)
        if not (page["more"] or page.get("missing_partitions")):
            break
        response = client.request("GET", f"{path}&cursor={page['cursor']}")
    sys.exit(f"{path} returned no record: {response}")


def median_ms(client, paths):
    def elapsed_ms(path):
        begun = time.monotonic()
        read_first_record(client, path)
        return 1_000 * (time.monotonic() - begun)

    return round(statistics.median(map(elapsed_ms, paths)), 1)


def measure_reads(client, rng):
    sizes = list(logs(client).items())
    picks = [rng.choice(sizes) for _ in range(SAMPLES)]
    old = [f"/v1/audit/receipts/{partition}.1.{rng.randrange(size // 2)}" for partition, size in picks]
    new = [f"/v1/audit/receipts/{partition}.1.{size - 1 - rng.randrange(10)}" for partition, size in picks]
    queries = [f"/v1/audit/entries?tenant={TENANT}&agent=agent-{rng.randrange(AGENTS)}&limit=5" for _ in picks]
    return {
        "old_proof_ms": median_ms(client, old),
        "new_proof_ms": median_ms(client, new),
        "old_query_ms": median_ms(client, [f"{query}&order=asc" for query in queries]),
        "new_query_ms": median_ms(client, queries),
    }


def gigabytes(path):
    return round(sum(file.stat().st_size for file in path.rglob("*") if file.is_file()) / 10**9, 2)


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    sizes = [int(float(millions) * 10**6) for millions in sys.argv[2:] or [1, 10, 100]]
    rng = random.Random(1)
    with Cluster(sys.argv[1], nodes=1) as cluster:
        needed = max(sizes) * RECORD_BYTES + RESERVE_BYTES
        if shutil.disk_usage(cluster.path).free < needed:
            sys.exit(f"{cluster.path} needs {needed / 10**9:.0f} GB of free space; set TMPDIR to use another disk")
        backup = cluster.path / "backup"
        backup.mkdir()
        settings = [f"backup.url=file://{backup}", "audit.warm_after_s=1", "audit.cold_after_s=2"]
        options = [f"--set={setting}" for setting in settings]

        for size in sizes:
            with cluster.started(*options), Client(1, cluster.token()) as client:
                cluster.cli("tenant", "put", TENANT)
                result = fill(cluster, client, size, rng)
                result["segments"] = wait_for_tiers(cluster, client, rng, 0)

            restarts = []
            for restart in range(RESTARTS):
                begun = time.monotonic()
                with cluster.started(*options), Client(1, cluster.token()) as client:
                    client.request("POST", "/v1/decisions", action(rng))
                    restarts.append(round(time.monotonic() - begun, 2))
                    if restart == 0:
                        result["restarted_mib"], _ = resident_mib(cluster.pid(1))
                        result |= measure_reads(client, rng)
            disk = {"node_gb": gigabytes(cluster.data), "backup_gb": gigabytes(backup)}
            print(json.dumps(result | {"restart_s": restarts} | disk), flush=True)


if __name__ == "__main__":
    main()
