"""Runs the commands of the manual in a container."""

import json
import re
import shlex
import subprocess

from support import PROGRAM, REPOSITORY, attempt, output, run, same

NOT_RUN = {
    "they start or prepare a node": "dev|serve|config (check|show|etcd)|snapshot restore|recover",
    "they start servers, or need programs that the images lack": "bench (?!put|update|get|mix)|flamegraph",
    "they would change the cluster for the next container": "member (?!list|check)|history (off|compact)",
    "it needs an editor, which the images lack": "edit",
    "it needs a write that was interrupted": "outcome",
    "they need an archiver's pod": "archive",
    "they need a cluster of etcd": "move",
    "they need a pair and a bucket, which `.ci/operating pair` has": "witness",
}
# These must succeed in this order. What follows `<` is the standard input.
LINES = """
put manual/a 1
update manual/a 2
get manual/a
scan manual/
ls manual/
ttl manual/a
export manual/
import < {"key":"manual/b","value":"1"}
increment manual/b
batch < {"op":"increment","key":"manual/b","by":2}
transaction < {"then":[{"op":"get","key":"manual/a"}]}
lock manual -- raftkv get manual/a
elect manual me -- raftkv get manual/a
config template
status
member list
member check --ids-below 3
role add manual
role grant manual read manual/
role list
user add manual --no-password
user password manual --new-password-file /dev/stdin < a-long-enough-password
user grant manual read manual/
user grant-role manual manual
user list
user whoami
user revoke-role manual manual
user revoke manual read manual/
user remove manual
role revoke manual manual/
role remove manual
certificate new-authority --dir pki
certificate new manual --dir pki
certificate revoke pki/manual.crt --dir pki
history status
history show manual/a
history log manual/
snapshot take
snapshot save manual.snap
snapshot inspect manual.snap
snapshot verify manual.snap
snapshot convert --to etcd manual.snap manual.db
top --once
usage
clients limit
verify
log level
explain put manual/c 1
explain update manual/c 2
explain get manual/c
explain remove manual/c
completion bash
man pages
"""


class Container:
    """`prefix` is the command that runs a program in the container, with its standard input."""

    def __init__(self, *prefix):
        self.prefix = [*prefix, "raftkv"]
        self.tried = []

    def attempt(self, line):
        command, _, stdin = line.partition(" < ")
        self.tried.append(command)
        return attempt(*self.prefix, *shlex.split(command), stdin=stdin)

    def run(self, line):
        return output(self.attempt(line)).strip()

    def first_line_of(self, command):
        self.tried.append(command)
        argv = ["timeout", "60", *self.prefix, *command.split()]
        with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout
            line = process.stdout.readline()
            process.terminate()
        return line

    def revision_of(self, line):
        return json.loads(self.run(f"{line} -o json"))["revision"]

    def check_undo(self, arguments):
        """Removes a key and brings it back. `{}` stands for the revision of the removal."""
        value = self.run("get manual/a")
        self.run(f"undo --yes {arguments.format(self.revision_of('remove manual/a'))}")
        same(self.run("get manual/a"), value)

    def check_streamed_backup(self, file):
        """The images have no `tar` for `kubectl cp`, so a backup travels through a pipe."""
        file.write_bytes(
            subprocess.check_output(
                [*self.prefix, "snapshot", "save", "-"], stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, timeout=60
            )
        )
        run(PROGRAM, "snapshot", "verify", file)

    def check_all_commands(self, work, bench_options=""):
        self.run("history on")
        self.attempt("remove --prefix manual/")
        for line in LINES.strip().splitlines():
            self.run(line)
        revision = self.revision_of("update manual/b 1")
        self.run(f"cas manual/b {revision} 2")
        self.run(f"history diff manual/ --from {revision}")
        assert "manual/b" in self.first_line_of(f"watch manual/ --from {revision}")
        for arguments in "{}", f"--prefix manual/ --to {revision}", "--prefix manual/ --from manual.snap":
            self.check_undo(arguments)
        self.check_streamed_backup(work / "streamed.snap")
        lease = self.run("lease open --ttl 60s")
        for line in f"lease keep {lease}", "lease list", f"lease close {lease}":
            self.run(line)
        for load in "put", "update", "get", "mix":
            self.run(f"bench {load} --duration 0.5 --warm-up 0 --repeats 1 --keys 10 {bench_options}")
        same(self.attempt("clients close user=nobody").returncode, 3)
        # The findings depend on the machine.
        assert json.loads(self.attempt("doctor -o json").stdout)
        self._check_none_is_left_out()

    def _check_none_is_left_out(self):
        page = (REPOSITORY / "docs/reference/commands.md").read_text()
        commands = re.findall(r"^\| `raftkv ([a-z]+(?: [a-z][a-z-]+)?)", page, re.M)
        assert len(commands) > 100, commands
        wanted = [command for command in commands if not re.match("|".join(NOT_RUN.values()), command)]
        same(
            [command for command in wanted if not any(f"{line} ".startswith(f"{command} ") for line in self.tried)], []
        )
