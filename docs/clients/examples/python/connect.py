"""Connects to the nodes in KV_URLS with TLS. A client of etcd3gw knows only one node, so `retry` chooses among them."""

import logging
import os
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TypeVar, TypeVarTuple
from urllib.parse import urlsplit

import requests
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import ConnectionFailedError, ConnectionTimeoutError

Arguments = TypeVarTuple("Arguments")
Result = TypeVar("Result")


def connect(url: str) -> Etcd3Client:
    node = urlsplit(url)
    if node.hostname is None or node.port is None:
        raise ValueError(f"KV_URLS has `{url}`, but needs URLs such as https://db0:7405")
    client = Etcd3Client(node.hostname, node.port, protocol="https", timeout=3,
                         ca_cert="ca.crt", cert_cert="app.crt", cert_key="app.key")
    client.session.trust_env = False  # REQUESTS_CA_BUNDLE would replace ca.crt
    # A watch has no timeout of its own.
    client.session.post = partial(client.session.post, timeout=(3, 10))  # type: ignore[method-assign]
    return client


clients = deque(connect(url) for url in os.environ["KV_URLS"].split(","))


def retry(action: Callable[[Etcd3Client, *Arguments], Result], *arguments: *Arguments) -> Result:
    """Calls the action with a client. If that client's node fails or hangs, moves to the next node and stays there."""
    while True:
        try:
            return action(clients[0], *arguments)
        except (ConnectionFailedError, ConnectionTimeoutError, requests.RequestException) as error:
            logging.warning("%s has failed: %r", clients[0].base_url, error)
            clients.rotate(-1)
            time.sleep(0.2)
