"""Moves a StatefulSet of three pods, under a real kubelet."""

import json
import re
from pathlib import Path

from scenario import ETCD_IMAGE, await_members, block_of, move
from support import check, run, same

DOMAIN = "etcd.default.svc.cluster.local"
PODS = [f"etcd-{number}" for number in range(3)]
LABELS = {"app": "etcd"}

SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "etcd"},
    "spec": {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": LABELS, "ports": [{"port": 2379}]},
}
CONTAINER = {
    "name": "etcd",
    "image": ETCD_IMAGE,
    "imagePullPolicy": "Never",
    "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
    "command": [
        "/usr/local/bin/etcd",
        "--name=$(POD)",
        "--data-dir=/data",
        "--listen-client-urls=http://0.0.0.0:2379",
        f"--advertise-client-urls=http://$(POD).{DOMAIN}:2379",
        "--listen-peer-urls=http://0.0.0.0:2380",
        f"--initial-advertise-peer-urls=http://$(POD).{DOMAIN}:2380",
        "--initial-cluster=" + ",".join(f"{pod}=http://{pod}.{DOMAIN}:2380" for pod in PODS),
    ],
    "readinessProbe": {"httpGet": {"path": "/health", "port": 2379}, "periodSeconds": 2, "timeoutSeconds": 5},
    "volumeMounts": [{"name": "data", "mountPath": "/data"}],
}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
STATEFUL_SET = {
    "apiVersion": "apps/v1",
    "kind": "StatefulSet",
    "metadata": {"name": "etcd"},
    "spec": {
        "serviceName": "etcd",
        "replicas": len(PODS),
        "podManagementPolicy": "Parallel",
        # Charts usually name only the type.
        "updateStrategy": {"type": "RollingUpdate"},
        "selector": {"matchLabels": LABELS},
        "template": {"metadata": {"labels": LABELS}, "spec": {"containers": [CONTAINER]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": CLAIM}],
    },
}


def main() -> None:
    for manifest in SERVICE, STATEFUL_SET:
        run("kubectl", "create", "--filename=-", stdin=json.dumps(manifest))
    endpoints = [f"{pod}.{DOMAIN}:2379" for pod in PODS]
    await_members(endpoints)
    run("kubectl", "rollout", "status", "--timeout=120s", "statefulset/etcd")
    ids = run("kubectl", "get", "pod", *PODS, "--output=jsonpath={..containerStatuses[0].containerID}")
    containers = re.findall(r"containerd://(\w+)", ids)
    same(len(containers), len(PODS))
    swap = block_of("move-from-etcd.md", "statefulset/")
    move(endpoints, lambda: run("bash", "-euc", swap))
    with check("no etcd was given the whole grace period"):
        for container in containers:
            same(set(re.findall(rf"{container}\S* with timeout (\d+)", Path("/var/log/containerd").read_text())), {"2"})
    with check("the rollout is complete"):
        run("kubectl", "rollout", "status", "--timeout=120s", "statefulset/etcd")


if __name__ == "__main__":
    main()
