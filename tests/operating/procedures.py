"""The procedures that several scenarios share."""

import re

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from writer import Writer

INSTALL = MANUAL["install"]["Debian package"]
SETUP = MANUAL["production"]["Set it up"]
WITHOUT_TLS = MANUAL["production"]["Without TLS"]
ROLLING_RESTART = MANUAL["upgrade"]["Rolling restart"]


def fetch_package(host: Host, which: str) -> None:
    """Makes the `current` or the `former` package the only one in the host's working directory."""
    host.sh(f"rm -f raftkv_*.deb && ln -s /share/{which}/raftkv_*.deb .")


def install(host: Host, which: str = "current") -> None:
    fetch_package(host, which)
    host.follow(INSTALL, "apt-get install")
    host.follow(INSTALL, "raftkv --version")


def machines(*names: str, package: str = "current") -> list[Host]:
    """Boots hosts, and installs the package."""
    hosts = [Host(name) for name in names]
    on_each(hosts, Host.boot)
    on_each(hosts, lambda host: install(host, package))
    return hosts


def settings_without_tls() -> str:
    """Returns the settings of the setup's variant without TLS, for a cluster that has no archive either."""
    left_out = (WITHOUT_TLS.code("tls"), SETUP[5].code("archives"))
    kept = (line for line in SETUP[3].settings().splitlines(keepends=True) if not line.startswith(left_out))
    return "".join(kept) + WITHOUT_TLS.settings()


def start_without_tls(node: Host) -> None:
    node.write(SETTINGS, settings_without_tls())
    node.follow(SETUP[3])


def try_cluster(laptop: Host) -> Writer:
    """Starts a writer on a new cluster without TLS."""
    laptop.follow(WITHOUT_TLS, "export")
    await_healthy(laptop)
    assert WITHOUT_TLS.code("open") in laptop.follow(WITHOUT_TLS, "raftkv status")
    laptop.sh("raftkv put hello raftkv")
    return Writer(laptop, RAFTKV_ENDPOINTS=laptop.sh("printenv RAFTKV_ENDPOINTS").strip())


def await_healthy(operator: Host, count: int = 3) -> list[dict]:
    """Waits until `status` exits with 0 and shows a leader among that many nodes. Returns the nodes."""

    def attempt() -> list[dict]:
        nodes = operator.json("status")["nodes"]
        roles = sorted(node["role"] for node in nodes)
        assert roles == ["follower"] * (count - 1) + ["leader"], roles
        return nodes

    return eventually(attempt)


def leader_among(operator: Host, nodes: list[Host]) -> int:
    """Returns the leader's id, which is also its index in `nodes`."""
    return next(node["id"] for node in await_healthy(operator, len(nodes)) if node["role"] == "leader")


def restart(operator: Host, node: Host) -> None:
    has_variables = node.attempt("test -e /etc/default/raftkv")[0] == 0
    node.follow(ROLLING_RESTART[1], "(set -a" if has_variables else "raftkv config check")
    before = node.unit("MainPID")
    node.follow(ROLLING_RESTART[2], "systemctl restart")
    assert node.unit("MainPID") != before
    operator.follow(ROLLING_RESTART[3], "raftkv status")


def rolling_restart(operator: Host, nodes: list[Host]) -> None:
    leader = nodes[leader_among(operator, nodes)]
    for node in sorted(nodes, key=lambda node: node is leader):
        restart(operator, node)


def replace_disk(operator: Host, node: Host, node_id: int) -> None:
    section = MANUAL["members"]["Replace a lost disk"]
    node.sh("systemctl kill --signal KILL raftkv && systemctl stop raftkv && rm -r /var/lib/raftkv")
    node.sh("systemctl start raftkv")
    operator.follow(section, "raftkv status", exits=[9])
    operator.follow(section, "raftkv member replace", swap={"replace 1": f"replace {node_id}"})
    await_healthy(operator)
    check_states_are_equal(operator)


def check_states_are_equal(operator: Host) -> None:
    assert "all states are equal" in eventually(lambda: operator.sh("raftkv verify"))


def await_log(node: Host, text: str) -> None:
    eventually(lambda: node.sh(f"journalctl --unit raftkv --output cat | grep -F '{text}'"))


def printed(pattern: str, output: str) -> str:
    found = re.search(pattern, output)
    assert found, f"`{pattern}` is not in:\n{output}"
    return found[0]
