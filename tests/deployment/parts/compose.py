"""Runs packaging/compose.yaml with Docker Compose on podman, and uses the nodes through their published ports."""

import atexit
import json
import subprocess

from clients import Client, http_get, metric, redis
from manual import Container
from parts.images import LIMITS, await_health_check
from support import REPOSITORY, assert_confined, check, run, same, until

FILE = REPOSITORY / "packaging/compose.yaml"
SOCKET = "unix:///run/podman.sock"
SERVICES = ["raftkv-0", "raftkv-1", "raftkv-2"]


def start_podman():
    engine = subprocess.Popen(["podman", "system", "service", "--time=0", SOCKET], stderr=subprocess.DEVNULL)
    atexit.register(engine.terminate)
    until("podman serves", lambda: run("podman", "--url", SOCKET, "version"))


def start_engine(work):
    """Returns the command that runs Compose."""
    start_podman()
    run("podman", "tag", "localhost/raftkv:test", "raftkv")
    compose = ["env", f"DOCKER_HOST={SOCKET}", "docker-compose", "--file", FILE]
    services = json.loads(run(*compose, "config", "--format=json"))["services"]
    same({port["host_ip"] for service in services.values() for port in service["ports"]}, {"127.0.0.1"})
    limits = dict(LIMITS)
    if limits["nofile"] < services["raftkv-0"]["ulimits"]["nofile"]:
        print(f"untested: the line `ulimits`, because this machine allows {limits['nofile']} open files", flush=True)
    else:
        del limits["nofile"]
    (work / "limits.yaml").write_text(json.dumps({"services": dict.fromkeys(services, {"ulimits": limits})}))
    return [*compose, "--file", work / "limits.yaml"]


def test(work):
    compose = start_engine(work)
    client = Client(endpoints="127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420")
    node = Container(*compose, "exec", "-T", "raftkv-0")

    def containers(*services):
        return json.loads(run("podman", "inspect", *run(*compose, "ps", "--all", "--quiet", *services).split()))

    with check("first start"):
        run(*compose, "up", "--detach")
        client.await_healthy(3)
        for container in containers():
            assert_confined(container["State"]["Pid"])
            await_health_check(container["Id"])
        same(metric("127.0.0.1", "raftkv_state_limit_bytes"), 339 << 20)

    with check("the manual's commands"):
        node.check_all_commands(work)
        node.run("config check")
        node.run("config show")

    with check("the published Redis and etcd ports"):
        for base in 7400, 7410, 7420:
            same(redis("127.0.0.1", base + 3, "SET", "redis", str(base)), "OK")
            same(
                run("etcdctl", f"--endpoints=127.0.0.1:{base + 5}", "get", "redis", "--print-value-only").strip(),
                str(base),
            )

    with check("each container is recreated with a new address, under writes"), client.writing():
        for service in SERVICES:
            run(*compose, "stop", service)
            same(containers(service)[0]["State"]["ExitCode"], 0)
            run(*compose, "up", "--detach", "--force-recreate", service)
            client.await_healthy(3)

    with check("all nodes are killed, and `down` keeps their data"):
        run(*compose, "kill")
        run(*compose, "down")
        run(*compose, "up", "--detach")
        client.await_healthy(3)
        client.assert_nothing_lost()

    with check("a deleted volume"), client.writing():
        run(*compose, "rm", "--stop", "--force", "raftkv-1")
        run("podman", "volume", "rm", "raftkv_data-1")
        run(*compose, "up", "--detach", "raftkv-1")
        until("member replace", lambda: node.run("member replace 1"), interval=1)
        client.await_healthy(3)

    with check("a backup from the host"):
        client.run("snapshot", "save", "--to", work / "backups", "--keep", "1")
        (backup,) = (work / "backups").glob("*.snap")
        client.run("snapshot", "verify", backup)

    with check("the dashboard"):
        for base in 7400, 7410, 7420:
            same(http_get(f"http://127.0.0.1:{base + 2}/")[0], 200)

    with check("`down --volumes` deletes the data"):
        run(*compose, "down", "--volumes")
        same(run("podman", "volume", "list", "--quiet"), "")
