"""The procedures that several scenarios share."""

import re

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from writer import Writer

INSTALL = MANUAL["install"]["Debian package"]
THREE_MACHINES = MANUAL["cluster"]["Three machines"]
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


def configure_and_start(node: Host) -> None:
    node.write(SETTINGS, THREE_MACHINES[2].settings())
    node.follow(THREE_MACHINES[3])
    node.follow(THREE_MACHINES[4], "systemctl enable")


def try_cluster(laptop: Host) -> Writer:
    laptop.follow(THREE_MACHINES[5], "export")
    laptop.follow(THREE_MACHINES[5])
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
