"""A pytest plugin that points the tests of etcd3 at the server in ETCDCTL_ENDPOINTS, and expects those in failing.txt to fail."""
import functools
import os
import pathlib
import urllib.parse

import etcd3
import pytest

# Some tests ignore the suite's own setting, and would connect to localhost:2379.
server = urllib.parse.urlparse(os.environ["ETCDCTL_ENDPOINTS"])
etcd3.client = functools.partial(etcd3.client, host=server.hostname, port=server.port)


def pytest_collection_modifyitems(items):
    failing = pathlib.Path(__file__).with_name("failing.txt").read_text().splitlines()
    for item in items:
        if item.nodeid.split("::", 1)[1] in failing:
            item.add_marker(pytest.mark.xfail(reason="listed in failing.txt", strict=True))
        if item.name in ("test_get_key_serializable", "test_get_prefix_serializable"):
            item.add_marker(pytest.mark.skip(reason="stops whichever processes have `--name pifpaf` in their command line"))
