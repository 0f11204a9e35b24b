"""Sends 1,000 actions per second from 10,000 agents with their own API keys, and then 5,000 per second in batches.

nethical-chaos runs the cluster, delays the traffic between its regions and injects the faults of a plan. The load
is open-loop, so latency is measured from the time at which a request was due. The script prints its results as
JSON, and exits with 1 if a target is missed. It needs Linux and about 3 GB of disk space per million actions.

Usage: soak.py BINARY [SUSTAINED_MINUTES [PEAK_MINUTES [PLAN]]]

nethical-chaos must be in the directory of BINARY. The defaults are 60, 5 and soak.toml.
"""

import asyncio
import collections
import contextlib
import gc
import json
import os
import pathlib
import random
import sys
import tempfile
import time
import tomllib

from cluster import resident_mib, running
from workload import request_id, small_action

TENANT = "soak"
AGENTS = 10_000
#: The actions per second of each phase, and the actions in each request.
PHASES = {"sustained": (1_000, 1), "peak": (5_000, 50)}
#: The time that is reserved for starting the cluster and creating the keys, in seconds.
SETUP_S = 140
#: The time limit for one attempt and for all attempts of a request, in seconds.
ATTEMPT_S = 6
DEADLINE_S = 30
#: The client errors that are retried. The others end the run, because they are mistakes of this script.
RETRYABLE = (408, 429)
#: The connections to each node. Without a limit, a fault makes the script open thousands, and it never catches up.
CONNECTIONS_MAX = 256
#: A node runs eight changes at a time for each administrator, so creating the agents' keys in time takes several.
ADMINISTRATORS = 32
CHANGES_PER_ADMINISTRATOR = 8
P95_MS_MAX = 200
MEMORY_MIB_MAX = 1_024


class Node:
    """A pool of HTTP/1.1 connections to a node. General HTTP clients take too much of the shared CPU."""

    def __init__(self, config):
        settings = tomllib.loads(config.read_text())
        self.config = config
        self.region = settings["node"]["region"]
        self.address = settings["listen"]["http"].split(":")
        self.idle = []
        self.permits = asyncio.Semaphore(CONNECTIONS_MAX)
        #: The start and the end of each attempt that did not succeed.
        self.failures = []

    async def request(self, method, path, token, body):
        """Returns the status and the body of the response."""
        reader, writer = self.idle.pop() if self.idle else await asyncio.open_connection(*self.address)
        try:
            head = f"{method} {path} HTTP/1.1\r\nhost: {':'.join(self.address)}\r\nauthorization: Bearer {token}\r\n"
            writer.write(f"{head}content-type: application/json\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            text = await reader.readexactly(int(head.split(b"content-length: ")[1].split(b"\r")[0]))
        except BaseException:
            writer.close()
            raise
        self.idle.append((reader, writer))
        return int(head[9:12]), text

    def memory_mib(self):
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError, IndexError):
                if bytes(self.config) in (process / "cmdline").read_bytes():
                    return resident_mib(process.name)
        return None


async def call(nodes, method, path, token, body, expected=b"", count=0):
    """Tries the nodes in turn until one returns `expected` at least `count` times. Returns None at the deadline."""
    deadline = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline:
        for node in nodes:
            with contextlib.suppress(OSError, EOFError):
                # The timeout starts with the permit. Otherwise, a long queue would make every attempt time out.
                async with node.permits, asyncio.timeout(ATTEMPT_S):
                    begun = time.time()
                    status, text = await node.request(method, path, token, body)
                if status < 300 and text.count(expected) >= count:
                    return text
                assert not 400 <= status < 500 or status in RETRYABLE, f"{path} returned {status}: {text[:500]}"
            node.failures.append((begun, time.time()))
        await asyncio.sleep(0.2)
    return None


async def create_keys(nodes, token):
    """Returns the name, the key and the preferred nodes of each agent, and the key of a gateway."""
    homes = [{"agents": f"{node.region}.*", "home": node.region} for node in nodes]
    tenant = json.dumps({"tenant": TENANT, "home": nodes[0].region, "agent_homes": homes})
    assert await call(nodes, "PUT", f"/v1/tenants/{TENANT}", token, tenant), "cannot create the tenant"
    administrators = asyncio.Queue()

    async def create_with(credential, **fields):
        response = await call(nodes, "POST", "/v1/keys", credential, json.dumps(fields))
        assert response, f"cannot create the key {fields['name']}"
        return json.loads(response)["key"]

    for number in range(ADMINISTRATORS):
        credential = await create_with(token, name=f"administrator-{number}", role="cluster_admin")
        for _ in range(CHANGES_PER_ADMINISTRATOR):
            administrators.put_nowait(credential)

    async def create(name, **fields):
        credential = await administrators.get()
        key = await create_with(credential, name=name, tenant=TENANT, **fields)
        administrators.put_nowait(credential)
        return key

    async def create_agent(number):
        at = number % len(nodes)
        name = f"{nodes[at].region}.{number}"
        return name, await create(name, role="agent", agents=[name]), nodes[at:] + nodes[:at]

    return await asyncio.gather(*map(create_agent, range(AGENTS))), await create("gateway", role="gateway")


