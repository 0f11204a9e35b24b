"""Runs the cluster under attack, gives the attacker its credentials, and watches the nodes."""

import asyncio
import http.client
import json
import os
import re
import secrets
import subprocess
from contextlib import asynccontextmanager, closing
from pathlib import Path

import certificates
from rng import POLICY
from routes import Routes
from shapes import BATCH, PROSE, batch
from victim import Victim

HOST = "127.0.0.1"
NODES = [1, 2, 3]
# Longer than the longest deadline that a caller may set.
TIMEOUT_S = 40
# The vandal soon stops its own agents. The intruder cannot, so its actions go all the way.
ATTACKERS = {
    "vandal": ["gateway", "operator", "tenant_admin"],
    "intruder": ["agent", "gateway", "auditor"],
}


class Cluster:
    def __init__(self, binary, directory, port, is_defended=False):
        """Bans and load shedding keep inputs from the parsers, so they are off by default."""
        self.directory, self.token = directory, secrets.token_hex(16)
        self.http_ports = [port + node for node in NODES]
        self.quic_ports = [port + 10 + node for node in NODES]
        self.peer_ports = [port + 110 + node for node in NODES]
        self.seats, self.let_in = asyncio.Queue(), set()
        settings = [f"admin_token={self.token}"]
        settings += [] if is_defended else [f"proxies={HOST}", "overload_throttle_percent=100"]
        command = [binary, "dev", f"--data={directory}"]
        command += [f"--http-base={port}", f"--quic-base={port + 10}"]
        command += [f"--set=listener.{setting}" for setting in settings]
        # Huge pages move the memory by hundreds of megabytes, which would hide a leak.
        environment = {"MIMALLOC_ALLOW_THP": "0"} | os.environ
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)

    def close(self):
        self.process.terminate()
        self.process.wait()

    def ask(self, method, path, body=None, key=None):
        """An honest request, which must succeed."""
        media = "text/plain" if isinstance(body, str) else "application/json"
        headers = {"Authorization": f"Bearer {key or self.token}", "Content-Type": media}
        with closing(http.client.HTTPConnection(HOST, self.http_ports[0], TIMEOUT_S)) as server:
            server.request(method, path, json.dumps(body) if type(body) is dict else body, headers)
            answer = server.getresponse()
            if answer.status >= 300:
                raise RuntimeError(f"an honest {method} {path} got {answer.read()}")
            return json.load(answer)

    def create_key(self, tenant, role, name):
        spec = {"name": name, "role": role, "tenant": tenant}
        agents = ["clerk"] if role == "agent" else []
        return self.ask("POST", "/v1/keys", spec | {"agents": agents})["key"]

    def create_tenant(self, tenant, role):
        """Returns a key of a new tenant. An auditor's tenant has records to read."""
        self.ask("PUT", f"/v1/tenants/{tenant}", {})
        if role == "auditor":
            self.ask("POST", BATCH, {"actions": batch(1_000, tenant=tenant, args={"note": PROSE})})
        return self.create_key(tenant, role, role)

    def wait_until_ready(self):
        if not self.process.stdout.readline():
            raise RuntimeError("the cluster did not start")
        self.pids = [int((self.directory / f"node-{node}/pid").read_text()) for node in NODES]

    def prepare(self):
        """Waits until the nodes are ready, and creates victim and attackers."""
        self.wait_until_ready()
        members = self.ask("GET", "/v1/members")
        self.ids = bytes.fromhex(members["keyring_id"] + members["cluster_id"])
        self.routes = Routes(self.ask("GET", "/openapi.json"))
        self.strangers = certificates.strangers(self.directory)
        self.ask("PUT", "/v1/policy", POLICY)
        self.victim, self.callers = Victim(self), [("vandal", "")]
        for tenant, roles in ATTACKERS.items():
            self.ask("PUT", f"/v1/tenants/{tenant}", {})
            self.callers += [(tenant, self.create_key(tenant, role, role)) for role in roles]
        keys = [self.victim.key, self.create_key("vandal", "auditor", "spare")]
        self.known = {
            "tenant": ["victim", *ATTACKERS],
            "id": ["clerk", "1", *(key.split("_")[1] for key in keys)],
            "decision_id": self.victim.decisions * 2,
        }

    def learn(self, answer):
        """Lets later inputs name the attacker's latest decisions, beside those of the victim."""
        if found := re.search(rb'"decision_id":"([\d.]+)"', answer):
            self.known["decision_id"].append(found[1].decode())
            del self.known["decision_id"][len(self.victim.decisions)]

    def invite(self, count):
        """Gives the attacker the certificates of new members."""
        for _ in range(count):
            invited = self.ask("POST", "/v1/members", {"region": "eu-west-1"})["node"]
            for node in NODES:
                self.seats.put_nowait((node, certificates.issue(self.directory, invited)))

    @asynccontextmanager
    async def seat(self):
        """Lends a node and a certificate. A member's second connection would end its first."""
        seat = await self.seats.get()
        try:
            yield seat
        finally:
            self.seats.put_nowait(seat)

    def memory(self):
        """Resident megabytes of each node, without mapped files. A dead node has none."""
        files = [Path(f"/proc/{pid}/status") for pid in self.pids]
        texts = [file.read_text() if file.exists() else "" for file in files]
        found = [re.search(r"RssAnon:\s*(\d+)", text) for text in texts]
        return [int(kilobytes[1]) // 1024 if kilobytes else 0 for kilobytes in found]

    def records(self):
        return sum(group["leaves"] for group in self.ask("GET", "/v1/status")["partitions"])

    def panics(self):
        logs = [(self.directory / f"node-{node}/log").read_text(errors="replace") for node in NODES]
        return set(re.findall(r"panicked(?: at .*\n.*)?", "".join(logs)))
