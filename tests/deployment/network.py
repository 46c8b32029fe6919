"""A bridge with one network namespace for each pod or container, and a DNS server. It exists only in the test's own namespaces."""
import itertools, socket, struct, threading
from support import background, run

GATEWAY = "10.88.0.1"


class Network:
    def __init__(self, work):
        self.directory = work / "network"
        self.directory.mkdir()
        self.records = {}  # DNS name -> addresses
        self.reserved = {}  # host name -> the address that it gets next, instead of a new one
        self.serials = itertools.count(2)
        run("ip", "-batch", "-", stdin=f"link set lo up\nlink add name bridge0 type bridge\naddress add {GATEWAY}/24 dev bridge0\n"
                                       f"link set bridge0 address {mac(GATEWAY)} up\n")
        (self.directory / "resolv.conf").write_text(f"nameserver {GATEWAY}\n")
        run("mount", "--bind", self.directory / "resolv.conf", "/etc/resolv.conf")
        server = socket.socket(type=socket.SOCK_DGRAM)
        server.bind((GATEWAY, 53))
        background(self.serve_dns, server)

    def attach(self, hostname):
        serial = next(self.serials)
        return Interface(self.directory / str(serial), hostname, self.reserved.pop(hostname, f"10.88.0.{serial}"))

    def serve_dns(self, server):
        while True:
            query, client = server.recvfrom(512)
            labels, at = [], 12
            while length := query[at]:
                labels.append(query[at + 1:at + 1 + length].decode().lower())
                at += 1 + length
            addresses = self.records.get(".".join(labels))
            flags = 0x8580 if addresses else 0x8583  # no error, or no such name
            answers = addresses if addresses and query[at + 1:at + 3] == b"\0\1" else []
            reply = query[:2] + struct.pack("!5H", flags, 1, len(answers), 0, 0) + query[12:at + 5]
            server.sendto(reply + b"".join(struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(a) for a in answers), client)


class Interface:
    """A network namespace that is connected to the bridge."""

    def __init__(self, namespace, hostname, address):
        self.namespace, self.hostname, self.address = namespace, hostname, address
        self.link = f"veth{namespace.name}"
        namespace.touch()
        run("unshare", f"--net={namespace}", "true")
        run("ip", "link", "add", "name", self.link, "master", "bridge0", "up", "type", "veth", "peer", "name", "eth0", "netns", namespace)
        run("nsenter", f"--net={namespace}", "ip", "-batch", "-",
            stdin=f"link set lo up\nlink set eth0 address {mac(address)} up\naddress add {address}/24 dev eth0\n")

    def remove(self):
        run("ip", "link", "delete", self.link)
        run("umount", self.namespace)


def mac(address):
    """Derives the MAC address from the IP address, so that ARP caches stay valid when an address moves."""
    return "02:00:" + socket.inet_aton(address).hex(":")


def publish(listen, target):
    """Forwards connections as a container engine does for a published port. `target` returns the current destination."""
    def copy(source, sink):
        try:
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            pass

    def forward(client):
        with client:
            try:
                server = socket.create_connection(target(), timeout=1)
            except OSError:
                return
            with server:
                server.settimeout(None)
                replies = threading.Thread(target=copy, args=(server, client), daemon=True)
                replies.start()
                copy(client, server)
                replies.join()

    def accept(listener):
        while True:
            background(forward, listener.accept()[0])
    background(accept, socket.create_server(listen))
