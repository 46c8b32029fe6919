"""A stand-in for the kubelet. It runs each static pod as a process, probes it, and shows it to the API server."""

import contextlib
import copy
import hashlib
import http.client
import json
import signal
import ssl
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from api import Api
from machine import Machine
from support import TRANSIENT, CheckError, expect, run

MANIFESTS = "/etc/kubernetes/manifests"
GRACE_SECONDS = 30
RESTART_SECONDS = 3


class Pod:
    """One version of a manifest, and the process that runs its only container."""

    def __init__(self, machine: Machine, file: Path, text: str) -> None:
        self.machine = machine
        self.name = file.stem
        self.text = text
        self.manifest: dict[str, Any] = json.loads(
            run(["kubectl", "patch", "--local", "-f", file, "-p", "{}", "-o", "json"])
        )
        self.container: dict[str, Any] = self.manifest["spec"]["containers"][0]
        self.process: subprocess.Popen[bytes] | None = None
        self.has_started = False
        self.has_ignored_stop = False
        self.is_mirrored = False
        self.start_due = 0.0

    def flag(self, name: str) -> str | None:
        values = (word.partition("=")[2] for word in self.container["command"] if word.startswith(f"--{name}="))
        return next(values, None)

    def passes(self, probe: str, seconds: float = 5) -> bool:
        """Makes one of the manifest's probes. An answer that takes longer than `seconds` raises `TimeoutError`."""
        request = self.container[f"{probe}Probe"]["httpGet"]
        named_ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        client = http.client.HTTPConnection(request["host"])
        try:
            client.sock = self.machine.connect(
                request["host"], named_ports.get(request["port"], request["port"]), seconds
            )
            if request["scheme"] == "HTTPS":
                # The kubelet neither checks a certificate nor has one.
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname = False
                context.verify_mode = ssl.CERT_NONE
                client.sock = context.wrap_socket(client.sock)
            client.request("GET", request["path"], headers={"User-Agent": "kube-probe/1.34", "Connection": "close"})
            return client.getresponse().status < 400
        except (ConnectionError, ssl.SSLError, http.client.HTTPException):
            return False
        finally:
            client.close()

    def start(self) -> None:
        for volume in self.manifest["spec"]["volumes"]:
            source = volume["hostPath"]
            if source["type"] == "DirectoryOrCreate":
                self.machine.path(source["path"]).mkdir(parents=True, exist_ok=True)
        self.process = self.machine.spawn(self.container["command"])
        self.has_started = False

    def stop(self, how: signal.Signals) -> None:
        if self.process:
            self.process.send_signal(how)
            try:
                self.process.wait(GRACE_SECONDS)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
                self.has_ignored_stop = True
        self.process = None
        self.has_started = False

    def mirror(self, api: Api) -> None:
        """Creates the pod's object, from which kubeadm takes etcd's endpoints and sees that a pod was replaced."""
        digest = hashlib.sha256(self.text.encode()).hexdigest()
        pod = copy.deepcopy(self.manifest)
        pod["metadata"]["name"] += f"-{self.machine.name}"
        annotations = pod["metadata"].setdefault("annotations", {})
        annotations |= {f"kubernetes.io/config.{key}": digest for key in ("hash", "mirror")}
        pod["spec"]["nodeName"] = self.machine.name
        pods = "/api/v1/namespaces/kube-system/pods"
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": self.machine.name}}, unless=409)
        api.call("DELETE", f"{pods}/{pod['metadata']['name']}?gracePeriodSeconds=0", unless=404)
        api.call("POST", pods, pod)
        api.call("PATCH", f"{pods}/{pod['metadata']['name']}/status", {"status": {"phase": "Running"}})
        self.is_mirrored = True


class Kubelet:
    def __init__(self, machine: Machine, api: Api) -> None:
        self.machine = machine
        self.pods: dict[str, Pod] = {}
        # The pods that are not started, as if their images were missing.
        self.held: set[str] = set()
        # What etcd has done that would make a real kubelet restart it.
        self.incidents: list[str] = []
        self._lock = threading.Lock()
        threading.Thread(target=self._run_pods, daemon=True).start()
        threading.Thread(target=self._mirror_pods, args=(api,), daemon=True).start()

    def pod(self, name: str) -> Pod:
        if name not in self.pods:
            raise CheckError(f"{self.machine.name} has no manifest for {name}")
        return self.pods[name]

    def check_ready(self, name: str) -> None:
        pod = self.pod(name)
        expect(pod.has_started and pod.passes("readiness"), True, f"the readiness of {name} on {self.machine.name}")

    def hold(self, name: str, how: signal.Signals = signal.SIGKILL) -> None:
        """Stops a pod until its name is taken out of `held`."""
        with self._lock:
            self.held.add(name)
            self._stop(self.pod(name), how)

    def forget_pods(self) -> None:
        with self._lock:
            for pod in self.pods.values():
                pod.stop(signal.SIGKILL)
                (self.machine.path(MANIFESTS) / f"{pod.name}.yaml").unlink()
            self.pods.clear()
            self.held.clear()

    def _run_pods(self) -> None:
        while True:
            time.sleep(0.3)
            with self._lock:
                files = sorted(self.machine.path(MANIFESTS).glob("*.yaml"))
                for name in self.pods.keys() - {file.stem for file in files}:
                    self._stop(self.pods[name], signal.SIGTERM)
                    del self.pods[name]
                for file in files:
                    # kubeadm may be moving the manifest, and a slow answer to a probe proves nothing on a busy machine.
                    with contextlib.suppress(FileNotFoundError, CheckError, TimeoutError):
                        self._tend(self._current(file))

    def _stop(self, pod: Pod, how: signal.Signals) -> None:
        pod.stop(how)
        if pod.name == "etcd" and pod.has_ignored_stop:
            self.incidents.append(f"etcd ignored {how.name} for {GRACE_SECONDS} s")

    def _current(self, file: Path) -> Pod:
        """The pod of a manifest. That of an earlier version is stopped."""
        text = file.read_text()
        old = self.pods.get(file.stem)
        if old and old.text == text:
            return old
        new = Pod(self.machine, file, text)
        if old:
            self._stop(old, signal.SIGTERM)
        self.pods[new.name] = new
        return new

    def _tend(self, pod: Pod) -> None:
        is_etcd = pod.name == "etcd"
        if not pod.process:
            if pod.name not in self.held and time.monotonic() >= pod.start_due:
                pod.start()
        elif (code := pod.process.poll()) is not None:
            if is_etcd and pod.name not in self.held:
                self.incidents.append(f"etcd exited with {code}")
            pod.stop(signal.SIGKILL)
            pod.start_due = time.monotonic() + RESTART_SECONDS
        elif not pod.has_started:
            pod.has_started = pod.passes("startup", 1)
        elif is_etcd and pod.name not in self.held and not pod.passes("liveness"):
            self.incidents.append("etcd failed its liveness probe")

    def _mirror_pods(self, api: Api) -> None:
        while True:
            time.sleep(0.3)
            for pod in [pod for pod in list(self.pods.values()) if pod.process and not pod.is_mirrored]:
                with contextlib.suppress(*TRANSIENT):
                    pod.mirror(api)
