"""The scenarios for tls.md, users.md, inspection.md and sizing.md."""

import re
import subprocess

from hosts import PASSWORD, SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import (
    SETUP,
    await_healthy,
    await_log,
    leader_among,
    machines,
    printed,
    rolling_restart,
    start_without_tls,
    try_cluster,
)
from production import (
    ADD_APPLICATION,
    APPLICATION,
    Cluster,
    create_certificates,
    create_client_certificate,
    create_node_certificate,
    set_up,
)
from writer import Writer

TLS = MANUAL["tls"]
ENABLE = TLS["Enable TLS"]
RENEW = TLS["Renew a certificate"]
USERS = MANUAL["users"]
INSPECTION = MANUAL["inspection"]


def tls_and_users() -> None:
    """A running cluster gets TLS and users, and its administrator regains access."""
    laptop, *nodes = machines("laptop", "db0", "db1", "db2")
    on_each(nodes, start_without_tls)
    writer = try_cluster(laptop)
    for procedure in enable_tls, set_up_users:
        procedure(laptop, nodes, writer)
        writer.check()
    renew_node(laptop, nodes[0])
    regain_access(laptop, nodes)
    writer.stop()


def enable_tls(laptop: Host, nodes: list[Host], writer: Writer) -> None:
    create_certificates(laptop, nodes)
    files = [line for line in SETUP[3].settings().splitlines() if line.startswith(ENABLE[2].code("tls-"))]
    for node in nodes:
        laptop.copy(f"pki/ca.crt pki/{node.name}.{{crt,key}}", node)
        node.follow(SETUP[2], "install", swap={"db0": node.name})
        node.set("\n".join([*files, ENABLE[2].code("tls = ")]))
    rolling_restart(laptop, nodes)
    on_each(nodes, lambda node: node.set(ENABLE[3].code("tls = ")))
    rolling_restart(laptop, nodes)

    laptop.follow(ENABLE[4])
    writer.use(RAFTKV_TLS_CA="pki/ca.crt", RAFTKV_TLS_CERT="pki/admin.crt")
    laptop.follow(ENABLE[4], "raftkv clients")
    for node in nodes:
        node.set(ENABLE[5].code("tls = "))
        node.unset(ENABLE[5].code("insecure"))
    rolling_restart(laptop, nodes)
    assert "all is well" in laptop.sh("raftkv status")
    assert ENABLE.code("TLS_") in laptop.attempt("env -u RAFTKV_TLS_CA -u RAFTKV_TLS_CERT raftkv get hello")[1]


def set_up_users(laptop: Host, _nodes: list[Host], writer: Writer) -> None:
    steps = USERS["Restrict an open cluster"]
    # The certificate `admin` stands for `default` until its user exists, so the writer can go on using it.
    laptop.follow(steps[1])
    laptop.follow(ADD_APPLICATION[1])
    create_client_certificate(laptop, "app1")
    writer.use(RAFTKV_TLS_CERT="pki/app1.crt")
    laptop.follow(steps[3])
    laptop.follow(ADD_APPLICATION[3])
    laptop.follow(USERS["Roles"])
    laptop.sh("raftkv --tls-cert pki/app1.crt put sessions/1 a")


def install_renewed(laptop: Host, host: Host, name: str = "") -> None:
    """Installs the certificate `name`, by default the host's own."""
    name = name or host.name
    laptop.copy(f"pki/{name}.{{crt,key}}", host)
    host.follow(RENEW, "install", swap={"db0": name})


def renew_node(laptop: Host, node: Host) -> None:
    serial = printed(r"(?<=serial )\w+", laptop.follow(RENEW, "raftkv certificate new"))
    install_renewed(laptop, node)
    await_log(node, RENEW.code("reloaded"))
    handshake = f"openssl s_client -connect {node.name}:7400 -CAfile pki/ca.crt -cert pki/admin.crt -key pki/admin.key"
    eventually(lambda: laptop.sh(f"{handshake} 2>/dev/null | openssl x509 -noout -serial | grep {serial}"))


