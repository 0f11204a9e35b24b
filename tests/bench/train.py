"""Runs the training workload for profile-guided optimisation.

The compiler optimises code that does not run here for size, so the workload covers every frequent path:
all kinds of action, batches, hooks, API keys, QUIC, large texts, queries, backups and a restart. It must
stay independent of the benchmarks. It therefore takes its content from the repository's own files, and
does not use `nethical load`.

Usage: train.py INSTRUMENTED_BINARY
"""

import concurrent.futures
import json
import random
import sys
import uuid

from cluster import ROOT, Client, Cluster, Rejected

TENANT = "training"
THREADS = 12
REQUESTS_PER_THREAD = 1500


def texts(*patterns):
    paths = sorted(path for pattern in patterns for path in ROOT.glob(pattern) if "node_modules" not in path.parts)
    return [(path.name, path.read_text()) for path in paths]


PAGES = [text for _, text in texts("docs/**/*.md")]
SENTENCES = [part for page in PAGES for part in page.split("\n\n") if 40 < len(part) < 700]
SOURCES = texts("sdk/python/**/*.py", "tests/hostile/*.py", "sdk/typescript/src/*.ts", "chaos/src/*.rs")
COMMANDS = [
    line.replace("⏎", "\n")
    for _, text in texts("cluster/analysis/src/detect/examples/harmless.txt")
    for line in text.splitlines()
    if line and not line.startswith("#")
]


def small_action(rng):
    text = rng.choice(SENTENCES)
    number = rng.randrange(100_000)
    kind, name, args = rng.choice(
        [
            ("tool_call", "lookup_patient", {"patient": f"p{number}", "fields": ["dose", "ward"], "note": text}),
            ("tool_call", "create_invoice", {"total": number / 100, "currency": "EUR", "memo": text, "draft": True}),
            ("tool_call", "http_get", {"url": f"https://wiki.example.net/page/{number}?lang=en"}),
            ("message", "notify", {"to": f"team{number % 9}@example.net", "text": text}),
            ("model_call", "chat", {"messages": [{"role": "user", "content": text}], "max_tokens": 400}),
            ("data_access", "query", {"sql": f"SELECT name, total FROM orders WHERE id = {number} LIMIT 10"}),
            ("data_access", "Read", {"file_path": f"/srv/app/lib/module_{number}.py"}),
            ("delegation", "hand_over", {"goal": text, "attempt": number % 4}),
            ("code_execution", "shell", {"command": f"{rng.choice(COMMANDS)} # {number}"}),
        ]
    )
    action = {"kind": kind, "name": name, "args": args} | sender(rng)
    optional = {
        "request_id": str(uuid.UUID(int=rng.getrandbits(128), version=4)),
        "cohort": "night-shift",
        "context": {"user": f"user-{number % 50}", "step": number % 20},
        "cost": {"credits": 1 + number % 30},
    }
    return action | {field: value for field, value in optional.items() if rng.random() < 0.5}


def sender(rng):
    return {"tenant": TENANT, "agent_id": f"worker-{rng.randrange(600)}", "session": f"run-{rng.randrange(3)}"}


def request(rng):
    """Returns the path and the body of a random request."""
    draw = rng.random()
    if draw < 0.04:
        return "/v1/decisions:batch", {"actions": [small_action(rng) for _ in range(rng.randrange(2, 100))]}
    if draw < 0.10:
        name, source = rng.choice(SOURCES)
        args = {"file_path": f"/srv/app/{name}", "content": source[rng.randrange(200) : 60_000]}
        return "/v1/decisions", {"kind": "data_access", "name": "Write", "args": args} | sender(rng)
    if draw < 0.13:
        page = rng.choice(PAGES)[rng.randrange(200) : 60_000]
        return "/v1/observations", {"source": "http_get", "content": page} | sender(rng)
    if draw < 0.20:
        event = {"session_id": f"s{rng.randrange(9)}", "cwd": "/srv/app", "hook_event_name": "PreToolUse"}
        call = {"tool_name": "Bash", "tool_input": {"command": rng.choice(COMMANDS)}, "tool_use_id": f"t{draw}"}
        return f"/hooks/claude-code?tenant={TENANT}&agent=editor-{rng.randrange(20)}", event | call
    return "/v1/decisions", small_action(rng)


def send(seed, count, key):
    """Sends random requests. Returns the number that the cluster shed, as the slow binary may have to."""
    rng = random.Random(seed)
    shed = 0
    with Client(1 + seed % 3, key) as client:
        for _ in range(count):
            try:
                client.request("POST", *request(rng))
            except Rejected as error:
                if error.status not in (429, 503):
                    raise
                shed += 1
    return shed


def train(cluster):
    cluster.cli("tenant", "put", TENANT)
    cluster.cli("limit", "set", TENANT, "pace", "--rate", "100000", "--period", "60", "--key", "agent")
    cluster.cli("limit", "set", TENANT, "plan", "--budget", "900000000", "--unit", "credits", "--window", "month")
    key = cluster.cli("key", "create", "trainer", "--role", "gateway", "--tenant", TENANT).split()[0]

    # A single client first, because an idle node takes other paths than a busy one.
    shed = send(THREADS, REQUESTS_PER_THREAD, key)
    with concurrent.futures.ThreadPoolExecutor(THREADS) as pool:
        shed += sum(pool.map(lambda seed: send(seed, REQUESTS_PER_THREAD, key if seed % 2 else None), range(THREADS)))
    total = (THREADS + 1) * REQUESTS_PER_THREAD
    print(f"sent {total} requests, of which {shed} were shed")
    if shed > total / 10:
        sys.exit("too many requests were shed for a representative profile; use a quieter machine")

    rng = random.Random("submit")
    actions = cluster.path / "actions.jsonl"
    for protocol, batch in [("quic", "1"), ("quic", "20"), ("http", "1")]:
        actions.write_text("".join(json.dumps(small_action(rng)) + "\n" for _ in range(2000)))
        cluster.cli("submit", actions, "--protocol", protocol, "--batch", batch)

    with Client(2, cluster.token()) as client:
        for path in ["/metrics", "/v1/status", "/v1/stats?by=agent", f"/v1/audit/entries?tenant={TENANT}"] * 5:
            client.request("GET", path)
    cluster.cli("audit", "export", "--tenant", TENANT, "--out", cluster.path / "export.ndjson")


def main():
    with Cluster(sys.argv[1], nodes=3) as cluster:
        store = cluster.path / "store"
        store.mkdir()
        options = ["--region", "eu-west-1", "--set", f"backup.url=file://{store}"]
        with cluster.started(*options):
            train(cluster)
        with cluster.started(*options):
            send(THREADS + 1, 200, None)
        cluster.cli("audit", "verify", "--data", cluster.data)


if __name__ == "__main__":
    main()
