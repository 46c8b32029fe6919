"""Runs one part of .ci/archive: run.py RAFTKV DIRECTORY BASE-PORT PART. Everything listens on loopback."""

import contextlib
import json
import os
import secrets
import select
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

RAFTKV, WORK, BASE, PART = sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]), sys.argv[4]
PEERS = ",".join(f"{n}=127.0.0.1:{BASE + 10 * n}/127.0.0.1:{BASE + 10 * n + 1}" for n in range(3))
os.environ["RAFTKV_ENDPOINTS"] = ",".join(f"127.0.0.1:{BASE + 10 * n}" for n in range(3))
os.chdir(WORK)
children: list[subprocess.Popen[bytes]] = []


def spawn(log: str, *argv: str, env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    with open(log, "ab") as out:
        children.append(
            subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=os.environ | (env or {}))
        )
    return children[-1]


def kill(*processes: subprocess.Popen[bytes]) -> None:
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()


def run(*argv: str, exits: int | None = 0, stdin: str = "") -> str:
    done = subprocess.run(argv, input=stdin, capture_output=True, text=True, timeout=600, check=False)
    assert exits in (None, done.returncode), f"{argv} exited with {done.returncode}: {done.stdout[-999:]}{done.stderr}"
    return done.stdout if exits == 0 else done.stdout + done.stderr


def until(what: str, holds, seconds: int = 120, pause: int = 1) -> None:
    end = time.time() + seconds
    while not holds():
        assert time.time() < end, f"not within {seconds} s: {what}"
        time.sleep(pause)


def start_nodes() -> list[subprocess.Popen[bytes]]:
    nodes = [
        spawn(f"node{n}.log", RAFTKV, "serve", "--id", str(n), "--data", f"d{n}", "--peers", PEERS) for n in range(3)
    ]
    until("a leader", lambda: "revision" in run(RAFTKV, "update", "ready", "1", "-ojson", exits=None))
    return nodes


def line_of(location: str) -> dict:
    said = subprocess.run(
        [RAFTKV, "archive", "status", location, "-ojson"], capture_output=True, timeout=120, check=False
    ).stdout
    return (json.loads(said or "{}").get("lines") or [{"spans": [], "chunks": 0, "bases": 0}])[0]


def revision() -> int:
    return json.loads(run(RAFTKV, "update", "present", "1", "-ojson"))["revision"]


def wait_for_present(location: str) -> None:
    present = revision()
    until(
        "the archive catches up", lambda: any(span["last_revision"] >= present for span in line_of(location)["spans"])
    )


class Writer(threading.Thread):
    """Writes numbered keys, and notes when each was acknowledged."""

    def __init__(self, pause: float) -> None:
        super().__init__(daemon=True)
        self.pause = pause
        self.times: dict[str, float] = {}
        self.ends = threading.Event()
        self.start()

    def run(self) -> None:
        while not self.ends.wait(self.pause):
            key = f"k/{len(self.times)}"
            if subprocess.run([RAFTKV, "update", key, "v"], capture_output=True, check=False).returncode == 0:
                self.times[key] = time.time()

    def finish(self) -> dict[str, float]:
        self.ends.set()
        self.join()
        return self.times


