"""The scenarios for move-from-etcd.md and in-place-of-etcd.md, under Debian's etcd.service."""

import re
import threading

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import WITHOUT_TLS, machines, printed, settings_without_tls
from recovery import restore

MOVE = MANUAL["move-from-etcd"]
IN_PLACE = MANUAL["in-place-of-etcd"]
RESTORE = MANUAL["recovery"]["Under etcd.service"]
MOVE_BACK = MOVE["Move back"]
ENDPOINTS = "db0:2379,db1:2379,db2:2379"


def etcd_unit() -> None:
    """A cluster moves from etcd, gets a member, is backed up and restored, and goes back to etcd under a writer."""
    laptop, db3, *nodes = machines("laptop", "db3", "db0", "db1", "db2")
    start_etcd(laptop, nodes)
    move_from_etcd(laptop, nodes)
    add_and_remove_member(laptop, db3)

    laptop.sh("etcdctl put saved 1")
    backup = printed(r"/var/backups/raftkv/\S+", nodes[1].follow(IN_PLACE["Back up"]))
    laptop.sh("etcdctl put unsaved 1")
    nodes[1].sh(f"cp {backup} restore.db")
    copy_snapshot(nodes[1], nodes)
    on_each(nodes, lambda node: node.follow(RESTORE[1]))
    on_each(nodes, lambda node: node.follow(RESTORE[2]))
    nodes[0].follow(RESTORE, "raftkv status")
    assert keys(laptop) == {"moved", "saved"}

    acknowledged, is_over = {"moved", "saved"}, threading.Event()

    def write() -> None:
        while not is_over.is_set():
            key = f"key-{len(acknowledged)}"
            if laptop.attempt(f"etcdctl put {key} 1")[0] == 0:
                acknowledged.add(key)

    def await_writes() -> None:
        wanted = len(acknowledged) + 3
        eventually(lambda: laptop.sh(f"test {len(acknowledged)} -ge {wanted}"))

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    await_writes()
    nodes[2].sh("rm restore.db")
    nodes[2].follow(MOVE_BACK[2])
    copy_snapshot(nodes[2], nodes)
    on_each(nodes, lambda node: node.follow(MOVE_BACK[4]))
    on_each(nodes, lambda node: node.follow(MOVE_BACK[5]))
    laptop.follow(MOVE_BACK[6], "etcdctl")
    await_writes()
    is_over.set()
    writer.join()
    assert acknowledged <= keys(laptop), acknowledged - keys(laptop)
    on_each(nodes, lambda node: node.sh("grep -a ^/usr/bin/etcd /proc/$(systemctl show -P MainPID etcd)/cmdline"))


def other_hosts() -> None:
    """The keys of etcd move by a snapshot. The hosts that ran etcd stand in for the new ones."""
    laptop, *nodes = machines("laptop", "db0", "db1", "db2")
    start_etcd(laptop, nodes)
    on_each(nodes, lambda node: node.write(SETTINGS, settings_without_tls()))
    laptop.sh("unset ETCDCTL_ENDPOINTS")
    laptop.follow(MOVE["Move to other hosts"][2], swap={"--for-restore": "--for-restore --yes"})
    on_each(nodes, lambda node: node.sh("systemctl stop etcd"))
    laptop.follow(WITHOUT_TLS, "export")
    restore(laptop, laptop, nodes, "etcd.db", compare=False)
    assert laptop.sh("raftkv get moved") == "1"


def start_etcd(laptop: Host, nodes: list[Host]) -> None:
    members = ",".join(f"{node.name}=http://{node.address}:2380" for node in nodes)
    for node in nodes:
        client, peer = (f"http://{node.address}:{port}" for port in (2379, 2380))
        variables = [f"LISTEN_CLIENT_URLS={client}", f"ADVERTISE_CLIENT_URLS={client}", f"INITIAL_CLUSTER={members}"]
        variables += [f"LISTEN_PEER_URLS={peer}", f"INITIAL_ADVERTISE_PEER_URLS={peer}"]
        node.write("/etc/default/etcd", "".join(f"ETCD_{variable}\n" for variable in variables))
        node.sh("install -d -o etcd -g etcd /var/lib/etcd && systemctl start --no-block etcd")
    laptop.sh(f"export ETCDCTL_ENDPOINTS={ENDPOINTS}")
    eventually(lambda: laptop.sh("etcdctl endpoint health && etcdctl put moved 1"))


def add_drop_in(node: Host) -> None:
    install = "install -D -m 644 /dev/stdin /etc/systemd/system/etcd.service.d/override.conf && systemctl daemon-reload"
    node.sh(install, IN_PLACE["On a host"].settings())


def move_from_etcd(laptop: Host, nodes: list[Host]) -> None:
    """The first freeze is cancelled."""
    on_each(nodes, lambda node: node.follow(MOVE["Check"]))
    nodes[0].follow(MOVE["Freeze"])
    nodes[0].follow(MOVE["If the swap fails"])
    laptop.sh("etcdctl put moved 2")
    on_each(nodes, add_drop_in)
    nodes[0].follow(MOVE["Freeze"])
    on_each(nodes, lambda node: node.follow(MOVE["Swap"], "systemctl kill"))
    laptop.follow(MOVE["Swap"], "raftkv")
    # These members advertise their IP addresses.
    assert "leader" in laptop.follow(IN_PLACE["Run commands"], compare=False)


def add_and_remove_member(laptop: Host, node: Host) -> None:
    section = IN_PLACE["Change members"]
    variables = re.findall(r"(?m)^ETCD_.*", laptop.follow(section, "etcdctl member add"))
    variables += ["ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380", "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379"]
    variables.append(f"ETCD_ADVERTISE_CLIENT_URLS=http://{node.name}:2379")
    node.write("/etc/default/etcd", "".join(f"{variable}\n" for variable in variables))
    add_drop_in(node)
    node.sh("install -d -o etcd -g etcd /var/lib/etcd && systemctl start --no-block etcd")
    member = printed(r"\w+(?=, started, db3)", laptop.follow(section, "etcdctl member list"))
    eventually(lambda: laptop.sh(f"etcdctl member remove {member}"))


def copy_snapshot(source: Host, nodes: list[Host]) -> None:
    for node in nodes:
        source.copy("restore.db", node)


def keys(client: Host) -> set[str]:
    return set(eventually(lambda: client.sh("etcdctl get --prefix --keys-only ''")).split())
