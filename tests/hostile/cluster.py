"""Starts the target cluster, creates the attackers' credentials, and monitors the nodes."""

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
# Request timeout. It is longer than the longest deadline that a caller may set.
TIMEOUT_S = 40
# The roles of each attacking tenant. Random requests from "vandal" soon block its own agents.
# "intruder" has no permission to do that, so its actions pass through the whole decision path.
ATTACKERS = {
    "vandal": ["gateway", "operator", "tenant_admin"],
    "intruder": ["agent", "gateway", "auditor"],
}


class Cluster:
    def __init__(self, binary, directory, port, is_defended=False):
        """Bans are off by default, so that all inputs reach the parsers."""
        self.binary, self.directory, self.token = binary, directory, secrets.token_hex(16)
        self.http_ports = [port + node for node in NODES]
        self.quic_ports = [port + 10 + node for node in NODES]
        self.peer_ports = [port + 110 + node for node in NODES]
        self.seats, self.let_in = asyncio.Queue(), set()
        settings = [f"admin_token={self.token}"]
        settings += [] if is_defended else [f"proxies={HOST}"]
        command = [binary, "dev", f"--data={directory}"]
        command += [f"--http-base={port}", f"--quic-base={port + 10}"]
        command += [f"--set=listener.{setting}" for setting in settings]
        # Huge pages make memory usage vary by hundreds of megabytes, which would hide a leak.
        environment = {"MIMALLOC_ALLOW_THP": "0"} | os.environ
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)

    def close(self):
        self.process.terminate()
        self.process.wait()

    def ask(self, method, path, body=None, key=None):
        """Sends a legitimate request and returns its JSON response. Raises an error if it fails."""
        media = "text/plain" if isinstance(body, str) else "application/json"
        headers = {"Authorization": f"Bearer {key or self.token}", "Content-Type": media}
        with closing(http.client.HTTPConnection(HOST, self.http_ports[0], TIMEOUT_S)) as server:
            server.request(method, path, json.dumps(body) if type(body) is dict else body, headers)
            answer = server.getresponse()
            if answer.status >= 300:
                raise RuntimeError(f"legitimate request {method} {path} failed: {answer.read()}")
            return json.load(answer)

    def create_key(self, tenant, role, name):
        spec = {"name": name, "role": role, "tenant": tenant}
        agents = ["clerk"] if role == "agent" else []
        return self.ask("POST", "/v1/keys", spec | {"agents": agents})["key"]

    def create_tenant(self, tenant, role):
        """Creates a tenant and returns an API key. For an auditor, also writes records to read."""
        self.ask("PUT", f"/v1/tenants/{tenant}", {"home": "us-east-1"})
        if role == "auditor":
            self.ask("POST", BATCH, {"actions": batch(1_000, tenant=tenant, args={"note": PROSE})})
        return self.create_key(tenant, role, role)

    def wait_until_ready(self):
        if not self.process.stdout.readline():
            raise RuntimeError("the cluster did not start")
        self.pids = [int((self.directory / f"node-{node}/pid").read_text()) for node in NODES]

    def prepare(self):
        """Waits until the nodes are ready, and creates the victim and attacker tenants."""
        self.wait_until_ready()
        members = self.ask("GET", "/v1/members")
        self.ids = bytes.fromhex(members["keyring_id"] + members["cluster_id"])
        self.routes = Routes(self.ask("GET", "/openapi.json"))
        self.strangers = certificates.strangers(self.directory)
        self.ask("PUT", "/v1/policy?force=true", POLICY)
        self.victim, self.callers = Victim(self), [("vandal", "")]
        for tenant, roles in ATTACKERS.items():
            self.ask("PUT", f"/v1/tenants/{tenant}", {"home": "us-east-1"})
            self.callers += [(tenant, self.create_key(tenant, role, role)) for role in roles]
        keys = [self.victim.key, self.create_key("vandal", "auditor", "spare")]
        self.known = {
            "tenant": ["victim", *ATTACKERS],
            "id": ["clerk", "1", *(key.split("_")[1] for key in keys)],
            "decision_id": self.victim.decisions * 2,
        }

    def learn(self, answer):
        """Saves a response's decision id, so that later inputs use it as well as the victim's."""
        if found := re.search(rb'"decision_id":"([\d.]+)"', answer):
            self.known["decision_id"].append(found[1].decode())
            del self.known["decision_id"][len(self.victim.decisions)]

    def admit(self, count):
        """Admits `count` new members and gives their keys to the attacker."""
        spec = {"name": "join", "role": "join", "regions": ["eu-west-1"], "ttl_s": 600}
        token = self.ask("POST", "/v1/keys", spec)["key"]
        for index in range(count):
            data = self.directory / f"attacker-{index}"
            command = [self.binary, "node", "--region=eu-west-1", f"--data={data}"]
            command += [f"--set=join.token={token}", f"--set=join.address={HOST}:{self.peer_ports[0]}"]
            # The node exits right after its admission, because its HTTP port is in use.
            command += [f"--http={HOST}:{self.http_ports[0]}", f"--peer={HOST}:{index + 1}"]
            printed = subprocess.run(command, capture_output=True, text=True).stderr
            member = int(re.search(r"as node (\d+)", printed)[1])
            key = certificates.private_keys(data)[1]
            for node in NODES:
                self.seats.put_nowait((node, certificates.issue(self.directory, member, key=key)))

    @asynccontextmanager
    async def seat(self):
        """Reserves a target node and a member certificate for one connection at a time.

        A second connection from the same member to the same node would close the first.
        """
        seat = await self.seats.get()
        try:
            yield seat
        finally:
            self.seats.put_nowait(seat)

    def memory(self):
        """Returns each node's resident memory in MB, without mapped files, or 0 if it is dead."""
        files = [Path(f"/proc/{pid}/status") for pid in self.pids]
        texts = [file.read_text() if file.exists() else "" for file in files]
        found = [re.search(r"RssAnon:\s*(\d+)", text) for text in texts]
        return [int(kilobytes[1]) // 1024 if kilobytes else 0 for kilobytes in found]

    def records(self):
        return sum(group["leaves"] for group in self.ask("GET", "/v1/status")["partitions"])

    def panics(self):
        logs = [(self.directory / f"node-{node}/log").read_text(errors="replace") for node in NODES]
        return set(re.findall(r"panicked(?: at .*\n.*)?", "".join(logs)))
