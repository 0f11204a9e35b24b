"""A fake single-node cluster that returns scripted responses and records every request."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from nethical import Nethical

Answer = tuple[int, Any]
#: A script entry that closes the connection without a response.
CUT: Answer = (0, None)
#: The response of a proxy whose nodes are down.
DOWN: Answer = (503, b"no healthy upstream")
READY: Answer = (200, {"ready": True})
SECRET = "hunter2"
NOTICE = "Values were redacted."


def decision(request: dict[str, Any], **more: Any) -> dict[str, Any]:
    """Build a decision that allows the action, with the fields in `more` overridden."""
    return {
        "request_id": request.get("request_id"), "decision_id": "4.1.7", "verdict": "allow", "allowed": True,
        "reasons": [], "obligations": [], "revision": {"policy": 3, "bundle": "ab"}, "agent": {"state": "active"},
    } | more  # fmt: skip


def answers(**more: Any) -> Callable[[dict[str, Any]], Answer]:
    """Return a script entry that responds with a decision containing the given fields."""
    return lambda request: (200, decision(request, **more))


allows = answers()
denies = answers(
    verdict="block", allowed=False, reasons=[{"code": "policy", "detail": "no-refunds: refunds need a person"}]
)
escalates = answers(verdict="escalate", allowed=False, approval={"id": "4.1.6", "state": "pending"})


def redacts_secrets(request: dict[str, Any]) -> Answer:
    """Allow every request, and redact `SECRET` in observations."""
    content = json.dumps(request.get("content"))
    if SECRET not in content:
        return allows(request)
    value = {"content": json.loads(content.replace(SECRET, "[SECRET]"))}
    transform = {"path": "args", "value": value, "notice": NOTICE}
    return answers(verdict="restrict", obligations=[{"id": "redact:minimal"}], transform=transform)(request)


def run(command: str) -> str:
    """A sample tool. The command `env` returns a secret, and `fail` raises an error that contains the secret."""
    if command == "fail":
        raise ValueError(f"bad key {SECRET}")
    return f"key {SECRET}" if command == "env" else f"ran {command}"


#: Responds that an identical action is already waiting for approval.
waits = answers(
    verdict="escalate",
    allowed=False,
    approval={"id": "4.1.6", "state": "pending"},
    reasons=[{"code": "approval-pending", "detail": "waits"}],
)
settled: Answer = (200, {"state": "committed"})


def counts(request: dict[str, Any]) -> Answer:
    """Allow every action with a reservation, and accept every settlement."""
    return answers(reservation={"expires_at_ns": 1})(request) if "request_id" in request else settled


def problem(code: str, kind: str, status: int, **more: Any) -> Answer:
    """Build an error response in the format that real nodes use."""
    body = {"code": code, "class": kind, "detail": f"it is {code}", "advice": "Do this.", "request_id": "r"}
    return status, body | more


class FakeNode:
    """A node that responds with one entry of `script` per request, and repeats the last entry."""

    def __init__(self, *script: Callable[[dict[str, Any]], Answer] | Answer) -> None:
        self.script = list(script)
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.keys: list[str | None] = []
        self.traces: list[str | None] = []
        #: The URL of the leader to report in the `Nethical-Leader` header.
        self.leader: str | None = None
        #: The response to health checks.
        self.health = READY
        node = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_POST(self) -> None:
                request = json.loads(self.rfile.read(int(self.headers["content-length"])))
                node.asked.append((self.path, request))
                node.keys.append(self.headers["authorization"])
                node.traces.append(self.headers["traceparent"])
                entry = node.script.pop(0) if len(node.script) > 1 else node.script[0]
                self.respond(*(entry(request) if callable(entry) else entry))

            def do_GET(self) -> None:
                if self.path != "/readyz":
                    node.keys.append(self.headers["authorization"])
                    return self.respond(*node.read(self.path))
                assert "authorization" not in self.headers
                self.respond(*node.health)

            def respond(self, status: int, body: Any) -> None:
                if status == 0:
                    self.close_connection = True
                    return
                data = body if isinstance(body, bytes) else json.dumps(body).encode()
                self.send_response(status)
                self.send_header("content-length", str(len(data)))
                if node.leader:
                    self.send_header("nethical-leader", "4=" + node.leader.removeprefix("http://"))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, *_: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()

    def read(self, path: str) -> Answer:
        """Respond to a `GET` request other than a health check."""
        return problem("not-found", "refused", 404)

    @property
    def requests(self) -> list[dict[str, Any]]:
        """The bodies of all requests."""
        return [request for _, request in self.asked]

    @property
    def outcomes(self) -> list[dict[str, Any] | None]:
        """The body of each settlement. `None` means that the reservation was released."""
        bodies = [request for path, request in self.asked if path.endswith("/outcome")]
        return [None if body == {"release": True} else body for body in bodies]

    @property
    def model_calls(self) -> list[dict[str, Any]]:
        """The requests for model calls."""
        return [request for request in self.requests if request.get("kind") == "model_call"]

    @property
    def tool_calls(self) -> list[dict[str, Any]]:
        """The requests for tool calls."""
        return [request for request in self.requests if request.get("kind") == "tool_call"]

    @property
    def prompts(self) -> list[str]:
        """The content that was reported as the user's."""
        return [request["content"] for request in self.requests if request.get("from") == "user"]

    @property
    def tasks(self) -> list[list[str] | None]:
        """The task's tools in each request."""
        return [request.get("context", {}).get("task", {}).get("tools") for request in self.requests]

    def go_down(self) -> None:
        """Start an outage."""
        self.script = [DOWN]
        self.health = DOWN

    def guard(self, **settings: Any) -> Nethical:
        """Create a client for this node."""
        return Nethical(self.url, **{"tenant": "airline", "agent": "booking-bot"} | settings)

    def __enter__(self) -> FakeNode:
        return self

    def __exit__(self, *_: object) -> None:
        self.server.shutdown()
        self.server.server_close()


