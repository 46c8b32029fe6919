"""What each Rust example of the manual must do, also under the faults that its text names."""

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from stage import DEADLINE_S, until

RUST = "docs/clients/rust.md"
EXAMPLES = "tools/client/examples"
ROUND = "one round of the leader's work"

# Each scenario, with its example's page or file, and some words that only this example has there.
SCENARIOS: dict[Callable, tuple[str, str]] = {}


def example(page, words):
    def register(scenario):
        SCENARIOS[scenario] = (page, words)
        return scenario

    return register


def example_file(name):
    return example(f"{EXAMPLES}/{name}", "")


def start_with_certificates(stage):
    """Starts a cluster with TLS, in which app1 has a certificate and admin has a password."""
    ca = stage.directory / stage.start_cluster(1, "--tls")["tls_ca"]
    stage.environment["RAFTKV_TLS_CA"] = str(ca)
    shutil.copytree(ca.parent, stage.directory / "pki")
    stage.raftkv("user", "add", "app1", "--no-password")
    stage.raftkv("user", "grant", "app1", "read,write", "app")
    stage.raftkv("certificate", "new", "app1", "--dir", "pki")
    (stage.directory / "password").write_text("correct horse\n")
    stage.raftkv("user", "add", "admin", "--new-password-file", "password")
    stage.raftkv("user", "grant", "admin", "read,write,admin", "")
    stage.raftkv("user", "revoke", "default", "read,write", "")


@example(RUST, "app/banner")
def first_program(stage):
    printed = (Path(__file__).parents[2] / RUST).read_text().split("```text\n")[1].split("```")[0]
    start_with_certificates(stage)
    assert stage.start(RAFTKV_TLS_CERT="pki/app1.crt").exits() == printed
    assert "lacks a permission" in stage.start().exits(1)
    assert "give the client the cluster's CA certificate" in stage.start(RAFTKV_TLS_CA="").exits(1)
    assert "omit `http://`" in stage.start(RAFTKV_ENDPOINTS=f"http://{stage.endpoints[0]}").exits(1)
    assert stage.start(RAFTKV_USER="admin", RAFTKV_PASSWORD_FILE="password").exits() == printed


@example("README.md", "visits")
def program_of_the_readme(stage):
    stage.start_cluster(1)
    assert [stage.start().exits() for _ in range(2)] == ["visit number 1\n", "visit number 2\n"]


@example_file("settings.rs")
def own_settings(stage):
    start_with_certificates(stage)
    stage.start(RAFTKV_TLS_CA="").exits()
    assert stage.raftkv("--tls-cert", "pki/app1.crt", "get", "app1/port") == "80"


@example_file("publish.rs")
def transaction_with_rivals(stage):
    stage.start_cluster(1)
    stage.raftkv("put", "draft", "news")
    rivals = [stage.start() for _ in range(8)]
    assert "".join(rival.exits() for rival in rivals) == "published news\n"
    assert stage.raftkv("scan", "") == "published\tnews"


@example_file("transfer.rs")
def transfers_with_rivals(stage):
    stage.start_cluster(1)
    stage.raftkv("put", "accounts/ann", '{"balance":100}')
    rivals = [stage.start() for _ in range(8)]
    assert sorted(rival.exits().split(";")[0] for rival in rivals) == ["declined"] * 5 + ["paid"] * 3
    assert stage.raftkv("scan", "") == 'accounts/ann\t{"balance":10}\naccounts/bob\t{"balance":90}'
    stage.raftkv("update", "accounts/ann", "ten")
    assert "the value of `accounts/ann`" in stage.start().exits(1)


@example_file("push.rs")
def one_job_is_pushed_through_an_outage(stage):
    stage.start_cluster(1)
    stage.raftkv("dev", "kill", 0)
    producer = stage.start()
    producer.goes_on_for(7)  # An ordinary call fails after five seconds.
    stage.raftkv("dev", "start")
    pushed = producer.exits().split()[-1]
    assert stage.raftkv("scan", "reports/jobs/") == f"{pushed}\tdaily"


@example_file("discovery.rs")
def discovery_outlasts_its_node(stage):
    stage.start_cluster(3)
    stage.raftkv("put", "web/a", '{"port": 80}')
    follower = stage.start()
    follower.prints("ports: [80]")
    stage.raftkv("dev", "kill", 0)
    stage.raftkv("update", "web/b", '{"port": 81}')
    follower.prints("ports: [80, 81]")


