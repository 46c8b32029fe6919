"""Records what the kubelet reports about the pods of a namespace, also about those that are gone."""

import atexit
import json
import subprocess

from support import background, run


class Pod:
    def __init__(self, manifest):
        self.name = manifest["metadata"]["name"]
        self.manifest = manifest
        self.is_gone = False
        self.exits: dict[str, int] = {}

    def __repr__(self):
        return f"{self.name}/{self.manifest['metadata']['uid'][:8]}"

    def update(self, manifest):
        self.manifest = manifest
        status = manifest["status"]
        for container in status.get("initContainerStatuses", []) + status.get("containerStatuses", []):
            for state in container["lastState"], container["state"]:
                ended = state.get("terminated", {})
                if "containerID" in ended:
                    self.exits[ended["containerID"]] = ended["exitCode"]

    @property
    def exit_codes(self):
        return list(self.exits.values())

    @property
    def address(self):
        return self.manifest["status"].get("podIP")

    @property
    def is_ready(self):
        conditions = {item["type"]: item["status"] for item in self.manifest["status"].get("conditions", [])}
        return conditions.get("Ready") == "True" and "deletionTimestamp" not in self.manifest["metadata"]

    def pid(self):
        container = self.manifest["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        words = run("ctr", "--namespace=k8s.io", "tasks", "list").split()
        return int(words[words.index(container) + 1])


def watch(namespace):
    """Returns a list, which a thread keeps up to date."""
    path = f"/api/v1/namespaces/{namespace}/pods?watch=true&timeoutSeconds=7200"
    kubectl = subprocess.Popen(["kubectl", "get", "--raw", path], stdout=subprocess.PIPE)
    atexit.register(kubectl.kill)
    history: list[Pod] = []

    def record(lines):
        by_uid = {}
        for event in map(json.loads, lines):
            uid = event["object"]["metadata"]["uid"]
            if uid not in by_uid:
                by_uid[uid] = Pod(event["object"])
                history.append(by_uid[uid])
            by_uid[uid].update(event["object"])
            by_uid[uid].is_gone = event["type"] == "DELETED"
        raise AssertionError("the watch of the pods has ended")

    background(record, kubectl.stdout)
    return history
