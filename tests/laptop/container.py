"""A disposable machine for tests: a podman container that boots systemd and has no network."""

from __future__ import annotations

import os
import platform
import shlex
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

PACKAGES = "systemd,systemd-sysv,dbus,dbus-user-session,libpam-systemd,sudo,python3,python3-venv,procps,curl"
#: crun fails on hosts with hybrid cgroups, and the host may not run systemd itself.
PODMAN = ["podman", "--runtime=runc", "--cgroup-manager=cgroupfs", "--events-backend=none"]
#: podman's default limits can exceed the hard limits of the host.
LIMITS = ["--ulimit=nofile=4096:4096", "--ulimit=nproc=4096:4096"]
WAIT_S = 180


@dataclass(frozen=True)
class Result:
    """The exit code of a command, its standard output, and both of its output streams."""

    code: int
    out: str
    text: str


def wait_until(what: str, holds: Callable[[], object]) -> None:
    """Poll until `holds` returns a true value. Fails after `WAIT_S` seconds."""
    deadline = time.monotonic() + WAIT_S
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.5)


def root_file_system(cache: Path) -> Path:
    """Return an archive of a minimal system, creating it in `cache` if necessary.

    The system has the host's release, so that it can run binaries that were built on the host.
    """
    system = platform.freedesktop_os_release()
    release = system["VERSION_CODENAME"]
    archive = cache / f"{release}.tar"
    if not archive.exists():
        cache.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=cache) as work:
            root = f"{work}/root"
            components = ["--components=main,universe"] if system["ID"] == "ubuntu" else []
            bootstrap = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", *components, release, root]
            subprocess.run(bootstrap, check=True, stdout=subprocess.DEVNULL)
            subprocess.run(["tar", "-C", root, "--exclude=*.deb", "-cf", f"{work}/root.tar", "."], check=True)
            os.rename(f"{work}/root.tar", archive)
    return archive


class Container:
    """A context manager that boots a container, and removes it and its image on exit."""

    def __init__(self, archive: Path, mounts: dict[Path, str]) -> None:
        self._name = f"nethical-laptop-test-{os.getpid()}"
        self._archive = archive
        self._volumes = [f"--volume={source}:{target}:ro" for source, target in mounts.items()]

    def __enter__(self) -> Container:
        try:
            self._podman("import", "--quiet", str(self._archive), self._name)
            options = ["--detach", f"--name={self._name}", "--systemd=always", "--network=none", *LIMITS]
            # systemd needs this capability to apply the file system restrictions of a unit, and root needs
            # the second one to inspect other users' processes.
            options += ["--cap-add=SYS_ADMIN,SYS_PTRACE", "--security-opt=apparmor=unconfined"]
            self._podman("run", *options, *self._volumes, self._name, "/sbin/init")
            self._await_boot()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        subprocess.run([*PODMAN, "rm", "--force", "--time=5", self._name], capture_output=True)
        subprocess.run([*PODMAN, "rmi", self._name], capture_output=True)

    def reboot(self) -> None:
        """Shut down the container and boot it again."""
        self._podman("stop", "--time=60", self._name)
        self._podman("start", self._name)
        self._await_boot()

    def run(self, user: str, script: str, stdin: str = "") -> Result:
        """Run a shell script as `user`, in the environment of a login without a terminal."""
        login = f"export XDG_RUNTIME_DIR=/run/user/$(id -u); cd; {script}"
        command = [*PODMAN, "exec", "--interactive", self._name, "runuser", "-u", user, "--", "sh", "-c", login]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=WAIT_S)
        return Result(done.returncode, done.stdout.strip(), done.stdout + done.stderr)

    def succeed(self, user: str, script: str, stdin: str = "") -> str:
        """Like `run`, but fail unless the script succeeds. Returns its standard output."""
        result = self.run(user, script, stdin)
        assert result.code == 0, f"{user}: `{script}` exited with {result.code}:\n{result.text}"
        return result.out

    def write(self, user: str, path: str, text: str) -> None:
        """Create a file and its directory. A relative path starts in the user's home directory."""
        self.succeed(user, f"mkdir -p $(dirname {shlex.quote(path)}) && cat >{shlex.quote(path)}", text)

    def add_user(self, name: str) -> None:
        """Create a user without sudo rights whose service manager starts at boot."""
        self.succeed("root", f"useradd --create-home {name} && loginctl enable-linger {name}")
        wait_until(f"{name} has a service manager", lambda: self.run(name, "systemctl --user show").code == 0)

    def _await_boot(self) -> None:
        states = ("running", "degraded")
        wait_until("systemd has booted", lambda: self.run("root", "systemctl is-system-running").out in states)

    def _podman(self, *arguments: str) -> None:
        subprocess.run([*PODMAN, *arguments], check=True, stdout=subprocess.DEVNULL)
