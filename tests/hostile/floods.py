#!/usr/bin/env python3
"""Measures a quiet tenant's latency while another tenant floods a cluster with default settings.

    tests/hostile/floods.py target/release/nethical [PART_OF_A_NAME]

The run fails if the quiet tenant's p99 latency exceeds 200 ms, or if any of its requests fails.
Each flood uses a single API key. The host must otherwise be idle.
"""

import asyncio
import multiprocessing
import re
import statistics
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing
from pathlib import Path

from cluster import HOST, Cluster
from shapes import AGENTS, ONE, SHAPES, Shape, call

# For each flood: its request shape, its number of connections, and its requests per second (None
# for as fast as possible).
FLOODS = [
    ("small action", 1, None),
    ("small action", 64, None),
    ("small action", 256, 2_500),
    ("batch of 64", 24, None),
    ("batch of 1,000", 1, None),
    ("batch of 1,000 dry runs", 4, None),
    ("batch of 1,000 empty objects", 8, None),
    ("1,000 forbidden evaluations", 8, None),
    ("unknown fields", 8, None),
    ("arguments: prose", 4, None),
    ("observation: prompt injections", 1, None),
    ("shell", 4, None),
    ("OpenAPI document", 16, None),
    ("audit query", 8, None),
]
QUIET_PER_SECOND, MEASURED_S = 100, 6
# Seconds in which a flood builds its backlog before the measurement starts.
ONSET_S = 3
# Maximum ratio of p99 to median latency without a flood. Above it, the host is too noisy.
QUIET_SPREAD_MAX = 5
P99_MS_MAX = 200
PORT = 23_400


async def send(port, request, times, answers):
    """Sends the request at each of the times, and records each status and latency.

    The status is 0 if the node closes the connection.
    """
    reader, writer = await asyncio.open_connection(HOST, port)
    for due in times:
        await asyncio.sleep(due - time.monotonic())
        begun = time.monotonic()
        try:
            writer.write(request)
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
            answers.append((int(head[9:12]), time.monotonic() - begun))
        except (asyncio.IncompleteReadError, ConnectionError):
            answers.append((0, time.monotonic() - begun))
            writer.close()
            reader, writer = await asyncio.open_connection(HOST, port)
    writer.close()


async def load(port, requests, per_second, seconds):
    """Repeats each request on its own connection, as fast as possible if there is no rate."""
    begun, answers = time.monotonic(), []

    def times(turn):
        while time.monotonic() < begun + seconds > (due := begun + turn / (per_second or 1e9)):
            yield due
            turn += len(requests)

    await asyncio.gather(*(send(port, it, times(at), answers) for at, it in enumerate(requests)))
    return answers


def run(*arguments):
    return asyncio.run(load(*arguments))


def of_agents(key, count):
    agents = (AGENTS * count)[:count]
    return [Shape(ONE, call(agent=agent)).request(key) for agent in agents]


def main(binary, wanted=""):
    is_over = False
    with (
        tempfile.TemporaryDirectory() as data,
        closing(Cluster(binary, Path(data), PORT, is_defended=True)) as cluster,
        multiprocessing.Pool(1) as attacker,
    ):
        cluster.wait_until_ready()
        port = cluster.http_ports[0]

        def measure(seconds):
            """Returns the quiet tenant's median and p99 latency in ms, and its failure count."""
            answers = run(port, quiet, QUIET_PER_SECOND, seconds)
            cuts = statistics.quantiles([latency * 1_000 for _, latency in answers], n=100)
            return cuts[49], cuts[98], sum(status != 200 for status, _ in answers)

        quiet = of_agents(cluster.create_tenant("quiet", "gateway"), 20)
        measure(ONSET_S)
        median, alone, _ = measure(2 * MEASURED_S)
        print(f"{'alone':42} median {median:5.1f} ms, p99 {alone:6.1f} ms", flush=True)
        if alone > QUIET_SPREAD_MAX * median:
            sys.exit("The baseline p99 is too high to measure floods. Run this on an idle host.")
        for number, (name, count, rate) in enumerate(it for it in FLOODS if wanted in it[0]):
            shape = SHAPES[name]
            own = cluster.create_tenant(f"t{number}", shape.role)
            requests = of_agents(own, count) if name == "small action" else [shape.request(own)] * count
            flood = attacker.apply_async(run, (port, requests, rate, ONSET_S + MEASURED_S))
            _, onset, _ = measure(ONSET_S)
            median, p99, failed = measure(MEASURED_S)
            is_over |= p99 > P99_MS_MAX or failed > 0
            print(
                f"{f'{count} x {name}' + (f' at {rate}/s' if rate else ''):42}",
                f"median {median:5.1f} ms, p99 {p99:6.1f} ms ({p99 / alone:4.1f} x), {failed} failed;",
                f"p99 at the onset {onset:4.0f} ms; flood {dict(Counter(it for it, _ in flood.get()))}",
                flush=True,
            )
    sys.exit(is_over)


if __name__ == "__main__":
    main(*sys.argv[1:])
