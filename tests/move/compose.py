"""Moves three services of Docker Compose, on podman. They have etcd's default data directory, on a volume."""

import json
import tempfile
from pathlib import Path

from parts.compose import SOCKET, start_podman
from parts.images import LIMITS
from scenario import ETCD_IMAGE, RAFTKV_IMAGE, block_of, move
from support import check, run, same

PORTS = {"etcd1": 12379, "etcd2": 22379, "etcd3": 32379}


def project(image: str) -> str:
    def service(name: str, port: int) -> object:
        command = [
            "etcd",
            f"--name={name}",
            "--listen-client-urls=http://0.0.0.0:2379",
            f"--advertise-client-urls=http://{name}:2379",
            "--listen-peer-urls=http://0.0.0.0:2380",
            f"--initial-advertise-peer-urls=http://{name}:2380",
            "--initial-cluster=" + ",".join(f"{other}=http://{other}:2380" for other in PORTS),
        ]
        places = {"ports": [f"127.0.0.1:{port}:2379"], "volumes": [f"{name}:/var/lib/etcd"]}
        return {"image": image, "command": command, "restart": "unless-stopped", "ulimits": LIMITS, **places}

    services = {name: service(name, port) for name, port in PORTS.items()}
    idle = ["/bin/sh", "-c", "read line"]
    services["app"] = {"image": ETCD_IMAGE, "command": idle, "stdin_open": True, "ulimits": LIMITS}
    return json.dumps({"name": "move", "services": services, "volumes": dict.fromkeys(PORTS)})


def main(work: Path) -> None:
    def shell(commands: str) -> str:
        docker = f'docker() {{ shift; DOCKER_HOST={SOCKET} docker-compose "$@"; }}'
        return run("bash", "-euc", f"{docker}\ncd {work}\n{commands}")

    def start_of_app() -> str:
        return shell("podman inspect --format '{{.State.Pid}} {{.State.StartedAt}}' $(docker compose ps --quiet app)")

    start_podman()
    file = work / "compose.yaml"
    file.write_text(project(ETCD_IMAGE))
    shell("docker compose up --detach")
    app = start_of_app()
    file.write_text(project(RAFTKV_IMAGE))
    swap = block_of("move-from-etcd.md", "docker compose")
    move([f"127.0.0.1:{port}" for port in PORTS.values()], lambda: shell(swap))
    with check("the other service has kept running"):
        same(start_of_app(), app)
    shell("docker compose down --volumes --timeout 0")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory))
