"""A load generator that never retries. It avoids client libraries, because it shares the cores with the servers.

A caller has a coroutine `send`, which sends its next request and adds the outcome to a `Results`. It also has
a method `close`, and the number of actions per request in `batch`.
"""

import asyncio
import collections
import itertools
import math
import re
import sys
import time

CONTENT_LENGTH = re.compile(rb"(?i)\r\ncontent-length: (\d+)")
#: The requests that an open loop may have in progress. Further actions are counted in `not_sent`.
CALLERS_MAX = 4_096
#: The time after which a connection is closed if its request has no response, in seconds.
TIMEOUT_S = 30


class Connection(asyncio.Protocol):
    """A TCP connection with one request at a time, which is opened on demand."""

    def __init__(self, port, source="127.0.0.1"):
        self.port = port
        self.source = source
        self.transport = None
        self.response = None
        self.received = b""

    def is_complete(self, received):
        """Returns true if the bytes are a whole response."""
        raise NotImplementedError

    async def exchange(self, request):
        loop = asyncio.get_running_loop()
        if not self.transport:
            await loop.create_connection(lambda: self, "127.0.0.1", self.port, local_addr=(self.source, 0))
        if not self.transport:
            raise ConnectionError(f"port {self.port} closed a new connection")

        self.received = b""
        self.response = loop.create_future()
        self.transport.write(request)
        timeout = loop.call_later(TIMEOUT_S, self.close)
        try:
            return await self.response
        finally:
            timeout.cancel()

    def close(self):
        if self.transport:
            self.transport.abort()

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data
        if self.response and not self.response.done() and self.is_complete(self.received):
            self.response.set_result(self.received)

    def connection_lost(self, _):
        self.transport = None
        if self.response and not self.response.done():
            self.response.set_exception(ConnectionError(f"no response from port {self.port}"))


class Http(Connection):
    def is_complete(self, received):
        head_bytes = received.find(b"\r\n\r\n")
        if head_bytes < 0:
            return False
        if length := CONTENT_LENGTH.search(received, 0, head_bytes):
            return len(received) >= head_bytes + 4 + int(length[1])
        return received.endswith(b"\r\n0\r\n\r\n")

    def post(self, path, body, key=None):
        """Sends ASCII JSON. The result is the whole response, with its headers."""
        credential = f"authorization: Bearer {key}\r\n" if key else ""
        head = f"POST {path} HTTP/1.1\r\nhost: 127.0.0.1:{self.port}\r\n{credential}content-type: application/json"
        return self.exchange(f"{head}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())


class Results:
    """The actions of one measurement, by verdict or by error code."""

    def __init__(self):
        self.verdicts = collections.Counter()
        self.failed = collections.Counter()
        self.latencies = []
        self.begun = time.monotonic()

    def add_verdict(self, action, verdict, response):
        if verdict == action.verdict:
            self.verdicts[verdict] += 1
            return
        if not self.failed["wrong-verdict"]:
            print(f"expected {action.verdict} for {action.body}, but got {response}", file=sys.stderr)
        self.failed["wrong-verdict"] += 1

    async def measure(self, caller, due):
        try:
            await caller.send(self)
        except OSError:
            self.failed["no-response"] += caller.batch
        self.latencies.append(time.monotonic() - due)

    def summary(self):
        latencies = sorted(self.latencies)
        return {
            "decided": self.verdicts.total(),
            "decided_per_s": round(self.verdicts.total() / (time.monotonic() - self.begun), 1),
            **{f"p{rank}_ms": round(1_000 * latencies[len(latencies) * rank // 100], 1) for rank in (50, 99)},
            "verdicts": dict(self.verdicts),
            "failed": dict(self.failed),
        }


async def closed_loop(callers, seconds, requests_per_s=math.inf):
    """Each caller sends its next request as soon as it has a response, unless that would exceed the total rate."""
    results = Results()
    schedule = (results.begun + number / requests_per_s for number in itertools.count())

    async def repeat(caller):
        while (due := max(next(schedule), now := time.monotonic())) < results.begun + seconds:
            if due > now:
                await asyncio.sleep(due - now)
            await results.measure(caller, due)

    await asyncio.gather(*map(repeat, callers))
    return results.summary()


async def open_loop(new_caller, actions_per_s, seconds):
    """Sends at a fixed rate, and adds a caller whenever all are busy. Latency counts from when a request was due."""
    callers = [new_caller(number) for number in range(12)]
    idle = collections.deque(callers)
    batch = callers[0].batch
    requests = max(1, math.ceil(seconds * actions_per_s / batch))
    results = Results()
    not_sent = 0

    async def send(caller, due):
        await results.measure(caller, due)
        idle.append(caller)

    async with asyncio.TaskGroup() as group:
        for number in range(requests):
            due = results.begun + number * batch / actions_per_s
            if due > time.monotonic():
                await asyncio.sleep(due - time.monotonic())
            if not idle and len(callers) < CALLERS_MAX:
                callers.append(new_caller(len(callers)))
                idle.append(callers[-1])
            if idle:
                group.create_task(send(idle.popleft(), due))
            else:
                not_sent += batch
        sending_s = max(seconds, time.monotonic() - results.begun)

    for caller in callers:
        caller.close()
    return {"offered_per_s": round((requests * batch - not_sent) / sending_s), "not_sent": not_sent} | results.summary()