def renew_client(laptop: Host, name: str) -> str:
    """Returns the file with the former certificate."""
    output = laptop.follow(RENEW, "raftkv certificate new", swap={"db0 --node": name}, compare=False)
    return printed(r"pki/\w+\.former-\w+\.crt", output)


def renew_archiver(cluster: Cluster) -> None:
    """Revokes the former certificate, so that the archive goes on only if the archiver uses the new one."""
    former = renew_client(cluster.laptop, "archiver")
    install_renewed(cluster.laptop, cluster.archiver, "archiver")
    cluster.laptop.sh(f"raftkv certificate revoke {former} --dir pki")


def install_for_application(cluster: Cluster, command: str) -> None:
    with cluster.writer.turn:
        cluster.laptop.sh(command)


def revoke(cluster: Cluster) -> None:
    steps = TLS["Revoke a certificate"]
    laptop = cluster.laptop
    laptop.sh("cp pki/app1.crt leaked.crt && cp pki/app1.key leaked.key")
    former = renew_client(laptop, "app1")
    install_for_application(cluster, f"cp pki/app1.{{crt,key}} {APPLICATION}")
    laptop.sh("raftkv --tls-cert leaked.crt update app1/port 80")
    advice = laptop.follow(steps[2], swap={printed(r"pki/\S+", steps[2].commands[0].text): former})
    for node in cluster.nodes:
        laptop.copy("pki/revoked.crl", node)
        node.sh(printed("install -m .*", advice))
        await_log(node, printed(r"revoked certificates: \d+", advice))
    laptop.follow(steps)


def replace_ca(cluster: Cluster) -> None:
    """The clients are the operator, the application, the archiver, and Prometheus on the operator's machine."""
    steps = TLS["Replace the CA"]
    laptop, nodes = cluster.laptop, cluster.nodes
    for_prometheus = "install -m 640 -g prometheus"

    def give_ca(file: str) -> None:
        for node in nodes:
            node.write("both.crt", laptop.sh(f"cat {file}"))
            install_and_await_reload(node, lambda node: node.follow(steps[2]))
        install_for_application(cluster, f"cp {file} {APPLICATION}/ca.crt")
        laptop.sh(f"{for_prometheus} {file} /etc/prometheus/ca.crt")

    laptop.follow(steps[1])
    give_ca(steps[2].code("both"))
    for node in nodes:
        create_node_certificate(laptop, node)
        install_and_await_reload(node, lambda node: install_renewed(laptop, node))
    for user in "admin", "app1", "archiver", "prometheus":
        create_client_certificate(laptop, user)
    install_for_application(cluster, f"cp pki/app1.{{crt,key}} {APPLICATION}")
    install_renewed(laptop, cluster.archiver, "archiver")
    laptop.sh(f"{for_prometheus} pki/prometheus.{{crt,key}} /etc/prometheus")
    give_ca("pki/ca.crt")
    laptop.follow(steps[4])
    rolling_restart(laptop, nodes)
    for node in nodes:
        node.sh(f"rm /etc/raftkv/{steps[6].code('revoked')}")
        install_and_await_reload(node, lambda node: node.follow(steps[6], "systemctl reload"))
    eventually(lambda: laptop.sh("raftkv status | grep -F 'nodes 0, 1, 2: the new revocation lists lack 2'"))
    for node in nodes:
        node.follow(steps[6], "systemctl reload")
    laptop.follow(SETUP[6])
    assert "error[CLIENT_CERTIFICATE]" in laptop.attempt("raftkv --tls-cert pki-old/admin.crt get hello")[1]


def install_and_await_reload(node: Host, install) -> None:
    cursor = printed(r"(?<=cursor: ).*", node.sh("journalctl --lines 0 --show-cursor"))
    install(node)
    eventually(lambda: node.sh(f"journalctl --after-cursor '{cursor}' | grep -F 'reloaded the TLS files'"))


