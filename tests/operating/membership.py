"""The scenarios for install.md and members.md, and for the setup without TLS."""

import subprocess

from hosts import SETTINGS, SYSTEMD, Host, eventually, on_each
from pages import MANUAL
from procedures import (
    INSTALL,
    SETUP,
    await_healthy,
    check_states_are_equal,
    leader_among,
    machines,
    replace_disk,
    settings_without_tls,
    start_without_tls,
    try_cluster,
)
from production import Cluster, create_node_certificate, endpoints, install_node, prepare, set_up, start_node
from security import RENEW, install_renewed
from writer import Writer

MEMBERS = MANUAL["members"]
ADD = MEMBERS["Add a node"]


def one_to_three() -> None:
    """The package's single node grows to three nodes, and then loses its disk."""
    laptop, db0, db1, db2 = machines("laptop", "db0", "db1", "db2")
    assert (db0.unit("ActiveState"), db0.unit("UnitFileState")) == ("inactive", "disabled")
    checks = db0.follow(MANUAL["inspection"]["Machines and settings"], "raftkv doctor --dir", exits=[0, 9])
    assert all(name in checks for name in ("sync latency", "file system", "open files", "memory"))
    try_single_node(db0)
    listening = db0.sh("ss --no-header --listening --tcp --numeric").splitlines()
    assert {line.split()[3] for line in listening} == {f"127.0.0.1:{port}" for port in (7400, 7401, 7402)}
    writer = Writer(db0)

    steps = MEMBERS["From one node to three"]
    cluster = prepare(laptop, [db0, db1, db2])
    install_node(laptop, db0)
    laptop.copy("pki/admin.{crt,key}", db0)
    with writer.outage():
        db0.write(SETTINGS, SETUP[3].settings())
        assert "still alone" in db0.follow(SETUP[3], compare=False)
        db0.follow(steps[1])
        writer.use(RAFTKV_ENDPOINTS=endpoints(cluster.nodes), RAFTKV_TLS_CA="ca.crt", RAFTKV_TLS_CERT="admin.crt")
    assert "still alone" in db0.attempt("raftkv status")[1]
    on_each([db1, db2], lambda node: start_node(laptop, node))
    db0.follow(steps[3])
    with writer.turn:
        laptop.follow(SETUP[4])
    cluster.start_archiver(db1)
    assert "127.0.0.1" not in laptop.sh("raftkv member list")
    await_healthy(laptop)
    writer.check()

    replace_disk(laptop, db0, 0)
    assert laptop.sh("raftkv --endpoints db0:7400 --no-redirect get hello") == "raftkv"
    writer.stop()
    remove_and_purge(db2)


def try_single_node(host: Host) -> None:
    host.follow(INSTALL, "systemctl enable")
    host.follow(INSTALL, "raftkv put")


def remove_and_purge(host: Host) -> None:
    host.follow(INSTALL, "apt-get remove", swap={"apt-get": "apt-get --yes"})
    assert host.unit("ActiveState") == "inactive"
    host.sh(f"grep db0 {SETTINGS} && ls /var/lib/raftkv/node-*/meta-a")
    host.follow(INSTALL, "apt-get purge", swap={"apt-get": "apt-get --yes"})
    host.sh("test ! -e /etc/raftkv -a ! -e /var/lib/raftkv -a ! -e /var/log/raftkv")


def without_tls() -> None:
    """Three machines without TLS, of which one was tried alone, form a cluster and change all their addresses."""
    laptop, *nodes = machines("laptop", "db0", "db1", "db2")
    try_single_node(nodes[1])
    nodes[1].write(SETTINGS, settings_without_tls())
    assert "/var/lib/raftkv/node-0 has the data" in nodes[1].follow(SETUP[3], "raftkv config check", compare=False)
    nodes[1].follow(MANUAL["production"]["Setting up a cluster"], "systemctl stop")
    on_each(nodes, start_without_tls)
    writer = try_cluster(laptop)
    with writer.outage():
        move_all_nodes(laptop, nodes)
        writer.use(RAFTKV_ENDPOINTS=laptop.sh("printenv RAFTKV_ENDPOINTS").strip())
    writer.stop()


def members() -> None:
    """The cluster of production.md replaces a disk, and changes its leader and an address."""
    cluster = set_up()
    laptop, nodes = cluster.laptop, cluster.nodes
    laptop.follow(MEMBERS["Members"])
    replace_disk(laptop, nodes[1], 1)
    cluster.writer.check()
    laptop.follow(MEMBERS["Change the leader"])
    assert leader_among(laptop, nodes) == 2
    change_address(laptop, nodes)
    cluster.check()
    cluster.writer.stop()


def start_joining(cluster: Cluster, node_id: int) -> Host:
    """Starts a node on a new host, which then waits to be admitted."""
    node = Host(f"db{node_id}")
    node.boot()
    create_node_certificate(cluster.laptop, node)
    install_node(cluster.laptop, node)
    node.write(SETTINGS, cluster.nodes[0].sh(f"cat {SETTINGS}"))
    node.unset(ADD[2].code("peers"))
    node.set(ADD[2].settings().replace("3", str(node_id)))
    node.follow(ADD[3], "systemctl enable")
    return node


def add_node(cluster: Cluster) -> Host:
    node = start_joining(cluster, 3)
    cluster.laptop.follow(ADD[4])
    cluster.laptop.sh(f"raftkv --endpoints {node.name}:7400 --no-redirect scan --count")
    cluster.nodes = [*cluster.nodes, node]
    await_healthy(cluster.laptop, len(cluster.nodes))
    check_states_are_equal(cluster.laptop)
    return node


def remove_node(cluster: Cluster, node: Host) -> None:
    cluster.laptop.follow(MEMBERS["Remove a node"])
    cluster.nodes.remove(node)
    eventually(lambda: node.sh("test $(systemctl show --value --property MainPID raftkv) = 0"))
    node.follow(MEMBERS["Remove a node"], "systemctl disable")
    assert node.unit("SubState") != "auto-restart"
    await_healthy(cluster.laptop, len(cluster.nodes))


def change_address(laptop: Host, nodes: list[Host]) -> None:
    steps = MEMBERS["Change an address"]
    subprocess.run([SYSTEMD, "name", "db1-new", "10.0.0.21"], check=True)
    nodes[1].sh("ip address add 10.0.0.21/24 dev eth0")
    laptop.follow(RENEW, "raftkv certificate new", swap={"db0": f"db1 {steps[1].code('--host')}"})
    install_renewed(laptop, nodes[1])
    on_each(nodes, lambda node: node.set(steps[2].settings()))
    nodes[1].follow(steps[3], "systemctl restart")
    laptop.sh("export RAFTKV_ENDPOINTS=${RAFTKV_ENDPOINTS/db1/db1-new}")
    laptop.follow(steps[4])
    eventually(lambda: laptop.sh("raftkv member list | grep 'db1-new:7400 *db1-new:7401'"))
    laptop.sh("raftkv --endpoints db1-new:7400 --no-redirect scan --count")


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
        node.write(SETTINGS, settings_without_tls() + MEMBERS["With one settings file for all nodes"].settings())
        node.follow(SETUP[3], "systemctl enable")

    on_each(founders, start)
    await_healthy(founders[0])
    writer = Writer(founders[0])
    start(db3)
    await_healthy(db3, 4)
    check_states_are_equal(db3)
    writer.stop()
