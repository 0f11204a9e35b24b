"""Runs 40 agents that share one budget, which must be a hard cap.

Usage: spend.py URLS TENANT MODEL INPUT OUTPUT CACHE_READ [BUDGET]

INPUT, OUTPUT and CACHE_READ are the model's prices in USD per million tokens, as configured in the cluster.
BUDGET defaults to 5 USD. NETHICAL_TOKEN may contain an API key with the `gateway` role. The agents call a
fake OpenAI server through wrapped clients until all of them are denied. The script then prints one line of
JSON with the calls that the server handled and their cost, calculated independently of the cluster.
"""

import json
import logging
import math
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from fractions import Fraction
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import openai

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "sdk/python"))
from nethical import Denied, Nethical, NethicalError

AGENTS, ROUNDS_MAX, PROMPT_BYTES, OUTPUT_MAX = 40, 6, 8000, 2000
#: A "late" call takes longer than the lifetime of its reservation. These calls are made first, while the budget
#: has room for all of them.
SHORT_TTL_S, LATE_S = 1, 4
#: The kinds of call that each agent cycles through. A "broken" stream is cut off after reporting its usage.
WAYS = ("plain", "streamed", "cached", "failed", "broken")


class Ledger(logging.Handler):
    """Records the calls that the model server handled, and counts the failed settlements that the SDK logs."""

    def __init__(self, prices, budget_micros):
        super().__init__(logging.ERROR)
        self.prices, self.budget_micros = prices, budget_micros
        self.random, self.ways, self.refusals = random.Random(28), Counter(), Counter()
        self.total_micros = self.tokens = self.started_after_budget = self.unsettled = 0

    def emit(self, record):
        self.unsettled += 1
        print(record.getMessage(), file=sys.stderr)

    def start(self, way):
        """Record a call when it arrives, and return its token usage."""
        with self.lock:
            self.ways[way] += 1
            self.started_after_budget += self.total_micros >= self.budget_micros
            if way == "failed":
                return None
            read, written = self.random.randint(1000, PROMPT_BYTES), self.random.randint(1, OUTPUT_MAX)
            cached = self.random.randint(1, read) if way == "cached" else 0
            # A price in USD per million tokens equals the price in micro-USD per token.
            exact = sum(n * p for n, p in zip((read - cached, written, cached), self.prices))
            self.total_micros += math.floor(exact + 0.5)
            self.tokens += read + written
        details = {"cached_tokens": cached}
        return {"prompt_tokens": read, "completion_tokens": written, "prompt_tokens_details": details}


class Models(BaseHTTPRequestHandler):
    """Serves chat completions. The request's `user` field is "late" or one of `WAYS`."""

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        way = request["user"]
        usage = self.server.ledger.start(way)
        time.sleep(LATE_S if way == "late" else 0.02)
        if way == "failed":
            return self.answer(503, "application/json", json.dumps({"error": {"message": "overloaded"}}))
        message = {"role": "assistant", "content": "hello"}
        if not request.get("stream"):
            return self.answer(200, "application/json", json.dumps({"choices": [{"message": message}], "usage": usage}))
        events = [{"choices": [{"delta": message}]}]
        if request.get("stream_options", {}).get("include_usage"):
            events.append({"choices": [], "usage": usage})
        text, end = "".join(f"data: {json.dumps(event)}\n\n" for event in events), "data: [DONE]\n\n"
        self.answer(200, "text/event-stream", text + end, missing=len(end) if way == "broken" else 0)

    def answer(self, status, kind, text, missing=0):
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text[: len(text) - missing].encode())

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 4 * AGENTS


def ask(client, model, number, way):
    messages = [{"role": "user", "content": str(number).ljust(PROMPT_BYTES, "x")}]
    streams = way in ("streamed", "broken")
    create = client.chat.completions.create
    answer = create(model=model, messages=messages, max_tokens=OUTPUT_MAX, user=way, stream=streams)
    assert all(chunk.choices for chunk in (answer if streams else [answer]))


def work(number, client, model, ledger):
    """Call the model as one agent, until the cluster denies a call or the budget is overdrawn."""
    while not ledger.started_after_budget:
        number += 1
        way = WAYS[number % len(WAYS)]
        try:
            ask(client, model, number, way)
        except Denied as denied:
            response = denied.decision.answer
            with ledger.lock:
                ledger.refusals.update(reason["code"] for reason in response.get("reasons") or [response])
            return
        except Exception as error:
            if isinstance(error, (NethicalError, AssertionError)) or way not in ("failed", "broken"):
                raise


def main(urls, tenant, model, input_price, output_price, cache_price, budget="5"):
    prices = [Fraction(price) for price in (input_price, output_price, cache_price)]
    server = Server(("127.0.0.1", 0), Models)
    ledger = server.ledger = Ledger(prices, int(Fraction(budget) * 1_000_000))
    logging.getLogger("nethical").addHandler(ledger)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    provider = openai.OpenAI(base_url=f"http://127.0.0.1:{server.server_port}", api_key="none", max_retries=0)

    def clients(ttl_s):
        guard = Nethical(urls, tenant=tenant, ttl_s=ttl_s)
        return [guard.for_agent(f"agent-{number}").wrap(provider) for number in range(AGENTS)]

    with ThreadPoolExecutor(AGENTS) as agents:
        list(agents.map(lambda client: ask(client, model, 0, "late"), clients(SHORT_TTL_S)))
    usual = clients(600)
    # An agent can also be denied because of other agents' reservations, so repeat until a round makes no calls.
    for rounds in range(1, ROUNDS_MAX + 1):
        before = ledger.ways.total()
        with ThreadPoolExecutor(AGENTS) as agents:
            list(agents.map(lambda number: work(number, usual[number], model, ledger), range(AGENTS)))
        if ledger.ways.total() == before:
            break
    figures = {name: getattr(ledger, name) for name in ("total_micros", "tokens", "started_after_budget", "unsettled")}
    served = ledger.ways.total() - ledger.ways["failed"]
    print(json.dumps({"served": served, **figures, "ways": ledger.ways, "refusals": ledger.refusals, "rounds": rounds}))


if __name__ == "__main__":
    main(*sys.argv[1:])
