"""Runs the services of packaging/compose.yaml, as `docker-compose config` resolves them, and uses them through their published ports."""
import json, os, re, signal
from clients import Client, http_get, metric, redis
from container import Container
from network import publish
from support import REPOSITORY, check, output, run, same, until


class Service:
    def __init__(self, world, name, spec):
        self.world, self.name, self.spec, self.generation = world, name, spec, 0
        self.up()
        for port in spec["ports"]:
            same(port["host_ip"], "127.0.0.1")
            publish((port["host_ip"], int(port["published"])), lambda target=port["target"]: (self.container.interface.address, target))

    def up(self):
        image, network = self.world.image, self.world.network
        mounts = [(self.world.work / f"{volume['source']}.{self.generation}", volume["target"], False) for volume in self.spec["volumes"]]
        for directory, _, _ in mounts:
            directory.mkdir(exist_ok=True)
            os.chown(directory, image.user, image.group)  # a new volume inherits the owner of the image's directory
        interface = network.attach(self.spec["hostname"])
        network.records[self.name] = [interface.address]
        self.container = Container(image, interface, self.world.work / "logs" / f"{self.name}.log", env=self.spec["environment"], mounts=mounts,
                                   argv=(self.spec.get("entrypoint") or image.entrypoint) + (self.spec.get("command") or image.command),
                                   user=image.user, groups=[image.group], read_only=self.spec["read_only"], memory=int(self.spec["mem_limit"]))
        self.container.start()

    def down(self, first=signal.SIGTERM):
        minutes, seconds = re.fullmatch(r"(?:(\d+)m)?(\d+)s", self.spec["stop_grace_period"]).groups(0)
        code = self.container.stop(60 * int(minutes) + int(seconds), first)
        assert code == 0 or first == signal.SIGKILL, f"{self.name} exited with {code}"
        del self.world.network.records[self.name]
        self.container.interface.remove()

    def await_healthy(self):
        until(f"the health check of {self.name}", lambda: output(self.container.execute(*self.world.image.health_check)))

    def execute(self, *args):
        return output(self.container.execute("/raftkv", *args))


def test(world):
    config = json.loads(run("docker-compose", "--file", REPOSITORY / "packaging/compose.yaml", "config", "--format", "json"))
    client = Client(world.binary, endpoints="127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420")
    # The host of a container engine cannot resolve the services' names.
    assert world.network
    (world.network.directory / "resolv.conf").write_text("nameserver 127.0.0.1\n")

    def await_healthy():
        for service in services:
            service.await_healthy()
        client.await_healthy(3)

    with check("first start"):
        services = [Service(world, name, spec) for name, spec in sorted(config["services"].items())]
        await_healthy()
        services[0].execute("put", "hello", "raftkv")
        for service in services:
            service.container.assert_confined()
            same(metric(service.container.interface.address, "raftkv_state_limit_bytes"), 339 << 20)

    with check("the published Redis and etcd ports"):
        for base in 7400, 7410, 7420:
            same(redis("127.0.0.1", base + 3, "SET", "redis", str(base)), "OK")
            same(run("etcdctl", f"--endpoints=127.0.0.1:{base + 5}", "get", "redis", "--print-value-only").strip(), str(base))

    with check("each container is recreated with a new address, under writes"), client.writing():
        for service in services:
            service.down()
            service.up()
            await_healthy()

    with check("all nodes are killed, and start with each other's addresses"):
        addresses = [service.container.interface.address for service in services]
        for service in services:
            service.down(signal.SIGKILL)
        world.network.reserved = {service.name: address for service, address in zip(services, addresses[1:] + addresses)}
        for service in services:
            service.up()
        await_healthy()
        client.assert_nothing_lost()

    with check("a deleted volume"), client.writing():
        services[1].down()
        services[1].generation += 1
        services[1].up()
        until("member replace", lambda: services[0].execute("member", "replace", "1"), interval=1)
        await_healthy()

    with check("a backup from the host"):
        client.run("snapshot", "save", "--to", world.work / "backups", "--keep", "1")
        (backup,) = (world.work / "backups").glob("*.snap")
        client.run("snapshot", "verify", backup)

    with check("the dashboard"):
        for base in 7400, 7410, 7420:
            same(http_get(f"http://127.0.0.1:{base + 2}/")[0], 200)
