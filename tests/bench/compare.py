"""Compares Nethical with etcd and PostgreSQL, and prints the results of every round as JSON.

Each system keeps three copies of every action, and syncs two of them before it responds. The systems run
in turn, each alone with its load generator. docs/operations/benchmarks.md describes the cases.

Usage: compare.py BINARY [ROUNDS]

Requires wrk, h2load, etcd, etcdctl and PostgreSQL, with initdb on the PATH. Run it on an idle machine.
"""

import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from typing import NamedTuple

from cluster import Cluster, running
from workload import script, small_action

SECONDS = 4
AGENTS = 1000
TENANT = "bench"
# The case that measures the median latency, in milliseconds, and its rate.
LATENCY = "p50 at 1,000/s"
RATE = 1000


class Case(NamedTuple):
    """A measurement of throughput, in actions per second."""

    name: str
    connections: int
    batch: int = 1
    request: object = small_action

    def record(self):
        """Returns the text that the other systems store for one action."""
        return json.dumps(self.request(random.Random(1))[1])


WARM_UP = Case("warm-up", 8, batch=16)
CASES = [
    Case("1 connection", 1),
    Case("64 connections", 64),
    Case("20 KB files", 16, request=script),
    Case("batches of 64", 16, batch=64),
]


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]} exited with {done.returncode}: {done.stdout[-500:]} {done.stderr[-500:]}")
    return done.stdout


def eventually(attempt):
    """Repeats a function until it returns a true value without failing, for at most 30 seconds."""
    for _ in range(150):
        with contextlib.suppress(RuntimeError):
            if result := attempt():
                return result
        time.sleep(0.2)
    raise RuntimeError("a server did not start")


def measure(throughput, latency=None):
    throughput(WARM_UP)
    return ({LATENCY: latency()} if latency else {}) | {case.name: round(throughput(case)) for case in CASES}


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
                arguments["content" if "content" in arguments else "note"] += "\n# NONCE"
                print(json.dumps({"actions": actions} if case.batch > 1 else actions[0]), file=file)
        url = cluster.url(1) + ("/v1/decisions:batch" if case.batch > 1 else "/v1/decisions")
        header = ["--header", f"authorization: Bearer {key}"] if is_secure else []
        lua = pathlib.Path(__file__).with_name("wrk.lua")
        options = ["-t1", f"-c{case.connections}", f"-d{SECONDS}", "--timeout", "10", "--script", lua, *header]

        # The response to a batch has status 200 even if some of its actions failed, so also count the records.
        before = records()
        output = run("wrk", *options, url, "--", cluster.path / "bodies")
        failed, per_s = re.search(r"failed=(\d+) per_s=(\S+)", output).groups()
        answered = int(re.search(r"(\d+) requests in", output)[1]) * case.batch
        if int(failed) or records() - before < answered:
            raise RuntimeError(f"requests failed: {output}")
        return float(per_s) * case.batch

    def records():
        return sum(partition["leaves"] for partition in json.loads(cluster.cli("status", "-o", "json"))["partitions"])

    def latency():
        options = ["--agents", str(AGENTS), "--rps", str(RATE), "--duration", str(SECONDS), "--warmup", "1"]
        token = ["--token", key] if is_secure else []
        return json.loads(cluster.cli("load", "--tenant", TENANT, "-o", "json", *options, *token))["latency_ms"]["p50"]

    with Cluster(binary, nodes=3, has_tls=is_secure) as cluster, cluster.started():
        cluster.cli("tenant", "put", TENANT)
        cluster.cli("limit", "set", TENANT, "pace", "--rate", "1000000", "--period", "1", "--key", "agent")
        key = cluster.cli("key", "create", "bench", "--role", "gateway", "--tenant", TENANT).split()[0]
        return measure(throughput, latency)


def protobuf_field(number, content):
    """Encodes a length-delimited field of a Protocol Buffers message."""
    length = len(content)
    digits = [length >> shift & 127 for shift in range(0, max(length.bit_length(), 1), 7)]
    return bytes([number << 3 | 2, *(digit | 128 for digit in digits[:-1]), digits[-1]]) + content


