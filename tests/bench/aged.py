"""Fills the tables of the shop's cluster with the traffic of many earlier users, for realistic.py."""

import asyncio
import json
import random
import re
import sys
import time

import shop
from cluster import Client
from conversations import TENANTS, call, sender, text
from load import Http

#: The limit that gives each user a monthly budget. A conversation never exhausts it.
USER_BUDGET = ["--budget", "100000", "--unit", "credits", "--window", "month", "--key", "user"]
#: One in this many users asks to be erased.
USERS_PER_ERASURE = 10_000
#: One in this many users breaks a rule, which creates a risk profile.
USERS_PER_VIOLATION = 20
USERS_PER_BATCH = 100
CONNECTIONS = 6


def set_user_budgets(cluster):
    for tenant in TENANTS:
        cluster.cli("limit", "set", tenant, "people", *USER_BUDGET)


def conversation(rng, tenant, number):
    """Returns a short conversation of a new user: a call that costs credits, and its result."""
    fields = sender(rng, tenant) | {"options": {"deadline_ms": 30_000}}
    action = fields | call(rng).body
    if number % USERS_PER_VIOLATION == 0:
        action["context"] = {"user": action["context"]["user"] | {"standing": "suspended"}}
    content = f"Track order {action['args']['order']} at https://parcels.example/{number}. {text(rng, 2)}"
    return [action, fields | {"kind": "observation", "name": action["name"], "args": {"content": content}}]


async def converse(keys, start, end):
    """Holds one conversation for each user in a range. Returns the tenant and name of one user per batch."""
    firsts = iter(range(start, end, USERS_PER_BATCH))
    samples = []

    async def repeat(number):
        rng = random.Random(start + number)
        tenant = TENANTS[number % len(TENANTS)]
        http = Http(shop.HTTP_BASE + shop.NODES[number % len(shop.NODES)])
        for first in firsts:
            numbers = range(first, first + USERS_PER_BATCH)
            actions = [action for number in numbers for action in conversation(rng, tenant, number)]
            response = await http.post("/v1/decisions:batch", json.dumps({"actions": actions}), keys[tenant])
            verdicts = shop.VERDICT.findall(response)
            if len(verdicts) != len(actions) or b"counters-full" in response:
                raise RuntimeError(f"user {first} or one of the next was not served: {shop.error_code(response)}")
            samples.append((tenant, actions[-1]["context"]["user"]["id"]))
        http.close()

    await asyncio.gather(*map(repeat, range(CONNECTIONS)))
    return samples


def fill_percent(cluster):
    """Returns how full each table is in its fullest partition."""
    tables = {}
    for node in shop.NODES:
        with Client(node, cluster.token()) as client:
            page = client.request("GET", "/metrics").decode()
        for table, ratio in re.findall(r'(?m)^nethical_table_fill_ratio\{.*table="(\w+)".* ([\d.e-]+)$', page):
            tables[table] = max(tables.get(table, 0), round(100 * float(ratio), 1))
    return tables


async def age(cluster, keys, users):
    """Serves `users` users, and erases some of them."""
    begun = time.monotonic()
    # The erasures come early, because each one searches a long audit log for a second to count its records.
    early_users = users // USERS_PER_ERASURE * USERS_PER_BATCH
    leaving = await converse(keys, 0, early_users)
    for number, (tenant, user) in enumerate(leaving, start=1):
        wait_s = 300 if number == len(leaving) else 0
        cluster.cli("audit", "erase", "--tenant", tenant, "--person", user, "--wait", str(wait_s))
    await converse(keys, early_users, users)
    print(f"served {users} users and erased {len(leaving)} in {time.monotonic() - begun:.0f} s", file=sys.stderr)
