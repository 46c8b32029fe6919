"""The scenarios for tls.md, users.md and inspection.md."""

import re
import subprocess

from hosts import PASSWORD, SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import (
    THREE_MACHINES,
    await_healthy,
    await_log,
    configure_and_start,
    leader_among,
    machines,
    printed,
    rolling_restart,
    try_cluster,
)
from writer import Writer

TLS = MANUAL["tls"]
ENABLE = TLS["Enable TLS"]
USERS = MANUAL["users"]
INSPECTION = MANUAL["inspection"]


def tls_and_users() -> None:
    """A running cluster gets TLS and users, and then other certificates and another CA."""
    laptop, *nodes = machines("laptop", "db1", "db2", "db3")
    on_each(nodes, configure_and_start)
    writer = try_cluster(laptop)
    for procedure in enable_tls, set_up_users, renew, revoke, replace_ca:
        procedure(laptop, nodes, writer)
        writer.check()
    regain_access(laptop, nodes)
    writer.stop()


def start_with_tls(laptop: Host, nodes: list[Host]) -> Writer:
    """Sets up a new cluster that requires TLS from its first start."""
    on_each(nodes, lambda node: node.write(SETTINGS, THREE_MACHINES[2].settings()))
    create_certificates(laptop, nodes)
    for node in nodes:
        install_certificate(laptop, node)
        node.set(ENABLE[3].settings())
        node.set(ENABLE.code("tls = "))
        node.unset("insecure")
        node.follow(THREE_MACHINES[4], "systemctl enable")
    laptop.follow(THREE_MACHINES[5], "export")
    laptop.follow(ENABLE[5])
    laptop.follow(ENABLE)
    endpoints = laptop.sh("printenv RAFTKV_ENDPOINTS").strip()
    return Writer(laptop, RAFTKV_ENDPOINTS=endpoints, RAFTKV_TLS_CA="pki/ca.crt", RAFTKV_TLS_CERT="pki/admin.crt")


def create_certificates(laptop: Host, nodes: list[Host]) -> None:
    laptop.follow(ENABLE[1])
    for node in nodes[1:]:
        laptop.follow(ENABLE[1], "raftkv certificate new db1", swap={"db1": node.name})


def install_certificate(laptop: Host, node: Host) -> None:
    laptop.copy(f"pki/ca.crt pki/{node.name}.{{crt,key}}", node)
    node.follow(ENABLE[2], swap={"db1": node.name})


def enable_tls(laptop: Host, nodes: list[Host], writer: Writer) -> None:
    create_certificates(laptop, nodes)
    for node in nodes:
        install_certificate(laptop, node)
        node.set(ENABLE[3].settings())
    rolling_restart(laptop, nodes)
    on_each(nodes, lambda node: node.set(ENABLE[4].code("tls = ")))
    rolling_restart(laptop, nodes)

    laptop.follow(ENABLE[5])
    writer.use(RAFTKV_TLS_CA="pki/ca.crt", RAFTKV_TLS_CERT="pki/admin.crt")
    laptop.follow(ENABLE[5], "raftkv clients")
    for node in nodes:
        node.set(ENABLE[6].code("tls = "))
        node.unset(ENABLE[6].code("insecure"))
    rolling_restart(laptop, nodes)
    laptop.follow(ENABLE)
    assert ENABLE.code("TLS_") in laptop.attempt("env -u RAFTKV_TLS_CA -u RAFTKV_TLS_CERT raftkv get hello")[1]


def set_up_users(laptop: Host, _nodes: list[Host], writer: Writer) -> None:
    steps = USERS["Set up users"]
    # The certificate `admin` stands for `default` until its user exists, so the writer can go on using it.
    laptop.follow(steps[1])
    laptop.follow(steps[2])
    laptop.follow(steps[3], "raftkv certificate new")
    laptop.follow(steps[3])
    writer.use(RAFTKV_TLS_CERT="pki/app1.crt")
    laptop.follow(steps[4])
    laptop.follow(steps[5])
    laptop.follow(USERS["Roles"])
    laptop.sh("raftkv --tls-cert pki/app1.crt put sessions/1 a")


def renew(laptop: Host, nodes: list[Host], _writer: Writer) -> None:
    section = TLS["Renew a certificate"]
    serial = printed(r"(?<=serial )\w+", laptop.follow(section))
    install_certificate(laptop, nodes[0])
    await_log(nodes[0], section.code("reloaded"))
    handshake = "openssl s_client -connect db1:7400 -CAfile pki/ca.crt -cert pki/admin.crt -key pki/admin.key"
    eventually(lambda: laptop.sh(f"{handshake} 2>/dev/null | openssl x509 -noout -serial | grep {serial}"))


