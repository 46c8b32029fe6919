"""Process 1 of a container: mounts its file systems, drops all privileges and executes its command. container.py starts it in new namespaces."""
import ctypes, json, os, signal, socket, sys

READ_ONLY, REMOUNT, BIND = 1, 32, 4096
PR_CAPBSET_DROP, PR_SET_NO_NEW_PRIVS = 24, 38
libc = ctypes.CDLL(None, use_errno=True)
spec = json.loads(sys.argv[1])
root = spec["root"]


def mount(source, target, flags, kind=None):
    if libc.mount(source.encode(), (root + target).encode(), kind, flags, None):
        raise OSError(ctypes.get_errno(), f"cannot mount {source} on {target}")


socket.sethostname(spec["hostname"])
for source, target, read_only in [(root, "", spec["read_only"]), *spec["mounts"]]:
    mount(source, target, BIND)
    mount(source, target, BIND | REMOUNT | (READ_ONLY if read_only else 0))
mount("proc", "/proc", 0, b"proc")
os.chroot(root)
os.chdir("/")
for capability in range(64):
    libc.prctl(PR_CAPBSET_DROP, capability, 0, 0, 0)
libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
os.setgroups(spec["groups"])
os.setgid(spec["groups"][0])
os.setuid(spec["user"])
for ignored_by_python in signal.SIGPIPE, signal.SIGXFSZ:
    signal.signal(ignored_by_python, signal.SIG_DFL)
os.execve(spec["argv"][0], spec["argv"], spec["env"])
