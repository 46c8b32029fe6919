#!/usr/bin/env python3
"""Rust's etcd-client, nginx and HAProxy in front of three members. No call may be lost, and no error changed.

    connections.py SERVER CLIENT PORT

SERVER is raftkv, or etcd for comparison. CLIENT is the program in rust/. All servers are on loopback, from PORT on.
"""

import base64
import http.client
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import grpc
from etcd_members import Members, call, wait_until

SERVER, CLIENT, PORT = os.path.abspath(sys.argv[1]), os.path.abspath(sys.argv[2]), int(sys.argv[3])
NGINX_HTTP, NGINX_GRPC, HAPROXY_GRPC, HAPROXY_TCP = (f"127.0.0.1:{PORT + offset}" for offset in range(10, 14))
PASSWORD = "a-long-enough-password"
# The members send pings more often than the TCP balancer ends connections that carry nothing.
PING_SECONDS, BALANCER_IDLE_SECONDS = 2, 6

NGINX = """
daemon off; master_process off; pid nginx.pid; error_log nginx.log;
events {{}}
http {{
    access_log off; client_max_body_size 0;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; scgi_temp_path temp; uwsgi_temp_path temp;
    upstream members {{ {servers} }}
    server {{ listen {http}; location / {{ proxy_pass http://members; proxy_set_header Host localhost; }} }}
    server {{ listen {grpc} http2; location / {{ grpc_pass grpc://members; }} }}
}}
"""

HAPROXY = """
global
    maxconn 200
defaults
    timeout connect 5s
listen grpc
    mode http
    bind {grpc} proto h2
    timeout client 60s
    timeout server 60s
    server member {member} proto h2
listen tcp
    mode tcp
    bind {tcp}
    timeout client {idle}s
    timeout server {idle}s
    server member {member}
"""


def listens(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(address.split(":")[1]))) == 0


@contextmanager
def proxy(address: str, *command: str | Path) -> Iterator[None]:
    with subprocess.Popen(command) as process:
        try:
            wait_until(f"{command[0]} listens", partial(listens, address), 30)
            yield
        finally:
            process.terminate()


def client(*arguments: object) -> None:
    done = subprocess.run([CLIENT, *map(str, arguments)], capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr


def require_logins(endpoint: str) -> None:
    for path, request in [
        ("user/add", {"name": "root", "password": PASSWORD}),
        ("role/add", {"name": "root"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("enable", {}),
    ]:
        assert call(endpoint, f"auth/{path}", request), path


def put_status(token: str, size: int) -> int:
    body = json.dumps({"key": "a2V5", "value": base64.b64encode(bytes(size)).decode()})
    with closing(http.client.HTTPConnection(NGINX_HTTP, timeout=60)) as connection:
        connection.request("POST", "/v3/kv/put", body, {"Authorization": token})
        return connection.getresponse().status


def refusals_behind_nginx(log: Path) -> None:
    token = call(NGINX_HTTP, "auth/authenticate", {"name": "root", "password": PASSWORD})["token"]
    for _ in range(5):
        statuses = [put_status("expired.1", size) for size in (10, 200_000, 1_400_000)]
        assert statuses == [401] * 3, statuses
        too_large = put_status(token, 4_000_000)
        assert too_large in (400, 429), too_large
        assert put_status(token, 10) == 200, "nginx has given up the members"
    assert "[error]" not in log.read_text(), log.read_text()


def invalid_token_with_grpcio(address: str) -> None:
    """gRPC's C core reports a reset instead of the status that came before it, which etcd-client does not."""
    with grpc.insecure_channel(address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        put = channel.unary_unary("/etcdserverpb.KV/Put")
        for size in [200_000, 1_400_000] * 5:
            # This is a PutRequest, whose value has a length of three bytes.
            request = b"\n\x01k\x12" + bytes([size & 127 | 128, size >> 7 & 127 | 128, size >> 14]) + bytes(size)
            code = put.future(request, metadata=[("token", "expired.1")], timeout=60).code()
            assert code == grpc.StatusCode.UNAUTHENTICATED, f"a put of {size} bytes gets {code}"


def passes(name: str, check: Callable[..., None], *arguments: object) -> bool:
    try:
        check(*arguments)
    except AssertionError as error:
        print(f"FAILED: {name}: {error}", flush=True)
        return False
    print(f"ok: {name}", flush=True)
    return True


def check_all(members: Members, work: Path) -> bool:
    # Looking a name up makes the connections of one client differ in speed, as a network does.
    endpoints = ",".join(members.endpoints).replace("127.0.0.1", "localhost")
    results = [
        passes("etcd-client after a pause", client, "pause", endpoints, 35, 1),
        passes("a quiet watch behind a TCP balancer", client, "watch", HAPROXY_TCP, 3 * BALANCER_IDLE_SECONDS),
    ]
    require_logins(members.endpoints[0])
    results += [
        passes("etcd-client with a login after a pause", client, "pause", endpoints, 8, 3, PASSWORD),
        passes("refusals behind nginx's proxy_pass", refusals_behind_nginx, work / "nginx.log"),
        passes("an invalid token without a proxy", client, "log-in-again", members.endpoints[0], PASSWORD),
        passes("an invalid token behind HAProxy", client, "log-in-again", HAPROXY_GRPC, PASSWORD),
        passes("an invalid token behind nginx's grpc_pass", client, "log-in-again", NGINX_GRPC, PASSWORD),
        passes("the same with grpcio behind HAProxy", invalid_token_with_grpcio, HAPROXY_GRPC),
        passes("the same with grpcio behind nginx", invalid_token_with_grpcio, NGINX_GRPC),
    ]
    return all(results)


def main() -> None:
    flags = [f"--grpc-keepalive-interval={PING_SECONDS}s", "--bcrypt-cost=4"]
    with tempfile.TemporaryDirectory() as name, Members(SERVER, Path(name), PORT, *flags) as members:
        work = Path(name)
        members.start_raftkv()
        members.wait_until_serving()
        # Like etcd, a member may accept an old token until it has applied the new password. So the proxies use one.
        member = members.endpoints[0]
        # nginx marks a server as down only if its group has several.
        servers = f"server {member}; server {member};"
        (work / "nginx.conf").write_text(NGINX.format(servers=servers, http=NGINX_HTTP, grpc=NGINX_GRPC))
        haproxy = HAPROXY.format(member=member, grpc=HAPROXY_GRPC, tcp=HAPROXY_TCP, idle=BALANCER_IDLE_SECONDS)
        (work / "haproxy.cfg").write_text(haproxy)
        with (
            proxy(NGINX_GRPC, "nginx", "-p", work, "-c", "nginx.conf"),
            proxy(HAPROXY_TCP, "haproxy", "-db", "-f", work / "haproxy.cfg"),
        ):
            has_passed = check_all(members, work)
    sys.exit(0 if has_passed else 1)


main()
