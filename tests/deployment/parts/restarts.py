"""Installs the chart, uses every port, and replaces its pods in several ways."""

import ipaddress
import os
import signal
from pathlib import Path

from clients import http_get, metric, redis
from release import Release
from support import assert_confined, check, output, refused, run, same, until

# The pod network gives out the first free address after this one.
LAST_ADDRESS = Path("/var/lib/cni/networks/pods/last_reserved_ip.0")


def test(work):
    release = Release("restarts")
    client = release.client

    with check("first start"):
        release.install("insecure=true", "redis.enabled=true", "redisCluster.enabled=true", "etcd.enabled=true")
        release.await_healthy(3)
        release.helm("test", "raftkv")
        release.execute("put", "hello", "raftkv")
        same(client.run("get", "hello").strip(), "raftkv")
        for pod in release.pods().values():
            assert_confined(pod.pid())
            same(metric(pod.address, "raftkv_state_limit_bytes"), 700 << 20)
            same([line for line in release.kubectl("logs", pod.name).splitlines() if "RAFTKV_" in line], [])

    with check("the Redis and etcd ports"):
        same(redis(release.service, 7403, "SET", "redis", "1"), "OK")
        host, port = redis(release.service, 7403, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "raftkv")
        same(redis(host, int(port), "ROLE")[0], "master")
        host, port = redis(release.service, 7404, "CLUSTER", "SLOTS")[0][2][:2]
        same(redis(host, int(port), "GET", "redis"), "1")
        etcdctl = ["etcdctl", f"--endpoints={release.service}:7405"]
        same(run(*etcdctl, "get", "redis", "--print-value-only").strip(), "1")
        run(*etcdctl, "endpoint", "health", "--cluster")

    with check("a rolling update under writes"), client.writing():
        old = release.pods()
        release.upgrade("podAnnotations.version=newer")

        def replaced():
            pods = release.pods()
            fewest_ready.append(sum(pod.is_ready for pod in pods.values()))
            return len(pods) == 3 and not set(pods.values()) & set(old.values())

        fewest_ready: list[int] = []
        until("all pods are replaced", replaced, 240)
        same(min(fewest_ready), 2)
        release.await_healthy(3)

    with (
        check("an update with an invalid setting stops at one pod, fails the test, and is rolled back"),
        client.writing(),
    ):
        old = release.pods()
        release.upgrade("settings.election-timeout=soon")
        until("the new pod fails repeatedly", lambda: len(release.history()[-1].exit_codes) >= 3)
        misconfigured = release.history()[-1]
        refused(release.attempt_helm("test", "raftkv"), "down: node 2")
        release.helm("rollback", "raftkv")
        release.await_healthy(3)
        same([release.pods()[node] for node in (0, 1)], [old[0], old[1]])

    with check("the disruption budget allows one eviction at a time"), client.writing():
        run("kubectl", "drain", "host1", "--dry-run=client", "--pod-selector=app.kubernetes.io/component=node")
        evicted = release.pods()[0]
        until("an eviction is allowed", lambda: output(release.evict(0)))
        refused(release.evict(1), "disruption budget")
        until("the pod is gone", lambda: evicted.is_gone)
        release.await_healthy(3)

    with check("all pods stop, and start with each other's addresses"):
        addresses = {node: pod.address for node, pod in release.pods().items()}
        release.kubectl("scale", "statefulset/raftkv", "--replicas=0")
        release.await_pods(0)
        for node in range(3):
            LAST_ADDRESS.write_text(str(ipaddress.ip_address(addresses[(node + 1) % 3]) - 1))
            release.kubectl("scale", "statefulset/raftkv", f"--replicas={node + 1}")
            release.await_pods(node + 1)
            until("the pods' addresses", lambda: all(pod.address for pod in release.pods().values()))
        release.await_healthy(3)
        same(release.pods()[0].address, addresses[1])
        client.assert_nothing_lost()

    with check("a new installation finds the volumes of the previous one"):
        release.uninstall()
        release.install("insecure=true")
        release.await_healthy(3)
        client.assert_nothing_lost()
        release.assert_no_crashes([misconfigured])

    with check("all nodes are killed"):
        pods = release.pods().values()
        for pod in pods:
            os.kill(pod.pid(), signal.SIGKILL)
        until("the kubelet sees the exits", lambda: all(pod.exit_codes for pod in pods))
        release.await_healthy(3)
        client.assert_nothing_lost()

    with check("the dashboard"):
        same(http_get(f"http://{release.pods()[0].address}:7402/")[0], 200)
        same(http_get(f"http://{release.pods()[0].address}:7402/api/keys")[0], 401)
    release.uninstall()
