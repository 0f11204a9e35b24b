"""A Nethical cluster that is configured for the shop of conversations.py, and its callers."""

import contextlib
import functools
import json
import random
import re

from cluster import HTTP_BASE, Cluster, eventually
from conversations import BUDGET_CREDITS, TENANTS, call, cedar, conversations, sender
from load import Http

NODES = (1, 2, 3)
VERDICT = re.compile(rb'"verdict":"(\w+)"')
ERROR_CODE = re.compile(rb'"code":"([\w-]+)"')


@contextlib.contextmanager
def started(binary):
    """Runs three nodes that each lead one partition. Yields the cluster, and the API key of each tenant."""
    with Cluster(binary, len(NODES)) as cluster, cluster.started("--region", "eu-west-1", "--partitions", "3"):
        policy = cluster.path / "shop.cedar"
        policy.write_text(cedar())
        cluster.cli("policy", "put", policy, "--activate")

        keys = {}
        budget = ["--budget", str(BUDGET_CREDITS), "--unit", "credits", "--window", "month", "--key", "tenant"]
        for tenant in TENANTS:
            cluster.cli("tenant", "put", tenant)
            cluster.cli("limit", "set", tenant, "plan", *budget)
            keys[tenant] = cluster.cli("key", "create", tenant, "--role", "gateway", "--tenant", tenant).split()[0]

        # The list includes the control group, which has no home.
        eventually(lambda: {one.get("leader") for one in cluster.partitions() if one["home"]} == set(NODES))
        yield cluster, keys


class Caller:
    """Holds conversations through one node. Each tenant has its own IP address."""

    batch = 1

    def __init__(self, keys, tenant, number):
        self.tenant = tenant
        self.key = keys[tenant]
        self.actions = conversations(tenant)
        self.http = Http(HTTP_BASE + NODES[number % len(NODES)], f"127.0.0.{2 + TENANTS.index(tenant)}")

    async def send(self, results):
        action = next(self.actions)
        response = await self.http.post(action.path, json.dumps(action.body), self.key)
        if verdict := VERDICT.search(response):
            results.add_verdict(action, verdict[1].decode(), response)
        else:
            results.failed[error_code(response)] += 1
            # The conversation's later verdicts could depend on the missing action.
            self.actions = conversations(self.tenant)

    def close(self):
        self.http.close()


class BatchCaller(Caller):
    """Sends batches of calls. The response has status 200 even if some of them failed."""

    batch = 50

    async def send(self, results):
        body = random.choice(batches(self.tenant)).replace("NONCE", f"A{random.randrange(10**7)}")
        response = await self.http.post("/v1/decisions:batch", body, self.key)
        verdicts = VERDICT.findall(response)
        results.verdicts.update(map(bytes.decode, verdicts))

        if not response.startswith(b"HTTP/1.1 200"):
            results.failed[error_code(response)] += self.batch
        elif len(verdicts) < self.batch:
            results.failed.update(map(error_code, response.split(b'"problem"')[1:]))


@functools.cache
def batches(tenant):
    rng = random.Random(1)

    def batch():
        return [sender(rng, tenant) | call(rng, order="NONCE").body for _ in range(BatchCaller.batch)]

    return [json.dumps({"actions": batch()}) for _ in range(200)]


def error_code(response):
    """Returns the first error code. It is marked if the error lacks a retry time, which a batch has per item."""
    code = ERROR_CODE.search(response)
    retry_time = b"\r\nretry-after:" if response.startswith(b"HTTP/") else b'"retry_after_ms"'
    return (code[1].decode() if code else "unknown") + ("" if retry_time in response else " without a retry time")
