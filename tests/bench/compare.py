"""Compares Nethical with etcd, and prints every round and the medians as JSON, in actions per second.

Each system keeps three copies of every action, and syncs two of them before it responds. The systems run
in turn, each alone with its load generator. docs/operations/benchmarks.md describes the cases.

Usage: compare.py BINARY [ROUNDS]

Requires wrk, h2load, etcd and etcdctl. Run it on an idle machine.
"""

import contextlib
import json
import os
import pathlib
import random
import re
import statistics
import sys
import tempfile
from typing import NamedTuple

from cluster import Cluster, eventually, run, running
from conversations import call
from workload import script

SECONDS = 4
AGENTS = 1000
TENANT = "bench"


def mixed_call(rng):
    path, body, _ = call(rng)
    return path, body | {"context": {"locale": "en-GB", "step": rng.randrange(50)}}


class Case(NamedTuple):
    """A measurement of throughput, in actions per second."""

    name: str
    connections: int
    batch: int = 1
    request: object = mixed_call

    def record(self):
        """Returns the text that etcd stores for one action."""
        return json.dumps(self.request(random.Random(1))[1])


# Batches come last, because they leave many revisions in etcd, which is not compacted.
WARM_UP = Case("warm-up", 64)
CASES = [
    Case("1 connection", 1),
    Case("64 connections", 64),
    Case("20 KB files", 16, request=script),
    Case("batches of 64", 16, batch=64),
]


def measure(throughput):
    throughput(WARM_UP)
    return {case.name: round(throughput(case)) for case in CASES}


def nethical(binary, is_secure):
    def action(rng, case):
        body = case.request(rng)[1]
        return body | {"tenant": TENANT, "agent_id": f"agent-{rng.randrange(AGENTS)}", "session": "s"}

    def throughput(case):
        rng = random.Random(1)
        with open(cluster.path / "bodies", "w") as file:
            for _ in range(2 * AGENTS // case.batch):
                actions = [action(rng, case) for _ in range(case.batch)]
                arguments = actions[0]["args"]
                arguments["content" if "content" in arguments else "text"] += "\n# NONCE"
                print(json.dumps({"actions": actions} if case.batch > 1 else actions[0]), file=file)
        url = cluster.url(1) + ("/v1/decisions:batch" if case.batch > 1 else "/v1/decisions")
        header = ["--header", f"authorization: Bearer {key}"] if is_secure else []
        lua = pathlib.Path(__file__).with_name("wrk.lua")
        options = ["-t1", f"-c{case.connections}", f"-d{SECONDS}", "--timeout", "10", "--script", lua, *header]

        # The response to a batch has status 200 even if some of its actions failed, so also count the records.
        before = cluster.records()
        output = run("wrk", *options, url, "--", cluster.path / "bodies")
        failed, per_s = re.search(r"failed=(\d+) per_s=(\S+)", output).groups()
        answered = int(re.search(r"(\d+) requests in", output)[1]) * case.batch
        if int(failed) or cluster.records() - before < answered:
            raise RuntimeError(f"requests failed: {output}")
        return float(per_s) * case.batch

    with Cluster(binary, nodes=3, has_tls=is_secure) as cluster, cluster.started():
        cluster.cli("tenant", "put", TENANT)
        cluster.cli("limit", "set", TENANT, "pace", "--rate", "1000000", "--period", "1", "--key", "agent")
        key = cluster.cli("key", "create", "bench", "--role", "gateway", "--tenant", TENANT).split()[0]
        return measure(throughput)


def protobuf_field(number, content):
    """Encodes a length-delimited field of a Protocol Buffers message."""
    length = len(content)
    digits = [length >> shift & 127 for shift in range(0, max(length.bit_length(), 1), 7)]
    return bytes([number << 3 | 2, *(digit | 128 for digit in digits[:-1]), digits[-1]]) + content


def etcd(directory):
    def throughput(case):
        """Sends one put per action. Only a batch is a transaction, which costs etcd more."""
        puts = [
            protobuf_field(1, b"audit/%d" % number) + protobuf_field(2, case.record().encode())
            for number in range(case.batch)
        ]
        transaction = b"".join(protobuf_field(2, protobuf_field(2, put)) for put in puts)
        method, message = ("Txn", transaction) if case.batch > 1 else ("Put", puts[0])
        (directory / "body").write_bytes(b"\0" + len(message).to_bytes(4, "big") + message)
        log = directory / "latencies"
        log.unlink(missing_ok=True)

        # gRPC reports errors in trailers, which h2load ignores, so also count the revisions.
        before = leader()["Status"]["header"]["revision"]
        files = ["--data", directory / "body", "--log-file", log, "--header", "content-type: application/grpc"]
        run(
            "h2load",
            f"-c{case.connections}",
            f"-D{SECONDS}",
            *files,
            f"{leader()['Endpoint']}/etcdserverpb.KV/{method}",
        )
        answered = len(log.read_text().splitlines())
        if leader()["Status"]["header"]["revision"] - before < answered:
            raise RuntimeError("puts failed")
        return answered * case.batch / SECONDS

    def leader():
        members = json.loads(run("etcdctl", "--endpoints", ",".join(clients), "endpoint", "status", "-w", "json"))
        return next(
            (one for one in members if one["Status"].get("leader") == one["Status"]["header"]["member_id"]), None
        )

    clients = [f"http://127.0.0.1:{18410 + number}" for number in range(3)]
    peers = [f"http://127.0.0.1:{18420 + number}" for number in range(3)]
    members = ",".join(f"m{number}={peer}" for number, peer in enumerate(peers))
    with contextlib.ExitStack() as servers:
        for number, (client, peer) in enumerate(zip(clients, peers)):
            command = [
                "etcd",
                "--name",
                f"m{number}",
                "--data-dir",
                directory / f"m{number}",
                "--initial-cluster",
                members,
            ]
            command += ["--listen-client-urls", client, "--advertise-client-urls", client]
            command += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            servers.enter_context(running(command, directory / "log"))
        eventually(leader)
        return measure(throughput)


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    binary = sys.argv[1]
    systems = {
        "Nethical": lambda _: nethical(binary, is_secure=False),
        "Nethical with TLS and an API key": lambda _: nethical(binary, is_secure=True),
        "etcd": etcd,
    }
    results = {name: [] for name in systems}
    for _ in range(int(sys.argv[2]) if len(sys.argv) == 3 else 5):
        for name, system in systems.items():
            # Flush the previous system's files, so that they are not written during this measurement.
            os.sync()
            with tempfile.TemporaryDirectory() as directory:
                results[name].append(system(pathlib.Path(directory)))
            print(name, results[name][-1], file=sys.stderr)

    medians = {}
    for name, rounds in results.items():
        medians[name] = {case.name: statistics.median(one[case.name] for one in rounds) for case in CASES}
    print(json.dumps({"rounds": results, "medians": medians}, indent=2))


if __name__ == "__main__":
    main()
