"""Runs the CronJob's pod, also while a node does not answer, and restores its backup into a new installation."""

import base64
import json
import os
import pathlib
import signal

from release import BACKUPS, Release
from support import PROGRAM, check, run, same, until


def test(work):
    release = Release("backup")
    client = release.client
    release.create_claim("backups")

    def backups():
        return sorted(release.directory_of("backups").glob("*.snap"))

    release.install("insecure=true", *BACKUPS, "backup.keep=2")
    release.await_healthy(3)

    with check("the job keeps the newest backups"):
        seen: list[pathlib.Path] = []
        for _ in range(3):
            client.write()
            release.back_up()
            (new,) = set(backups()) - set(seen)
            run(PROGRAM, "snapshot", "verify", new)
            seen.append(new)
        same(backups(), seen[1:])

    with check("a backup succeeds while the first endpoint hangs"):
        release.attempt("member", "lead", "2")
        client.write()
        pid = release.pods()[0].pid()
        os.kill(pid, signal.SIGSTOP)
        release.back_up()
        os.kill(pid, signal.SIGCONT)
        assert backups()[-1] not in seen, "there is no new backup"

    with check("a container uploads the backup, without a claim"):
        upload = {
            "image": "localhost/busybox:local",
            "command": ["/bin/sh", "-ec", "! touch /backups/a 2>/dev/null && base64 /backups/*.snap"],
        }
        before = backups()
        release.upgrade("backup.claimName=", options=["--set-json", f"backup.upload={json.dumps(upload)}"])
        (work / "uploaded.snap").write_bytes(base64.b64decode(release.back_up()))
        run(PROGRAM, "snapshot", "verify", work / "uploaded.snap")
        same(backups(), before)

    with check("a restore into empty volumes"):
        release.await_healthy(3)
        client.run("put", "later", "1")
        release.uninstall()
        release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=raftkv")
        same(release.claims(), ["backups"])
        release.install("insecure=true", "backup.claimName=backups", f"restore.file={backups()[-1].name}")
        release.await_healthy(3)
        client.assert_nothing_lost()
        same(client.attempt("get", "later").returncode, 3)

    with check("a pod does not restore over its data, and starts again once `restore.file` is unset"), client.writing():
        # The update begins with this pod. If another one were down, the update would take away the majority.
        old = release.pods()[2]
        release.kubectl("delete", "pod", "raftkv-2")
        until("the restore fails", lambda: release.pods().get(2, old) is not old and release.pods()[2].exit_codes)
        release.upgrade("restore.file=")
        release.await_healthy(3)
    release.uninstall()
