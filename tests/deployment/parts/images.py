"""Runs each image by itself with podman, with the image's own command."""

import contextlib
import resource

from manual import Container
from support import attempt, check, run, same, until

# podman would ask for higher limits than this user namespace may have.
LIMITS = {
    "nofile": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
    "nproc": resource.getrlimit(resource.RLIMIT_NPROC)[1],
}


def await_health_check(name):
    """Without systemd, podman runs the check only when it is asked to."""

    def is_healthy():
        run("podman", "healthcheck", "run", name)
        return run("podman", "inspect", "--format={{.State.Health.Status}}", name).strip() == "healthy"

    until("the health check passes", is_healthy, interval=1)


@contextlib.contextmanager
def running(image, *options):
    options += tuple(f"--ulimit={name}={limit}" for name, limit in LIMITS.items())
    name = run("podman", "run", "--detach", "--pull=never", "--network=none", *options, f"localhost/{image}").strip()
    yield name
    run("podman", "stop", "--time=60", name)
    same(run("podman", "wait", name).strip(), "0")
    run("podman", "rm", "--volumes", name)


def check_finds_data(made_in, used_in):
    """Runs two containers with one volume. A working directory of None is the image's own."""
    data = f"{made_in or '/var/lib/etcd/'}default.etcd"
    volume = run("podman", "volume", "create").strip()

    def member(directory):
        options = [f"--workdir={directory}"] if directory else []
        return running("etcd:3.6.0-raftkv.test", f"--volume={volume}:{data}", *options)

    with member(made_in) as name:
        until("etcdctl writes", lambda: run("podman", "exec", name, "etcdctl", "put", "kept", "yes"))
    with member(used_in) as name:
        until("the member serves", lambda: run("podman", "exec", name, "etcdctl", "put", "other", "1"))
        same(run("podman", "exec", name, "etcdctl", "get", "kept").split(), ["kept", "yes"])
        assert f"so the member uses {data};" in attempt("podman", "logs", name).stderr
    run("podman", "volume", "rm", volume)


def test(work):
    with check("raftkv's image"), running("raftkv:test", "--env=RAFTKV_ID=0", "--env=RAFTKV_INSECURE=true") as name:
        await_health_check(name)
        container = Container("podman", "exec", name)
        container.run("history on")
        container.run("put manual/a 1")
        container.check_undo("{}")
        container.run("snapshot save /tmp/backup.snap")

    with check("the image in etcd's place"), running("etcd:3.6.0-raftkv.test") as name:
        until("etcdctl writes", lambda: run("podman", "exec", name, "etcdctl", "put", "manual/a", "1"))
        Container("podman", "exec", "--env=RAFTKV_ENDPOINTS=127.0.0.1:2379", name).check_undo("{}")

    # The image works in /var/lib/etcd, as the one that it was built on does. That of 0.6.0 works in /.
    for made_in, used_in in ("/", None), (None, "/"):
        with check(f"the default data directory of a member in {made_in or 'the image'} is found from the other"):
            check_finds_data(made_in, used_in)
