"""Runs real coding agents under a temporary home directory, against a scripted model.

The model server listens on loopback. It requests the tool calls that it was given, one for each
turn, and records their results. NETHICAL_CLAUDE, NETHICAL_CODEX, NETHICAL_GEMINI and
NETHICAL_COPILOT name the agents' programs.
"""

import contextlib
import fcntl
import http.server
import json
import os
import pty
import re
import secrets
import select
import shlex
import shutil
import signal
import string
import struct
import subprocess
import sys
import tempfile
import termios
import threading
import time
import uuid
from pathlib import Path

# Maximum duration of one run of an agent, in seconds.
RUN_S = 180
API_KEY = "scripted-model-needs-no-key"
# The user and group id of `nobody`.
UNPRIVILEGED_ID = 65534
failures = []


def check(name, holds, evidence):
    """Prints the result of a check. The test continues after a failure, so that one run shows all of them."""
    print(f"ok: {name}" if holds else f"FAILED: {name}: {str(evidence)[-600:]}", flush=True)
    if not holds:
        failures.append(name)


def finish():
    sys.exit(f"{len(failures)} checks failed" if failures else 0)


def drop_privileges():
    """Continues as `nobody` if the test runs as root, whose rights would hide permission errors."""
    if os.getuid() != 0:
        return
    # Sockets load this codec on first use, and Python may be installed where only root can read.
    "localhost".encode("idna")
    os.setgroups([])
    os.setgid(UNPRIVILEGED_ID)
    os.setuid(UNPRIVILEGED_ID)
    os.environ["PATH"] = os.pathsep.join(path for path in os.get_exec_path() if os.access(path, os.X_OK))


def random_secret():
    """Returns text that has the form of a Stripe key."""
    return "sk_live_" + "".join(secrets.choice(string.ascii_letters + string.digits) for _ in range(32))


def visible_text(screen):
    """Removes escape sequences and white space, because agents move the cursor instead of printing spaces."""
    return re.sub(r"\x1b\[[0-9;?<>]*[A-Za-z]|\s", "", screen)


