"""The scenarios for install.md, cluster.md and members.md."""

import os
from pathlib import Path

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import (
    INSTALL,
    THREE_MACHINES,
    await_healthy,
    check_states_are_equal,
    configure_and_start,
    leader_among,
    machines,
    replace_disk,
    try_cluster,
)
from writer import Writer

MEMBERS = MANUAL["members"]


def one_to_three() -> None:
    """The package's single node grows to three nodes, and then loses its disk."""
    db1, db2, db3 = machines("db1", "db2", "db3")
    assert (db1.unit("ActiveState"), db1.unit("UnitFileState")) == ("inactive", "disabled")
    checks = db1.follow(MANUAL["inspection"]["Machines and settings"], "raftkv doctor --dir", exits=[0, 9])
    assert all(name in checks for name in ("sync latency", "file system", "open files", "memory"))
    try_single_node(db1)
    listening = db1.sh("ss --no-header --listening --tcp --numeric").splitlines()
    assert {line.split()[3] for line in listening} == {f"127.0.0.1:{port}" for port in (7400, 7401, 7402)}
    writer = Writer(db1)

    steps = MANUAL["cluster"]["From one node to three"]
    with writer.outage():
        db1.write(SETTINGS, THREE_MACHINES[2].settings())
        assert "still alone" in db1.follow(THREE_MACHINES[3], compare=False)
        db1.follow(steps[1])
    assert "still alone" in db1.attempt("raftkv status")[1]
    on_each([db2, db3], configure_and_start)
    db1.follow(steps[3])
    assert "127.0.0.1" not in db2.sh("raftkv member list")
    await_healthy(db2)
    writer.check()

    replace_disk(db2, db1, 0)
    assert db1.sh("raftkv get hello 2>/dev/null") == "raftkv"
    writer.stop()
    remove_and_purge(db3)


def try_single_node(host: Host) -> None:
    host.follow(INSTALL, "systemctl enable")
    host.follow(INSTALL, "raftkv put")


def remove_and_purge(host: Host) -> None:
    host.follow(INSTALL, "apt-get remove", swap={"apt-get": "apt-get --yes"})
    assert host.unit("ActiveState") == "inactive"
    host.sh(f"grep db1 {SETTINGS} && ls /var/lib/raftkv/node-*/meta-a")
    host.follow(INSTALL, "apt-get purge", swap={"apt-get": "apt-get --yes"})
    host.sh("test ! -e /etc/raftkv -a ! -e /var/lib/raftkv -a ! -e /var/log/raftkv")


def members() -> None:
    """Three machines, of which one was tried alone, gain and lose a node, a disk and their addresses."""
    laptop, db4, *nodes = machines("laptop", "db4", "db1", "db2", "db3")
    try_single_node(nodes[1])
    nodes[1].write(SETTINGS, THREE_MACHINES[2].settings())
    assert "/var/lib/raftkv/node-0 has the data" in nodes[1].follow(THREE_MACHINES[3], compare=False)
    nodes[1].follow(THREE_MACHINES, "systemctl stop")
    on_each(nodes, configure_and_start)
    writer = try_cluster(laptop)
    laptop.follow(MEMBERS["Members"])

    add = MEMBERS["Add a node"]
    db4.write(SETTINGS, add[1].settings())
    db4.follow(add[2], "systemctl enable")
    laptop.follow(add[3])
    await_healthy(laptop, 4)
    check_states_are_equal(laptop)
    writer.check()

    laptop.follow(MEMBERS["Remove a node"])
    eventually(lambda: db4.sh("test $(systemctl show --value --property MainPID raftkv) = 0"))
    db4.follow(MEMBERS["Remove a node"], "systemctl disable")
    assert db4.unit("SubState") != "auto-restart"
    writer.check()

    replace_disk(laptop, nodes[1], 1)
    writer.check()
    laptop.follow(MEMBERS["Change the leader"])
    assert leader_among(laptop, nodes) == 2
    change_address(laptop, nodes)
    writer.check()
    with writer.outage():
        move_all_nodes(laptop, nodes)
        writer.use(RAFTKV_ENDPOINTS=laptop.sh("printenv RAFTKV_ENDPOINTS").strip())
    writer.stop()


def change_address(laptop: Host, nodes: list[Host]) -> None:
    steps = MEMBERS["Change an address"]
    with (Path(os.environ["HOSTS"]) / "names").open("a") as names:
        names.write("10.0.0.5 db5\n")
    nodes[1].sh("ip address add 10.0.0.5/24 dev eth0")
    on_each(nodes, lambda node: node.set(steps[1].settings()))
    nodes[1].follow(steps[2], "systemctl restart")
    laptop.sh("export RAFTKV_ENDPOINTS=${RAFTKV_ENDPOINTS/db2/db5}")
    laptop.follow(steps[3])
    eventually(lambda: laptop.sh("raftkv member list | grep 'db5:7400 *db5:7401'"))
    await_healthy(laptop)


def move_all_nodes(laptop: Host, nodes: list[Host]) -> None:
    on_each(nodes, lambda node: node.sh(f"systemctl stop raftkv && sed -i 's/:740/:750/g' {SETTINGS}"))
    on_each(nodes, lambda node: node.sh("systemctl start raftkv"))
    laptop.sh("export RAFTKV_ENDPOINTS=${RAFTKV_ENDPOINTS//:740/:750}")
    eventually(lambda: laptop.sh("test $(raftkv member list | grep -c ':7500 .*:7501') = 3"))
    await_healthy(laptop)


def one_file() -> None:
    """A fourth node joins by itself, with the settings file of the founders."""
    *founders, db3 = machines("db0", "db1", "db2", "db3")

    def start(node: Host) -> None:
        node.write(SETTINGS, MEMBERS["With one settings file for all nodes"].settings())
        node.follow(THREE_MACHINES[4], "systemctl enable")

    on_each(founders, start)
    await_healthy(founders[0])
    writer = Writer(founders[0])
    start(db3)
    await_healthy(db3, 4)
    check_states_are_equal(db3)
    writer.stop()
