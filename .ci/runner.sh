# shellcheck shell=bash
# Runs the parts of a long check, for .ci/release, .ci/search and bench/measure. It goes on after a failure, keeps a log
# and a result for each part, and ends with one table.
#
# The script that includes this file sets three variables and defines one function:
#
#     described       a line for each part: its name, spaces, and what it checks
#     only_by_name    the parts that run only if they are named
#     records         the directory of the logs and results
#     part NAME       runs one part, in a subshell that ends at the first failing command
#
# shellcheck disable=SC2154 # those variables
# shellcheck source=.ci/steps
. .ci/steps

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
}

is_any_selected() {
    local name
    for name in "$@"; do
        if is_among "$name" "${selected[@]}"; then return 0; fi
    done
    return 1
}

# Runs the selected parts, prints the table, and fails unless all of them have passed.
run_parts() {
    local name status=0 number=0
    mkdir -p "$records"
    # If the run is interrupted, an old result must not pass for a new one.
    for name in "${selected[@]}"; do rm -f "$records/$name".{result,log}; done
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
    local began=$SECONDS result=failed tested=${tested:-$(git describe --always --dirty=+ 2>/dev/null || echo unknown)}
    echo "stopped - $tested" >"$records/$1.result"
    set +e
    (
        set -e
        without_skips part "$1"
    ) 2>&1 | tee "$records/$1.log"
    [ "${PIPESTATUS[*]}" != "0 0" ] || result=passed
    set -e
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

# The last commit of the program's own sources. A program that names it needs no new link after a commit to pages or tests.
commit_of_sources() {
    git log -1 --format=%h --abbrev=12 -- Cargo.* .cargo build.rs protocol src tools bench/{src,generator,build.rs,Cargo.toml}
}

# Sets RAFTKV to a copy of the release build, unless it names a program already, and `tested` to that program's commit.
# The copy stays the same while the checkout is edited or built.
provide_program() {
    if [ -z "${RAFTKV:-}" ]; then
        RAFTKV_COMMIT=$(commit_of_sources) step build cargo build --release --locked
        RAFTKV=$records/raftkv
        install -D "${CARGO_TARGET_DIR:-target}/release/raftkv" "$RAFTKV"
    fi
    [[ -f $RAFTKV && -x $RAFTKV ]] || { echo "RAFTKV names $RAFTKV, which is no program" >&2 && exit 2; }
    RAFTKV=$(realpath "$RAFTKV")
    tested=$("$RAFTKV" --version | sed -n 's/^commit: //p')
}

# Runs the given ignored system tests against that program.
test_program() { TEST_PROGRAM=$RAFTKV selected_tests --workspace --test system -- --ignored "$@"; }
