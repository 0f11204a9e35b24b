"""Stands in for the kubelet, the scheduler, cluster DNS and the metrics APIs in `deploy/helm/test`.

It runs the commands of each pod as processes, with the pod's environment variables. Volumes are
directories, and their mount paths are rewritten in commands and variables. The pod `zoo-N` listens on
127.0.1.N. Pods of jobs are not run.

The script works in the current directory, which contains these files:

    hosts         mounted on /etc/hosts; this script writes the names of pods and services
    endpoints     the addresses of the ready pods, written by this script
    startups      one line per pod, with the seconds from its creation until it was first ready
    cpu, queue    the values that the metrics APIs report for every pod, written by the test

Usage: kubelet.py API_URL TOKEN METRICS_PORT
"""

import base64
import datetime
import http.server
import json
import os
import pathlib
import re
import ssl
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request

API, TOKEN, METRICS_PORT = sys.argv[1:]
CORE = "/api/v1/namespaces/default"
TLS = ssl.create_default_context(cafile="certificates/apiserver.crt")
PORTS = {"HTTP": 8000, "QUIC": 9000, "PEER": 9100, "HEALTH": 8080}
# The hosts file is a bind mount, so it is overwritten in place, always with this many bytes.
HOSTS_BYTES = 8192


def call(method, path, body=None):
    """Calls the Kubernetes API. Returns None if the object does not exist or has changed."""
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
    request = urllib.request.Request(API + path, body and json.dumps(body).encode(), headers, method=method)
    try:
        with urllib.request.urlopen(request, context=TLS) as response:
            return json.load(response)
    except urllib.error.HTTPError as error:
        if error.code in (404, 409):
            return None
        raise


def secret(name):
    data = (call("GET", f"{CORE}/secrets/{name}") or {}).get("data", {})
    return {key: base64.b64decode(value) for key, value in data.items()}


def timestamp(seconds_ago=0):
    moment = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(seconds=seconds_ago)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")


