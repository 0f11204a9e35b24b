"""Starts a temporary development cluster, and sends requests to it. The scripts in this directory share it."""

import contextlib
import http.client
import json
import os
import pathlib
import signal
import ssl
import subprocess
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
HTTP_BASE = 18400
QUIC_BASE = 19400
# Time to wait for a node to start or stop, in seconds. A node under Valgrind needs most of it.
WAIT_S = 300


@contextlib.contextmanager
def running(command, log, **options):
    """Runs a process until the block ends, and then stops it gracefully."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("NETHICAL_")}
    with open(log, "ab") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, env=environment, **options)
    try:
        yield process
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(WAIT_S)
        finally:
            process.kill()


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command[0]} exited with {done.returncode}: {done.stdout[-500:]} {done.stderr[-500:]}")
    return done.stdout


def eventually(attempt, failure="a server did not start"):
    """Repeats a function until it returns a true value without failing, for at most 30 seconds."""
    for _ in range(150):
        with contextlib.suppress(RuntimeError):
            if result := attempt():
                return result
        time.sleep(0.2)
    raise RuntimeError(failure)


def resident_mib(pid):
    """Returns the current and the highest resident memory of a process. It needs Linux."""
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return [int(status.split(f"{name}:")[1].split()[0]) // 1_024 for name in ("VmRSS", "VmHWM")]


class Cluster:
    """The files of a cluster. They are deleted at the end of a `with` block."""

    def __init__(self, binary, nodes, has_tls=False):
        self.binary = str(pathlib.Path(binary).resolve())
        self.nodes = nodes
        self.directory = tempfile.TemporaryDirectory()
        self.path = pathlib.Path(self.directory.name)
        self.data = self.path / "data"
        self.log = self.path / "log"
        self.has_tls = has_tls

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.directory.cleanup()

    @contextlib.contextmanager
    def started(self, *options):
        """Runs `nethical dev` with further options, and waits until all nodes are ready."""
        ports = ["--http-base", str(HTTP_BASE), "--quic-base", str(QUIC_BASE)]
        command = [self.binary, "dev", "--nodes", str(self.nodes), "--data", self.data, *ports, *options]
        command += ["--set", "tls.http=true"] if self.has_tls else []
        with running(command, self.log) as process:
            self.wait_until_ready(process)
            yield

    def wait_until_ready(self, process):
        deadline = time.monotonic() + WAIT_S
        for node in range(1, self.nodes + 1):
            while True:
                with (
                    contextlib.suppress(OSError, Rejected),
                    Client(node, ca=self.ca() if self.has_tls else None) as client,
                ):
                    client.request("GET", "/readyz")
                    break
                if process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"node {node} did not start:\n{self.log.read_text()[-2000:]}")
                time.sleep(0.1)

    def url(self, node):
        return f"{'https' if self.has_tls else 'http'}://127.0.0.1:{HTTP_BASE + node}"

    def pid(self, node):
        return int((self.data / f"node-{node}/pid").read_text())

    def ca(self):
        return self.data / "ca/ca.pem"

    def token(self):
        return (self.data / "admin-token").read_text().strip()

    def partitions(self):
        return json.loads(self.cli("status", "-o", "json"))["partitions"]

    def records(self):
        return sum(partition["leaves"] for partition in self.partitions())

    def cli(self, *arguments):
        """Runs a command as the administrator, and returns its output."""
        settings = {"NETHICAL_ENDPOINT": self.url(1), "NETHICAL_CA": str(self.ca()), "NETHICAL_TOKEN": self.token()}
        done = subprocess.run(
            [self.binary, *arguments], env=os.environ | settings, check=False, capture_output=True, text=True
        )
        if done.returncode != 0:
            raise RuntimeError(f"nethical {arguments} exited with {done.returncode}: {done.stderr[-2000:]}")
        return done.stdout.strip()


class Rejected(Exception):
    """A request got an error response."""

    def __init__(self, status, text):
        super().__init__(f"{status}: {text}")
        self.status = status


class Client(contextlib.AbstractContextManager):
    """One HTTP connection to a node."""

    def __init__(self, node, key=None, ca=None):
        address = ("127.0.0.1", HTTP_BASE + node)
        if ca:
            context = ssl.create_default_context(cafile=ca)
            self.connection = http.client.HTTPSConnection(*address, timeout=WAIT_S, context=context)
        else:
            self.connection = http.client.HTTPConnection(*address, timeout=WAIT_S)
        self.headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {key}"} if key else {})

    def __exit__(self, *_):
        self.connection.close()

    def request(self, method, path, body=None):
        """Returns the body of the response. Raises `Rejected` unless the status is 200."""
        self.connection.request(method, path, body and json.dumps(body).encode(), self.headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != 200:
            raise Rejected(response.status, text.decode(errors="replace")[:500])
        return text