def regain_access(laptop: Host, nodes: list[Host]) -> None:
    login = f"RAFTKV_PASSWORD={PASSWORD} raftkv --tls-cert pki/app1.crt --user admin user list"
    laptop.sh("raftkv user password admin --new-password-file /dev/stdin", "a-forgotten-password")
    assert laptop.attempt(login)[0] != 0
    leader = leader_among(laptop, nodes)
    nodes[leader].follow(USERS["Lost administrator access"], swap={"node-0": f"node-{leader}"})
    laptop.sh(login)
    granted = "action=\"user grant app1 read,write .app1/.\" result=done"
    assert any(re.search(granted, node.sh("journalctl --unit raftkv --output cat")) for node in nodes)


def inspection() -> None:
    """An administrator looks at the cluster of production.md, limits an application, and meets a full store."""
    cluster = set_up()
    laptop, nodes, writer = cluster.laptop, cluster.nodes, cluster.writer

    def shows(heading: str, *texts: str, exits=()) -> None:
        """These outputs depend on the machine and the load, so only some of their words are compared."""

        def attempt() -> None:
            output = laptop.follow(INSPECTION[heading], compare=False, exits=exits)
            assert all(text in output for text in texts), output

        eventually(attempt)

    holder = "raftkv --tls-cert pki/app1.crt lock app1/nightly -- sleep infinity"
    subprocess.Popen(laptop.argv("bash", "-c", f". /run/variables; {holder}"), stdin=subprocess.DEVNULL)
    shows("Machines and settings", "sync latency", "certificates", "clocks", exits=[0, 9])
    shows("What fills the store", "largest keys", "app1/")
    shows("Who is connected", "connections, counting this command's own", "app1")
    shows("Who holds locks and leases", "app1/nightly  holds", "first keys")
    shows("Who causes the load", "hottest keys", "app1")

    limits = INSPECTION["Rate limits"]
    laptop.follow(limits)
    laptop.sh("seq 10 | xargs -P 10 -I N raftkv --tls-cert pki/app1.crt get app1/port")
    shows("Slow requests", " limit ", "app1@")
    laptop.follow(limits, "raftkv clients limit user=app1 unlimited")
    for node in nodes:
        node.set(limits.settings())
        node.follow(limits, "systemctl reload")
    eventually(lambda: laptop.sh("raftkv clients limit | grep 'user=\\* *5000 .*0, 1, 2'"))
    writer.stop()
    shows("Closing connections", "closed ")
    await_healthy(laptop)
    fill_store(laptop, nodes)
    misspell_setting(nodes[0])


def fill_store(laptop: Host, nodes: list[Host]) -> None:
    section = MANUAL["sizing"]["When the store is full"]
    nodes[0].follow(MANUAL["sizing"]["Memory"], swap={"raftkv config": "prlimit --data=$((1 << 30)) raftkv config"})

    def set_limit(size: str) -> None:
        on_each(nodes, lambda node: node.set(f'{section.code("state-bytes-max")} = "{size}"'))
        on_each(nodes, lambda node: node.follow(section, "systemctl reload"))

    laptop.sh("head --bytes 900000 /dev/urandom >photo.jpg && for n in 1 2 3; do raftkv put $n @photo.jpg; done")
    set_limit("2MiB")
    eventually(lambda: laptop.sh("(raftkv status || true) | grep state-bytes-max"))
    laptop.follow(section)
    set_limit("100MiB")
    eventually(lambda: laptop.sh("raftkv put photo @photo.jpg"))


def misspell_setting(node: Host) -> None:
    node.sh(f"echo 'election-timout = \"2s\"' >>{SETTINGS}")
    node.follow(MANUAL["troubleshooting"]["A node does not start, or exits"], exits=[78])