class Pod(threading.Thread):
    """Runs one pod until it is deleted."""

    def __init__(self, pod):
        super().__init__()
        self.meta, self.spec = pod["metadata"], pod["spec"]
        self.name = self.meta["name"]
        ordinal = self.meta["labels"].get("apps.kubernetes.io/pod-index")
        self.address = ordinal and f"127.0.1.{ordinal}"
        self.meta["labels"]["topology.kubernetes.io/zone"] = "abc"[int(ordinal or 0) % 3]
        self.created = time.monotonic()
        self.deleted = threading.Event()
        self.is_ready = False
        self.volumes = {}

    def run(self):
        binding = {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": "machine"}}
        call("POST", f"{CORE}/pods/{self.name}/binding", binding)
        while not self.deleted.is_set() and not self.initialize():
            self.deleted.wait(1)
        while not self.deleted.is_set():
            self.supervise(self.spec["containers"][0])
            # The kubelet's first back-off.
            self.deleted.wait(10)
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.meta["uid"]}}
        call("DELETE", f"{CORE}/pods/{self.name}", options)

    def initialize(self):
        """Mounts the volumes and runs the init containers. Returns whether all of that succeeded."""
        for volume in self.spec["volumes"]:
            path = pathlib.Path("volumes", self.meta["uid"], volume["name"])
            if "persistentVolumeClaim" in volume:
                claim = call("GET", f"{CORE}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
                if not claim or "deletionTimestamp" in claim["metadata"]:
                    return False
                path = pathlib.Path("volumes", claim["metadata"]["uid"])
            path.mkdir(parents=True, exist_ok=True)
            if "secret" in volume:
                data = secret(volume["secret"]["secretName"])
                for item in volume["secret"]["items"]:
                    (path / item["path"]).write_bytes(data[item["key"]])
            self.volumes[volume["name"]] = str(path.resolve())
        return all(self.spawn(container).wait() == 0 for container in self.spec.get("initContainers", []))

    def variable(self, entry, earlier):
        source = entry.get("valueFrom", {})
        if "secretKeyRef" in source:
            value = secret(source["secretKeyRef"]["name"]).get(source["secretKeyRef"]["key"])
            return value and value.decode()
        if "fieldRef" in source:
            label = re.fullmatch(r"metadata.labels\['(.*)'\]", source["fieldRef"]["fieldPath"])
            return self.meta["labels"][label[1]] if label else self.name
        return re.sub(r"\$\((\w+)\)", lambda match: earlier[match[1]], entry["value"])

    def spawn(self, container):
        def mounted(text):
            for mount in container["volumeMounts"]:
                text = text.replace(mount["mountPath"], self.volumes[mount["name"]])
            return text

        env = {"PATH": os.environ["PATH"]}
        for entry in container["env"]:
            if (value := self.variable(entry, env)) is not None:
                env[entry["name"]] = mounted(value)
        if self.address:
            env |= {f"NETHICAL_LISTEN_{name}": f"{self.address}:{port}" for name, port in PORTS.items()}
        else:
            env["KUBECONFIG"] = self.kubeconfig()
        command = [mounted(word) for word in container["command"] + container.get("args", [])]
        with open(f"{self.name}.log", "ab") as log:
            return subprocess.Popen(command, env=env, stdout=log, stderr=log)

    def kubeconfig(self):
        """Writes a kubeconfig with the pod's service account, so that its role is enforced."""
        token = call("POST", f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token", {"spec": {}})
        cluster = {"server": API, "certificate-authority": os.path.abspath("certificates/apiserver.crt")}
        config = {
            "current-context": "pod",
            "contexts": [{"name": "pod", "context": {"cluster": "pod", "user": "pod"}}],
            "clusters": [{"name": "pod", "cluster": cluster}],
            "users": [{"name": "pod", "user": {"token": token["status"]["token"]}}],
        }
        path = pathlib.Path(f"{self.name}.kubeconfig").resolve()
        path.write_text(json.dumps(config))
        return str(path)

    def supervise(self, container):
        """Runs a container and its readiness probe until it exits or the pod is deleted."""
        process = self.spawn(container)
        probe = container.get("readinessProbe")
        failures = 0
        probe_at = 0
        while process.poll() is None and not self.deleted.wait(0.1):
            if time.monotonic() < probe_at:
                continue
            probe_at = time.monotonic() + (probe["periodSeconds"] if probe else 60)
            failures = 0 if not probe or self.responds(probe) else failures + 1
            if failures == 0 or failures >= probe["failureThreshold"]:
                self.report(failures == 0)
        self.report(False)
        if process.poll() is None and "lifecycle" in container:
            subprocess.run(container["lifecycle"]["preStop"]["exec"]["command"], check=True)
        process.terminate()
        process.wait()

    def responds(self, probe):
        url = f"http://{self.address}:{PORTS['HEALTH']}{probe['httpGet']['path']}"
        try:
            urllib.request.urlopen(url, timeout=probe["timeoutSeconds"]).close()
            return True
        except OSError:
            return False

    def report(self, is_ready):
        if is_ready == self.is_ready:
            return
        self.is_ready = is_ready
        # The start time is in the past, because the autoscaler ignores the CPU usage of new pods.
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": timestamp()}
        status = {"phase": "Running", "startTime": timestamp(600), "conditions": [condition]}
        call("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
        if is_ready and self.created:
            with open("startups", "a") as startups:
                print(round(time.monotonic() - self.created), self.name, file=startups)
            self.created = None


PODS = {}


class Metrics(http.server.BaseHTTPRequestHandler):
    """Serves the resource metrics API and the custom metrics API."""

    def do_GET(self):
        version = "/".join(self.path.split("?")[0].split("/")[2:4])
        pods = [pod for pod in list(PODS.values()) if pod.is_ready and pod.address]
        if "/namespaces/" not in self.path:
            name = "pods/nethical_queue_depth" if version.startswith("custom") else "pods"
            resource = {"name": name, "namespaced": True, "kind": "PodMetrics", "verbs": ["get", "list"]}
            body = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": version, "resources": [resource]}
        elif version.startswith("custom"):
            body = {"kind": "MetricValueList", "apiVersion": version, "items": [self.queue(pod) for pod in pods]}
        else:
            body = {"kind": "PodMetricsList", "apiVersion": version, "items": [self.cpu(pod) for pod in pods]}
        self.send_response(200 if self.path.startswith("/apis/") else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def cpu(self, pod):
        usage = {"cpu": pathlib.Path("cpu").read_text().strip(), "memory": "1Mi"}
        metadata = {"name": pod.name, "namespace": "default", "labels": pod.meta["labels"]}
        containers = [{"name": "node", "usage": usage}]
        return {"metadata": metadata, "timestamp": timestamp(), "window": "1s", "containers": containers}

    def queue(self, pod):
        described = {"kind": "Pod", "namespace": "default", "name": pod.name}
        value = pathlib.Path("queue").read_text().strip()
        metric = {"name": "nethical_queue_depth"}
        return {"describedObject": described, "metric": metric, "timestamp": timestamp(), "value": value}


def serve_metrics():
    server = http.server.ThreadingHTTPServer(("127.0.0.1", int(METRICS_PORT)), Metrics)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("certificates/apiserver.crt", "certificates/apiserver.key")
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()


def publish():
    """Writes the DNS names and the ready endpoints."""
    nodes = [pod for pod in PODS.values() if pod.address and pod.is_alive()]
    ready = [pod.address for pod in nodes if pod.is_ready]
    lines = ["127.0.0.1 localhost"] + [f"{address} zoo zoo-join" for address in ready]
    lines += [f"{pod.address} {pod.name}.zoo-peers" for pod in nodes]
    with open("hosts", "r+") as hosts:
        hosts.write("\n".join(lines + ["#"]).ljust(HOSTS_BYTES) + "\n")
    pathlib.Path("endpoints.new").write_text("\n".join(ready))
    os.replace("endpoints.new", "endpoints")


def main():
    call("POST", "/api/v1/nodes", {"metadata": {"name": "machine"}})
    serve_metrics()
    while True:
        for pod in call("GET", f"{CORE}/pods?labelSelector=!job-name")["items"]:
            uid = pod["metadata"]["uid"]
            if uid not in PODS:
                PODS[uid] = Pod(pod)
                PODS[uid].start()
            if "deletionTimestamp" in pod["metadata"]:
                PODS[uid].deleted.set()
        publish()
        time.sleep(0.5)


main()
