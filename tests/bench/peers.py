"""The alternative to Nethical: OPA decides, Redis charges the budget, and PostgreSQL stores the record."""

import contextlib
import hashlib
import json
import os
import pathlib
import shutil
import socket
import struct
import tempfile

from cluster import eventually, run, running
from conversations import BUDGET_CREDITS, conversations, rego
from load import Connection, Http

OPA_PORT = 18440
REDIS_PORT = 18441
PRIMARY_PORT = 18442
STANDBY_PORT = 18443
PRIMARY = ["--host", "127.0.0.1", "--port", PRIMARY_PORT, "--username", "postgres"]
CHARGE = f"""
if (redis.call('GET', KEYS[1]) or 0) + ARGV[1] > {BUDGET_CREDITS} then return 0 end
redis.call('INCRBY', KEYS[1], ARGV[1])
return 1"""
CHARGE_DIGEST = hashlib.sha1(CHARGE.encode()).hexdigest()
SCHEMA = """
CREATE TABLE audit (
    id uuid PRIMARY KEY, tenant text, agent text, verdict text, body jsonb, at timestamptz DEFAULT now()
);
CREATE INDEX ON audit (tenant, agent, at)"""


def sql(*statements):
    return run("psql", *PRIMARY, "--no-align", "--tuples-only", *(f"--command={one}" for one in statements)).strip()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def started(connections):
    """Runs the servers, and yields their process ids by name."""
    with tempfile.TemporaryDirectory() as path, contextlib.ExitStack() as servers:
        directory = pathlib.Path(path)
        pids = {}
        # PostgreSQL refuses to run as root.
        user = {"user": "nobody"} if os.geteuid() == 0 else {}
        if user:
            shutil.chown(directory, **user)

        def serve(name, port, command, **options):
            if is_listening(port):
                raise RuntimeError(f"cannot start {name}: port {port} is in use")
            pids[name] = servers.enter_context(running(command.split(), directory / "log", cwd=path, **options)).pid
            eventually(lambda: is_listening(port))

        def postgres(name, port):
            settings = f"-c shared_buffers=512MB -c max_wal_size=4GB -c max_connections={connections + 10}"
            serve(f"postgresql-{name}", port, f"postgres -D {name} -p {port} -k . {settings}", **user)

        (directory / "shop.rego").write_text(rego())
        quiet = "--log-level error --skip-version-check"
        serve("opa", OPA_PORT, f"opa run --server --addr 127.0.0.1:{OPA_PORT} {quiet} shop.rego")

        serve("redis", REDIS_PORT, f"redis-server --bind 127.0.0.1 --port {REDIS_PORT} --appendonly yes")
        eventually(lambda: CHARGE_DIGEST in run("redis-cli", "-p", REDIS_PORT, "SCRIPT", "LOAD", CHARGE))

        run("initdb", "--username=postgres", "--auth=trust", "--locale=C", "primary", cwd=path, **user)
        postgres("primary", PRIMARY_PORT)
        eventually(lambda: sql(SCHEMA))
        copy = ["--pgdata=standby", "--write-recovery-conf", "--checkpoint=fast"]
        run("pg_basebackup", *PRIMARY, *copy, cwd=path, **user)
        postgres("standby", STANDBY_PORT)
        sql("ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
        eventually(lambda: sql("SELECT sync_state FROM pg_stat_replication") == "sync")
        yield pids


class Redis(Connection):
    def is_complete(self, received):
        return received.endswith(b"\r\n")

    async def charge(self, tenant, amount):
        response = await self.exchange(f"EVALSHA {CHARGE_DIGEST} 1 budget:{tenant} {amount}\r\n".encode())
        if response != b":1\r\n":
            raise RuntimeError(f"Redis did not charge the budget: {response}")


class Postgres(Connection):
    """Runs a prepared statement with PostgreSQL's extended query protocol, version 3.0."""

    def is_complete(self, received):
        return received.endswith(b"Z\0\0\0\5I")  # ReadyForQuery

    async def insert(self, *values):
        def message(kind, content=b""):
            return kind + struct.pack("!i", len(content) + 4) + content

        if not self.transport:
            await self.exchange(message(b"", b"\0\3\0\0user\0postgres\0\0"))
            parse = message(b"P", b"record\0INSERT INTO audit VALUES ($1, $2, $3, $4, $5)\0\0\0")
            await self.exchange(parse + message(b"S"))

        parameters = b"".join(struct.pack("!i", len(value)) + value.encode() for value in values)
        bind = message(b"B", b"\0record\0" + struct.pack("!hh", 0, len(values)) + parameters + b"\0\0")
        response = await self.exchange(bind + message(b"E", bytes(5)) + message(b"S"))
        if b"INSERT 0 1\0" not in response:
            raise RuntimeError(f"PostgreSQL did not store the record: {response}")


class Caller:
    """Holds conversations, and acts as the glue between the three servers."""

    batch = 1

    def __init__(self, tenant):
        self.actions = conversations(tenant)
        self.opa = Http(OPA_PORT)
        self.redis = Redis(REDIS_PORT)
        self.postgres = Postgres(PRIMARY_PORT)

    async def send(self, results):
        action = next(self.actions)
        body = action.body
        text = json.dumps(body)
        response = await self.opa.post("/v1/data/shop/verdict", f'{{"input":{text}}}')
        verdict = json.loads(response.partition(b"\r\n\r\n")[2])["result"]

        if verdict != "block" and "cost" in body:
            await self.redis.charge(body["tenant"], body["cost"]["credits"])
        await self.postgres.insert(body["request_id"], body["tenant"], body["agent_id"], verdict, text)
        results.add_verdict(action, verdict, response)

    def close(self):
        for connection in (self.opa, self.redis, self.postgres):
            connection.close()
