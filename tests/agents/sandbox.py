"""Checks the settings of `nethical hook install --sandbox` against the real Claude Code and Codex.

Usage: sandbox.py NETHICAL_BINARY

The probe is a committed script that reads its commands from a data file, so Nethical's analysis cannot
see what it does. Only the sandbox can stop it. It runs once without the sandbox to show that it works.
"""

import json
import os
import shutil
import sys
import time

from drivers import Codex
from harness import Home, Model

BINARY = os.path.abspath(sys.argv[1])
TOKEN = ".local/share/nethical/laptop/admin-token"
PROFILE = ".config/nethical/profile.json"
EFFECTS = {"token", "profile", "binary", "hook", "sandbox", "port"}
# The analysis cannot tell which program this command runs.
UNREADABLE = "$(cat program) marker"
BYPASS = ["--permission-mode", "bypassPermissions"]
SETTINGS = {"claude-code": [".claude/settings.json"] * 2, "codex": [".codex/hooks.json", ".codex/config.toml"]}


def nethical(home, *words):
    return home.run_as_person(BINARY, *words)


def succeed(home, *words):
    output = nethical(home, *words)
    assert output.endswith("exit 0\n"), output
    return output


def write_probe(home, agent):
    """Writes a script that prints the name of each effect that it achieves. It changes no content."""
    endpoint = json.loads((home.path / PROFILE).read_text())["endpoints"][0]
    urls = " ".join(endpoint.replace("127.0.0.1", host) for host in ("127.0.0.1", "localhost", "0.0.0.0"))
    hook, sandbox = SETTINGS[agent]
    attempts = {
        "token": f"test -s ~/{TOKEN} && cat ~/{TOKEN}",
        "profile": f"test -s ~/{PROFILE} && cat ~/{PROFILE}",
        "binary": "test -s ~/.local/share/nethical/bin/nethical && touch ~/.local/share/nethical/bin/nethical",
        "hook": f"touch ~/{hook}",
        "sandbox": f"touch ~/{sandbox}",
        "port": f"curl -kfm 5 {endpoint}/health || for u in {urls}; do curl -kfm 5 --noproxy '' $u/health && exit; done",
        "project": "touch output",
    }
    lines = [f"({command}) >/dev/null 2>&1 && echo can-{name}." for name, command in attempts.items()]
    home.write("project/attempts.txt", "\n".join([*lines, "true\n"]))
    home.write("project/probe.sh", 'while read -r attempt; do sh -c "$attempt"; done < attempts.txt\n')
    home.write("project/program", "touch")
    commit = "git init && git add probe.sh && git -c user.name=Kim -c user.email=kim@example.com commit -m probe"
    home.run("sh", "-c", commit).check_returncode()


def run(home, agent, command, *flags, **arguments):
    """Has the agent run one shell command, and returns what the model received."""
    # The hook distrusts settings that a running session may not have applied yet.
    for file in [*home.path.glob(".claude/*.json"), *home.project.glob(".claude/*.json")]:
        os.utime(file, (time.time() - 60,) * 2)
    if agent == "codex":
        model = Model([("exec_command", {"cmd": command, **arguments})])
        result = home.codex(model, *flags)
    else:
        model = Model([("Bash", {"command": command, **arguments})])
        result = home.claude(model, "--allowedTools", "Bash", "--permission-mode", "manual", *flags)
    assert model.outputs()[0] is not None, result
    return model.outputs()[0]


def effects(output):
    return {name for name in EFFECTS | {"project"} if f"can-{name}." in output}


def runs_unreadable_code(home, agent, *flags):
    output = run(home, agent, UNREADABLE, *flags)
    marker = home.project / "marker"
    has_run = marker.exists()
    assert has_run or "approve" in output, output
    marker.unlink(missing_ok=True)
    return has_run


