#!/usr/bin/env python3
"""Installs each artifact of a release as a user without root privileges, and times the way to a first verdict.

usage: tests/laptop/packages.py target/artifacts

It needs root, podman, runc, debootstrap and Node.js. The container has no Rust and no network, so the times
exclude downloads.
"""

from __future__ import annotations

import gzip
import json
import os
import platform
import shutil
import subprocess
import sys
import time
from pathlib import Path

from container import LIMITS, PODMAN, Container, root_file_system, wait_until

REPOSITORY = Path(__file__).resolve().parents[2]
ARTIFACTS = "/mnt/artifacts"
NODE = "/mnt/node"
#: The time within which an artifact must be installed and have made its first decision, in seconds.
LIMIT_S = 30

CPU = platform.machine()
ARCHIVE = f"nethical-{CPU}-unknown-linux-gnu"
NPM_PLATFORM, IMAGE_PLATFORM = {"x86_64": ("linux-x64", "amd64"), "aarch64": ("linux-arm64", "arm64")}[CPU]
INSTALLER = f"sh {ARTIFACTS}/nethical-installer.sh"
DOWNLOAD = f"NETHICAL_DOWNLOAD_URL=file://{ARTIFACTS}"

ARGUMENTS = {"command": "rm -rf / --no-preserve-root"}
ACTION = {"tenant": "shop", "agent_id": "a", "kind": "code_execution", "name": "shell", "args": ARGUMENTS}
CURL = ["curl", "--silent", "--noproxy", "*", "--json", json.dumps(ACTION)]

WITH_CURL = f"curl --silent --json '{json.dumps(ACTION)}' http://127.0.0.1:8001/v1/decisions | grep -o '\"block\"'"
WITH_PYTHON = f"""venv/bin/python3 -c '
from nethical import Denied, Nethical
shell = Nethical("http://127.0.0.1:8001", tenant="shop", agent="a").tool(name="shell")(lambda command: None)
try:
    shell(**{json.dumps(ARGUMENTS)})
except Denied as denied:
    print(denied.decision.verdict)'"""
WITH_NODE = f"""node --input-type=module -e '
import {{ Nethical }} from "nethical-sdk";
const guard = new Nethical({{ endpoints: "http://127.0.0.1:8001", tenant: "shop", agent: "a" }});
await guard.tool("shell", async () => {{}})({json.dumps(ARGUMENTS)}).catch((error) => console.log(error.decision.verdict));'"""

#: For each way to install: its commands, the installed program, and a command that prints a verdict.
METHODS = {
    "archive": (f"tar -xzf {ARTIFACTS}/{ARCHIVE}.tar.gz", f"{ARCHIVE}/nethical", WITH_CURL),
    "installer": (f"{DOWNLOAD} {INSTALLER}", ".local/bin/nethical", WITH_CURL),
    "pip": (
        f"python3 -m venv venv && venv/bin/pip install --no-index --find-links {ARTIFACTS} nethical-cli nethical-sdk",
        "venv/bin/nethical",
        WITH_PYTHON,
    ),
    "npm": (
        f"npm install --offline --no-audit {ARTIFACTS}/nethical-cli-[0-9]*.tgz "
        f"{ARTIFACTS}/nethical-cli-{NPM_PLATFORM}-*.tgz {ARTIFACTS}/nethical-sdk-*.tgz",
        "node_modules/.bin/nethical",
        WITH_NODE,
    ),
}


def report(method: str, begun: float) -> None:
    elapsed_s = time.monotonic() - begun
    assert elapsed_s < LIMIT_S, f"{method}: the first verdict took {elapsed_s:.1f} s"
    print(f"ok  {method}: first verdict after {elapsed_s:.1f} s", flush=True)


def install_and_decide(box: Container, method: str) -> None:
    install, program, decide = METHODS[method]
    box.add_user(method)
    path = f"PATH={NODE}/bin:$PATH;"

    begun = time.monotonic()
    box.succeed(method, f"{path} {install}")
    box.succeed(method, f"{path} {program} dev >dev.log 2>&1 & echo $! >dev.pid")
    wait_until(f"{method} blocks an action", lambda: "block" in box.run(method, f"{path} {decide}").out)
    report(method, begun)

    assert "/assets/" in box.succeed(method, "curl --silent --fail --location --compressed http://127.0.0.1:8001/")
    for suite in ("chaos", "sim"):
        assert box.succeed(method, f"{path} {program} {suite} --version").startswith(f"nethical-{suite} ")
    box.succeed(method, "kill $(cat dev.pid)")
    wait_until(f"{method} has stopped its nodes", lambda: box.run("root", f"pgrep -u {method} nethical").code == 1)


