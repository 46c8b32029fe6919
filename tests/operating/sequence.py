"""The scenario that follows the operator's pages one after the other, on the cluster of production.md."""

import membership
import monitoring
import recovery
import security
import sites
from procedures import await_healthy
from production import Cluster, set_up


def production() -> None:
    """One cluster gets monitoring, a renewal, a new CA, a further node, a standby, a restore and a takeover."""
    cluster = set_up()
    laptop, founders = cluster.laptop, cluster.nodes
    assert laptop.json("history status")["on"]
    processes = [node.unit("MainPID") for node in founders]

    def check(subject: str) -> None:
        cluster.check()
        monitoring.check_scrapes(laptop, founders)
        print(f"--- the cluster, its archive and its monitoring work after {subject}", flush=True)

    monitoring.open_dashboard(laptop)
    monitoring.start_prometheus(laptop, founders)
    cluster.verify_archive()
    check("the setup")
    security.renew_node(laptop, founders[0])
    security.renew_archiver(cluster)
    security.revoke(cluster)
    assert [node.unit("MainPID") for node in founders] == processes, "the pages promise that no node restarts"
    check("a renewal")

    archive_without_each_node(cluster)
    monitoring.watch_nodes_fail(cluster)
    security.replace_ca(cluster)
    check("a new CA")

    added = membership.add_node(cluster)
    check("an added node")
    membership.remove_node(cluster, added)

    standby = sites.add_standby(cluster)
    check("a standby")

    recovery.back_up_and_restore(cluster, standby)
    check("a restore")
    standby.follow(recovery.RESTORE[3], swap={"node-0": "node-4"})
    standby.sh("systemctl start raftkv")
    sites.admit_standby(cluster, standby)

    sites.take_over(cluster, standby)
    cluster.check()
    cluster.writer.stop()


def archive_without_each_node(cluster: Cluster) -> None:
    """The archiver goes on without each node in turn, so also without the one to which it was connected."""
    for node in cluster.nodes:
        node.sh("systemctl stop raftkv")
        cluster.check_archive()
        node.sh("systemctl start raftkv")
        await_healthy(cluster.laptop)
