"""Measures whether a hook's response stops a tool call in each permission mode of Claude Code.

Usage: permission_modes.py

The hook gives the same response to every call, and the user rejects every prompt. The script prints
the table in docs/reference/hooks.md. It fails if a call runs after `deny`, or after `ask`
in a mode in which Nethical relies on `ask`. The server-side safety check passes every call.
"""

import json
import re

from harness import Home, Model, visible_text

# Must match PROMPTING_MODES in node/src/server/http/adapters/hooks/event.rs.
PROMPTING_MODES = {"acceptEdits", "auto", "default", "plan"}
MODES = ["manual", "acceptEdits", "plan", "auto", "dontAsk", "bypassPermissions"]


class User:
    """Rejects each prompt, and then tells the agent to continue."""

    def __init__(self):
        self.prompts = 0
        self.has_rejected = False

    def react(self, screen):
        screen = visible_text(screen)
        if "1.Yes" in screen:
            self.prompts += 1
            self.has_rejected = True
            return "\x1b"
        if self.has_rejected and re.search("(?i)interrupted|rejected", screen):
            self.has_rejected = False
            return "zqzq"
        return "\r" if "zqzq" in screen else None


def calls(home):
    """Returns calls that take different paths through Claude Code's own permission checks."""
    home.write("project/.vscode/tasks.json", "a")
    commands = [
        {"command": "touch allowed-by-a-rule"},
        {"command": "mkdir allowed-by-the-sandbox"},
        {"command": "touch outside-the-sandbox", "dangerouslyDisableSandbox": True},
        {"command": "echo > .zshrc"},
        {"command": "mkdir -p .git/hooks && echo > .git/hooks/pre-push"},
        {"command": "echo > .bashrc", "dangerouslyDisableSandbox": True},
        {"command": "ls", "run_in_background": True},
        {"command": "rm -rf .git"},
        {"command": "sed -i s/a/b/ .vscode/tasks.json"},
    ]
    files = [{"file_path": str(home.project / name), "content": "{}"} for name in ["a", ".vscode/x.json", "../b"]]
    read = {"file_path": str(home.write("project/notes.txt", "text"))}
    return [("Bash", command) for command in commands] + [("Write", file) for file in files] + [("Read", read)]


def measure(mode, response, on_terminal):
    """Returns the mode's name in hook events, the number of prompts, and the calls that ran."""
    with Home() as home:
        output = {"hookEventName": "PreToolUse", "permissionDecision": response, "permissionDecisionReason": "test"}
        answer = home.write("answer", {"hookSpecificOutput": output})
        before = home.write("before", "")
        after = home.write("after", "")
        commands = {"PreToolUse": f"(cat; echo) >> {before}; cat {answer}", "PostToolUse": f"(cat; echo) >> {after}"}
        settings = {
            "hooks": {name: [{"hooks": [{"type": "command", "command": text}]}] for name, text in commands.items()},
            "permissions": {"allow": ["Bash(touch:*)"]},
            # Shell commands take other paths through the checks without the sandbox.
            "sandbox": {"enabled": on_terminal, "autoAllowBashIfSandboxed": True},
            "skipDangerousModePermissionPrompt": True,
            "skipAutoPermissionPrompt": True,
        }
        home.write(".claude/settings.json", settings)

        model = Model(calls(home))
        user = User()
        flags = ["--permission-mode", mode]
        if on_terminal:
            home.claude_on_terminal(model, user.react, *flags)
        else:
            home.claude(model, *flags)

        asked, ran = ([json.loads(line) for line in log.read_text().splitlines() if line] for log in (before, after))
        assert len(asked) == len(model.calls), f"{mode}: the hook saw {len(asked)} calls"
        return asked[0]["permission_mode"], user.prompts, [event["tool_input"] for event in ran]


def main():
    assert len(measure("bypassPermissions", "allow", False)[2]) >= 6, "the test cannot see calls that run"
    print("| Mode | Session | Prompts after `ask` | Calls run after `ask` | Calls run after `deny` |")
    for mode in MODES:
        for on_terminal in (True, False):
            denied = measure(mode, "deny", on_terminal)[2]
            assert not denied, f"{mode}: `deny` did not stop {denied}"
            session = "interactive" if on_terminal else "-p, no sandbox"
            name, prompts, ran = measure(mode, "ask", on_terminal)
            print(f"| {mode} | {session} | {prompts} | {len(ran)} | 0 |", flush=True)
            assert not (ran and name in PROMPTING_MODES), f"{mode}: `ask` did not stop {ran}"


if __name__ == "__main__":
    main()
