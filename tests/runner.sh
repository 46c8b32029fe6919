#!/usr/bin/env bash
# Tests .ci/runner.sh with three parts that take no time.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cat >"$work/checks" <<'END'
set -euo pipefail
. .ci/runner.sh
described=$'flaky  fails until it is fixed\nskips  skips a check\nsound  passes\nhuge   runs only by name'
only_by_name=(huge)
of_sources=()
records=$WORK/records
part() {
    echo "$1" >>"$WORK/ran"
    case $1 in
    flaky) test -e "$WORK/fixed" || skipped another "a failure counts more"; test -e "$WORK/fixed"; echo "went on" ;;
    skips) test -e "$WORK/fixed" || skipped something "it is missing" ;;
    esac
}
select_parts "$@"
run_parts
END

# expect STATUS PARTS RESULTS ARGUMENT...: the run must exit with STATUS, run PARTS, and end with a table of RESULTS.
expect() {
    local status=0 found
    : >"$work/ran"
    WORK=$work bash "$work/checks" "${@:4}" >"$work/output" 2>&1 || status=$?
    found="$status | $(paste -sd' ' "$work/ran") | $(awk '/^part +result/ { rows = 4; next } rows-- > 0 { print $2 }' "$work/output" | paste -sd' ')"
    [ "$found" = "$1 | $2 | $3" ] || { cat "$work/output"; echo "expected \`$1 | $2 | $3\`, but found \`$found\`"; exit 1; }
}

expect 0 "" "not not not not" --table
expect 1 "flaky skips sound" "FAILED SKIPPED passed not"
if grep "went on" "$work/records/flaky.log"; then exit 1; fi
grep -q "NOT ALLOWED: SKIPPED something" "$work/records/skips.log"
expect 0 "huge" "FAILED SKIPPED passed passed" huge
touch "$work/fixed"
expect 0 "flaky skips" "passed passed passed passed" --resume
expect 0 "" "passed passed passed passed" --resume
expect 2 "" "" misspelt
echo "the runner goes on after a failure, and resumes"
