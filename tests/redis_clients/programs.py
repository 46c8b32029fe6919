"""Whole programs: the applications in frameworks/, redis-cli and redis-benchmark."""

import subprocess
import sys

from report import check, equal
from servers import TESTS, Cluster
from wire import HOST, PATIENCE, encode


def run(options):
    for role in ("leader", "follower") if options.full else ("follower",):
        with Cluster(options.raftkv) as cluster:
            node = cluster.leader() if role == "leader" else cluster.follower()
            url = f"redis://{cluster.address(node, 'plain')}"
            with check(f"Django, django-redis, Flask-Limiter, locks, WATCH; {role}"):
                output(sys.executable, TESTS / "frameworks/python.py", url)
            with check(f"Express sessions and rate limiters, redlock; {role}"):
                output("node", TESTS / "frameworks/node.js", url)
            with check(f"redis-cli; {role}"):
                check_cli(cluster.port(node), cluster.port(node, "cluster"))
            with check(f"redis-benchmark; {role}"):
                check_benchmark(cluster.port(node))


def check_cli(port, cluster_port):
    equal(cli(port, "-n", 3, "SET", "greeting", "hello"), "OK")
    equal(cli(port, "-3", "-n", 3, "GET", "greeting"), "hello")
    equal(cli(port, "EXISTS", "greeting"), "0")
    equal(cli(cluster_port, "-c", "INCR", "redirected"), "1")
    keys = [f"piped{n:04}" for n in range(2000)]
    piped = cli(port, "-n", 3, "--pipe", stdin=encode(("SET", key, 1) for key in keys))
    equal(piped.splitlines()[-1], "errors: 0, replies: 2000")
    equal(sorted(cli(port, "-n", 3, "--scan", "--pattern", "piped*").split()), keys)
    biggest = cli(port, "-n", 3, "--bigkeys")
    assert "2001 strings with 2005 bytes" in biggest, biggest


def check_benchmark(port):
    printed = output("redis-benchmark", "-h", HOST, "-p", port, "-t", "ping,set,get,incr,mset", "-n", 1000, "--csv")
    assert "WARNING" not in printed, printed
    equal(cli(port, "GET", "counter:__rand_int__"), "1000")


def cli(port, *words, stdin=b""):
    return output("redis-cli", "-h", HOST, "-p", port, *words, stdin=stdin)


def output(*command, stdin=b""):
    done = subprocess.run(list(map(str, command)), input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=3 * PATIENCE)
    assert done.returncode == 0, done.stdout.decode()
    return done.stdout.decode().strip()