def start_breaking_relay(port: int, target: int, bytes_max: int) -> None:
    """Relays connections to the port `target`, and breaks each after `bytes_max` bytes of replies."""
    listener = socket.create_server(("127.0.0.1", port))

    def relay(client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", target)) as server:
            left = bytes_max
            while left > 0:
                ready = select.select([client, server], [], [])[0][0]
                if not (data := ready.recv(65536)):
                    return
                (client if ready is server else server).sendall(data)
                left -= len(data) if ready is server else 0

    def accept() -> None:
        while True:
            threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def s3() -> None:
    user, password, endpoint = "archiver", secrets.token_hex(16), f"https://127.0.0.1:{BASE + 50}"
    Path("certs").mkdir()
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*request, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt")
    run(
        *request,
        "-subj",
        "/CN=minio",
        "-keyout",
        "certs/private.key",
        "-out",
        "certs/public.crt",
        "-CA",
        "ca.crt",
        "-CAkey",
        "ca.key",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-addext",
        "basicConstraints=CA:FALSE",
    )
    curl = [
        "curl",
        "--silent",
        "--fail",
        "--cacert",
        "ca.crt",
        "--aws-sigv4",
        "aws:amz:us-east-1:s3",
        "--user",
        f"{user}:{password}",
        "--header",
        "x-amz-content-sha256: UNSIGNED-PAYLOAD",
    ]

    def start_minio() -> subprocess.Popen[bytes]:
        settings = {
            "MINIO_ROOT_USER": user,
            "MINIO_ROOT_PASSWORD": password,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
        }
        minio = spawn(
            "minio.log",
            "minio",
            "server",
            "--address",
            f"127.0.0.1:{BASE + 50}",
            "--certs-dir",
            "certs",
            "s3",
            env=settings,
        )
        until("MinIO answers", lambda: "ListAllMyBuckets" in run(*curl, endpoint + "/", exits=None))
        return minio

    minio = start_minio()
    run(*curl, "--request", "PUT", f"{endpoint}/backups")
    Path("credentials").write_text(f"[prod]\naws_access_key_id = {user}\naws_secret_access_key = {password}\n")
    os.environ.update(
        AWS_ENDPOINT_URL=endpoint, AWS_CA_BUNDLE="ca.crt", AWS_SHARED_CREDENTIALS_FILE="credentials", AWS_PROFILE="prod"
    )
    run("age-keygen", "-o", "key.txt")
    location, key = "s3://backups/a b+c&d/prod", ["--identity", "key.txt"]
    command = [
        RAFTKV,
        "archive",
        "run",
        location,
        "--every=200ms",
        "--recipient",
        run("age-keygen", "-y", "key.txt").strip(),
    ]

    start_nodes()
    assert "SignatureDoesNotMatch" in run(
        "env", f"AWS_ACCESS_KEY_ID={user}", "AWS_SECRET_ACCESS_KEY=wrong", *command, exits=1
    )
    assert "NoSuchBucket" in run(RAFTKV, "archive", "status", "s3://missing", exits=1)
    status = [RAFTKV, "archive", "status", location]
    assert "certificate" in run("env", "--unset=AWS_CA_BUNDLE", *status, exits=1).lower()
    assert "nothing that can be restored" in run("env", "AWS_CA_BUNDLE=certs/public.crt", *status, exits=9)
    # These values cannot be compressed below the size of one part.
    run(
        RAFTKV,
        "import",
        "-",
        stdin="".join(
            json.dumps({"key": f"big/{n}", "value": secrets.token_urlsafe(500_000)}) + "\n" for n in range(36)
        ),
    )
    archivers = [spawn(f"archiver{n}.log", *command) for n in range(2)]
    writer = Writer(0.15)
    until("a base", lambda: line_of(location)["spans"])
    kill(minio)
    until("the outage is reported", lambda: "will try again" in Path("archiver0.log").read_text())
    during = int(time.time())
    time.sleep(5)
    start_minio()
    kill(archivers[1])
    archivers[1] = spawn("archiver1.log", *command)
    until("two pages of objects", lambda: line_of(location)["chunks"] > 1000, 600, 10)
    times = writer.finish()
    wait_for_present(location)
    line = line_of(location)
    assert len(line["spans"]) == 1 and not line["gaps"] and line["encrypted"], line

    assert "ENCRYPTED" in run(RAFTKV, "get", "k/0", "--backup", location, exits=7)
    assert run(RAFTKV, "export", "k/", "--backup", location, *key) == run(RAFTKV, "export", "k/")
    start_breaking_relay(BASE + 51, BASE + 50, 4 << 20)
    relayed = ["env", f"AWS_ENDPOINT_URL=https://127.0.0.1:{BASE + 51}", RAFTKV]
    assert run(*relayed, "export", "k/", "--backup", location, *key) == run(RAFTKV, "export", "k/")
    then = set(run(RAFTKV, "scan", "k/", "--keys-only", "--backup", location, "--at", f"@{during + 2}", *key).split())
    assert {k for k, at in times.items() if at < during + 2.8} <= then and len(then) <= sum(
        at < during + 3.2 for at in times.values()
    ) + 1
    print(run(RAFTKV, "archive", "verify", location, *key), run(RAFTKV, "archive", "status", location))

    # MinIO has a directory for each object.
    base = next(Path("s3/backups").glob("**/*_base_*.age"))
    assert len(list(base.glob("*/part.*"))) > 1, "the base has gone in parts"
    path = "/".join(
        "".join(c if c.isalnum() or c in "-._" else f"%{ord(c):02X}" for c in part) for part in base.parts[1:]
    )
    run(*curl, "--output", "base.age", f"{endpoint}/{path}")
    run("bash", "-o", "pipefail", "-c", f"age -d -i key.txt base.age | zstd -d | {RAFTKV} snapshot verify -")

    kill(*archivers)
    spawn("archiver2.log", *command, "--keep=5s")
    Writer(0.5)
    until("retention", lambda: line_of(location)["chunks"] < 500, 300, 5)
    assert run(RAFTKV, "get", "k/0", "--backup", location, *key) == "v"


def drill() -> None:
    nodes = start_nodes()
    archiver = spawn("archiver.log", RAFTKV, "archive", "run", "archive")
    wait_for_present("archive")
    load = spawn("load.log", RAFTKV, "bench", "update", "--rate", "500", "--duration", "60")
    writer = Writer(0.05)
    time.sleep(8 + secrets.randbelow(5000) / 1000)
    assert load.poll() is None, Path("load.log").read_text()
    kill(archiver, *nodes, load)
    times = writer.finish()
    for n in range(3):
        shutil.rmtree(f"d{n}")
        run(RAFTKV, "snapshot", "restore", "archive", "--id", str(n), "--data", f"d{n}", "--peers", PEERS)
    start_nodes()
    restored = set(run(RAFTKV, "scan", "k/", "--keys-only").split())
    last = max(times.values())
    lost = last - min((at for key, at in times.items() if key not in restored), default=last)
    print(f"the restored cluster has {len(restored)} of {len(times)} writes, and lacks the last {lost:.1f} s")
    assert restored and lost <= 5 + 2


def cpu_seconds(*processes: subprocess.Popen[bytes]) -> float:
    fields = [Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split() for process in processes]
    return sum(int(each[11]) + int(each[12]) for each in fields) / os.sysconf("SC_CLK_TCK")


def cost() -> None:
    """Prints figures that depend on the machine. Only the absence of gaps and the memory are checked."""
    nodes = start_nodes()
    seconds, rate = 20, os.environ.get("RATE", "20000")

    def load() -> float:
        before, first = cpu_seconds(*nodes), revision()
        run(
            RAFTKV,
            "bench",
            "update",
            "-c",
            "8",
            "--rate",
            rate,
            "--duration",
            str(seconds),
            "--warm-up",
            "0",
            "--repeats",
            "1",
            "--value-bytes",
            "2048",
            "--keys",
            "10000",
        )
        writes = revision() - first
        print(f"{writes / seconds:.0f} writes a second")
        return (cpu_seconds(*nodes) - before) / writes * 1e6

    load()
    alone = load()
    run("age-keygen", "-o", "key.txt")
    archiver = spawn(
        "archiver.log", RAFTKV, "archive", "run", "archive", "--recipient", run("age-keygen", "-y", "key.txt").strip()
    )
    wait_for_present("archive")
    before = cpu_seconds(archiver)
    followed = load()
    wait_for_present("archive")
    peak = int(Path(f"/proc/{archiver.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10
    print(f"nodes: {alone:.1f} us per write alone, {followed:.1f} us with an archiver")
    print(f"archiver: {(cpu_seconds(archiver) - before) / seconds:.2f} cores, {peak} MiB")
    kill(archiver, *nodes)
    line, began = line_of("archive"), time.time()
    run(RAFTKV, "archive", "verify", "archive", "--identity", "key.txt")
    span = line["spans"][0]
    print(f"replay: {(span['last_revision'] - span['first_revision']) / (time.time() - began):.0f} entries a second")
    assert not line["gaps"] and peak <= 200, line


try:
    {"s3": s3, "drill": drill, "cost": cost}[PART]()
except BaseException:
    for log in sorted(WORK.glob("archiver*.log")):
        print(f"--- {log.name}\n{log.read_text()[-2000:]}", file=sys.stderr)
    raise
finally:
    kill(*children)
