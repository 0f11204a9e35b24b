"""Attacks the HTTP listener. Each attack yields (request, response kind, response) tuples."""

import asyncio
import re
from contextlib import asynccontextmanager, suppress

from cluster import HOST, TIMEOUT_S

PIPELINED = 50
TAIL = "/v1/audit/tail"
# Routes that take almost no input, and are therefore called less often.
RARE = ("/openapi.json", "/metrics", "/health", "/livez", "/readyz", "/.well-known", "/v1/login")
FRAMINGS = [
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding: chunked\r\n\r\nffffffffffffffff",
    b"Content-Length: 18446744073709551613",
    b"Expect: 100-continue",
    b"X: y\r\n" * 200 + b"X: y",
]
WEBSOCKET = (
    b"Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
)
CLOSED = (ConnectionError, asyncio.IncompleteReadError)


@asynccontextmanager
async def connected(cluster, rng):
    reader, writer = await asyncio.open_connection(HOST, rng.pick(cluster.http_ports))
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


async def read_chunks(reader):
    chunks = []
    while size := int(await reader.readuntil(b"\r\n"), 16):
        chunks.append((await reader.readexactly(size + 2))[:-2])
    while await reader.readuntil(b"\r\n") != b"\r\n":
        pass  # Skip the trailers.
    return b"".join(chunks)


async def read_answer(reader):
    async with asyncio.timeout(TIMEOUT_S):
        head = await reader.readuntil(b"\r\n\r\n")
        if b"transfer-encoding: chunked" in head:
            return head + await read_chunks(reader)
        length = re.search(rb"content-length: (\d+)", head)
        return head + await reader.readexactly(int(length[1]) if length else 0)


def aim(cluster, rng, routes, callers):
    """Picks a route and a caller. Pairs that have never been authorized are picked less often."""
    while True:
        route, key = rng.pick(routes), rng.become(callers)
        is_promising = (*route[:2], key) in cluster.let_in and not route[1].startswith(RARE)
        if route[1] != TAIL and (is_promising or rng.one_in(8)):
            return (*route[:2], key), cluster.routes.request(rng, route, key)


async def pipeline(cluster, rng, routes, callers):
    """Pipelines requests. If the connection closes, the unanswered requests are not counted."""
    drawn = [aim(cluster, rng, routes, callers) for _ in range(PIPELINED)]
    async with connected(cluster, rng) as (reader, writer):
        writer.write(b"".join(request for _, request in drawn))
        with suppress(*CLOSED):
            for pair, request in drawn:
                try:
                    answer = await read_answer(reader)
                except TimeoutError:
                    yield request, "hangs", b""
                    return
                if (status := answer[9:12].decode()) not in ("401", "403"):
                    cluster.let_in.add(pair)
                cluster.learn(answer)
                yield request, status, answer


def any_route(cluster, rng):
    return pipeline(cluster, rng, cluster.routes.all, cluster.callers)


def as_root(cluster, rng):
    """Uses the admin token to reach parsers that tenants cannot. Never removes a node."""
    routes = [route for route in cluster.routes.all if not route[1].endswith(("leave", "replace"))]
    return pipeline(cluster, rng, routes, [("vandal", cluster.token)])


def with_header(request, header):
    return request.replace(b"\r\n", b"\r\n" + header + b"\r\n", 1)


async def listen(cluster, rng, request):
    """Sends a request whose response may never end, and reads the response for 0.3 seconds."""
    answer = b""
    async with connected(cluster, rng) as (reader, writer):
        writer.write(request)
        with suppress(TimeoutError, *CLOSED):
            async with asyncio.timeout(0.3):
                while more := await reader.read(65536):
                    answer += more
    return request, answer[9:12].decode() or "none", answer


async def broken(cluster, rng):
    """Sends requests with invalid HTTP framing, each on a separate connection."""
    routes = rng.choices(cluster.routes.all, k=10)
    drawn = [cluster.routes.request(rng, route, rng.become(cluster.callers)) for route in routes]
    requests = [with_header(request, rng.pick(FRAMINGS)) for request in drawn[:3]]
    requests += map(rng.damage, drawn[3:])
    for result in await asyncio.gather(*(listen(cluster, rng, each) for each in requests)):
        yield result


async def tail(cluster, rng):
    """Streams the audit trail over SSE or WebSocket while the victim writes to it."""
    route = next(route for route in cluster.routes.all if route[1] == TAIL)
    request = cluster.routes.request(rng, route, rng.become(cluster.callers))
    if rng.one_in(2):
        request = with_header(request, WEBSOCKET) + rng.maybe_damage(b"\x89\x80mask", 2)
    result, _ = await asyncio.gather(listen(cluster, rng, request), cluster.victim.work())
    yield result
