"""Commands, deadlines and assertions that the other modules share."""
import contextlib, os, pathlib, subprocess, threading, time, traceback

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "packaging/helm/raftkv"
STATE = pathlib.Path(os.environ.get("STATE", ""))
PROGRAM = STATE / "raftkv"
background_failures = []


def attempt(*argv, stdin="", env=None, timeout=300):
    """Runs a command with additional variables, and returns its CompletedProcess."""
    return subprocess.run([str(a) for a in argv], input=stdin, env={**os.environ, **(env or {})}, capture_output=True, text=True, timeout=timeout)


def output(result):
    assert result.returncode == 0, f"{result.args} exited with {result.returncode}:\n{result.stdout[-3000:]}{result.stderr[-3000:]}"
    return result.stdout


def run(*argv, **options):
    return output(attempt(*argv, **options))


def refused(result, reason):
    text = result.stdout + result.stderr
    assert result.returncode != 0 and reason in text, f"{result.args} should fail with {reason!r}, but exited with {result.returncode}:\n{text[-1000:]}"


def same(got, wanted):
    assert got == wanted, f"got {str(got)[:1000]}, wanted {str(wanted)[:1000]}"


def assert_confined(pid):
    assert os.stat(f"/proc/{pid}").st_uid != 0, "the node runs as root"
    assert os.statvfs(f"/proc/{pid}/root").f_flag & os.ST_RDONLY, "the root file system is writable"


def until(what, probe, seconds=120, interval=0.25):
    """Polls until `probe` returns a true value. An AssertionError counts as false, and is reported at the deadline."""
    deadline = time.monotonic() + seconds
    while True:
        assert not background_failures, background_failures[0]
        reason = ""
        try:
            if value := probe():
                return value
        except AssertionError as error:
            reason = f": {error}"
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}{reason}"
        time.sleep(interval)


def background(function, *args):
    """Starts a thread. If it raises an exception, the next `until` or `check` fails."""
    def guarded():
        try:
            function(*args)
        except Exception:
            background_failures.append(traceback.format_exc())
    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


@contextlib.contextmanager
def check(name):
    began = time.monotonic()
    yield
    assert not background_failures, background_failures[0]
    print(f"ok: {name} ({time.monotonic() - began:.1f} s)", flush=True)
