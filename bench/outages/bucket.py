"""The bucket of a witness: MinIO on loopback, behind a relay that makes it as slow as a distant store.

The relay stands in for netem, which many kernels of virtual machines lack.
"""
import asyncio
import contextlib
import os
import shutil
import socket
import subprocess
import threading
from pathlib import Path

# .ci/archive installs MinIO in the same place.
INSTALLED = Path(__file__).resolve().parents[2] / "target/archive/minio"
LATENCY_S = 0.05
KEY_ID = "witness"
SECRET = "only-for-tests"
NAME = "example"
REGION = "us-east-1"


def install_minio() -> str | None:
    """Returns the program, or None if it is missing and micromamba is too."""
    program = INSTALLED / "bin/minio"
    if not program.exists():
        if not shutil.which("micromamba"):
            return None
        flags = "--yes --quiet --override-channels --channel conda-forge"
        subprocess.run(["micromamba", "create", *flags.split(), f"--prefix={INSTALLED}", "minio-server"], check=True)
    return str(program)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class Bucket:
    def __init__(self, minio: str, directory: Path, address: str) -> None:
        """Starts MinIO with its data in the directory and its log in the working one, and the relay at the address."""
        # Each request takes this much longer, and so does each new connection.
        self.latency_s = 0.0
        self.credentials = directory / "witness-credentials"
        self.credentials.write_text(f"[default]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n")
        self._minio_port = free_port()
        self._minio = self._start_minio(minio, directory)
        try:
            self._create()
        except BaseException:
            self.close()
            raise
        listener = socket.create_server((address, 0))
        self.port: int = listener.getsockname()[1]
        self._endpoint = f"http://{address}:{self.port}"
        threading.Thread(target=asyncio.run, args=(self._serve(listener),), daemon=True).start()

    def witness_set(self) -> list[str]:
        """Returns the arguments of raftkv that make this bucket the witness."""
        store = [f"--s3-endpoint={self._endpoint}", f"--region={REGION}"]
        return ["witness", "set", f"s3://{NAME}/pair", *store, "--timeout=30s"]

    def close(self) -> None:
        self._minio.kill()
        self._minio.wait()

    def _start_minio(self, minio: str, directory: Path) -> subprocess.Popen[bytes]:
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "MINIO_ROOT_USER": KEY_ID,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
        }
        command = [minio, "server", f"--address=127.0.0.1:{self._minio_port}", str(directory / "s3")]
        with open("minio.log", "ab") as log:
            return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _create(self) -> None:
        flags = "--silent --fail --noproxy * --retry 60 --retry-delay 1 --retry-all-errors --request PUT"
        login = ["--aws-sigv4", f"aws:amz:{REGION}:s3", "--user", f"{KEY_ID}:{SECRET}"]
        header = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        url = f"http://127.0.0.1:{self._minio_port}/{NAME}"
        subprocess.run(["curl", *flags.split(), *login, *header, url], stdout=subprocess.DEVNULL, check=True)

    async def _serve(self, listener: socket.socket) -> None:
        server = await asyncio.start_server(self._relay, sock=listener)
        await server.serve_forever()

    async def _relay(self, from_node: asyncio.StreamReader, to_node: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_node), contextlib.suppress(OSError):
            # The kernel has answered the handshake at once, so its round trip is added here.
            await asyncio.sleep(self.latency_s)
            from_minio, to_minio = await asyncio.open_connection("127.0.0.1", self._minio_port)
            with contextlib.closing(to_minio):
                await asyncio.gather(self._forward(from_node, to_minio), self._forward(from_minio, to_node))

    async def _forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        """Delivers all bytes after half the latency, even if their sender has given up meanwhile."""
        clock = asyncio.get_running_loop().time
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def receive() -> None:
            with contextlib.suppress(OSError):
                while data := await source.read(1 << 16):
                    in_flight.put_nowait((clock() + self.latency_s / 2, data))
            in_flight.put_nowait((clock() + self.latency_s / 2, b""))

        async def deliver() -> None:
            while True:
                due, data = await in_flight.get()
                await asyncio.sleep(due - clock())
                if not data:
                    return sink.write_eof()
                sink.write(data)

        await asyncio.gather(receive(), deliver())