def etcd(directory):
    def throughput(case):
        """Sends transactions with one put per action."""
        puts = (
            protobuf_field(1, b"audit/%d" % number) + protobuf_field(2, case.record().encode())
            for number in range(case.batch)
        )
        transaction = b"".join(protobuf_field(2, protobuf_field(2, put)) for put in puts)
        (directory / "body").write_bytes(b"\0" + len(transaction).to_bytes(4, "big") + transaction)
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
            f"{leader()['Endpoint']}/etcdserverpb.KV/Txn",
        )
        answered = len(log.read_text().splitlines())
        if leader()["Status"]["header"]["revision"] - before < answered:
            raise RuntimeError("transactions failed")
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
        # There is no case at a fixed rate, because h2load would send bursts, which inflate the latency.
        return measure(throughput)


def postgresql(directory):
    def send(case, *options):
        """Charges a quota and inserts one row per action in one statement, and returns the latencies in microseconds."""
        (directory / "action.sql").write_text(f"""
            \\set agent random(1, {AGENTS})
            WITH charged AS (UPDATE quota SET used = used + 1 WHERE agent = :agent RETURNING agent)
            INSERT INTO audit (agent, body) SELECT agent, :body FROM charged, generate_series(1, {case.batch});""")
        clients = ["--client", case.connections, "--protocol", "prepared", "--define", f"body={case.record()}"]
        files = ["--file", directory / "action.sql", "--log", "--log-prefix", directory / "latencies"]
        run("pgbench", *primary, "--no-vacuum", "--time", SECONDS, *clients, *files, *options, "postgres")
        [log] = directory.glob("latencies.*")
        latencies = [int(line.split()[2]) for line in log.read_text().splitlines()]
        log.unlink()
        return latencies

    def sql(*statements):
        return run("psql", *primary, "--no-align", "--tuples-only", *(f"--command={one}" for one in statements)).strip()

    def serve(name, port):
        command = ["postgres", "-D", directory / name, "-p", str(port), "-k", directory]
        servers.enter_context(running(command, directory / "log", **user))

    # PostgreSQL refuses to run as root.
    user = {"user": "postgres", "cwd": directory} if os.geteuid() == 0 else {}
    if user:
        shutil.chown(directory, "postgres")
    primary = ["--host", "127.0.0.1", "--port", "18430", "--username", "postgres"]
    with contextlib.ExitStack() as servers:
        run("initdb", "--username", "postgres", "--auth", "trust", "--locale", "C", directory / "primary", **user)
        serve("primary", 18430)
        eventually(lambda: sql("SELECT 1"))
        sql("CREATE TABLE audit (id bigserial PRIMARY KEY, at timestamptz DEFAULT now(), agent int, body text)")
        sql(
            "CREATE TABLE quota (agent int PRIMARY KEY, used bigint)",
            f"INSERT INTO quota SELECT generate_series(1, {AGENTS}), 0",
        )
        for number in (1, 2):
            copy = ["--pgdata", directory / f"standby{number}", "--write-recovery-conf", "--checkpoint", "fast"]
            run("pg_basebackup", *primary, *copy, **user)
            serve(f"standby{number}", 18430 + number)
        sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'", "SELECT pg_reload_conf()")
        eventually(lambda: sql("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'") == "2")
        return measure(
            lambda case: len(send(case)) * case.batch / SECONDS,
            lambda: statistics.median(send(Case(LATENCY, 32), "--rate", RATE)) / 1000,
        )


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    binary = sys.argv[1]
    systems = {
        "Nethical": lambda _: nethical(binary, is_secure=False),
        "Nethical with TLS and an API key": lambda _: nethical(binary, is_secure=True),
        "etcd": etcd,
        "PostgreSQL": postgresql,
    }
    results = {name: [] for name in systems}
    for _ in range(int(sys.argv[2]) if len(sys.argv) == 3 else 5):
        for name, system in systems.items():
            # Flush the previous system's files, so that they are not written during this measurement.
            os.sync()
            with tempfile.TemporaryDirectory() as directory:
                results[name].append(system(pathlib.Path(directory)))
            print(name, results[name][-1], file=sys.stderr)
    print(json.dumps(results))


if __name__ == "__main__":
    main()
