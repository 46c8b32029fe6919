# shellcheck shell=bash
# Runs the parts of a long check, for .ci/release, .ci/search and bench/measure. It goes on after a failure, keeps a log
# and a result for each part, and ends with one table.
#
# The script that includes this file sets four variables and defines one function:
#
#     described       a line for each part: its name, spaces, and what it checks
#     only_by_name    the parts that run only if they are named
#     of_sources      the parts that build what they test from the checkout; the others test the program RAFTKV
#     records         the directory of the logs and results; `--resume` accepts every pass that it finds there
#     part NAME       runs one part, in a subshell that ends at the first failing command
#
# shellcheck disable=SC2154 # those variables
# shellcheck source=.ci/steps
. .ci/steps

# shellcheck disable=SC2034 # the scripts name their records after it
version=$(sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)

is_among() { [[ " ${*:2} " == *" $1 "* ]]; }

part_names() { cut -d' ' -f1 <<<"$described"; }

has_passed() { grep -qs '^passed ' "$records/$1.result"; }

# select_parts ARGUMENT...: sets `selected` from the script's arguments, or answers them and exits.
select_parts() {
    local name names resumes=false
    mapfile -t names < <(part_names)
    case ${1:-} in
    -h | --help) sed -n '2,/^[^#]/s/^# \?//p' "$0" && printf '\n%s\n' "$described" && exit ;;
    --table) print_table && exit ;;
    --resume) resumes=true && shift ;;
    esac
    for name in "$@"; do
        is_among "$name" "${names[@]}" ||
            { printf 'there is no part "%s"; the parts are:\n%s\n' "$name" "$described" >&2 && exit 2; }
    done
    if [ $# = 0 ]; then
        for name in "${names[@]}"; do is_among "$name" "${only_by_name[@]}" || set -- "$@" "$name"; done
    fi
    selected=()
    for name in "$@"; do
        if ! "$resumes" || ! has_passed "$name"; then selected+=("$name"); fi
    done
    # If the build fails or the run is interrupted, an old result must not pass for a new one.
    mkdir -p "$records"
    for name in "${selected[@]}"; do rm -f "$records/$name".{result,log}; done
}

# Runs the selected parts, prints the table, and fails unless all of them have passed.
run_parts() {
    local name status=0 number=0
    trap 'print_table; exit 130' INT
    for name in "${selected[@]}"; do
        printf '\n=== %s (%d of %d)\n' "$name" $((++number)) "${#selected[@]}"
        run_part "$name"
        has_passed "$name" || status=1
    done
    print_table
    return "$status"
}

# Never call this in a condition: bash would then ignore the failures of the part's commands.
run_part() {
    local began=$SECONDS result=failed tested
    tested=$(git describe --always --abbrev=12 --exclude='*' --dirty=+ 2>/dev/null || echo unknown)
    is_among "$1" "${of_sources[@]}" || tested=${commit_of_program:-$tested}
    echo "stopped - $tested" >"$records/$1.result"
    set +e
    (
        set -e
        without_skips part "$1"
    ) 2>&1 | tee "$records/$1.log"
    [ "${PIPESTATUS[*]}" != "0 0" ] || result=passed
    set -e
    # `without_skips` prints this line only if the part's commands have succeeded.
    if [ "$result" = failed ] && grep -aq '^NOT ALLOWED: SKIPPED ' "$records/$1.log"; then result=SKIPPED; fi
    echo "$result $((SECONDS - began)) $tested" >"$records/$1.result"
}

print_table() {
    local name result seconds commit time format='%-16s %-8s %9s  %s\n'
    # shellcheck disable=SC2059 # the rows share one format
    printf "\n$format" part result time commit
    while read -r name; do
        result="not run" seconds=- commit=-
        [ ! -f "$records/$name.result" ] || read -r result seconds commit <"$records/$name.result"
        time=-
        [ "$seconds" = - ] || printf -v time '%d:%02d:%02d' $((seconds / 3600)) $((seconds / 60 % 60)) $((seconds % 60))
        # shellcheck disable=SC2059
        printf "$format" "$name" "${result/failed/FAILED}" "$time" "$commit"
    done < <(part_names)
    printf '\nThe logs are in %s/PART.log.\n' "$records"
}

# The last commit of the program's own sources, with `+` if they have been edited since. A program that names this commit
# needs no new link after a commit to pages or tests.
commit_of_sources() {
    local sources=(Cargo.* .cargo build.rs protocol src tools bench/{src,generator,Cargo.toml})
    echo "$(git log -1 --format=%h --abbrev=12 -- "${sources[@]}")$(git status --porcelain -- "${sources[@]}" | sed -n '1s/.*/+/p')"
}

# If a selected part tests the program, sets RAFTKV to a copy of the packaged build, unless it names a program already.
# The copy stays the same while the checkout is edited or built.
provide_program() {
    local name is_needed=false
    for name in "${selected[@]}"; do is_among "$name" "${of_sources[@]}" || is_needed=true; done
    "$is_needed" || return 0
    if [ -z "${RAFTKV:-}" ]; then
        RAFTKV_COMMIT=$(commit_of_sources) step build packaging/build
        RAFTKV=$records/raftkv
        install -D "${CARGO_TARGET_DIR:-target}/packaged/optimised/release/raftkv" "$RAFTKV"
    fi
    [[ -f $RAFTKV && -x $RAFTKV ]] || { echo "RAFTKV names $RAFTKV, which is no program" >&2 && exit 2; }
    RAFTKV=$(realpath "$RAFTKV")
    commit_of_program=$("$RAFTKV" --version | sed -n 's/^commit: //p')
}

# Runs the given ignored system tests against that program.
test_program() { TEST_PROGRAM=$RAFTKV selected_tests --workspace --test system -- --ignored "$@"; }
