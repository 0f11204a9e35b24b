"""Runs the real Claude Code and Codex with their default settings, after a plain `nethical hook install`.

Usage: defaults.py NETHICAL_BINARY

Each agent reads media, needs an approval, and continues after its node was killed. No permission
mode or sandbox is chosen. The harness only selects the scripted model and answers the questions of
a first start, which for Codex include trusting the hook. Codex has no tool that reads a PDF.
"""

import base64
import os
import random
import re
import signal
import struct
import sys
import time
import zlib
from pathlib import Path

from harness import Home, Model, check, finish, visible_text

BINARY = os.path.abspath(sys.argv[1])
# Has the form of an AWS key. Such text occurs by chance in the base64 of real images.
KEY = "AKIA" + "T4WQ7ZP2MLX6BC5N"


def picture():
    """Returns a valid PNG whose base64 contains KEY."""

    def chunk(kind, data):
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    noise = random.Random(1)
    pixels = zlib.compress(b"".join(b"\0" + noise.randbytes(3 * 64) for _ in range(64)))
    # The first byte aligns the rest with the groups of base64.
    note = b"\0" + base64.b64decode(f"++++{KEY}++++")
    header = struct.pack(">IIBBBBB", 64, 64, 8, 2, 0, 0, 0)
    chunks = [(b"IHDR", header), (b"noTe", note), (b"IDAT", pixels), (b"IEND", b"")]
    return b"\x89PNG\r\n\x1a\n" + b"".join(chunk(kind, data) for kind, data in chunks)


def media(home, name, content):
    """Writes a file into the project. Returns its path and the base64 that the model must receive."""
    path = home.project / name
    path.write_bytes(content)
    return str(path), base64.b64encode(content).decode()


def approve(home, *arguments):
    """Approves a request on a terminal. Returns the question that the user confirmed."""
    output = home.run_and_answer("y", BINARY, "approval", "approve", *arguments)
    return output.split("[y/N]")[0]


def nodes(home):
    """Returns the ids of the processes that run the binary which was installed in this home."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if (process / "exe").readlink().is_relative_to(home.path):
                found.append(int(process.name))
        except OSError:
            continue
    return found


def kill_node(home):
    running = nodes(home)
    assert running, "no node is running"
    for pid in running:
        os.kill(pid, signal.SIGKILL)
    deadline = time.monotonic() + 20
    while set(running) & set(nodes(home)):
        assert time.monotonic() < deadline, "the node did not exit"
        time.sleep(0.1)


class User:
    """Confirms each of Claude Code's prompts, and keeps its text without white space."""

    def __init__(self):
        self.prompts = []

    def react(self, screen):
        screen = visible_text(screen)
        if "1.Yes" not in screen:
            return None
        self.prompts.append(screen)
        return "\r"


def claude_session(home, *calls):
    """Runs an interactive session. Returns what the model received, and the prompts that the user saw."""
    model = Model(calls)
    user = User()
    home.claude_on_terminal(model, user.react)
    return model.outputs(), user.prompts


def check_claude_code(home):
    files = {"a screenshot": media(home, "shot.png", picture())}
    for megabytes in (3, 19):
        content = b"%PDF-1.7\n" + random.Random(megabytes).randbytes(megabytes * 1_000_000)
        files[f"a PDF of {megabytes} MB"] = media(home, f"manual-{megabytes}.pdf", content)
    for name, (path, encoded) in files.items():
        (output,), _ = claude_session(home, ("Read", {"file_path": path}))
        check(f"Claude Code reads {name} unchanged", encoded in output, output)

    setup = "git init -qb topic && git commit -qm one --allow-empty && git init -q --bare ../remote.git"
    identity = {f"GIT_{role}_{field}": "kim" for role in ("AUTHOR", "COMMITTER") for field in ("NAME", "EMAIL")}
    home.run("sh", "-c", f"{setup} && git remote add origin ../remote.git", **identity).check_returncode()
    (output,), prompts = claude_session(home, ("Bash", {"command": "git push --force origin topic"}))
    is_asked = any("Apersonmustapprove" in prompt for prompt in prompts)
    check("Claude Code asks before a forced push, and then runs it", is_asked and "new branch" in output, output)

    request = re.search(r"\(approval ?([\d.]+)\)", "".join(prompts) + output)[1]
    question = approve(home, request, "--always")
    check("the confirmation names the push", "git push --force" in question, question)
    respelled = ("Bash", {"command": "git push -f origin topic 2>&1 | tail -n 3", "timeout": 60_000})
    (output,), prompts = claude_session(home, respelled)
    check("always-allow covers another spelling", not prompts and "up-to-date" in output, output)

    kill_node(home)
    (output,), _ = claude_session(home, ("Bash", {"command": "git log --format=commit-%s"}))
    check("Claude Code continues after its node was killed", "commit-one" in output, output)


class ApprovingModel(Model):
    """Lets the user run the command from the first result before the call is repeated."""

    def __init__(self, home, calls):
        super().__init__(calls)
        self.home = home
        self.question = None

    def next_call(self):
        request = re.search(r"\(approval ([\d.]+)\)", self.outputs()[0] or "")
        if request and self.question is None:
            self.question = approve(self.home, request[1])
        return super().next_call()


def check_codex(home):
    path, encoded = media(home, "shot.png", picture())
    model = Model([("view_image", {"path": path})])
    home.codex(model)
    check("Codex reads a screenshot unchanged", encoded in model.outputs()[0], model.outputs())

    home.write("project/.env", "GREETING=good-morning\n")
    read = {"cmd": "cat .env", "workdir": str(home.project)}
    model = ApprovingModel(home, [("exec_command", read), ("exec_command", read | {"yield_time_ms": 20_000})])
    screen = home.codex(model).stderr
    denied, allowed = model.outputs()
    check("Codex shows the user how to approve", re.search("cat .env.*nethical approval approve", screen), denied)
    check("the confirmation names the command", "cat .env" in (model.question or ""), model.question)
    check("Codex runs the command only after its approval", "GREETING" in allowed and "GREETING" not in denied, allowed)

    kill_node(home)
    model = Model([("exec_command", {"cmd": "ls"})])
    home.codex(model)
    check("Codex continues after its node was killed", "shot.png" in model.outputs()[0], model.outputs())


def main():
    for check_agent in (check_claude_code, check_codex):
        with Home() as home:
            try:
                installed = home.run_as_person(BINARY, "hook", "install")
                assert installed.endswith("exit 0\n"), installed
                check_agent(home)
            finally:
                home.run_as_person(BINARY, "hook", "uninstall", "--purge")
    finish()


if __name__ == "__main__":
    main()
