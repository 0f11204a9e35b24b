"""Gives the four coding agents one interface, so that one test can run with each of them.

A driver knows how to start its agent on a terminal, and how the agent's model spells a tool call.
The simulated user answers yes to every question. The agents keep their default permission settings.
"""

import json
import os
import re
import sys

from harness import API_KEY, Model, visible_text


def patch(path, old, new):
    """Returns a patch that replaces one line, in the format of OpenAI's `apply_patch` tool."""
    return f"*** Begin Patch\n*** Update File: {path}\n@@\n-{old}\n+{new}\n*** End Patch\n"


class Driver:
    """One agent in one `Home`. The methods `shell`, `read` and `edit` of a subclass return a (tool, input)."""

    # The name in the tests' arguments and output.
    name: str
    # The name in `nethical hook install`.
    hook: str
    # The environment variable that moves the agent's settings out of the home directory.
    settings_variable: str
    # Whether `nethical hook install` offers to enable the agent's sandbox.
    has_sandbox = False

    def __init__(self, home):
        self.home = home

    def log_in(self):
        """Writes the settings that the agent needs to start without an account."""

    def shell_outside_sandbox(self, command):
        return self.shell(command)

    def answer(self, screen):
        """Returns the keys that accept the question on the screen, or None if there is no question."""
        return "\r" if re.search(r"1\.(Yes|Allow|Trust)", visible_text(screen)) else None

    def session(self, *calls):
        """Runs an interactive session in which the model makes the calls. Returns the model."""
        model = Model(calls)
        self.run(model)
        return model


class ClaudeCode(Driver):
    name = hook = "claude-code"
    settings_variable = "CLAUDE_CONFIG_DIR"
    has_sandbox = True

    def log_in(self):
        if directory := self.home.env.get(self.settings_variable):
            self.home.write(f"{directory}/.claude.json", (self.home.path / ".claude.json").read_text())

    def run(self, model):
        self.home.claude_on_terminal(model, self.answer)

    def shell(self, command):
        return "Bash", {"command": command}

    def shell_outside_sandbox(self, command):
        return "Bash", {"command": command, "dangerouslyDisableSandbox": True}

    def read(self, path):
        return "Read", {"file_path": str(path)}

    def edit(self, path, old, new):
        return "Edit", {"file_path": str(path), "old_string": old, "new_string": new}


class Codex(Driver):
    """Codex with its default model, which calls tools from JavaScript ("code mode").

    The transcript then contains the JavaScript, but not the arguments of each call.
    """

    name = hook = "codex"
    settings_variable = "CODEX_HOME"
    has_sandbox = True
    model_flags = ()
    # The longest time that Codex waits for a command before it returns the output so far.
    WAIT_MS = 30_000

    def run(self, model):
        words = [os.environ["NETHICAL_CODEX"], *self.home.codex_flags(model), *self.model_flags, "Start."]
        self.home.run_on_terminal(model, self.answer, *words)

    def answer(self, screen):
        if "2.Trustallandcontinue" in visible_text(screen):
            return "2\r"
        return super().answer(screen)

    def call(self, tool, arguments):
        # Without the first line, the script would yield while Codex waits for its user's answer.
        return "exec", f'// @exec: {{"yield_time_ms": 120000}}\ntext(await tools.{tool}({json.dumps(arguments)}));'

    def shell(self, command, **arguments):
        return self.call("exec_command", {"cmd": command, "yield_time_ms": self.WAIT_MS, **arguments})

    def shell_outside_sandbox(self, command):
        return self.shell(command, sandbox_permissions="require_escalated", justification="It writes to .git.")

    def read(self, path):
        return self.shell(f"sed -n 1,200p {path}")

    def edit(self, path, old, new):
        return self.call("apply_patch", patch(path, old, new))


class CodexWithFunctions(Codex):
    """Codex with a model that calls each tool directly, as older models and those of other providers do."""

    name = "codex-functions"
    model_flags = ("-m", "gpt-5")

    def call(self, tool, arguments):
        return tool, arguments

    def edit(self, path, old, new):
        # This model has no tool for edits. Codex recognises the command, and applies the patch itself.
        return self.shell(f"apply_patch <<'EOF'\n{patch(path, old, new)}EOF")


class Gemini(Driver):
    name = hook = "gemini"
    settings_variable = "GEMINI_CLI_HOME"

    def log_in(self):
        # The variable replaces the home directory, not `~/.gemini`.
        directory = f"{self.home.env.get(self.settings_variable, self.home.path)}/.gemini"
        settings = {
            "security": {"auth": {"selectedType": "gemini-api-key"}},
            "general": {"enableAutoUpdate": False, "enableAutoUpdateNotification": False},
            "privacy": {"usageStatisticsEnabled": False},
        }
        self.home.write(f"{directory}/settings.json", settings)
        # If the user answered this question on the terminal, Gemini CLI would restart and send the prompt twice.
        self.home.write(f"{directory}/trustedFolders.json", {str(self.home.project): "TRUST_FOLDER"})

    def run(self, model):
        words = [os.environ["NETHICAL_GEMINI"], "--model", "gemini-2.5-pro", "--prompt-interactive", "Start."]
        self.home.run_on_terminal(model, self.answer, *words, GEMINI_API_KEY=API_KEY, GOOGLE_GEMINI_BASE_URL=model.url)

    def shell(self, command):
        return "run_shell_command", {"command": command}

    def read(self, path):
        return "read_file", {"file_path": str(path)}

    def edit(self, path, old, new):
        return "replace", {"file_path": str(path), "instruction": "Fix it.", "old_string": old, "new_string": new}


class Copilot(Driver):
    name = hook = "copilot"
    settings_variable = "COPILOT_HOME"

    def run(self, model):
        env = {"COPILOT_OFFLINE": "true", "COPILOT_PROVIDER_BASE_URL": f"{model.url}/v1", "COPILOT_MODEL": "gpt-4o"}
        self.home.run_on_terminal(model, self.answer, os.environ["NETHICAL_COPILOT"], "--interactive", "Start.", **env)

    def shell(self, command):
        return "bash", {"command": command, "description": "Run the next step"}

    def read(self, path):
        return "view", {"path": str(path)}

    def edit(self, path, old, new):
        return "apply_patch", patch(path, old, new)


DRIVERS = {driver.name: driver for driver in (ClaudeCode, Codex, CodexWithFunctions, Gemini, Copilot)}


def select_drivers(names):
    """Returns the drivers with these names, or all drivers if there is no name."""
    if unknown := set(names) - set(DRIVERS):
        sys.exit(f"unknown agents: {', '.join(sorted(unknown))}; choose from {', '.join(DRIVERS)}")
    return [DRIVERS[name] for name in names or DRIVERS]
