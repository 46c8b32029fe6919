#!/bin/bash
# Runs the test suites of etcd3gw and etcd3 against an empty server on the loopback address.
# Usage: run.sh WORKDIR PORT [PYTEST-OPTION...]    The suites are installed in WORKDIR.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
port=$2
mkdir -p "$1"
cd "$1"
shift 2

if ! cmp --silent "$here/requirements.txt" requirements.txt; then
    python3 -m venv --clear venv
    rm -rf etcd3*
    # The tests of etcd3 are only in its sdist.
    venv/bin/pip download --quiet --no-deps --no-binary etcd3,etcd3gw --constraint "$here/requirements.txt" etcd3 etcd3gw
    venv/bin/pip install --quiet --no-binary etcd3,etcd3gw --find-links . --requirement "$here/requirements.txt"
    for sdist in etcd3*.tar.gz; do tar --extract --file "$sdist"; done
    cp "$here/requirements.txt" .
fi

export ETCDCTL_ENDPOINTS=http://127.0.0.1:$port TOOZ_TEST_HTTP_URL=http://127.0.0.1:$port TOOZ_TEST_ETCD_PORT=$port TEST_ETCD_VERSION=v3.6
export PYTHONPATH=$here PYTHONDONTWRITEBYTECODE=1 no_proxy=127.0.0.1,localhost
pytest=("$PWD/venv/bin/pytest" -p against_server -p no:cacheprovider --quiet --disable-warnings --timeout 120 "$@")
# etcd3 goes first, because its tests compact at revisions 2 and 3.
(cd etcd3-*/ && "${pytest[@]}" tests) || failed=1
# The tests of etcd3gw skip themselves if they cannot reach the server.
etcdctl endpoint health
(cd etcd3gw-*/ && "${pytest[@]}" etcd3gw/tests/test_etcd3gw.py) || failed=1
exit "${failed:-0}"