@example_file("health.rs")
def health_and_shutdown(stage):
    stage.start_cluster(1)
    reporter = stage.start()
    reporter.prints("ready")
    stage.raftkv("dev", "kill", 0)
    reporter.prints("unavailable: no node could be reached")
    ready = reporter.count("ready")
    stage.raftkv("dev", "start")
    reporter.prints("ready", ready + 1)
    assert stage.keys("reporter/")
    reporter.process.send_signal(signal.SIGINT)
    reporter.exits()
    assert not stage.keys("reporter/")


@example_file("watch.rs")
def lock_and_watch_outlast_the_leader(stage):
    leader = stage.start_cluster(3)["leader"]
    holder = stage.start(RAFTKV_ENDPOINTS=stage.endpoints[leader])
    holder.prints("holding the lock")
    stage.raftkv("update", "app/port", "80")
    holder.prints("app/port is 80")
    keys = stage.keys("deployer/")
    stage.raftkv("dev", "kill", leader)
    # This key takes longer to expire than the lock would.
    stage.raftkv("update", "app/clock", "running", "--ttl", "12s")
    holder.prints("app/clock is running")
    until("the TTL has passed", lambda: not stage.keys("app/clock"))
    assert stage.keys("deployer/") == keys
    stage.raftkv("remove", "app/port")
    assert "another process" not in holder.exits()
    assert not stage.keys("deployer/")


@example_file("fixture.rs")
def fixture(stage):
    command = ["cargo", "test", "--quiet", "--test", stage.name]
    done = subprocess.run(command, cwd=stage.project, capture_output=True, text=True)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
    # This wrapper holds the test in its middle, where the node runs.
    wrapper = stage.directory / "raftkv"
    hold = f'case "$*" in *restart*) touch "$TMPDIR/held"; exec sleep {DEADLINE_S};; esac'
    wrapper.write_text(f'#!/bin/sh\n{hold}\nexec "{shutil.which("raftkv")}" "$@"\n')
    wrapper.chmod(0o755)
    for number in [signal.SIGINT, signal.SIGKILL]:
        interrupt_test(stage, command, number)


def interrupt_test(stage, command, number):
    """Sends a signal to the process group of a test, as a terminal does, and waits until the test's node has ended."""
    temporary = stage.directory / number.name
    temporary.mkdir()
    variables = os.environ | {"TMPDIR": str(temporary), "PATH": f"{stage.directory}{os.pathsep}{os.environ['PATH']}"}
    command = ["env", "--default-signal=INT", *command]
    test = subprocess.Popen(command, cwd=stage.project, env=variables, stdout=subprocess.DEVNULL, process_group=0)
    until("the test is in its middle", (temporary / "held").exists)
    (cluster,) = (state.parent for state in temporary.rglob("cluster.json"))

    def runs():
        return subprocess.run(["pgrep", "-f", f"serve .*{cluster}/"], stdout=subprocess.DEVNULL).returncode == 0

    try:
        assert runs()
        os.killpg(test.pid, number)
        test.wait(DEADLINE_S)
        until("the node ends, and its data is removed", lambda: not runs() and not cluster.exists())
    finally:
        subprocess.run(["raftkv", "dev", "stop", "--dir", cluster], capture_output=True)


@example(RUST, 'b"greeting"')
def blocking_program(stage):
    stage.start_cluster(1)
    assert stage.start().exits() == "hello\n"


@example("tools/client/README.md", "greeting")
def program_of_the_crate(stage):
    blocking_program(stage)


@example_file("lock.rs")
def lock_is_broken(stage):
    stage.start_cluster(1)
    first = stage.start()
    first.prints("backing up")
    stage.raftkv("remove", *stage.keys("nightly/"))
    second = stage.start()
    assert "another process may have the lock now" in first.exits(1)
    assert int(second.exits().split()[-1]) > int(first.output().splitlines()[0].split()[-1])
    assert not stage.keys("nightly/")


