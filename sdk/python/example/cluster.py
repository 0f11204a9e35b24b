"""Runs a temporary single-node cluster, and `nethical` commands against it."""

from __future__ import annotations

import os
import random
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent


@dataclass
class Cluster:
    binary: str
    endpoint: str
    admin_token: str

    def run(self, command: str, *, key: str | None = None) -> str:
        """Show and run a command, and return its output. Without a key, it runs as the administrator."""
        print(f"  $ nethical {command}")
        environment = {"NETHICAL_ENDPOINT": self.endpoint, "NETHICAL_TOKEN": key or self.admin_token}
        arguments = [self.binary, *shlex.split(command)]
        done = subprocess.run(arguments, cwd=HERE, env=environment, capture_output=True, text=True)
        if done.returncode != 0:
            sys.exit(f"The command failed:\n{done.stdout}{done.stderr}")
        return done.stdout.rstrip()


@contextmanager
def temporary_cluster() -> Iterator[Cluster]:
    """Start a cluster, and delete it after the block."""
    binary = find_binary()
    base = free_port_base()
    command = [binary, "dev", "--nodes", "1", "--http-base", str(base), "--quic-base", str(base + 1)]
    with (
        tempfile.TemporaryDirectory() as home,
        subprocess.Popen(command, cwd=home, env={"HOME": home}, stdout=subprocess.PIPE, text=True) as process,
    ):
        try:
            if not any(line.startswith("Console:") for line in process.stdout or ()):
                sys.exit("The cluster did not start: see the error above.")
            token = Path(home, "nethical-data/admin-token").read_text().strip()
            yield Cluster(binary, f"http://127.0.0.1:{base + 1}", token)
        finally:
            process.terminate()
            process.communicate()


def find_binary() -> str:
    target = HERE.parents[2] / "target"
    path = os.pathsep.join([str(target / "debug"), str(target / "release"), *os.get_exec_path()])
    binary = shutil.which(os.environ.get("NETHICAL_BIN", "nethical"), path=path)
    if not binary:
        sys.exit("The command `nethical` was not found: run `cargo build`, or set NETHICAL_BIN to its path.")
    return os.path.abspath(binary)


def free_port_base() -> int:
    """Return a base at which the node's ports for HTTP, QUIC clients and peers are free."""
    for base in random.sample(range(22200, 22290), 50):
        with suppress(OSError):
            for kind, offset in ((socket.SOCK_STREAM, 1), (socket.SOCK_DGRAM, 2), (socket.SOCK_DGRAM, 102)):
                with socket.socket(type=kind) as probe:
                    probe.bind(("127.0.0.1", base + offset))
            return base
    sys.exit("No free port was found: stop the programs that use ports 22201 to 22391.")
