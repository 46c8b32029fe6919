"""Runs commands as a container engine would run them in the image of packaging/Containerfile."""
import contextlib, json, os, pathlib, re, shutil, signal, subprocess, sys, tempfile
from network import GATEWAY
from support import REPOSITORY, attempt, until

INIT = pathlib.Path(__file__).with_name("container_init.py")


class Image:
    def __init__(self, work, binary):
        text = (REPOSITORY / "packaging/Containerfile").read_text()
        instruction = lambda name: re.findall(rf"^{name} (.*)", text, re.M)
        self.env = dict(line.split("=", 1) for line in instruction("ENV"))
        self.entrypoint, self.command = json.loads(instruction("ENTRYPOINT")[0]), json.loads(instruction("CMD")[0])
        self.health_check = json.loads(instruction("HEALTHCHECK")[0].split(" CMD ")[1])
        self.user, self.group = map(int, instruction("USER")[0].split(":"))
        self.directory = work / "image"
        # Unlike the real image, this one has the shared libraries of a binary that is not static.
        files = {"/raftkv": binary} | {path: path for path in re.findall(r"(/\S+) \(0x", attempt("ldd", binary).stdout)}
        for target, source in files.items():
            (self.directory / target[1:]).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, self.directory / target[1:])


class Container:
    """`mounts` is a list of (source, target, read only). `groups` begins with the primary group."""

    def __init__(self, image, interface, log, *, argv, env, mounts, user, groups, read_only, memory, search=()):
        self.interface, self.log, self.argv, self.process = interface, log, argv, None
        root = pathlib.Path(tempfile.mkdtemp(prefix="root-", dir=image.directory.parent))
        shutil.copytree(image.directory, root, copy_function=os.link, dirs_exist_ok=True)
        for directory in ["/proc", "/etc", "/sys/fs/cgroup", *(target for _, target, _ in mounts)]:
            (root / directory[1:]).mkdir(parents=True, exist_ok=True)
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{interface.address} {' '.join(own_names(interface.hostname))}\n")
        (root / "etc/resolv.conf").write_text(f"nameserver {GATEWAY}\n" + (f"search {' '.join(search)}\noptions ndots:5\n" if search else ""))
        # The node reads its memory limit from this file, but nothing enforces the limit.
        (root / "sys/fs/cgroup/memory.max").write_text(f"{memory or 'max'}\n")
        hostname = own_names(interface.hostname)[-1]
        self.spec = dict(root=str(root), hostname=hostname, env={**image.env, "HOSTNAME": hostname, "HOME": "/", **env}, user=user, groups=groups,
                         read_only=read_only, mounts=[(str(source), target, flag) for source, target, flag in mounts])

    def command(self, argv, env=None):
        return ["nsenter", f"--net={self.interface.namespace}", "unshare", "--uts", "--mount", "--pid", "--fork",
                sys.executable, "-IS", str(INIT), json.dumps({**self.spec, "argv": list(argv), "env": self.spec["env"] | (env or {})})]

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command(self.argv), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def execute(self, *argv, env=None):
        """Runs another command with the container's network, files, user and variables."""
        result = attempt(*self.command(argv, env))
        result.args = argv
        return result

    def exit_code(self):
        return self.process.poll()

    def pid(self):
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        with contextlib.suppress(FileNotFoundError, ValueError):
            return int(children.read_text())

    def stop(self, grace_seconds, first=signal.SIGTERM):
        """Sends `first`, then SIGKILL after the grace period, and returns the exit code."""
        for number, seconds in (first, grace_seconds), (signal.SIGKILL, 30):
            until("the container's process", lambda: self.exit_code() is not None or self.pid())
            with contextlib.suppress(ProcessLookupError):
                if self.exit_code() is None and (pid := self.pid()):
                    os.kill(pid, number)
            with contextlib.suppress(subprocess.TimeoutExpired):
                return self.process.wait(seconds)

    def assert_confined(self):
        status = pathlib.Path(f"/proc/{self.pid()}/status").read_text()
        assert not re.search(r"^[UG]id:\s+0\b", status, re.M), "the node runs as root"
        assert os.statvfs(f"/proc/{self.pid()}/root").f_flag & os.ST_RDONLY, "the root file system is writable"


def own_names(hostname):
    """Returns a host's full name, followed by its first label if that differs."""
    return list(dict.fromkeys([hostname, hostname.split(".")[0]]))