def replace_leader(stage):
    """Removes a leader's key, and returns it and its successor once the successor has worked for three rounds."""
    first = stage.start()
    first.prints(ROUND)
    (key,) = stage.keys("scheduler/")
    second = stage.start()
    until("the second campaigns", lambda: len(stage.keys("scheduler/")) == 2)
    assert second.count(ROUND) == 0
    stage.raftkv("remove", key)
    second.prints(ROUND, 2)
    rounds = first.count(ROUND)
    second.prints(ROUND, 5)
    assert first.count(ROUND) == rounds, "the former leader works beside its successor"
    return first, second


@example_file("election.rs")
def election_loses_its_key_and_its_majority(stage):
    stage.start_cluster(3)
    first, second = replace_leader(stage)
    for node in [0, 1]:
        stage.raftkv("dev", "kill", node)
    second.prints("no longer the leader")
    rounds = first.count(ROUND) + second.count(ROUND)
    stage.raftkv("dev", "start")
    until("one leads again", lambda: first.count(ROUND) + second.count(ROUND) > rounds)


@example_file("blocking_election.rs")
def blocking_election_loses_its_key(stage):
    stage.start_cluster(1)
    replace_leader(stage)[0].exits()


@example_file("registry.rs")
def registry_outlasts_an_outage(stage):
    stage.start_cluster(1)
    instance = stage.start()
    instance.prints("registered")

    def created():
        rows = stage.raftkv("scan", "web/", "-o", "json").splitlines()
        return [json.loads(row)["create_revision"] for row in rows]

    [before] = created()
    stage.raftkv("dev", "kill", 0)
    instance.goes_on_for(15)  # This is the TTL.
    stage.raftkv("dev", "start")
    until("it registers again", lambda: any(revision > before for revision in created()))
    successor = stage.start()
    instance.kill()
    assert not successor.output(), "the key of the dead instance has yet to expire"
    successor.prints("registered")
    successor.process.send_signal(signal.SIGINT)
    successor.exits()
    assert not stage.keys("web/")


@example_file("configuration.rs")
def configuration_outlasts_a_restart(stage):
    stage.start_cluster(1)
    stage.raftkv("put", "app/port", "8080")
    follower = stage.start()
    follower.prints("using the port 8080\n")
    stage.raftkv("dev", "kill", 0)
    stage.raftkv("dev", "start")
    stage.raftkv("remove", "app/port")
    follower.prints("using the port 80\n")


@example_file("blocking_watch.rs")
def blocking_watch_outlasts_a_restart(stage):
    stage.start_cluster(1)
    follower = stage.start()
    follower.prints("all keys follow")
    stage.raftkv("dev", "kill", 0)
    follower.prints("trying again")
    stage.raftkv("dev", "start")
    stage.raftkv("put", "app/new", "2")
    follower.prints("app/new is 2")


@example_file("worker.rs")
def queue_has_a_failing_job_a_dead_worker_and_an_outage(stage):
    stage.start_cluster(1)
    for number, order in enumerate(["broken", "a.png", "b.png"]):
        stage.raftkv("put", f"images/jobs/{number}", order)
    first = stage.start()
    first.prints("working on broken", 2)
    assert [line.split()[-1] for line in first.output().splitlines()[:4]] == ["broken", "a.png", "b.png", "broken"]
    first.kill()
    second = stage.start()
    second.prints("working on broken")
    stage.raftkv("dev", "kill", 0)
    second.prints("starting over")
    stage.raftkv("dev", "start")
    stage.raftkv("put", "images/jobs/3", "c.png")
    until("only the failing job is left", lambda: stage.keys("images/jobs/") == ["images/jobs/0"])
    assert stage.keys("resized/") == ["resized/a.png", "resized/b.png", "resized/c.png"]


@example_file("orders.rs")
def an_order_is_shipped_once_among_rivals(stage):
    stage.start_cluster(1)
    stage.raftkv("put", "stock", "5")
    for rival in [stage.start() for _ in range(8)]:
        rival.exits()
    assert stage.raftkv("scan", "") == "orders/7\tshipped\nstock\t4"


@example_file("reserve.rs")
def seats_are_reserved_once_among_rivals(stage):
    stage.start_cluster(1)
    rivals = [stage.start() for _ in range(4)]
    expected = ["all seats are taken\n", *(f"reserved; {left} left\n" for left in range(3))]
    assert sorted(rival.exits() for rival in rivals) == expected
