"""The cluster of production.md, which the other pages use as their example."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from hosts import SETTINGS, Host, eventually, on_each
from pages import MANUAL
from procedures import SETUP, fetch_package, machines, printed
from writer import PREFIX, Writer

CERTIFICATES = MANUAL["tls"]["Create certificates"]
ADD_APPLICATION = MANUAL["users"]["Add an application"]
ARCHIVER_SETTINGS = "/etc/default/raftkv-archive"
# The hosts have no bucket.
ARCHIVE = "/var/lib/raftkv-archive/main"
IN_DIRECTORY = {"s3://backups/prod": ARCHIVE}
# The application has its own copy of its TLS files.
APPLICATION = "/etc/app1"


@dataclass
class Cluster:
    laptop: Host
    nodes: list[Host]
    # The public key of the archive.
    recipient: str
    archiver: Host = field(init=False)
    writer: Writer = field(init=False)

    def start_archiver(self, host: Host, nodes: Iterable[Host] = ()) -> None:
        """`nodes` replaces the endpoints that the page has."""
        self.archiver = host
        self.laptop.copy("pki/archiver.{crt,key}", host)
        host.follow(SETUP[5])
        variables = SETUP[5].settings().replace("s3://backups/prod", ARCHIVE).replace("age1...", self.recipient)
        if nodes:
            variables = variables.replace(printed(r"db0:\S+", variables), endpoints(nodes))
        host.write(ARCHIVER_SETTINGS, variables)
        host.follow(SETUP[5], "systemctl enable")
        # Only this test gives a node the secret key, in order to read the archive there.
        self.laptop.copy("key.txt", host)

    def start_application(self) -> None:
        self.laptop.follow(ADD_APPLICATION[1])
        create_client_certificate(self.laptop, "app1")
        self.laptop.follow(ADD_APPLICATION[3])
        self.laptop.sh(f"mkdir {APPLICATION} && cp pki/ca.crt pki/app1.{{crt,key}} {APPLICATION}")
        self.writer = Writer(
            self.laptop,
            RAFTKV_ENDPOINTS=endpoints(self.nodes),
            RAFTKV_TLS_CA=f"{APPLICATION}/ca.crt",
            RAFTKV_TLS_CERT=f"{APPLICATION}/app1.crt",
        )

    def move_to(self, nodes: list[Host]) -> None:
        """Gives the operator and the application the addresses of other nodes."""
        self.nodes = nodes
        self.laptop.sh(f"export RAFTKV_ENDPOINTS={endpoints(nodes)}")
        self.writer.use(RAFTKV_ENDPOINTS=endpoints(nodes))

    def check_archive(self) -> None:
        """Checks that a new write reaches the archive."""
        self.writer.check()
        key = f"{PREFIX}{self.writer.acknowledged[-1]}"
        # After a restore, the archive has several lines, and the archiver writes to the newest.
        line = f"--line $(ls -t {ARCHIVE} | head -1)"
        eventually(lambda: self.archiver.sh(f"raftkv get {key} --backup {ARCHIVE} {line} --identity key.txt"))

    def verify_archive(self) -> None:
        self.archiver.follow(MANUAL["backup"]["Check the archive"], swap=IN_DIRECTORY)

    def check_access(self, node: Host) -> None:
        """Checks that the node's native and etcd ports admit the application, and nobody without a user or TLS."""
        laptop = self.laptop
        laptop.sh("raftkv certificate new stranger --force --dir pki")
        native = f"raftkv --endpoints {node.name}:7400 --no-redirect"
        etcd = f"etcdctl --endpoints https://{node.name}:7405 --cacert pki/ca.crt"
        key = f"{PREFIX}{self.writer.acknowledged[0]}"
        for command in (f"{native} --tls-cert pki/NAME.crt", f"{etcd} --cert pki/NAME.crt --key pki/NAME.key"):
            laptop.sh(f"{command.replace('NAME', 'app1')} get {key}")
            assert laptop.attempt(f"{command.replace('NAME', 'stranger')} get {key}")[0] != 0
        assert "TLS_REQUIRED" in laptop.attempt(f"env -u RAFTKV_TLS_CA -u RAFTKV_TLS_CERT {native} get {key}")[1]

    def check(self) -> None:
        """Checks that the cluster is well, has lost no write, keeps its archive, and guards its keys."""
        self.check_archive()
        eventually(lambda: self.laptop.sh("raftkv status"))
        self.check_access(self.nodes[-1])


def endpoints(nodes: Iterable[Host]) -> str:
    return ",".join(f"{node.name}:7400" for node in nodes)


def create_node_certificate(laptop: Host, node: Host) -> None:
    laptop.follow(CERTIFICATES[2], swap={"db0": node.name})


def create_client_certificate(laptop: Host, user: str) -> None:
    laptop.follow(CERTIFICATES[3], swap={"admin": user}, compare=user == "admin")


def create_certificates(laptop: Host, nodes: list[Host]) -> None:
    laptop.follow(CERTIFICATES[1])
    for node in nodes:
        create_node_certificate(laptop, node)
    for user in "admin", "archiver", "prometheus":
        create_client_certificate(laptop, CERTIFICATES[3].code(user))


def prepare(laptop: Host, nodes: list[Host]) -> Cluster:
    """Follows the first step of the setup."""
    create_certificates(laptop, nodes)
    return Cluster(laptop, nodes, printed(r"age1\w+", laptop.follow(SETUP[1])))


def install_node(laptop: Host, node: Host) -> None:
    fetch_package(node, "current")
    laptop.copy(f"pki/ca.crt pki/{node.name}.{{crt,key}}", node)
    node.follow(SETUP[2], swap={"db0": node.name})


def start_node(laptop: Host, node: Host) -> None:
    install_node(laptop, node)
    node.write(SETTINGS, SETUP[3].settings())
    node.follow(SETUP[3])


def set_up() -> Cluster:
    """Follows the page, and starts an application that writes."""
    [laptop] = machines("laptop")
    nodes = [Host(f"db{node_id}") for node_id in range(3)]
    on_each(nodes, Host.boot)
    cluster = prepare(laptop, nodes)
    on_each(nodes, lambda node: start_node(laptop, node))
    laptop.follow(SETUP[4])
    cluster.start_archiver(nodes[0])
    laptop.follow(SETUP[6])
    cluster.start_application()
    return cluster
