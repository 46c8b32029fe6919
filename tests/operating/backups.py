"""The scenarios for backup.md."""

from hosts import Host, eventually, on_each
from membership import try_single_node
from pages import MANUAL
from procedures import await_healthy, check_states_are_equal, machines
from production import Cluster, set_up
from writer import Writer

BACKUP = MANUAL["backup"]
RESTORE = BACKUP["Restore"]


def back_up_and_restore(cluster: Cluster, standby: Host) -> None:
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer
    before_backup = writer.acknowledged[-1]
    laptop.sh("mkdir /mnt/backups")
    laptop.follow(BACKUP["Back up"])
    laptop.sh("raftkv put unsaved 1")
    with writer.outage():
        on_each([*nodes, standby], lambda node: node.follow(RESTORE[1], "systemctl stop"))
        # The page promises the writes that were acknowledged before the backup began.
        writer.give_up_after(before_backup)
        restore(laptop, laptop, nodes, "backup.snap")
    assert "error[NOT_FOUND]" in laptop.attempt("raftkv get unsaved")[1]


def lost_majority() -> None:
    """The cluster of production.md is recovered from its last node."""
    cluster = set_up()
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer
    steps = BACKUP["Recover from a lost majority"]
    with writer.outage():
        # A survivor may lack the newest writes, unless it is the leader.
        laptop.sh("raftkv member lead 0")
        on_each(nodes[1:], lambda node: node.sh("systemctl kill --signal KILL raftkv && systemctl stop raftkv"))
        on_each(nodes[1:], lambda node: node.sh("rm -r /var/lib/raftkv"))
        nodes[0].follow(steps[1], "systemctl stop")
        nodes[0].follow(steps[2])
        nodes[0].follow(steps[3])
        restore(laptop, nodes[0], nodes, "recovered.snap")
    cluster.check()
    writer.stop()


def restore(operator: Host, source: Host, nodes: list[Host], file: str) -> None:
    for node_id, node in enumerate(nodes):
        source.copy(file, node)
        if node.attempt("test -e /var/lib/raftkv")[0] == 0:
            node.follow(RESTORE[3], swap={"node-0": f"node-{node_id}"})
        node.follow(RESTORE[4], swap={"backup.snap": file})
    on_each(nodes, lambda node: node.follow(RESTORE[5], "systemctl enable"))
    operator.follow(RESTORE[5], "raftkv status")
    await_healthy(operator, len(nodes))
    check_states_are_equal(operator)


def damaged_file() -> None:
    """A single node with variables for its unit finds its log damaged, and is restored from what is left."""
    [db0] = machines("db0")
    db0.unset("data")
    db0.write("/etc/default/raftkv", "RAFTKV_DATA=/var/lib/raftkv/node-0\n")
    try_single_node(db0)
    writer = Writer(db0)
    with writer.outage():
        before_damage = writer.acknowledged[-1]
        db0.sh("raftkv put damaged to-be-damaged")
        writer.check()
        db0.sh("systemctl kill --signal KILL raftkv && systemctl stop raftkv")
        db0.sh("LC_ALL=C sed -i s/to-be-damaged/to-be-DAMAGED/ /var/lib/raftkv/node-0/log-*")
        writer.give_up_after(before_damage)
        assert db0.attempt("systemctl start raftkv")[0] != 0
        eventually(lambda: db0.sh("systemctl show --property ExecMainStatus raftkv | grep =78"))
        # The rest of the warning depends on whether an intact record names a later revision.
        saved = db0.follow(BACKUP["Recover a single node with a damaged file"], compare=False)
        assert "warning: the log is damaged" in saved, saved
        db0.follow(RESTORE[3])
        db0.follow(RESTORE[4], "set -a")
        db0.follow(RESTORE[4], swap={"backup.snap": "recovered.snap"}, compare=False)
        db0.follow(RESTORE[5], "systemctl enable")
    writer.stop()
