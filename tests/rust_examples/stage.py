"""One scenario's directory, cluster and running examples."""

import contextlib
import json
import os
import subprocess
import time

DEADLINE_S = 90


def until(what, holds):
    """Waits until `holds` returns something true, and returns that."""
    deadline = time.monotonic() + DEADLINE_S
    while not (result := holds()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)
    return result


class Example:
    """A running example. Its standard output and error go to one file."""

    def __init__(self, program, path, environment):
        self.path = path
        with open(path, "w") as output:
            self.process = subprocess.Popen([program], cwd=path.parent, env=environment, stdout=output, stderr=output)

    def output(self):
        return self.path.read_text()

    def count(self, words):
        return self.output().count(words)

    def prints(self, words, times=1):
        def has_printed():
            has_exited = self.process.poll() is not None
            is_there = self.count(words) >= times
            assert is_there or not has_exited, f"it has exited without printing {words!r}"
            return is_there

        until(f"it prints {words!r}", has_printed)

    def goes_on_for(self, seconds):
        """Checks that the example does not exit during a fault of this length."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            raise AssertionError(f"it has exited with {self.process.wait(seconds)}")

    def exits(self, code=0):
        """Waits for the exit with this code, and returns the output."""
        assert self.process.wait(DEADLINE_S) == code
        return self.output()

    def kill(self):
        self.process.kill()
        self.process.wait()


class Stage:
    def __init__(self, directory, project, name):
        self.directory = directory
        self.project = project
        self.name = name
        self.environment = dict(os.environ)
        self.examples = []
        self.endpoints = []

    def raftkv(self, *arguments):
        command = ["raftkv", "--timeout=60s", *map(str, arguments)]
        done = subprocess.run(command, cwd=self.directory, env=self.environment, capture_output=True, text=True)
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return done.stdout.strip()

    def start_cluster(self, nodes, *flags):
        started = json.loads(self.raftkv("dev", "start", "--nodes", nodes, "--base-port", 0, "-o", "json", *flags))
        self.endpoints = started["endpoints"]
        self.environment["RAFTKV_ENDPOINTS"] = ",".join(self.endpoints)
        return started

    def keys(self, prefix):
        return self.raftkv("scan", prefix, "--keys-only").split()

    def start(self, **variables):
        path = self.directory / f"output-{len(self.examples)}"
        self.examples.append(Example(self.project / "target/debug" / self.name, path, self.environment | variables))
        return self.examples[-1]

    def outputs(self):
        return "".join(f"--- {example.path.name}\n{example.output()}" for example in self.examples)

    def clear(self):
        for example in self.examples:
            example.kill()
        if (self.directory / "raftkv-dev").exists():
            self.raftkv("dev", "stop")
