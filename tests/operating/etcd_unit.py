"""The scenario for etcd-unit.md."""

import re
import threading

from hosts import Host, eventually, on_each
from pages import FOLDER, MANUAL
from procedures import machines, printed

PAGE = MANUAL["etcd-unit"]
RESTORE = PAGE["Restore a backup"]
GO_BACK = PAGE["Go back to etcd"]
ETCDCTL = "etcdctl --endpoints db0:2379,db1:2379,db2:2379"


def etcd_unit() -> None:
    """A cluster that has moved from etcd is backed up and restored, and goes back to etcd under a writer."""
    laptop, *nodes = machines("laptop", "db0", "db1", "db2")
    move_from_etcd(laptop, nodes)

    laptop.sh(f"{ETCDCTL} put saved 1")
    backup = printed(r"/var/backups/raftkv/\S+", nodes[1].follow(PAGE["Back up every night"]))
    laptop.sh(f"{ETCDCTL} put unsaved 1")
    nodes[1].sh(f"cp {backup} restore.db")
    stop_all(nodes[1], nodes)
    on_each(nodes, lambda node: (node.follow(RESTORE[3]), node.follow(RESTORE[4])))
    nodes[0].follow(RESTORE, "raftkv status")
    assert keys(laptop) == {"moved", "saved"}

    acknowledged, is_over = {"moved", "saved"}, threading.Event()

    def write() -> None:
        while not is_over.is_set():
            key = f"key-{len(acknowledged)}"
            if laptop.attempt(f"{ETCDCTL} put {key} 1")[0] == 0:
                acknowledged.add(key)

    def await_writes() -> None:
        wanted = len(acknowledged) + 3
        eventually(lambda: laptop.sh(f"test {len(acknowledged)} -ge {wanted}"))

    writer = threading.Thread(target=write, daemon=True)
    writer.start()
    await_writes()
    nodes[2].sh("rm restore.db")
    nodes[2].follow(GO_BACK[1])
    stop_all(nodes[2], nodes)
    on_each(nodes, lambda node: (node.follow(GO_BACK[3]), node.follow(RESTORE[4])))
    await_writes()
    is_over.set()
    writer.join()
    assert acknowledged <= keys(laptop), acknowledged - keys(laptop)
    on_each(nodes, lambda node: node.sh("grep -a ^/usr/bin/etcd /proc/$(systemctl show -P MainPID etcd)/cmdline"))


def move_from_etcd(laptop: Host, nodes: list[Host]) -> None:
    members = ",".join(f"{node.name}=http://{node.address}:2380" for node in nodes)
    for node in nodes:
        client, peer = (f"http://{node.address}:{port}" for port in (2379, 2380))
        variables = [f"LISTEN_CLIENT_URLS={client}", f"ADVERTISE_CLIENT_URLS={client}", f"INITIAL_CLUSTER={members}"]
        variables += [f"LISTEN_PEER_URLS={peer}", f"INITIAL_ADVERTISE_PEER_URLS={peer}"]
        node.write("/etc/default/etcd", "".join(f"ETCD_{variable}\n" for variable in variables))
        node.sh("install -d -o etcd -g etcd /var/lib/etcd && systemctl start --no-block etcd")
    eventually(lambda: laptop.sh(f"{ETCDCTL} endpoint health && {ETCDCTL} put moved 1"))
    [drop_in] = re.findall(r"(?s)```ini\n(.*?)```", (FOLDER / "in-place-of-etcd.md").read_text())
    install = "install -D -m 644 /dev/stdin /etc/systemd/system/etcd.service.d/override.conf && systemctl daemon-reload"
    on_each(nodes, lambda node: node.sh(install, drop_in))
    laptop.sh("raftkv move freeze --endpoints db0:2379 --yes")
    on_each(nodes, lambda node: node.sh("systemctl kill --signal=KILL etcd && systemctl restart etcd"))
    eventually(lambda: laptop.sh(f"{ETCDCTL} endpoint health"))


def stop_all(source: Host, nodes: list[Host]) -> None:
    for node in nodes:
        source.copy("restore.db", node)
    on_each(nodes, lambda node: node.follow(RESTORE[2]))


def keys(client: Host) -> set[str]:
    return set(eventually(lambda: client.sh(f"{ETCDCTL} get --prefix --keys-only ''")).split())