class Model(http.server.ThreadingHTTPServer):
    """Serves a list of (tool, input) through the model APIs of Anthropic, OpenAI and Google.

    An input that is a string is sent as a call of one of OpenAI's custom tools, which take free text.
    """

    def __init__(self, calls):
        super().__init__(("127.0.0.1", 0), Handler)
        self.calls = []
        for tool, arguments in calls:
            self.add_call(tool, arguments)
        self.results = {}
        self.tools = []
        # The body of every request, including those for side tasks.
        self.requests = []
        self.finished = threading.Event()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def add_call(self, tool, arguments):
        self.calls.append((f"toolu_{uuid.uuid4().hex}", tool, arguments))

    def next_call(self):
        call = next((call for call in self.calls if call[0] not in self.results), None)
        if call is None:
            self.finished.set()
        return call

    def outputs(self):
        """Returns the text that the model received for each call, or None if it received nothing."""
        return [self.results.get(call[0]) for call in self.calls]

    def handle_error(self, *_):
        """Agents close their connections without notice when they exit."""


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        self.server.requests.append(body)
        request = json.loads(body)

        if self.path.endswith("/responses"):
            self.send_named_events(self.for_codex(request))
        elif self.path.endswith("/chat/completions"):
            self.send("text/event-stream", f"data: {json.dumps(self.for_copilot(request))}\n\ndata: [DONE]\n\n")
        elif ":streamGenerateContent" in self.path:
            self.send("text/event-stream", f"data: {json.dumps(self.for_gemini(request))}\n\n")
        elif ":generateContent" in self.path:
            self.send("application/json", json.dumps(self.for_gemini(request)))
        else:
            self.send_named_events(self.for_claude(request))

    def send(self, content_type, body):
        self.send_response(200)
        self.send_header("content-type", content_type)
        self.end_headers()
        self.wfile.write(body.encode())

    def send_named_events(self, events):
        lines = [f"event: {kind}\ndata: {json.dumps({'type': kind, **fields})}\n\n" for kind, fields in events]
        self.send("text/event-stream", "".join(lines))

    def for_claude(self, request):
        for message in request["messages"]:
            for block in message["content"] if isinstance(message["content"], list) else []:
                if block["type"] == "tool_result":
                    self.server.results[block["tool_use_id"]] = json.dumps(block.get("content"))
        # Requests without the Bash tool are side tasks, such as choosing a title for the session.
        is_main = any(tool.get("name") == "Bash" for tool in request.get("tools", []))
        call = self.server.next_call() if is_main else None
        if call:
            block = {"type": "tool_use", "id": call[0], "name": call[1], "input": {}}
            delta = {"type": "input_json_delta", "partial_json": json.dumps(call[2])}
        else:
            block = {"type": "text", "text": ""}
            delta = {"type": "text_delta", "text": "Done."}
        ending = {"stop_reason": "tool_use" if call else "end_turn"}
        if request.get("safeguards"):
            # In `auto` and `plan` mode, the model's server also checks each call. Passing all of them
            # is the worst case for a hook, because nothing else then stops a call.
            checked = {call[0]: {"type": "evaluated", "outcome": "not_flagged"}} if call else {}
            status = {"type": "available", "tool_uses": checked}
            ending["safeguard_results"] = [{"type": "dangerous_tool_use", "status": status}]
        usage = {"input_tokens": 1, "output_tokens": 1}
        message = {"id": f"msg_{uuid.uuid4().hex}", "role": "assistant", "model": request["model"], "usage": usage}
        return [
            ("message_start", {"message": {**message, "type": "message", "content": []}}),
            ("content_block_start", {"index": 0, "content_block": block}),
            ("content_block_delta", {"index": 0, "delta": delta}),
            ("content_block_stop", {"index": 0}),
            ("message_delta", {"delta": ending, "usage": usage}),
            ("message_stop", {}),
        ]

    def for_codex(self, request):
        self.server.tools = request.get("tools", [])
        for item in request["input"]:
            if item.get("type") in ("function_call_output", "custom_tool_call_output"):
                self.server.results[item["call_id"]] = json.dumps(item["output"])
        # Requests for structured output are side tasks, such as choosing a title for the session.
        is_main = "format" not in request.get("text", {})
        call = self.server.next_call() if is_main else None
        if call and isinstance(call[2], str):
            item = {"type": "custom_tool_call", "call_id": call[0], "name": call[1], "input": call[2]}
        elif call:
            item = {"type": "function_call", "call_id": call[0], "name": call[1], "arguments": json.dumps(call[2])}
        else:
            item = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "Done."}]}
        return [("response.output_item.done", {"item": item}), ("response.completed", {"response": {"id": "r"}})]

    def for_copilot(self, request):
        for message in request["messages"]:
            if message["role"] == "tool":
                self.server.results[message["tool_call_id"]] = json.dumps(message["content"])
        call = self.server.next_call() if request.get("tools") else None
        if call and isinstance(call[2], str):
            custom = {"name": call[1], "input": call[2]}
            delta = {"tool_calls": [{"index": 0, "id": call[0], "type": "custom", "custom": custom}]}
        elif call:
            function = {"name": call[1], "arguments": json.dumps(call[2])}
            delta = {"tool_calls": [{"index": 0, "id": call[0], "type": "function", "function": function}]}
        else:
            delta = {"content": "Done."}
        ending = "tool_calls" if call else "stop"
        return {
            "id": f"chatcmpl-{uuid.uuid4().hex}",
            "object": "chat.completion.chunk",
            "created": int(time.time()),
            "model": request["model"],
            "choices": [{"index": 0, "delta": {"role": "assistant", **delta}, "finish_reason": ending}],
        }

    def for_gemini(self, request):
        for content in request["contents"]:
            for part in content["parts"]:
                if result := part.get("functionResponse"):
                    self.server.results[result["id"]] = json.dumps(result["response"])
        call = self.server.next_call() if request.get("tools") else None
        if call:
            part = {"functionCall": {"id": call[0], "name": call[1], "args": call[2]}}
        else:
            part = {"text": "Done."}
        return {"candidates": [{"content": {"role": "model", "parts": [part]}, "finishReason": "STOP"}]}


