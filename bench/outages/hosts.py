"""Hosts on one switch, each with a name, a network namespace and a volume. The clients and the bucket run on it.

The caller must have network and mount namespaces of its own, so that nothing here changes the machine or outlives it.
"""
import contextlib
import itertools
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

SWITCH_ADDRESS = "10.89.0.1"
ROOT = Path("/run")
# The volumes are in memory, so that trials which run side by side do not wait for each other's syncs.
VOLUME_MIB = 256


def name(host: int) -> str:
    return f"db{host}"


def volume(host: int) -> Path:
    return ROOT / f"volume-{host}"


def switch_port(host: int) -> str:
    return f"veth{host}"


def within(host: int) -> list[str]:
    return ["nsenter", f"--net={ROOT}/net-{host}"]


def run(line: str, host: int | None = None) -> None:
    subprocess.run([*([] if host is None else within(host)), *line.split()], check=True)


class Network:
    def __init__(self, size: int) -> None:
        assert os.getpid() == 1, "a trial has namespaces of its own"
        self.hosts = range(size)
        self._unused_addresses = (f"10.89.0.{number}" for number in itertools.count(10))
        self._tables = itertools.count()
        self.addresses = [next(self._unused_addresses) for _ in self.hosts]
        run(f"mount -t tmpfs tmpfs {ROOT}")
        run("ip link set lo up")
        run("ip link add name switch up type bridge")
        run(f"ip address add {SWITCH_ADDRESS}/24 dev switch")
        for host in self.hosts:
            self._add(host)
        self._publish_names()
        run(f"mount --bind {ROOT}/hosts /etc/hosts")

    def _add(self, host: int) -> None:
        namespace = ROOT / f"net-{host}"
        namespace.touch()
        run(f"unshare --net={namespace} true")
        run(f"ip link add name {switch_port(host)} master switch up type veth peer name eth0 netns {namespace}")
        run(f"ip address add {self.addresses[host]}/24 dev eth0", host)
        run("ip link set eth0 up", host)
        run("ip link set lo up", host)
        volume(host).mkdir()
        run(f"mount -t tmpfs -o size={VOLUME_MIB}m tmpfs {volume(host)}")

    def _publish_names(self) -> None:
        # The file keeps its length and is not truncated, so no lookup finds it empty.
        lines = ["127.0.0.1 localhost", *(f"{self.addresses[host]:15} {name(host)}" for host in self.hosts)]
        with open(os.open(ROOT / "hosts", os.O_WRONLY | os.O_CREAT, 0o644), "w") as file:
            file.write("\n".join(lines) + "\n")

    def renumber(self, host: int) -> None:
        """Replaces the host's address, and lets its name resolve to the new one."""
        run(f"ip address delete {self.addresses[host]}/24 dev eth0", host)
        self.addresses[host] = next(self._unused_addresses)
        run(f"ip address add {self.addresses[host]}/24 dev eth0", host)
        self._publish_names()

    @contextlib.contextmanager
    def dropping(self, *matches: str) -> Iterator[None]:
        """Lets the switch drop the IP packets that match one of these expressions of nft. No sender gets an error."""
        table = f"bridge fault{next(self._tables)}"
        script = [f"add table {table}"]
        # Each packet passes one of these hooks: from a host to a host, to a client, or from a client.
        for hook in "forward", "input", "output":
            script.append(f"add chain {table} at_{hook} {{ type filter hook {hook} priority 0; }}")
            script += [f"add rule {table} at_{hook} ether type ip {match} drop" for match in matches]
        subprocess.run(["nft", "-f", "-"], input="\n".join(script) + "\n", text=True, check=True)
        yield
        run(f"nft delete table {table}")

    @contextlib.contextmanager
    def refusing(self, host: int | None, match: str) -> Iterator[None]:
        """Lets the host, or else the switch, reset the matching connections, so that nothing is delivered later."""
        table = f"ip fault{next(self._tables)}"
        run(f"nft add table {table}", host)
        run(f"nft add chain {table} at_input {{ type filter hook input priority 0 ; }}", host)
        run(f"nft add rule {table} at_input ip protocol tcp {match} reject with tcp reset", host)
        yield
        run(f"nft delete table {table}", host)
