"""What the scenarios share: three control-plane hosts, and the objects that were written through them."""

from abc import ABC, abstractmethod
from collections.abc import Callable

from api import Administrator
from host import Host
from support import CheckError, eventually, expect

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
# The tags of localhost/etcd that tests/hosts/images builds.
RAFTKV_TAG = "3.6.0-raftkv.test"
ETCD_TAG = "3.4.0-debian"


class Scenario(ABC):
    def __init__(self) -> None:
        self.administrator = Administrator()
        self.hosts = [Host(number, self.administrator) for number in (1, 2, 3)]
        self.cp1, self.cp2, self.cp3 = self.hosts
        self.written: set[str] = set()

    @abstractmethod
    def steps(self) -> list[Callable[[], None]]:
        """Each step builds on the one before."""

    def check_no_crashes(self) -> None:
        for host in self.hosts:
            expect(host.etcd.unasked_exits(), [], f"the exits of the member on {host.name}")

    def kubeadm_installs_etcd(self) -> None:
        """Runs the real etcd on all hosts. Version 3.4 lacks the routes that kubeadm probes."""
        # /health depends on a leader, which liveness must not.
        paths = {"startupProbe": "/health", "readinessProbe": "/health", "livenessProbe": "/metrics"}
        probes = {probe: {"httpGet": {"path": path}} for probe, path in paths.items()}
        for host in self.hosts:
            host.patch_etcd({"spec": {"containers": [{"name": "etcd", **probes}]}})
        self._init(ETCD_TAG)
        for host in (self.cp2, self.cp3):
            host.complete("kube-node join")
        self.every_api_server_writes()

    def every_api_server_writes(self) -> None:
        for host in self.hosts:
            host.api_server.wait_until_ready()
            self._write(host)
        for host in self.hosts:
            self._check_lists_all_writes(host)

    def _init(self, tag: str) -> None:
        self.cp1.complete(f"kube-node init {tag}")
        self.administrator.load(self.cp1.path("/etc/kubernetes"))
        self._write(self.cp1)

    def _leader(self) -> Host:
        for host in self.hosts:
            if host.leads():
                return host
        raise CheckError("there is no leader")

    def _resume(self, *hosts: Host) -> None:
        for host in hosts:
            host.etcd.release()
        for host in hosts:
            host.etcd.wait_until_ready()
            self._check_has_all_writes(host)

    def _write(self, host: Host) -> None:
        """Creates an object through the host's API server, which uses only the host's own member."""
        created = eventually(lambda: host.api.call("POST", CONFIG_MAPS, {"metadata": {"generateName": "written-"}}))
        self.written.add(created["metadata"]["name"])

    def _check_voters(self, *hosts: Host) -> None:
        wanted = [{"name": host.name, "peerURLs": [host.peer_url], "clientURLs": [host.client_url]} for host in hosts]

        def check() -> None:
            for host in hosts:
                listed = [{key: value for key, value in member.items() if key != "ID"} for member in host.members()]
                expect(sorted(listed, key=str), wanted, f"the members at {host.name}")

        eventually(check, 10)

    def _check_has_all_writes(self, host: Host, *flags: str) -> None:
        keys = host.etcdctl("get", "--prefix", "--keys-only", *flags, "/registry/configmaps/default/written-").split()
        expect(self.written - {key.rpartition("/")[2] for key in keys}, set(), f"the keys that {host.name} lacks")

    def _check_lists_all_writes(self, host: Host) -> None:
        names = {item["metadata"]["name"] for item in host.api.call("GET", CONFIG_MAPS)["items"]}
        expect(self.written - names, set(), f"the objects that {host.name} lacks")
