# shellcheck shell=bash
# The beginning of each script in this folder.
set -euo pipefail
SELF=$(realpath "$0")

fail() { echo "$*" >&2; exit 2; }
usage() { fail "$(sed -n '2,/^# shellcheck/{/shellcheck/d;s/^# \?//p}' "$SELF")"; }

# await SECONDS COMMAND...
await() {
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "timed out: ${*:2}"
        sleep 0.3
    done
}

is_in_site() { [[ -e /run/raftkv-site || -e /run/raftkv-host ]]; }
# Anywhere else, a script would write to the machine's own /etc and /var.
require_host() { [ -e /run/raftkv-host ] || fail "run this through \`tests/hosts/site on N\`"; }