def revoke(laptop: Host, nodes: list[Host], writer: Writer) -> None:
    steps = TLS["Revoke a certificate"]
    laptop.sh("cp pki/app1.crt leaked.crt && cp pki/app1.key leaked.key")
    with writer.turn:
        renewal = laptop.follow(TLS["Renew a certificate"], swap={"db1 --node": "app1"}, compare=False)
    laptop.sh("raftkv --tls-cert leaked.crt get app1/port")
    former = r"pki/app1\.former-\w+\.crt"
    advice = laptop.follow(steps[2], swap={printed(former, steps[2].commands[0].text): printed(former, renewal)})
    for node in nodes:
        laptop.copy("pki/revoked.crl", node)
        node.sh(printed("install -m .*", advice))
        await_log(node, printed(r"revoked certificates: \d+", advice))
    laptop.follow(steps)


def replace_ca(laptop: Host, nodes: list[Host], writer: Writer) -> None:
    steps = TLS["Replace the CA"]

    def give_ca(file: str) -> None:
        laptop.sh(f"export RAFTKV_TLS_CA={file}")
        writer.use(RAFTKV_TLS_CA=file)
        for node in nodes:
            node.write("ca.crt", laptop.sh(f"cat {file}"))
            install_and_await_reload(node, lambda node: node.follow(ENABLE[2], "install -m 644 ca.crt"))

    laptop.follow(steps[1])
    give_ca(steps[1].code("both"))
    directory = {"--dir pki": steps[2].code("--dir")}
    for node in nodes:
        laptop.follow(ENABLE[1], "raftkv certificate new db1", swap={"db1": node.name, **directory}, compare=False)
        laptop.copy(f"pki2/{node.name}.{{crt,key}}", node)
        install_and_await_reload(node, lambda node: node.follow(ENABLE[2], swap={"db1": node.name}))
    for user in "admin", "app1":
        laptop.follow(ENABLE[1], "raftkv certificate new admin", swap={"admin": user, **directory}, compare=False)
    laptop.sh("export RAFTKV_TLS_CERT=pki2/admin.crt")
    writer.use(RAFTKV_TLS_CERT="pki2/app1.crt")
    give_ca(steps[3].code("pki2/"))
    rolling_restart(laptop, nodes)
    for node in nodes:
        node.sh(f"rm /etc/raftkv/{steps[5].code('revoked')}")
        install_and_await_reload(node, lambda node: node.follow(steps[5], "systemctl reload"))
    eventually(lambda: laptop.sh("raftkv status | grep -F 'nodes 0, 1, 2: the new revocation lists lack 1'"))
    for node in nodes:
        node.follow(steps[5], "systemctl reload")
    laptop.follow(ENABLE)
    assert "error[CLIENT_CERTIFICATE]" in laptop.attempt("raftkv --tls-cert pki/admin.crt get hello")[1]


def install_and_await_reload(node: Host, install) -> None:
    cursor = printed(r"(?<=cursor: ).*", node.sh("journalctl --lines 0 --show-cursor"))
    install(node)
    eventually(lambda: node.sh(f"journalctl --after-cursor '{cursor}' | grep -F 'reloaded the TLS files'"))


def regain_access(laptop: Host, nodes: list[Host]) -> None:
    login = f"RAFTKV_PASSWORD={PASSWORD} raftkv --tls-cert pki2/app1.crt --user admin user list"
    laptop.sh("raftkv user password admin --new-password-file /dev/stdin", "a-forgotten-password")
    assert laptop.attempt(login)[0] != 0
    leader = leader_among(laptop, nodes)
    nodes[leader].follow(USERS["Lost administrator access"], swap={"node-0": f"node-{leader}"})
    laptop.sh(login)
    granted = "action=\"user grant app1 read,write .app1/.\" result=done"
    assert any(re.search(granted, node.sh("journalctl --unit raftkv --output cat")) for node in nodes)


def inspection() -> None:
    """An administrator looks at a cluster that has required TLS from the start, and limits an application."""
    laptop, *nodes = machines("laptop", "db1", "db2", "db3")
    writer = start_with_tls(laptop, nodes)
    set_up_users(laptop, nodes, writer)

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
