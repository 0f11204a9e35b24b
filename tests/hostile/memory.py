#!/usr/bin/env python3
"""Measures a node's peak memory usage for a single request of each shape in shapes.py.

    tests/hostile/memory.py target/release/nethical [PART_OF_A_NAME]

A request should use at most 16 times its own size plus 1 MB. A request that needs more must be
charged to a bounded per-tenant pool, and must stay within the allowance defined in this file.
"""

import http.client
import os
import re
import socket
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from cluster import HOST, TIMEOUT_S, Cluster
from shapes import SHAPES

MB = 2**20
# Additional allowance per action in a batch. It matches what admission control charges.
ACTION_BYTES = 8 * 1024
# Additional allowance for a bulk read, which fetches one page from every partition.
READ_BYTES = 64 * MB
PORT = 23_200


def resident(pid, field):
    return int(re.search(rf"{field}:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) * 1024


def peak(cluster, request):
    """Sends a request. Returns the largest memory increase on any node, and the HTTP status."""
    with socket.create_connection((HOST, cluster.http_ports[0]), TIMEOUT_S) as server:
        time.sleep(0.2)
        for pid in cluster.pids:
            Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = [resident(pid, "VmRSS") for pid in cluster.pids]
        server.sendall(request)
        answer = http.client.HTTPResponse(server)
        answer.begin()
        answer.read()
    return max(resident(pid, "VmHWM") - was for pid, was in zip(cluster.pids, before)), answer.status


def pooled(shape):
    if shape.role == "auditor":
        return READ_BYTES
    items = shape.body.get("evaluations", []) if isinstance(shape.body, dict) else shape.body or []
    return ACTION_BYTES * min(len(items), 1_000)


def main(binary, wanted=""):
    # Make the allocator release freed memory, which the next request would otherwise reuse.
    for option, value in {"PURGE_DELAY": 0, "DISALLOW_ARENA_ALLOC": 1, "PAGE_FULL_RETAIN": 0}.items():
        os.environ[f"MIMALLOC_{option}"] = str(value)
    is_over = False
    with tempfile.TemporaryDirectory() as data, closing(Cluster(binary, Path(data), PORT)) as cluster:
        cluster.wait_until_ready()
        for number, (name, shape) in enumerate(item for item in SHAPES.items() if wanted in item[0]):
            # Use a new tenant, because an earlier request may have caused agents to be quarantined.
            request = shape.request(cluster.create_tenant(f"t{number}", shape.role))
            _, *runs = [peak(cluster, request) for _ in range(4)]
            taken, goal = max(taken for taken, _ in runs), 16 * len(request) + MB
            verdict = "" if taken <= goal else "pooled" if taken <= goal + pooled(shape) else "OVER"
            is_over |= verdict == "OVER"
            sizes = f"{len(request) / 1024:5.0f} KB used {taken / MB:5.1f} MB of {goal / MB:4.1f}"
            print(f"{name:32} {runs[-1][1]} {sizes} {verdict}", flush=True)
    sys.exit(is_over)


if __name__ == "__main__":
    main(*sys.argv[1:])
