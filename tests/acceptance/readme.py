"""Runs the commands in the README's code blocks, in order and exactly as they are printed.

They run in a temporary directory that links to the checkout's files, so that they leave nothing behind. The
development cluster uses its default ports. `.ci/run` runs the README's test command separately.

Usage: readme.py
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SERVER = "cargo run -- dev"
TIMEOUT_S = 3600

# The effects that the README promises, beyond successful exit codes.
EXPECTED_OUTPUT = ["All checks passed", '"verdict":"block"', "Stopped actions", "node 4 is ready", "no violations", "GOOD"]
EXPECTED_FILES = ["failover.html", "nethical-chaos-report.html"]

# A reader starts the server in another terminal, and continues when it has printed its endpoints.
START_SERVER = f"""{SERVER} >dev.out &
trap 'kill $! && wait' EXIT
until [ -s dev.out ]; do kill -0 $!; sleep 1; done"""


def commands(readme):
    """Yields the commands. In a `console` block, they start with `$` and continue on indented lines."""
    for language, block in re.findall(r"^```(\w*)\n(.*?)^```", readme, re.MULTILINE | re.DOTALL):
        if language == "console":
            yield from re.findall(r"^\$ (.*(?:\n +.*)*)", block, re.MULTILINE)
        else:
            yield from block.splitlines()


def run(script, directory):
    """Runs a shell script without the user's Nethical settings. Returns its exit code and output."""
    own = {"XDG_CONFIG_HOME": str(directory), "XDG_DATA_HOME": str(directory), "no_proxy": "127.0.0.1"}
    inherited = {name: value for name, value in os.environ.items() if name not in ("NETHICAL_ENDPOINT", "NETHICAL_TOKEN")}
    with subprocess.Popen(
        ["bash", "-evc", script], cwd=directory, env=inherited | own, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as shell:
        try:
            output, _ = shell.communicate(timeout=TIMEOUT_S)
        except BaseException:
            os.killpg(shell.pid, signal.SIGKILL)
            raise
    return shell.returncode, output


def main():
    printed = [command for command in commands((ROOT / "README.md").read_text()) if not command.startswith("cargo test")]
    script = "\n".join(START_SERVER if command == SERVER else command for command in printed)

    # The directory is inside the checkout, so that Cargo finds the workspace.
    with tempfile.TemporaryDirectory(dir=ROOT / "target") as name:
        directory = Path(name)
        for link in "config", "target":
            (directory / link).symlink_to(ROOT / link)
        code, output = run(script, directory)
        missing = [file for file in EXPECTED_FILES if not (directory / file).exists()]

    print(output)
    missing += [text for text in EXPECTED_OUTPUT if text not in output]
    if code or missing:
        sys.exit(f"the README's commands exited with {code}; missing results: {missing}")


if __name__ == "__main__":
    main()
