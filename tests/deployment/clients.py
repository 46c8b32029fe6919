"""The clients with which the scenarios use a cluster."""
import contextlib, http.client, itertools, json, re, socket, threading, time, urllib.error, urllib.request
from support import PROGRAM, attempt, background, output, same, until


def http_get(url, timeout=5, tls=None, headers=None):
    """Returns the status and the body. The status is 0 if there was no reply."""
    try:
        with urllib.request.urlopen(urllib.request.Request(url, headers=headers or {}), timeout=timeout, context=tls) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)


def metric(address, name):
    code, text = http_get(f"http://{address}:7402/metrics")
    same(code, 200)
    return float(re.search(rf"^{name} (\S+)", text, re.M)[1])


def redis(host, port, *words, tls=None):
    """Sends one command, and returns its reply. An error is returned as text."""
    def read(stream):
        line = stream.readline().decode().rstrip()
        if line.startswith("*"):
            return [read(stream) for _ in range(int(line[1:]))]
        return stream.read(int(line[1:]) + 2)[:-2].decode() if line.startswith("$") and line != "$-1" else line[1:]
    plain = socket.create_connection((host, port), timeout=10)
    with tls.wrap_socket(plain, server_hostname=host) if tls else plain as connection:
        connection.sendall((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
        return read(connection.makefile("rb"))


class Client:
    """The command line, outside the pods. It remembers its acknowledged writes."""

    def __init__(self, **variables):
        self.env = {f"RAFTKV_{name.upper()}": str(value) for name, value in variables.items()}
        self.acknowledged, self.serials = {}, itertools.count()

    def attempt(self, *args):
        return attempt(PROGRAM, *args, env=self.env)

    def run(self, *args):
        return output(self.attempt(*args))

    def write(self):
        serial = next(self.serials)
        self.run("put", f"written/{serial}", f"value-{serial}")
        self.acknowledged[f"written/{serial}"] = f"value-{serial}"

    def assert_nothing_lost(self):
        stored = {record["key"]: record["value"] for record in map(json.loads, self.run("export", "written/").splitlines())}
        assert self.acknowledged, "nothing was written"
        same([key for key, value in self.acknowledged.items() if stored.get(key) != value], [])

    def await_healthy(self, voters):
        """Waits until `status` finds no problem among exactly these voters, and then compares their states."""
        def healthy():
            nodes = json.loads(self.run("status", "-o", "json"))["nodes"]
            same(sorted(node["id"] for node in nodes), list(range(voters)))
            same(sorted(node["role"] for node in nodes), ["follower"] * (voters - 1) + ["leader"])
            return True
        until(f"{voters} healthy voters", healthy, interval=0.5)
        # `verify` dials the members by name, and a cache may still say that a new name does not exist.
        until("equal states on all nodes", lambda: self.run("verify"), interval=0.5)

    @contextlib.contextmanager
    def writing(self):
        """Writes up to ten keys a second during the block. Every write must succeed, and must be there afterwards."""
        done, failures, latencies = threading.Event(), [], []

        def write_until_done():
            while not done.wait(0.1):
                began = time.monotonic()
                try:
                    self.write()
                except AssertionError as error:
                    failures.append(f"{time.strftime('%T')} {error}")
                latencies.append(time.monotonic() - began)
        thread = background(write_until_done)
        try:
            until("the first write", lambda: latencies)
            yield
        finally:
            done.set()
            thread.join()
        print(f"    {len(latencies)} writes, {len(failures)} failed, the slowest took {max(latencies):.2f} s", flush=True)
        self.assert_nothing_lost()
        same(failures, [])
