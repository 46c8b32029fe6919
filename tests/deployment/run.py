"""Runs one part of .ci/kubernetes: run.py BINARY DIRECTORY PART.

Except for the part `chart`, this must be process 1 of new PID, network and mount namespaces. Its exit then removes everything that it started.
"""
import functools, importlib, os, pathlib, sys, traceback
from container import Image
from control_plane import ControlPlane
from kubelet import Kubelet
from network import Network
from support import run


class World:
    """The parts of the test's environment. Each starts at its first use."""

    def __init__(self, binary, work):
        self.binary, self.work = binary, work
        (work / "logs").mkdir()

    @functools.cached_property
    def network(self):
        assert os.getpid() == 1 and run("ip", "-oneline", "address") == "", "use .ci/kubernetes to run this in its own namespaces"
        return Network(self.work)

    @functools.cached_property
    def image(self):
        return Image(self.work, self.binary)

    @functools.cached_property
    def control(self):
        assert self.network
        return ControlPlane(self.work, self.binary)

    @functools.cached_property
    def kubelet(self):
        return Kubelet(self.work, self.control, self.network, self.image)


def main(binary, work, part):
    os.umask(0o022)
    world = World(binary, pathlib.Path(work))
    try:
        importlib.import_module(f"parts.{part}").test(world)
    except Exception:
        traceback.print_exc()
        for log in sorted((world.work / "logs").iterdir(), key=lambda log: log.stat().st_mtime)[-8:]:
            print(f"--- {log.name}", *(line[:300] for line in log.read_text(errors="replace").splitlines()[-8:]), sep="\n", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
