"""Gives each test an empty node on free ports. Run `pytest`."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from etcd3gw.client import Etcd3Client


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Etcd3Client]:
    dev = ["raftkv", "dev", "--dir", str(tmp_path)]
    try:
        started = subprocess.check_output([*dev, "start", "--nodes", "1", "--etcd", "--base-port", "0", "-o", "json"])
        yield Etcd3Client("127.0.0.1", json.loads(started)["ports"][0]["etcd"], timeout=10)
    finally:
        subprocess.run([*dev, "wipe"])


def test_a_key_is_created_once(client: Etcd3Client) -> None:
    assert client.create("owner", "ann")
    assert not client.create("owner", "bob")
