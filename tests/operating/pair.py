"""The scenario for pair.md, and for the variant of production.md with two machines."""

import secrets

import monitoring
import recovery
from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import SETUP, await_healthy, check_states_are_equal, machines
from production import Cluster, install_node, prepare

VARIANT = MANUAL["production"]["With two machines"]
FAILOVER = MANUAL["pair"]["Try a failover"]
ALONE = MANUAL["pair"]["Start one node alone"]
STORE = "s3.example.com"
KEY_ID = "witness"
UNITS = "raftkv raftkv-archive"


def pair() -> None:
    """Two nodes with MinIO as their witness go on by themselves after reboots, a power cut and a restore."""
    store = Host(STORE, "10.0.0.50")
    cluster = set_up(store)
    laptop = cluster.laptop

    def check(subject: str) -> None:
        laptop.follow(VARIANT[3])
        cluster.check_archive()
        monitoring.check_scrapes(laptop, cluster.nodes)
        print(f"--- the pair, its archive and its monitoring work after {subject}", flush=True)

    check("the setup")
    fail_over(cluster)
    reboot_each_without_bucket(cluster, store)
    check("a reboot of each machine without the bucket")
    return_alone_from_power_cut(cluster)
    check("a power cut")
    restore(cluster)
    check("a restore")
    claim_by_hand(cluster)
    cluster.writer.stop()
    check_states_are_equal(laptop)


def start_store(store: Host, nodes: list[Host]) -> str:
    """Starts MinIO with the page's bucket, on a third host that the nodes trust. Returns the secret key."""
    secret = secrets.token_hex(16)
    store.boot()
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    store.sh(f"mkdir certs && {request} -subj /CN=ca -keyout ca.key -out ca.crt")
    store.sh(
        f"{request} -subj /CN=minio -keyout certs/private.key -out certs/public.crt -CA ca.crt -CAkey ca.key"
        f" -addext subjectAltName=DNS:{STORE} -addext basicConstraints=CA:FALSE"
    )
    for node in nodes:
        node.sh("install -D -m 644 /dev/stdin /etc/ssl/certs/ca-certificates.crt", store.sh("cat ca.crt"))
    variables = f"HOME=/root MINIO_ROOT_USER={KEY_ID} MINIO_ROOT_PASSWORD={secret} MINIO_UPDATE=off MINIO_BROWSER=off"
    store.sh(f"systemd-run env {variables} /share/minio server --address :443 --certs-dir /root/certs /var/lib/s3")
    curl = f"curl --silent --fail --cacert ca.crt --aws-sigv4 aws:amz:us-east-1:s3 --user {KEY_ID}:{secret}"
    curl += " --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD'"
    eventually(lambda: store.sh(f"{curl} --request PUT https://{STORE}/example"))
    return secret


def set_up(store: Host) -> Cluster:
    [laptop] = machines("laptop")
    nodes = [Host("db0"), Host("db1")]
    on_each(nodes, Host.boot)
    secret = start_store(store, nodes)
    cluster = prepare(laptop, nodes)

    def start(node: Host) -> None:
        install_node(laptop, node)
        node.write("witness-credentials", VARIANT[1].settings().replace("...", KEY_ID, 1).replace("...", secret))
        node.follow(VARIANT[1])
        node.write(SETTINGS, SETUP[3].settings())
        node.set(VARIANT[2].settings())
        node.set(ALONE.settings().replace("5m", "10s"))
        node.follow(SETUP[3])

    on_each(nodes, start)
    laptop.follow(SETUP[4], swap={",db2:7400": ""})
    cluster.start_archiver(nodes[0], nodes)
    laptop.follow(SETUP[6])
    monitoring.start_prometheus(laptop, nodes)
    cluster.verify_archive()
    cluster.start_application()
    return cluster


def fail_over(cluster: Cluster) -> None:
    laptop, (db0, _) = cluster.laptop, cluster.nodes
    db0.follow(FAILOVER[1], "systemctl stop")
    laptop.follow(FAILOVER[1], "raftkv update")
    laptop.follow(FAILOVER[1], "raftkv status", exits=[9])
    cluster.writer.check()
    db0.follow(FAILOVER[2], "systemctl start")
    laptop.follow(FAILOVER[2])


def reboot_each_without_bucket(cluster: Cluster, store: Host) -> None:
    """No write may fail, and writes must succeed while each machine is off."""
    store.sh("ip link set eth0 down")
    for node in cluster.nodes:
        node.sh(f"systemctl stop {UNITS} && ip link set eth0 down")
        cluster.writer.check()
        boot(node)
        eventually(lambda: check_both_vote(cluster.laptop))
    store.sh("ip link set eth0 up")


def check_both_vote(laptop: Host) -> None:
    voters = laptop.sh("(raftkv status -o json || true) | jq .witness.voters").strip()
    assert voters == "2", voters


def return_alone_from_power_cut(cluster: Cluster) -> None:
    db0, db1 = cluster.nodes
    with cluster.writer.outage():
        cut_power(cluster.nodes)
        boot(db1)
    cluster.laptop.follow(FAILOVER[1], "raftkv status", exits=[9])
    boot(db0)


def restore(cluster: Cluster) -> None:
    """The restored pair has a witness again, and uses it when a machine crashes."""
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer
    before_backup = writer.acknowledged[-1]
    laptop.follow(recovery.SAVE, "raftkv snapshot save backup.snap")
    with writer.outage():
        on_each(nodes, lambda node: node.follow(recovery.RESTORE[1], "systemctl stop"))
        writer.give_up_after(before_backup)
        recovery.restore(laptop, laptop, nodes, "backup.snap")
    laptop.follow(VARIANT[3])
    with writer.outage():
        cut_power(nodes[1:])
    boot(nodes[1])


def claim_by_hand(cluster: Cluster) -> None:
    """Without `witness-claim-after`, a node waits for the command."""
    laptop, (db0, db1) = cluster.laptop, cluster.nodes
    db1.unset("witness-claim-after")
    with cluster.writer.outage():
        cut_power(cluster.nodes)
        boot(db1)
        eventually(lambda: laptop.sh("(raftkv status || true) | grep 'witness claim'"))
        assert laptop.attempt("raftkv update greeting early --timeout 3s")[0] != 0, "the node has not waited"
        laptop.follow(ALONE)

    # The node that lacks the newest writes must not go on alone.
    with cluster.writer.outage():
        cut_power([db1])
        boot(db0)
        code, output = db0.attempt(ALONE.command("raftkv witness claim").text)
        assert code != 0 and "CLAIM_LOST" in output, output
        boot(db1)
    await_healthy(laptop, 2)


def cut_power(nodes: list[Host]) -> None:
    """Halts all nodes before it kills one, because the other would notice the closed connection and go on alone."""
    on_each(nodes, lambda node: node.sh("systemctl kill --signal STOP raftkv"))
    kill = f"ip link set eth0 down && systemctl kill --signal KILL raftkv && systemctl stop {UNITS}"
    on_each(nodes, lambda node: node.sh(kill))


def boot(node: Host) -> None:
    """Starts only the units that are enabled, as a machine does."""
    node.sh("ip link set eth0 up && systemctl start multi-user.target")