async def send_load(nodes, agents, gateway_key, phase, seconds, results):
    """Appends each request's due time, region and latency to `results`, in seconds. A failure has no latency."""
    rate, batch = PHASES[phase]
    rng = random.Random(1)
    path, _ = small_action(rng)
    # The actions are serialized in advance and without their opening brace, so that the sender can be prepended.
    # Only a gateway may set a cost.
    actions = [json.dumps(small_action(rng)[1] | {"tenant": TENANT, "cost": {}})[1:] for _ in range(5_000)]

    async def send(number, due):
        name, key, preferred = agents[number % AGENTS]
        neighbours = range(number % AGENTS % len(nodes), AGENTS, len(nodes))
        names = [name] + [agents[other][0] for other in rng.choices(neighbours, k=batch - 1)]
        bodies = ",".join(
            f'{{"agent_id":"{name}","request_id":"{request_id(rng)}",{rng.choice(actions)}' for name in names
        )
        request = (f"{path}:batch", gateway_key, f'{{"actions":[{bodies}]}}') if batch > 1 else (path, key, bodies)
        response = await call(preferred, "POST", *request, b'"verdict"', batch)
        results.append((due, preferred[0].region, response and time.time() - due))

    begun = time.time()
    async with asyncio.TaskGroup() as group:
        for number in range(seconds * rate // batch):
            due = begun + number * batch / rate
            if due > time.time():
                await asyncio.sleep(due - time.time())
            group.create_task(send(number, due))


async def drive(directory, chaos, log, seconds):
    """Returns the results of each phase, the current and highest memory of each node by minute, and failed attempts."""
    while "nodes are ready" not in log.read_text():
        assert chaos.poll() is None, log.read_text()
        await asyncio.sleep(0.2)
    ready = time.monotonic()
    (cluster,) = directory.glob("nethical-chaos-*/cluster-0")
    token = (cluster / "admin-token").read_text().strip()
    nodes = [Node(config) for config in sorted(cluster.glob("node-*/config.toml"))]
    agents, gateway_key = await create_keys(nodes, token)
    print(f"created {AGENTS} keys in {time.monotonic() - ready:.0f} s", file=sys.stderr)
    assert time.monotonic() - ready < SETUP_S, "the cluster would stop before the load has ended"

    memory = []
    results = {phase: [] for phase in PHASES}

    async def sample_memory():
        while True:
            memory.append([node.memory_mib() for node in nodes])
            recent = (results["peak"] or results["sustained"])[-10_000:]
            slow = sum(latency is None or 1_000 * latency >= P95_MS_MAX for _, _, latency in recent)
            failures = sum(len(node.failures) for node in nodes)
            progress = f"{memory[-1]} MiB, {slow} of the last {len(recent)} requests slow, {failures} retries"
            print(f"minute {len(memory) - 1}: {progress}", file=sys.stderr)
            await asyncio.sleep(60)

    sampler = asyncio.create_task(sample_memory())
    for phase in PHASES:
        await send_load(nodes, agents, gateway_key, phase, seconds[phase], results[phase])
    sampler.cancel()
    memory.append([node.memory_mib() for node in nodes])
    return results, memory, [failure for node in nodes for failure in node.failures]


def is_steady(begun, ended, steps):
    """Returns true if the period does not overlap a fault or its recovery."""
    return not any(step["from_ms"] <= 1_000 * ended and 1_000 * begun <= step["until_ms"] for step in steps)


def summarize(results, steps):
    """Returns the number of failed requests, and each region's latency outside the faults."""
    steady = collections.defaultdict(list)
    for due, region, latency in results:
        if latency and is_steady(due, due + latency, steps):
            steady[region].append(latency)

    def percentiles(latencies):
        latencies.sort()
        return {f"p{rank}": round(1_000 * latencies[len(latencies) * rank // 100]) for rank in (50, 95, 99)}

    return {
        "requests": len(results),
        "failed": sum(latency is None for _, _, latency in results),
        "outside_faults": sum(map(len, steady.values())),
        "max_ms": round(1_000 * max(latency or 0 for _, _, latency in results)),
        "latency_ms": {region: percentiles(latencies) for region, latencies in sorted(steady.items())},
    }


def main():
    if not 2 <= len(sys.argv) <= 5:
        sys.exit(__doc__)
    defaults = [None, "60", "5", pathlib.Path(__file__).with_name("soak.toml")]
    binary, sustained, peak, plan = sys.argv[1:] + defaults[len(sys.argv) - 1 :]
    seconds = {"sustained": int(float(sustained) * 60), "peak": int(float(peak) * 60)}
    # The pauses of the cycle collector would be measured as latency.
    gc.disable()
    minutes = (SETUP_S + sum(seconds.values())) / 60

    with tempfile.TemporaryDirectory() as directory:
        directory = pathlib.Path(directory)
        os.environ["TMPDIR"] = str(directory)
        command = [pathlib.Path(binary).resolve().with_name("nethical-chaos"), "run", "--plan", plan]
        command += ["--binary", binary]
        command += ["--minutes", str(minutes), "--report", directory / "report"]
        with running(command, directory / "log") as chaos:
            results, memory, attempts = asyncio.run(drive(directory, chaos, directory / "log", seconds))
            chaos.wait()
        print((directory / "log").read_text(), file=sys.stderr)
        report = json.loads((directory / "report.json").read_text())

    phases = {phase: summarize(results[phase], report["steps"]) for phase in PHASES}
    retries = {"all": len(attempts), "outside_faults": sum(is_steady(*times, report["steps"]) for times in attempts)}
    faults = {"verdict": report["verdict"], "count": len(report["steps"])}
    print(json.dumps({"faults": faults, **phases, "retries": retries, "memory_mib": memory}))

    p95_ms = max(region["p95"] for phase in phases.values() for region in phase["latency_ms"].values())
    # This fails if a node has no sample. A sample is missing while its node is down.
    peak_mib = max(max(sample[1] for sample in samples if sample) for samples in zip(*memory))
    has_failures = any(phase["failed"] for phase in phases.values())
    has_failures |= retries["outside_faults"] * 1_000 > sum(phase["requests"] for phase in phases.values())
    sys.exit(int(chaos.returncode != 0 or has_failures or p95_ms >= P95_MS_MAX or peak_mib >= MEMORY_MIB_MAX))


if __name__ == "__main__":
    main()