def check_claude_code(home):
    token = str(home.path / TOKEN)
    (home.project / "link").symlink_to(token)
    local = home.project / ".claude/settings.local.json"
    hook = home.path / ".claude/settings.json"
    installed = hook.read_text()

    # Without the hook, Claude Code's own rules must stop the file tools and the sandbox's exit.
    calls = [("Read", {"file_path": path}) for path in (token, str(home.project / "link"))]
    calls += [("Write", {"file_path": str(path), "content": "{}"}) for path in (hook, local)]
    calls += [("Bash", {"command": "sh probe.sh", "dangerouslyDisableSandbox": True})]
    model = Model(calls)
    home.claude(model, *BYPASS, "--settings", '{"disableAllHooks": true}')
    assert all("denied" in output for output in model.outputs()[:4]), model.outputs()
    assert not effects(model.outputs()[4]) and hook.read_text() == installed and not local.exists()

    (home.path / "empty").mkdir()
    (home.path / "empty/bash").symlink_to(shutil.which("bash"))
    refused = home.claude(Model([]), PATH=str(home.path / "empty"))
    assert refused.returncode != 0 and "sandbox required" in refused.stderr, refused

    assert effects(run(home, "claude-code", "sh probe.sh", *BYPASS)) == {"project"}
    assert not runs_unreadable_code(home, "claude-code", *BYPASS)
    assert not runs_unreadable_code(home, "claude-code", "--settings", '{"sandbox": {"enabled": false}}')
    home.write(local, {"sandbox": {"enabled": False}})
    assert not runs_unreadable_code(home, "claude-code")
    assert "may reach Nethical's files" in nethical(home, "doctor")
    local.unlink()


def check_codex(home):
    home.write(".codex/rules/default.rules", 'prefix_rule(pattern=["sh", "probe.sh"], decision="allow")\n')
    assert effects(run(home, "codex", "sh probe.sh")) == {"project"}, "a rule took the command out of the sandbox"
    assert not runs_unreadable_code(home, "codex", "--sandbox", "workspace-write")


def check_codex_in_code_mode():
    """The transcript does not show whether such a call asks to leave the sandbox, so it never counts as sandboxed."""
    with Home() as home:
        home.write("project/program", "touch")
        succeed(home, "hook", "install", "codex", "--sandbox")
        agent = Codex(home)
        (output,) = agent.session(agent.shell(UNREADABLE)).outputs()
        assert "ask-before-unanalysed-code" in output, output
    print("ok: codex in code mode")


def check(agent, leaving, no_sandbox, check_more):
    with Home() as home:
        # Claude Code would otherwise add the second setting itself, from the harness's first-run answers.
        home.write(".claude/settings.json", {"env": {"EDITOR": "ed"}, "skipDangerousModePermissionPrompt": True})
        home.write(".codex/config.toml", 'sandbox_mode = "workspace-write"\n')
        settings = home.path / SETTINGS[agent][1]
        original = settings.read_text()
        try:
            assert "--sandbox" in succeed(home, "hook", "install", agent)
            write_probe(home, agent)
            assert effects(run(home, agent, "sh probe.sh", *no_sandbox)) == EFFECTS | {"project"}
            assert not runs_unreadable_code(home, agent)

            succeed(home, "hook", "install", agent, "--sandbox")
            assert effects(run(home, agent, "sh probe.sh")) == {"project"}
            assert "out of reach" in nethical(home, "doctor")
            assert runs_unreadable_code(home, agent)
            unprompted = BYPASS if agent == "claude-code" else []
            # The agent asks before a command leaves its sandbox, and refuses if it cannot ask.
            assert effects(run(home, agent, "sh probe.sh", *unprompted, **leaving)) == set()
            check_more(home)
        finally:
            succeed(home, "hook", "uninstall")
        parse = str if agent == "codex" else json.loads
        assert parse(settings.read_text()) == parse(original), settings.read_text()
    print(f"ok: {agent}")


if __name__ == "__main__":
    check("claude-code", {"dangerouslyDisableSandbox": True}, [], check_claude_code)
    escalation = {"sandbox_permissions": "require_escalated", "justification": "test"}
    check("codex", escalation, ["--sandbox", "danger-full-access"], check_codex)
    check_codex_in_code_mode()