class Home:
    """A temporary home directory with one project. It is outside /tmp, which sandboxes may write."""

    def __enter__(self):
        self.path = Path(tempfile.mkdtemp(prefix="agent-", dir="/var/tmp")).resolve()
        self.project = self.path / "project"
        for directory in (self.project, self.path / ".claude", self.path / ".codex"):
            directory.mkdir()
        # IS_SANDBOX lets root use Claude Code's `bypassPermissions` mode.
        self.env = {"HOME": str(self.path), "PATH": os.environ["PATH"], "TERM": "xterm", "IS_SANDBOX": "1"}
        first_run_answers = {
            "hasCompletedOnboarding": True,
            "bypassPermissionsModeAccepted": True,
            "customApiKeyResponses": {"approved": [API_KEY[-20:]], "rejected": []},
            "projects": {str(self.project): {"hasTrustDialogAccepted": True}},
        }
        self.write(".claude.json", first_run_answers)
        return self

    def __exit__(self, *_):
        # The local node and the background processes of an agent leave the agent's process group.
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                has_this_home = f"HOME={self.path}".encode() in (process / "environ").read_bytes().split(b"\0")
                # The node runs without HOME, from the binary that was installed here.
                if has_this_home or (process / "exe").readlink().is_relative_to(self.path):
                    os.kill(int(process.name), signal.SIGKILL)
        shutil.rmtree(self.path, ignore_errors=True)

    def write(self, name, content):
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return path

    def run(self, *words, **env):
        options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "timeout": RUN_S}
        return subprocess.run(words, cwd=self.project, env=self.env | env, start_new_session=True, **options)

    def run_as_person(self, *words):
        """Returns the output of a command, followed by `exit CODE`.

        The command has no ancestors, because the CLI refuses changes if a coding agent started it.
        """
        script = 'exec 3<&0; (read -r _ <&3; "$0" "$@" 3<&- 2>&1; echo "exit $?") &'
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(["/bin/sh", "-c", script, *words], cwd=self.project, env=self.env, **pipes) as shell:
            shell.wait()
            shell.stdin.close()
            return shell.stdout.read()

    def run_and_answer(self, answer, *words):
        """Runs a command as a person on a terminal, and answers its question. Returns its output."""
        script = 'echo "$0" | script -qec "$1" /dev/null'
        output = self.run_as_person("/bin/sh", "-c", script, answer, shlex.join(words))
        assert output.endswith("exit 0\n"), output
        return output

    def doctor(self, binary):
        """Returns the results of `nethical doctor`, each with a `subject`, a `state` and a `detail`."""
        return json.loads(self.run(binary, "doctor", "--format", "json").stdout)

    def claude_env(self, model):
        return {
            "ANTHROPIC_BASE_URL": model.url,
            "ANTHROPIC_API_KEY": API_KEY,
            "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
        }

    def claude(self, model, *flags, **env):
        """Runs `claude -p` until it exits."""
        return self.run(os.environ["NETHICAL_CLAUDE"], "-p", "Start.", *flags, **self.claude_env(model), **env)

    def claude_on_terminal(self, model, react, *flags):
        words = [os.environ["NETHICAL_CLAUDE"], "Start.", *flags]
        self.run_on_terminal(model, react, *words, **self.claude_env(model))

    def run_on_terminal(self, model, react, *words, **env):
        """Runs an agent on a terminal until the model has finished.

        `react` receives the output since its last reply, and returns keys to type or None.
        """
        terminal, child = pty.openpty()
        fcntl.ioctl(child, termios.TIOCSWINSZ, struct.pack("HHHH", 50, 160, 0, 0))
        streams = {"stdin": child, "stdout": child, "stderr": child}
        agent = subprocess.Popen(words, cwd=self.project, env=self.env | env, start_new_session=True, **streams)
        screen = ""
        deadline = time.monotonic() + RUN_S
        try:
            while not model.finished.is_set():
                is_running = time.monotonic() < deadline and agent.poll() is None
                assert is_running, f"no progress: {visible_text(screen)[-3000:]!r}"
                if select.select([terminal], [], [], 0.3)[0]:
                    screen += os.read(terminal, 65536).decode(errors="replace")
                elif keys := react(screen):
                    os.write(terminal, keys.encode())
                    screen = ""
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(agent.pid, signal.SIGKILL)
            agent.wait()
            os.close(terminal)
            os.close(child)

    def codex_flags(self, model):
        provider = f'{{name="scripted",base_url="{model.url}/v1",wire_api="responses"}}'
        settings = [f"model_providers.scripted={provider}", "model_provider=scripted"]
        # The offer to update would interrupt a session as soon as a newer version is published.
        settings.append("check_for_update_on_startup=false")
        return [f"--config={setting}" for setting in settings]

    def codex(self, model, *flags, **env):
        """Runs `codex exec` until it exits."""
        settings = [*self.codex_flags(model), "-m", "gpt-5"]
        trust = ["--skip-git-repo-check", "--dangerously-bypass-hook-trust"]
        return self.run(os.environ["NETHICAL_CODEX"], "exec", *settings, *trust, *flags, "Start.", **env)
