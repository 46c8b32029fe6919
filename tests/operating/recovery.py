"""The scenarios for backup.md and recovery.md."""

from hosts import Host, eventually, on_each
from membership import try_single_node
from pages import MANUAL
from procedures import await_healthy, check_states_are_equal, machines, printed
from production import ARCHIVE, ARCHIVER_SETTINGS, IN_DIRECTORY, Cluster, set_up
from writer import Writer

SAVE = MANUAL["backup"]["Save a file"]
RECOVERY = MANUAL["recovery"]
RESTORE = RECOVERY["Restore"]


def back_up_and_restore(cluster: Cluster, standby: Host) -> None:
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer
    before_backup = writer.acknowledged[-1]
    laptop.sh("mkdir /mnt/backups")
    laptop.follow(SAVE)
    laptop.sh("raftkv put unsaved 1")
    with writer.outage():
        on_each([*nodes, standby], lambda node: node.follow(RESTORE[1], "systemctl stop"))
        # The page promises the writes that were acknowledged before the backup began.
        writer.give_up_after(before_backup)
        restore(laptop, laptop, nodes, "backup.snap")
    assert "error[NOT_FOUND]" in laptop.attempt("raftkv get unsaved")[1]


def mistakes() -> None:
    """Mistakes are undone from the history, from the archive and from a file. Then the whole archive is restored."""
    cluster = set_up()
    laptop, archiver = cluster.laptop, cluster.archiver
    keys = "app/host\tweb1\napp/port\t8008\n"

    def check_keys_are_back() -> None:
        assert laptop.sh("raftkv scan app/") == keys

    def remove_keys() -> int:
        return laptop.json("remove --prefix app/")["revision"]

    laptop.sh("raftkv put app/host web1 && raftkv put app/port 8008")
    laptop.follow(SAVE, "raftkv snapshot save backup.snap")
    laptop.follow(RECOVERY["Undo a mistake"], swap={"undo 47": f"undo {remove_keys()}"})
    check_keys_are_back()

    good_time = time_between_writes(laptop)
    laptop.sh("raftkv update app/port 9 && raftkv put app/debug 1")
    laptop.follow(RECOVERY["Return a prefix to an earlier time"], swap={"00:17:22": good_time})
    from_backup = RECOVERY["From a backup"]
    laptop.follow(from_backup, "raftkv undo --prefix")
    check_keys_are_back()

    removal = remove_keys()
    laptop.sh("raftkv history compact --all")
    cluster.check_archive()
    # The archive is a directory on the archiver's host, whose certificate is an administrator's.
    archiver.sh(f"set -a; . <(grep ^RAFTKV_ {ARCHIVER_SETTINGS})")
    swap = {**IN_DIRECTORY, "--at 46": f"--at {removal - 1}", "undo 47": f"undo {removal}"}
    archiver.follow(from_backup, "raftkv get", swap=swap)
    archiver.follow(from_backup, "raftkv undo 47", swap=swap)
    assert laptop.sh("raftkv scan app/") == "app/port\t8008\n"
    archiver.sh("unset ${!RAFTKV_*}")

    restore_archive(cluster)
    cluster.check()
    cluster.writer.stop()


def time_between_writes(host: Host) -> str:
    """Returns a time of day, in whole seconds, that is after all earlier writes and before all later ones."""
    second = int(host.sh("date +%s")) + 1
    eventually(lambda: host.sh(f"test $(date +%s) -gt {second}"))
    return host.sh(f"date --date @{second} +%T").strip()


def restore_archive(cluster: Cluster) -> None:
    laptop, (first, *others), writer = cluster.laptop, cluster.nodes, cluster.writer
    section = RECOVERY["From the archive"]
    before_time = writer.acknowledged[-1]
    good_time = time_between_writes(laptop)
    laptop.sh("raftkv put too-late 1")
    cluster.check_archive()
    with writer.outage():
        on_each(cluster.nodes, lambda node: node.follow(RESTORE[1], "systemctl stop"))
        writer.give_up_after(before_time)
        cluster.archiver.sh(f"cp -r {ARCHIVE} /share/archive")
        for node_id, node in enumerate(cluster.nodes):
            laptop.copy("key.txt", node)
            node.follow(RESTORE[3], swap={"node-0": f"node-{node_id}"})
        location = {"s3://backups/prod": "/share/archive"}
        output = first.follow(section, swap={**location, "00:19:36": good_time})
        point = printed(r"--line \w+ --at \d+", output)
        for node in others:
            node.follow(section, swap={**location, "--at 00:19:36": point}, compare=False)
        on_each(cluster.nodes, lambda node: node.follow(RESTORE[5], "systemctl enable"))
    assert "error[NOT_FOUND]" in laptop.attempt("raftkv get too-late")[1]


def lost_majority() -> None:
    """The cluster of production.md is recovered from its last node."""
    cluster = set_up()
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer
    steps = RECOVERY["Recover from a lost majority"]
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


def restore(operator: Host, source: Host, nodes: list[Host], file: str, compare: bool = True) -> None:
    for node_id, node in enumerate(nodes):
        source.copy(file, node)
        if node.attempt("test -e /var/lib/raftkv")[0] == 0:
            node.follow(RESTORE[3], swap={"node-0": f"node-{node_id}"})
        node.follow(RESTORE[4], swap={"backup.snap": file}, compare=compare)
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
        saved = db0.follow(RECOVERY["Recover a single node with a damaged file"], compare=False)
        assert "warning: the log is damaged" in saved, saved
        db0.follow(RESTORE[3])
        db0.follow(RESTORE[4], "set -a")
        db0.follow(RESTORE[4], swap={"backup.snap": "recovered.snap"}, compare=False)
        db0.follow(RESTORE[5], "systemctl enable")
    writer.stop()