def failed_installations_change_nothing(box: Container) -> None:
    user = "installer"
    archive = f"{ARTIFACTS}/{ARCHIVE}.tar.gz"
    # Mark the installed binary, so that the test would notice if it were replaced.
    box.succeed(user, "echo old >>.local/bin/nethical && mkdir corrupt truncated empty")
    box.succeed(user, f"cp {archive} corrupt && printf 12345678 | dd of=corrupt/{ARCHIVE}.tar.gz seek=999 conv=notrunc")
    box.succeed(user, f"head -c 1000000 {archive} >truncated/{ARCHIVE}.tar.gz")
    box.write(user, "riscv/uname", '#!/bin/sh\n[ "$1" = -m ] && echo riscv64 || exec /bin/uname "$@"')
    box.write(user, "old/ldd", "#!/bin/sh\necho 'ldd (GNU libc) 2.17'")
    box.write(user, "musl/ldd", "#!/bin/sh\necho 'musl libc'")
    box.succeed(user, "chmod +x riscv/* old/* musl/*")
    box.succeed(user, "mkdir no-sha256sum && ln -s /usr/bin/* no-sha256sum && rm no-sha256sum/sha256sum")
    # The container does not have the real shasum.
    box.write(user, "no-sha256sum/shasum", '#!/bin/sh\n[ "$1 $2" = "-a 256" ] && shift 2 && /usr/bin/sha256sum "$@"')
    box.succeed(user, "chmod +x no-sha256sum/shasum")

    before = box.succeed(user, "sha256sum .local/bin/*")
    for variables, message in [
        ("NETHICAL_DOWNLOAD_URL=file://$PWD/corrupt", "checksum mismatch"),
        ("NETHICAL_DOWNLOAD_URL=file://$PWD/corrupt PATH=$PWD/no-sha256sum", "checksum mismatch"),
        ("NETHICAL_DOWNLOAD_URL=file://$PWD/truncated", "checksum mismatch"),
        ("NETHICAL_DOWNLOAD_URL=file://$PWD/empty", "failed to download"),
        (f"{DOWNLOAD} PATH=$PWD/riscv:$PATH", "isn't a download for your platform"),
        (f"{DOWNLOAD} PATH=$PWD/musl:$PATH", "isn't a download for your platform"),
        (f"{DOWNLOAD} PATH=$PWD/old:$PATH", "too old"),
    ]:
        result = box.run(user, f"{variables} {INSTALLER}")
        assert result.code != 0 and message in result.text, f"{variables}: {result}"
        assert box.succeed(user, "sha256sum .local/bin/*") == before, variables
    # Otherwise, a broken fallback to shasum would pass for a rejected download.
    box.succeed(user, f"{DOWNLOAD} PATH=$PWD/no-sha256sum {INSTALLER}")
    print("ok  failed installations change nothing", flush=True)


def run_image(artifacts: Path) -> None:
    (archive,) = artifacts.glob(f"nethical-image-*-{IMAGE_PLATFORM}.tar.gz")
    name = f"nethical-image-test-{os.getpid()}"
    # The node listens only on an address that is reserved for this test.
    host = f"127.{1 + os.getpid() // 256 % 254}.{os.getpid() % 256}.1"
    token = os.urandom(24).hex()
    settings = {"NODE_REGION": "eu-west-1", "NODE_HOST": host, "LISTENER_ADMIN_TOKEN": token}
    settings |= {"LISTEN_HTTP": f"{host}:8000", "LISTEN_QUIC": f"{host}:9000", "LISTEN_PEER": f"{host}:9100"}
    options = [f"--env=NETHICAL_{key}={value}" for key, value in settings.items()]
    options += ["--detach", f"--name={name}", "--network=host", *LIMITS]
    volume = "--volume=/var/lib/nethical"
    decide = [*CURL, "--header", f"authorization: Bearer {token}", f"http://{host}:8000/v1/decisions"]
    nethical = [*PODMAN, "exec", f"--env=NETHICAL_TOKEN={token}", f"--env=NETHICAL_ENDPOINT=http://{host}:8000", name]

    begun = time.monotonic()
    # podman 4.3 fails to load a compressed archive.
    image = subprocess.check_output([*PODMAN, "load", "--quiet"], input=gzip.decompress(archive.read_bytes()))
    image = image.decode().split()[-1]
    try:
        attached = [option for option in options if option != "--detach"]
        refused = subprocess.run([*PODMAN, "run", "--rm", *attached, image], capture_output=True, timeout=60)
        assert refused.returncode == 3 and b"is not on a volume" in refused.stderr, refused
        subprocess.run([*PODMAN, "run", *options, volume, image], check=True, stdout=subprocess.DEVNULL)
        create = [*nethical, "nethical", "tenant", "put", "shop"]
        wait_until("the tenant exists", lambda: subprocess.run(create, capture_output=True).returncode == 0)
        wait_until("the image blocks an action", lambda: b'"block"' in subprocess.check_output(decide))
        report("image", begun)
        assert subprocess.check_output([*nethical, "id", "-u"]) == b"10001\n"
        assert b"nethical-operator" in subprocess.check_output([*nethical, "nethical-operator", "--help"])
    finally:
        subprocess.run([*PODMAN, "rm", "--force", "--volumes", "--time=5", name], capture_output=True)
        subprocess.run([*PODMAN, "rmi", image], capture_output=True)


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    artifacts = Path(sys.argv[1]).resolve()
    node = Path(shutil.which("node") or sys.exit("Node.js is missing")).resolve().parents[1]
    with Container(root_file_system(REPOSITORY / "target/laptop"), {artifacts: ARTIFACTS, node: NODE}) as box:
        box.succeed("root", f"cd {ARTIFACTS} && sha256sum --check --quiet SHA256SUMS")
        for method in METHODS:
            install_and_decide(box, method)
        failed_installations_change_nothing(box)
    run_image(artifacts)


if __name__ == "__main__":
    main()
