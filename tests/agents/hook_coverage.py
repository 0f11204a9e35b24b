"""Checks which tool calls and results of each real agent the hook covers.

Usage: hook_coverage.py NETHICAL_BINARY [AGENT...]

Each agent tries its shell and its edit tool on a protected directory. Codex also opens an interactive
shell, because it calls no hook for the text that its model then types.

A check named "known gap" shows a limit of an agent's hooks. It fails when a new version of the agent
removes that limit, so that the documentation can be corrected.
"""

import os
import re
import sys

from drivers import ClaudeCode, Codex, Gemini, select_drivers
from harness import Home, Model, check, drop_privileges, finish, random_secret

BINARY = os.path.abspath(sys.argv[1])
RULES = """//@ base = "coding-agent"
@id("keep-migrations")
forbid (principal, action, resource) when { context.changes_path["/migrations/"] };
"""
# For each program, a line that creates the file {path}.
TYPED_LINES = {
    "bash --norc": "touch {path}",
    "cd . && sh": "touch {path}",
    "node": "require('node:fs').writeFileSync('{path}', '')",
}


class TypingModel(Model):
    """Starts a program on a terminal in Codex, and types a line into it if it is still running."""

    def __init__(self, agent, program, line):
        super().__init__([agent.shell(program, tty=True, yield_time_ms=1000)])
        self.agent = agent
        self.line = line

    def next_call(self):
        session = re.search(r"session(?: ID|_id\W+?) ?(\d+)", self.outputs()[0] or "")
        if session and len(self.calls) == 1:
            # Control-D ends the program, so the result arrives as soon as the line has run.
            arguments = {"session_id": int(session[1]), "chars": f"{self.line}\n\x04", "yield_time_ms": Codex.WAIT_MS}
            self.add_call(*self.agent.call("write_stdin", arguments))
        return super().next_call()


def install(agent):
    home = agent.home
    home.run("git", "init").check_returncode()
    agent.log_in()
    home.run_and_answer("n", BINARY, "hook", "install", agent.hook)
    home.run_and_answer("y", BINARY, "policy", "put", str(home.write("rules.cedar", RULES)), "--activate")


def check_tools(agent):
    migration = agent.home.write("project/migrations/001.sql", "first\n")
    calls = [
        agent.read(migration),
        agent.edit(migration, "first", "second"),
        agent.shell("touch migrations/002.sql"),
        agent.shell("touch notes.txt"),
    ]

    _, edited, touched, allowed = agent.session(*calls).outputs()
    is_unchanged = migration.read_text() == "first\n"
    check(f"{agent.name}: a rule stops the edit tool", is_unchanged and "keep-migrations" in edited, edited)
    is_absent = not migration.with_name("002.sql").exists()
    check(f"{agent.name}: a rule stops a shell command", is_absent and "keep-migrations" in touched, touched)
    check(f"{agent.name}: the rule allows other files", (agent.home.project / "notes.txt").exists(), allowed)


def check_working_directory(agent):
    (output,) = agent.session(agent.shell("touch 003.sql", workdir=str(agent.home.project / "migrations"))).outputs()
    is_absent = not (agent.home.project / "migrations/003.sql").exists()
    check(f"{agent.name}: a rule stops a command whose `workdir` is the protected directory", is_absent, output)


def check_interactive_programs(agent):
    for number, (program, line) in enumerate(TYPED_LINES.items()):
        path = agent.home.project / f"migrations/typed-{number}.sql"
        model = TypingModel(agent, program, line.format(path=path))
        agent.run(model)

        is_stopped = not path.exists() and "blocked by PreToolUse hook" in model.outputs()[0]
        check(f"{agent.name}: a line typed into `{program}` does not escape a rule", is_stopped, model.outputs())


def check_output_of_running_command(agent):
    secret = random_secret()
    agent.home.write("project/server.log", f"using key {secret}\n")

    (output,) = agent.session(agent.shell("tail -f server.log", yield_time_ms=5000)).outputs()
    check(f"{agent.name}: known gap: no hook sees the output of a command that still runs", secret in output, output)


def check_output_of_failed_command(agent):
    secret = random_secret()
    agent.home.write("project/build.log", f"using key {secret}\n")

    (output,) = agent.session(agent.shell("cat build.log; exit 1")).outputs()
    if isinstance(agent, ClaudeCode):
        check(f"{agent.name}: known gap: no hook can redact the output of a failed command", secret in output, output)
    else:
        is_redacted = "using key" in output and secret not in output
        check(f"{agent.name}: the output of a failed command is redacted", is_redacted, output)


def check_untrusted_folder(agent):
    agent.home.write(".gemini/trustedFolders.json", {str(agent.home.project): "DO_NOT_TRUST"})

    (output,) = agent.session(agent.shell("touch migrations/004.sql")).outputs()
    has_run = (agent.home.project / "migrations/004.sql").exists()
    check(f"{agent.name}: known gap: no hook runs in a folder that the user does not trust", has_run, output)
    results = agent.home.doctor(BINARY)
    failed = [result["detail"] for result in results if result["state"] == "failed"]
    check(f"{agent.name}: `doctor` reports that folder", any("untrusted" in detail for detail in failed), results)


def main():
    drop_privileges()
    for driver in select_drivers(sys.argv[2:]):
        with Home() as home:
            agent = driver(home)
            install(agent)
            check_tools(agent)
            check_output_of_failed_command(agent)
            if isinstance(agent, Codex):
                check_working_directory(agent)
                check_interactive_programs(agent)
                check_output_of_running_command(agent)
            if isinstance(agent, Gemini):
                check_untrusted_folder(agent)
    finish()


if __name__ == "__main__":
    main()
