"""The scenario and the procedures for a cluster at several sites: a preferred leader, and a standby."""

from delays import delay
from hosts import Host, eventually, on_each
from membership import start_joining
from pages import MANUAL
from production import Cluster, set_up
from recovery import RESTORE

PREFER = MANUAL["members"]["Prefer a site"]
TAKE_OVER = MANUAL["recovery"]["Take over with the standby"]
# The time from each site to the preferred one, where the application runs.
SECONDS = {"db1": 0.002, "db2": 0.01, "db4": 0.04}


def sites() -> None:
    """The leader goes to the preferred site, and returns there."""
    cluster = set_up()
    laptop, (preferred, *others) = cluster.laptop, cluster.nodes
    for host in others:
        delay(host, SECONDS[host.name])
    laptop.sh("raftkv member lead 2")
    preferred.set(PREFER[1].settings())
    preferred.follow(PREFER[1], "systemctl reload")
    await_preferred_leader(laptop)
    laptop.follow(PREFER[2])
    preferred.sh("systemctl restart raftkv")
    await_preferred_leader(laptop)
    cluster.writer.stop()


def add_standby(cluster: Cluster) -> Host:
    standby = start_joining(cluster, 4)
    delay(standby, SECONDS[standby.name])
    admit_standby(cluster, standby)
    return standby


def admit_standby(cluster: Cluster, standby: Host) -> None:
    laptop = cluster.laptop
    eventually(lambda: laptop.sh("raftkv member list | grep 'node 4 waits'"))
    laptop.follow(MANUAL["members"]["Add a standby"])
    laptop.sh("raftkv update hello standby")
    assert laptop.sh("raftkv --endpoints db4:7400 --no-redirect get hello").startswith("standby")
    cluster.check_access(standby)


def take_over(cluster: Cluster, standby: Host) -> None:
    writer = cluster.writer
    with writer.outage():
        # The standby has what it has served.
        read = writer.acknowledged[-1]
        cluster.laptop.sh("raftkv --endpoints db4:7400 --no-redirect get hello")
        cluster.archiver.sh("systemctl stop raftkv-archive")
        on_each(cluster.nodes, lambda node: node.sh("systemctl kill --signal KILL raftkv && systemctl stop raftkv"))
        standby.follow(TAKE_OVER[1])
        standby.unset(TAKE_OVER[2].code("join"))
        standby.set(TAKE_OVER[2].settings())
        standby.follow(RESTORE[3], swap={"node-0": "node-4"})
        standby.follow(RESTORE[4], swap={"backup.snap": "recovered.snap"}, compare=False)
        standby.follow(RESTORE[5], "systemctl enable")
        writer.give_up_after(read)
        cluster.move_to([standby])
    cluster.start_archiver(standby, [standby])


def await_preferred_leader(operator: Host) -> None:
    eventually(lambda: operator.sh("raftkv member list | grep ' 0  leader'"))