class ApprovalNode(FakeNode):
    """A node on which the tool `refund` needs approval. An approval covers one set of facts."""

    def __init__(self) -> None:
        super().__init__(self._answer)
        #: The state of each approval. Their ids are `4.1.0`, `4.1.1` and so on.
        self.states: list[str] = []
        self.can_cancel = True
        self._facts: list[Any] = []
        self._lock = threading.Lock()

    def read(self, path: str) -> Answer:
        number = int(path.split(".")[-1])
        return 200, {"id": f"4.1.{number}", "state": self.states[number]}

    def _answer(self, request: dict[str, Any]) -> Answer:
        with self._lock:
            if request.get("name") == "refund":
                return self._decide(request)
            if "request_id" in request:
                return allows(request)
            return self._cancel(next(path for path, body in self.asked if body is request).removesuffix("/cancel"))

    def _cancel(self, path: str) -> Answer:
        number = int(path.split(".")[-1])
        if not self.can_cancel or self.states[number] not in ("pending", "approved", "cancelled"):
            return problem("approval-conflict", "refused", 409)
        self.states[number] = "cancelled"
        return self.read(path)

    def _decide(self, request: dict[str, Any]) -> Answer:
        named = self.states[int(request["approval"].split(".")[-1])] if "approval" in request else "pending"
        if named not in ("pending", "approved"):
            code = f"approval-{named if named in ('expired', 'denied') else 'ended'}"
            return answers(verdict="block", allowed=False, reasons=[{"code": code}])(request)

        facts, is_dry_run = request.get("context", {}).get("facts"), "mode" in request["options"]
        for number, state in enumerate(self.states):
            if self._facts[number] == facts and state == "approved":
                self.states[number] = state if is_dry_run else "used"
                return allows(request)
            if self._facts[number] == facts and state == "pending":
                return 200, waits(request)[1] | {"approval": {"id": f"4.1.{number}", "state": state}}
        if is_dry_run:
            return answers(verdict="escalate", allowed=False)(request)
        self.states.append("pending")
        self._facts.append(facts)
        return 200, escalates(request)[1] | {"approval": {"id": f"4.1.{len(self.states) - 1}", "state": "pending"}}
