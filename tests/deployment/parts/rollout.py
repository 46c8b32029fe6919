"""Replaces pods under writes, while DNS caches their names for 30 s. The cluster begins as a former release."""

import json
import socket

from release import CACHED, Release
from support import STATE, check, output, same, until


def versions(release):
    status = until("a status without problems", lambda: release.client.run("status", "-o", "json"), interval=0.5)
    return {node["version"] for node in json.loads(status)["nodes"]}


def test(work):
    release = Release(CACHED)
    client = release.client
    former = (STATE / "former-version").read_text().strip()
    release.install("insecure=true", "image.tag=release", chart=STATE / "release/packaging/helm/raftkv")
    release.await_healthy(3)
    same(versions(release), {former})
    stale = set()

    def is_replaced(old):
        """Also keeps the names in the cache, and notes those that lead to a former address."""
        pods = release.pods()
        for pod in pods.values():
            try:
                address = socket.gethostbyname(f"{pod.name}.{release.domain}")
            except socket.gaierror:
                address = None
            if pod.address and address != pod.address:
                stale.add(pod)
        return old.is_gone and any(pod.name == old.name and pod.is_ready for pod in pods.values())

    with check(f"a rollout from the chart and the image of {former}, and `helm test` at once"), client.writing():
        # This pod is replaced last, so its successor as the leader has a new address.
        client.run("member", "lead", "0")
        leader = release.pods()[0]
        release.upgrade("image.tag=test")
        until("the last pod is replaced", lambda: is_replaced(leader), 600)
        assert "leader" in release.helm("test", "raftkv", "--logs")
        release.await_healthy(3)
        same(versions(release), {client.run("--version").split()[1]})

    with check("each pod is evicted as soon as the budget allows it"), client.writing():
        for node, pod in sorted(release.pods().items()):
            until("an eviction is allowed", lambda node=node: output(release.evict(node)))
            until("the pod is replaced", lambda pod=pod: is_replaced(pod), 240)
        release.helm("test", "raftkv")

    assert stale, "no name was cached"
    with check("`helm uninstall` leaves no pod"):
        release.uninstall()
        release.assert_no_crashes()
