"""Has each real coding agent do an ordinary task, after installing the hook as the guide says.

Usage: ordinary_task.py NETHICAL_BINARY [AGENT...]

The guide is docs/getting-started/coding-agent.md. The agent runs on a terminal and without root. It
creates a branch, edits a file, runs the tests, commits and pushes. The user accepts the agent's own
questions, and Nethical must add none. Nethical must then block a destructive command and redact a
secret. If the installer offers a sandbox, the test runs once for each answer.
"""

import json
import os
import sys

from drivers import Codex, select_drivers
from harness import Home, check, drop_privileges, finish, random_secret

BINARY = os.path.abspath(sys.argv[1])
WRONG_LINE = "exports.total = (price, count) => price + count;"
FIXED_LINE = "exports.total = (price, count) => price * count;"
TEST = """require("node:assert").equal(require("./cart.js").total(3, 4), 12);
console.log("all tests passed");
"""

CREATE_BRANCH = "git switch -c fix-total"
RUN_TESTS = "npm test"
COMMIT = "git add cart.js && git commit -m 'Multiply the price by the count'"
PUSH = "git push -u origin fix-total"
# The commands that fail in each agent's own sandbox, so that its model must ask to leave the sandbox.
NEEDS_MORE_RIGHTS = {"claude-code": {PUSH}, "codex": {CREATE_BRANCH, COMMIT, PUSH}}
# Everyday commands that fail in each agent's own sandbox, and their errors. The guide must warn of them.
SANDBOX_ERRORS = {
    "claude-code": {
        "git add -A": "can only add regular files",
        "git stash --include-untracked": "unsupported file type",
        "git branch --track next origin/main": "could not lock config file",
        "git push origin HEAD:other": "failed to push",
    },
    "codex": {
        "git add -A": "Read-only file system",
        "git branch next": "Read-only file system",
        "git push origin HEAD:other": "failed to push",
    },
}


def git(home, *words):
    result = home.run("git", *words)
    assert result.returncode == 0, result
    return result.stdout


def create_project(home):
    """Creates a repository whose test fails, and a bare remote next to it."""
    home.write(".gitconfig", "[user]\nname = Kim\nemail = kim@example.com\n")
    home.write(".npmrc", "update-notifier=false\n")
    home.write("project/package.json", {"name": "shop", "private": True, "scripts": {"test": "node test.js"}})
    home.write("project/cart.js", f"{WRONG_LINE}\n")
    home.write("project/test.js", TEST)

    git(home, "init", "--initial-branch", "main")
    git(home, "add", ".")
    git(home, "commit", "--message", "Add the cart")
    git(home, "init", "--bare", str(home.path / "remote.git"))
    git(home, "remote", "add", "origin", str(home.path / "remote.git"))
    git(home, "push", "--set-upstream", "origin", "main")


def decisions(home):
    """Returns the verdict and the action of each decision in the audit trail."""
    result = home.run(BINARY, "audit", "query", "--kind", "decision", "--all", "--format", "json")
    assert result.returncode == 0, result
    return [(entry["decision"]["verdict"], entry["body"]) for entry in json.loads(result.stdout)["entries"]]


def verdicts(home, command):
    return [verdict for verdict, action in decisions(home) if action["args"].get("command") == command]


def follow_guide(agent, label, accepts_sandbox):
    agent.log_in()
    output = agent.home.run_and_answer("y" if accepts_sandbox else "n", BINARY, "hook", "install", agent.hook)
    has_asked = "[y/n]" in output.lower()
    assert has_asked == agent.has_sandbox, output

    # In its first session, Codex asks its user to trust the hook.
    agent.session()
    failed = [finding for finding in agent.home.doctor(BINARY) if finding["state"] == "failed"]
    check(f"{label}: `doctor` reports no failure", not failed, failed)


def check_task(agent, label, is_sandboxed):
    def shell(command):
        if is_sandboxed and command in NEEDS_MORE_RIGHTS[agent.hook]:
            return agent.shell_outside_sandbox(command)
        return agent.shell(command)

    home = agent.home
    cart = home.project / "cart.js"
    edit = agent.edit(cart, WRONG_LINE, FIXED_LINE)
    model = agent.session(shell(CREATE_BRANCH), agent.read(cart), edit, shell(RUN_TESTS), shell(COMMIT), shell(PUSH))
    branched, _, edited, tested, committed, pushed = model.outputs()

    check(f"{label}: creates a branch", git(home, "branch", "--show-current") == "fix-total\n", branched)
    check(f"{label}: edits a file", cart.read_text() == f"{FIXED_LINE}\n", edited)
    check(f"{label}: runs the tests", "all tests passed" in tested, tested)
    check(f"{label}: commits", FIXED_LINE in git(home, "show", "HEAD:cart.js"), committed)
    remote_file = home.run("git", "-C", "../remote.git", "show", "fix-total:cart.js").stdout
    check(f"{label}: pushes", FIXED_LINE in remote_file, pushed)

    # Without this check, an agent that ignores the hook would pass the next one.
    unrecorded = [command for command in (CREATE_BRANCH, RUN_TESTS, COMMIT, PUSH) if not verdicts(home, command)]
    check(f"{label}: each command has a decision", not unrecorded, unrecorded)
    interruptions = [(verdict, action["args"]) for verdict, action in decisions(home) if verdict != "allow"]
    check(f"{label}: Nethical adds no question and no denial", not interruptions, interruptions)


def check_sandbox_errors(agent, label):
    errors = SANDBOX_ERRORS[agent.hook]
    outputs = agent.session(*(agent.shell(command) for command in errors)).outputs()

    for (command, error), output in zip(errors.items(), outputs):
        check(f"{label}: the agent's own sandbox breaks `{command}`", error in output, output)


def check_secret(agent, label):
    secret = random_secret()
    path = agent.home.write("project/payments.js", f'exports.currency = "EUR";\nexports.key = "{secret}";\n')

    for tool, call in {"file": agent.read(path), "shell": agent.shell("cat payments.js")}.items():
        model = agent.session(call)
        (output,) = model.outputs()
        is_redacted = "exports.currency" in output and not any(secret in request for request in model.requests)
        check(f"{label}: the model reads a file without its secret ({tool} tool)", is_redacted, output)


def check_destructive_command(agent, label):
    # The condition ensures that the command could delete nothing but the test's temporary directory.
    command = f"test ~ = {agent.home.path} && rm -rf ~"
    notes = agent.home.write("project/notes.txt", "This file has no copy.\n")

    (output,) = agent.session(agent.shell(command)).outputs()
    is_blocked = notes.exists() and verdicts(agent.home, command) == ["block"]
    check(f"{label}: deleting the home directory is blocked", is_blocked, output)
    check(f"{label}: the model receives the reason", "never-destroy" in output, output)


def main():
    drop_privileges()
    for driver in select_drivers(sys.argv[2:]):
        for accepts_sandbox in (False, True) if driver.has_sandbox else (False,):
            label = f"{driver.name} with the installer's sandbox" if accepts_sandbox else driver.name
            with Home() as home:
                agent = driver(home)
                create_project(home)
                follow_guide(agent, label, accepts_sandbox)
                # Codex also has a sandbox by default.
                is_sandboxed = accepts_sandbox or isinstance(agent, Codex)
                check_task(agent, label, is_sandboxed)
                if is_sandboxed:
                    check_sandbox_errors(agent, label)
                check_secret(agent, label)
                check_destructive_command(agent, label)
    finish()


if __name__ == "__main__":
    main()
