"""A static pod, as its host sees it. The API server may be down, so nothing here depends on it."""

import json
import re

from machine import Machine
from support import CheckError, eventually, expect

MANIFESTS = "/etc/kubernetes/manifests"
CTR = ("ctr", "--namespace=k8s.io")


class StaticPod:
    def __init__(self, machine: Machine, name: str) -> None:
        self.machine = machine
        self.name = name
        self.manifest = machine.path(f"{MANIFESTS}/{name}.yaml")
        self.held_manifest = machine.path(f"/etc/kubernetes/{name}.yaml")
        self.seen: set[str] = set()
        self.may_end: set[str] = set()

    def running(self) -> list[str]:
        """The ids of its running containers."""
        label = f'labels."io.kubernetes.container.name"=={self.name}'
        self.seen.update(self.machine.run([*CTR, "containers", "list", "--quiet", label]).split())
        return [task for task in self.machine.run([*CTR, "tasks", "list", "--quiet"]).split() if task in self.seen]

    def container(self) -> str:
        for container in self.running():
            return container
        raise CheckError(f"{self.name} does not run on {self.machine.name}")

    def image(self) -> str:
        """The image in the manifest. containerd would name the first of an image's tags."""
        return str(re.findall(r"image: (.*)", self.manifest.read_text())[0])

    def flag(self, name: str) -> str | None:
        found = re.search(rf"- --{name}=(.*)", self.manifest.read_text())
        return found[1] if found else None

    def log(self) -> str:
        files = self.machine.path("/var/log/pods").glob(f"*/{self.name}/*.log")
        return "".join(file.read_text() for file in files)

    def unasked_exits(self) -> list[int]:
        return [code for container, code in self.exit_codes().items() if container not in self.may_end]

    def allow_exit(self) -> None:
        """Announces that the scenario will stop or replace the running container."""
        self.may_end.add(self.container())

    def exit_codes(self) -> dict[str, int]:
        """How its containers have ended."""
        events = self.machine.path("/var/log/container-events")
        if not events.exists():
            return {}
        self.running()
        exits = map(json.loads, re.findall(r"/tasks/exit (.*)\n", events.read_text()))
        return {event["id"]: event.get("exit_status", 0) for event in exits if event["id"] in self.seen}

    def passes(self, probe: str) -> bool:
        """Sends the request of the manifest's `liveness` or `readiness` probe."""
        text = self.manifest.read_text()
        request = rf"{probe}Probe:.*?host: (\S+).*?path: (\S+).*?scheme: (\S+)"
        host, path, scheme = re.findall(request, text, re.DOTALL)[0]
        port = re.findall(r"containerPort: (\d+)", text)[0]
        curl = ["curl", "--silent", "--max-time", "15", "--cacert", "/etc/kubernetes/pki/ca.crt"]
        reply = self.machine.run([*curl, "--write-out", "%{http_code}", f"{scheme}://{host}:{port}{path}"])
        return reply.endswith("200")

    def wait_until_ready(self) -> None:
        # The manifest's startup probe allows about this long.
        eventually(lambda: expect(self.passes("readiness"), True, f"{self.name} on {self.machine.name} is ready"), 240)

    def wait_until_gone(self) -> None:
        eventually(lambda: expect(self.running(), [], f"the containers of {self.name} on {self.machine.name}"), 120)

    def hold(self, kill: bool = True) -> None:
        """Stops the pod until `release`, by SIGKILL or as the kubelet does."""
        container = self.container()
        self.may_end.add(container)
        if kill:
            # A stopped process cannot act on the kubelet's SIGTERM.
            self.machine.run([*CTR, "tasks", "kill", "--signal=SIGSTOP", container])
        self.manifest.rename(self.held_manifest)
        if kill:
            self.machine.run([*CTR, "tasks", "kill", "--signal=SIGKILL", container])
        self.wait_until_gone()

    def release(self) -> None:
        self.held_manifest.rename(self.manifest)
