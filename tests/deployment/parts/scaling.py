"""Grows and shrinks a cluster and deletes its volumes, all under writes, with the procedures of the manual."""

from clients import http_get
from release import Release
from support import check, refused, same, until

REFUSED = 78  # the exit code of a node that was removed


def delete_volume(release, node):
    """Returns the new pod once its node runs."""
    old = release.pods()[node]
    directory = release.directory_of(f"data-raftkv-{node}")
    release.kubectl("delete", "pvc", f"data-raftkv-{node}", "--wait=false")
    release.kubectl("delete", "pod", f"raftkv-{node}")

    def running():
        new = release.pods().get(node, old)
        return new is not old and new.address and http_get(f"http://{new.address}:7402/livez")[0] == 200 and new

    new = until("the new pod runs", running)
    assert release.directory_of(f"data-raftkv-{node}") != directory, "the pod has its old volume"
    return new


def test(work):
    release = Release("scaling")
    client = release.client
    release.install("insecure=true")
    release.await_healthy(3)
    founders = release.pods()

    with check("3 to 5 nodes with helm"), client.writing():
        release.upgrade("replicas=5")
        release.await_healthy(5)

    with check("neither a rollback nor an upgrade takes away the pods of members"), client.writing():
        grown = release.pods()
        refused(release.attempt_helm("rollback", "raftkv", "1"), "still has nodes 3, 4")
        release.helm("rollback", "raftkv", "2")  # the refused rollback blocks upgrades until then
        refused(release.attempt_upgrade("replicas=3"), "still has nodes 3, 4")
        same(release.pods(), grown)

    with check("`status` warns that the cluster is open to everyone"):
        assert "open to everyone" in client.run("status")

    with check("5 to 3 nodes, beginning with the leader"), client.writing():
        removed = [release.pods()[node] for node in (4, 3)]
        release.execute("member", "lead", "4")
        for node in 4, 3:
            release.execute("member", "remove", str(node))
        until(
            "the removed nodes exit, and refuse to start again",
            lambda: all(len(pod.exit_codes) >= 2 for pod in removed),
        )
        same([pod.exit_codes[:2] for pod in removed], [[REFUSED] * 2] * 2)
        release.upgrade("replicas=3")
        release.await_healthy(3)
        same(release.claims(), [f"data-raftkv-{node}" for node in range(5)])
        release.kubectl("delete", "pvc", "data-raftkv-3", "data-raftkv-4")

    with check("3 to 5 nodes, which reuses the removed ids, after a `kubectl scale`"), client.writing():
        release.kubectl("scale", "statefulset/raftkv", "--replicas=4")
        release.await_healthy(4)
        refused(release.attempt_upgrade("replicas=5"), "conflict")
        release.upgrade("replicas=5", options=["--force-conflicts"])
        release.await_healthy(5)
        same({node: release.pods()[node] for node in founders}, founders)

    for node, kind in (1, "a founder"), (4, "an added node"):
        with check(f"{kind} loses its volume, and `member replace` admits the new one"), client.writing():
            pod = delete_volume(release, node)
            same(http_get(f"http://{pod.address}:7402/readyz")[0], 503)
            until("member replace", lambda node=node: release.execute("member", "replace", str(node)), interval=1)
            release.await_healthy(5)
    release.assert_no_crashes(removed)
    release.uninstall()

    release = Release("unattended")
    release.install("insecure=true", "settings.replace-lost-disk=5s")
    release.await_healthy(3)
    with check("the leader loses its volume, and the cluster admits the new one by itself"), release.client.writing():
        release.attempt("member", "lead", "0")
        delete_volume(release, 0)
        release.await_healthy(3)
    release.assert_no_crashes()
    release.uninstall()

    with check("a single node"):
        release = Release("single")
        release.install("insecure=true", "replicas=1", "founders=1")
        release.await_healthy(1)
        release.client.write()
    release.uninstall()
