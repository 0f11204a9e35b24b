"""Attacks the gRPC methods of the HTTP listener, over HTTP/2."""

import asyncio
import json
import struct
from contextlib import suppress

import hpack

from cluster import TIMEOUT_S
from over_http import CLOSED, connected

DATA, HEADERS, RESET, SETTINGS, WINDOW = 0, 1, 3, 4, 8
END_STREAM, END_HEADERS = 1, 4
STREAMS = range(1, 60, 2)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def proto(value, tag=None):
    """Encodes a {tag: value} dictionary as protobuf. A list becomes a repeated field."""
    if isinstance(value, list):
        return b"".join(proto(item, tag) for item in value)
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    data = value.encode() if isinstance(value, str) else b"".join(map(proto, value.values(), value))
    return varint(tag << 3 | 2) + varint(len(data)) + data if tag else data


def call(rng):
    """Returns a random gRPC method and a message for it."""
    names = [{1: field, 2: rng.text(field)} for field in ("tenant", "agent")]
    params = {"name": rng.text("name"), "arguments": rng.arguments()}
    rpc = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})
    http = {2: "POST", 3: names, 4: "/" + rng.script(), 5: rng.text(""), 11: rpc}
    limit = {1: rng.text("tenant"), 2: {1: names, 3: {1: rng.number()}}, 3: rng.number()}
    known = {1: [name | {2: {3: name[2]}} for name in names]}
    mcp = {1: rng.text(""), 2: "tools/call", 3: known, 4: json.dumps(params)}
    return rng.pick([
        ("/envoy.service.auth.v3.Authorization/Check", {1: {4: {2: http}, 10: names}}),
        ("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", limit),
        ("/agentgateway.dev.ext_mcp.ExtMcp/CheckRequest", mcp),
        ("/agentgateway.dev.ext_mcp.ExtMcp/CheckResponse", mcp),
    ])


def frame(kind, flags, stream, body):
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body


def request(rng, encoder, stream, key):
    path, message = call(rng)
    headers = {":method": "POST", ":scheme": "http", ":authority": "localhost", ":path": path}
    headers["content-type"] = "application/grpc"
    if key:
        headers["authorization"] = f"Bearer {key}"
    body = rng.maybe_damage(proto(message), 2)
    body = rng.maybe_damage(struct.pack(">BI", 0, len(body)) + body, 10)
    head = frame(HEADERS, END_HEADERS, stream, encoder.encode(headers, huffman=False))
    return head + frame(DATA, END_STREAM, stream, body)


async def read_frame(reader):
    async with asyncio.timeout(TIMEOUT_S):
        word, flags, stream = struct.unpack(">IBI", await reader.readexactly(9))
        return word & 255, flags, stream, await reader.readexactly(word >> 8)


async def any_method(cluster, rng):
    encoder, decoder = hpack.Encoder(), hpack.Decoder()
    waiting = {each: request(rng, encoder, each, rng.become(cluster.callers)) for each in STREAMS}
    answers = dict.fromkeys(STREAMS, b"")
    async with connected(cluster, rng) as (reader, writer):
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b""))
        writer.write(frame(WINDOW, 0, 0, struct.pack(">I", 2**30)) + b"".join(waiting.values()))
        with suppress(*CLOSED):
            while waiting:
                kind, flags, stream, body = await read_frame(reader)
                headers = dict(decoder.decode(body)) if kind == HEADERS else {}
                if stream not in waiting:
                    continue
                answers[stream] += repr(headers).encode() if headers else body
                if kind == RESET or flags & END_STREAM:
                    status = headers.get("grpc-status", headers.get(":status", "reset"))
                    yield waiting.pop(stream), status, answers[stream]
