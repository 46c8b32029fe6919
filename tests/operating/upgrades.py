"""The scenarios for upgrade.md, between the former release's package and the current one."""

import os

from hosts import SETTINGS, Host, on_each
from membership import try_single_node
from pages import MANUAL
from procedures import (
    INSTALL,
    ROLLING_RESTART,
    SETUP,
    await_healthy,
    fetch_package,
    machines,
    restart,
    rolling_restart,
    start_without_tls,
    try_cluster,
)
from writer import Writer

UPGRADE = MANUAL["upgrade"]["Upgrade"]
DOWNGRADE = MANUAL["upgrade"]["Downgrade"]


def upgrade_edited_file() -> None:
    """A cluster of the former release, with edited settings files, is upgraded and downgraded."""
    upgrade_and_downgrade(start_without_tls)


def upgrade_variables() -> None:
    """The same with the former release's own settings file, and all other settings in /etc/default/raftkv."""

    def configure(node: Host) -> None:
        peers = "0=db0:7400/db0:7401,1=db1:7400/db1:7401,2=db2:7400/db2:7401"
        node.write("/etc/default/raftkv", f"RAFTKV_PEERS={peers}\nRAFTKV_INSECURE=true\n")
        node.follow(SETUP[3], "systemctl enable")

    upgrade_and_downgrade(configure)


def upgrade_and_downgrade(configure) -> None:
    laptop, *nodes = machines("laptop", "db0", "db1", "db2", package="former")
    on_each(nodes, configure)
    writer = try_cluster(laptop)

    laptop.follow(MANUAL["backup"]["Save a file"], "raftkv snapshot save backup.snap")
    upgrade(laptop)
    on_each(nodes, upgrade)
    rolling_restart(laptop, nodes)
    on_each(nodes, check_runs_installed_program)
    version = laptop.sh("raftkv --version").split()[1]
    assert laptop.follow(UPGRADE[6], "raftkv status").split() == [version] * 3
    assert int(laptop.follow(MANUAL["upgrade"]["Feature levels"], "raftkv status")) == 8
    writer.check()

    for node in nodes:
        downgrade(node)
        restart(laptop, node)
        check_runs_installed_program(node)
    writer.stop()


def downgrade_new_node() -> None:
    """A single node that began with the current package and a held level goes to the former one, and back."""
    [db0] = machines("db0")
    db0.write("/etc/default/raftkv", "RAFTKV_CLUSTER_LEVEL=hold\n")
    try_single_node(db0)
    writer = Writer(db0)
    for change in downgrade, upgrade:
        change(db0)
        with writer.outage():
            db0.follow(ROLLING_RESTART[2], "systemctl restart")
        await_healthy(db0, 1)
        check_runs_installed_program(db0)
    writer.stop()
    db0.follow(INSTALL, "apt-get purge", swap={"apt-get": "apt-get --yes"})
    db0.sh("test ! -e /etc/raftkv")


def upgrade(host: Host) -> None:
    change_package(host, "current", lambda: host.follow(UPGRADE[4], "apt-get install"))


def downgrade(host: Host) -> None:
    change_package(host, "former", lambda: host.follow(DOWNGRADE[2], swap={"0.10.0": os.environ["FORMER"]}))


def change_package(host: Host, which: str, install) -> None:
    """Checks that the installation touches neither the settings nor the running node."""

    def state() -> list[str]:
        file = host.sh(f"stat --format '%i %a %U %y' {SETTINGS} && cat {SETTINGS}")
        return [file, host.unit("MainPID"), host.unit("UnitFileState")]

    before = state()
    fetch_package(host, which)
    install()
    assert state() == before, f"{before} has become {state()}"
    assert host.sh("dpkg-query --show --showformat '${Version}\n' raftkv") == host.sh("dpkg-deb -f *.deb Version")
    if which == "current":
        conffiles = host.sh("dpkg-query --show --showformat '${Conffiles}' raftkv")
        assert all(line.endswith(" obsolete") for line in conffiles.splitlines()), conffiles


def check_runs_installed_program(node: Host) -> None:
    node.sh(f"test /proc/{node.unit('MainPID')}/exe -ef /usr/bin/raftkv")
