"""Checks the environment variable that moves the settings of each real agent, such as CODEX_HOME.

Usage: settings_directory.py NETHICAL_BINARY [AGENT...]

The hook is first installed without the variable. An agent that is started with the variable does not
run that hook, so `doctor` must fail. A second installation, with the variable, must repair this.
"""

import os
import sys

from drivers import select_drivers
from harness import Home, check, drop_privileges, finish

BINARY = os.path.abspath(sys.argv[1])


def runs_hook(agent, marker):
    """Has the agent run a command, and returns whether the command is in the audit trail."""
    (output,) = agent.session(agent.shell(f"echo {marker}")).outputs()
    assert marker in output, output

    trail = agent.home.run(BINARY, "audit", "query", "--kind", "decision", "--all", "--format", "json")
    assert trail.returncode == 0, trail
    return marker in trail.stdout


def findings(agent, state):
    """Returns the texts of the checks of `doctor` that concern this agent and have this state."""
    results = agent.home.doctor(BINARY)
    return [result["detail"] for result in results if result["subject"] == agent.hook and result["state"] == state]


def check_agent(agent):
    home = agent.home
    label = f"{agent.name} with {agent.settings_variable}"
    agent.log_in()
    home.run_and_answer("n", BINARY, "hook", "install", agent.hook)
    assert runs_hook(agent, "first-marker"), "the agent does not run the hook from its default directory"

    directory = home.path / "moved-settings"
    directory.mkdir()
    home.env[agent.settings_variable] = str(directory)
    agent.log_in()
    check(f"{label}: the agent ignores the default directory", not runs_hook(agent, "second-marker"), "the hook ran")
    failed = findings(agent, "failed")
    check(f"{label}: `doctor` fails and names the directory", any(str(directory) in text for text in failed), failed)

    output = home.run_and_answer("n", BINARY, "hook", "install", agent.hook)
    check(f"{label}: the agent runs the hook after `hook install`", runs_hook(agent, "third-marker"), output)
    passed = findings(agent, "ok")
    check(f"{label}: `doctor` finds the hook there", any(str(directory) in text for text in passed), passed)
    failed = findings(agent, "failed")
    check(f"{label}: `doctor` no longer fails", not failed, failed)


def main():
    drop_privileges()
    for driver in select_drivers(sys.argv[2:]):
        with Home() as home:
            check_agent(driver(home))
    finish()


if __name__ == "__main__":
    main()
