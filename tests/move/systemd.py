"""Moves three hosts that run Debian's etcd.service. It runs in `tests/hosts/systemd run`, with raftkv in SHARE."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from scenario import await_members, block_of, move
from support import REPOSITORY, check, run, same

HOSTS = {f"db{number}": f"10.0.0.{number}" for number in (1, 2, 3)}
SHARE = Path(os.environ["SHARE"])
TOOL = REPOSITORY / "tests/hosts/systemd"


def shell(host: str, commands: str, stdin: str = "") -> str:
    return run(TOOL, "on", host, "sh", "-euc", commands, stdin=stdin)


def on_all(commands: str, stdin: str = "") -> list[str]:
    with ThreadPoolExecutor() as threads:
        return list(threads.map(lambda host: shell(host, commands, stdin), HOSTS))


def install(host: str, address: str) -> None:
    run(TOOL, "host", host, address)
    variables = {
        "LISTEN_CLIENT_URLS": f"http://{address}:2379",
        "ADVERTISE_CLIENT_URLS": f"http://{address}:2379",
        "LISTEN_PEER_URLS": f"http://{address}:2380",
        "INITIAL_ADVERTISE_PEER_URLS": f"http://{address}:2380",
        "INITIAL_CLUSTER": ",".join(f"{name}=http://{other}:2380" for name, other in HOSTS.items()),
    }
    shell(host, "cat >/etc/default/etcd", "".join(f"ETCD_{name}={value}\n" for name, value in variables.items()))
    shell(host, "install -d -o etcd -g etcd /var/lib/etcd && ln -sf /share/raftkv /share/etcd /usr/bin")


def main() -> None:
    endpoints = [f"{address}:2379" for address in HOSTS.values()]
    for host, address in HOSTS.items():
        install(host, address)
    on_all("systemctl start --no-block etcd")
    await_members(endpoints)
    with check("each host's settings are checked"):
        on_all(f"raftkv move check --endpoints {endpoints[0]} --timeout=60s --env-file /etc/default/etcd")
    drop_in = "/etc/systemd/system/etcd.service.d/override.conf"
    on_all(f"install -D -m 644 /dev/stdin {drop_in}", block_of("in-place-of-etcd.md", "[Service]"))
    on_all("systemctl daemon-reload")
    swap = block_of("move-from-etcd.md", "systemctl restart")
    move(endpoints, lambda: on_all(swap), SHARE / "raftkv")
    with check("etcd was killed, and all units are active"):
        for journal in on_all("journalctl --unit=etcd --output=cat"):
            assert "status=9/KILL" in journal, journal
        same(on_all("systemctl is-active etcd"), ["active\n"] * len(HOSTS))


if __name__ == "__main__":
    main()
