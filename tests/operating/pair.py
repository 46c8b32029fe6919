"""The scenario for pair.md."""

import secrets

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import await_healthy, check_states_are_equal, fetch_package, machines
from writer import Writer

PAGE = MANUAL["pair"]
STEPS = PAGE["Set it up"]
FAILOVER = PAGE["Try a failover"]
ALONE = PAGE["Start one node alone"]
STORE = "s3.example.com"
KEY_ID = "witness"


def pair() -> None:
    """Two nodes with MinIO as their witness fail over, and one of them starts alone after a loss of power."""
    [laptop] = machines("laptop")
    db0, db1 = nodes = [Host("db0"), Host("db1")]
    on_each(nodes, Host.boot)
    set_up(laptop, nodes, start_store(nodes))
    writer = Writer(
        laptop,
        RAFTKV_ENDPOINTS=laptop.sh("printenv RAFTKV_ENDPOINTS").strip(),
        RAFTKV_TLS_CA="pki/ca.crt",
        RAFTKV_TLS_CERT="pki/admin.crt",
    )

    db0.follow(FAILOVER[1], "systemctl stop")
    laptop.follow(FAILOVER[1], "raftkv update")
    laptop.follow(FAILOVER[1], "raftkv status", exits=[9])
    writer.check()
    db0.follow(FAILOVER[2], "systemctl start")
    laptop.follow(FAILOVER[2])

    with writer.outage():
        cut_power(nodes)
        db1.sh("systemctl start raftkv")
        eventually(lambda: laptop.sh("(raftkv status || true) | grep 'witness claim'"))
        assert laptop.attempt("raftkv update greeting early --timeout 3s")[0] != 0, "the node has not waited"
        db1.follow(ALONE)

    # The node that lacks the newest writes must not go on alone.
    with writer.outage():
        cut_power([db1])
        db0.sh("systemctl start raftkv")
        code, output = db0.attempt(ALONE.command("raftkv witness claim").text)
        assert code != 0 and "ticket" in output, output
        db1.sh("systemctl start raftkv")
    await_healthy(laptop, 2)
    writer.stop()
    check_states_are_equal(laptop)


def start_store(nodes: list[Host]) -> str:
    """Starts MinIO with the page's bucket, on a third host that the nodes trust. Returns the secret key."""
    store, secret = Host(STORE, "10.0.0.50"), secrets.token_hex(16)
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


def set_up(laptop: Host, nodes: list[Host], secret: str) -> None:
    laptop.follow(STEPS[1])
    laptop.write("witness-credentials", STEPS[1].settings().replace("...", KEY_ID, 1).replace("...", secret))

    def start(node: Host) -> None:
        fetch_package(node, "current")
        laptop.copy(f"witness-credentials pki/ca.crt pki/{node.name}.{{crt,key}}", node)
        node.follow(STEPS[2], swap={"db0": node.name})
        node.write(SETTINGS, STEPS[3].settings())
        node.follow(STEPS[3], "systemctl enable")

    on_each(nodes, start)
    laptop.follow(STEPS[4])
    laptop.follow(STEPS[5])


def cut_power(nodes: list[Host]) -> None:
    """Halts all nodes before it kills one, because the other would notice the closed connection and go on alone."""
    on_each(nodes, lambda node: node.sh("systemctl kill --signal STOP raftkv"))
    on_each(nodes, lambda node: node.sh("systemctl kill --signal KILL raftkv && systemctl stop raftkv"))
