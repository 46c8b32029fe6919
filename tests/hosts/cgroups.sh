# shellcheck shell=bash
# The cgroups of the site and its hosts. Version 1 has a hierarchy for each controller, and version 2 one for all.
MEMORY_LIMIT=6G

is_cgroup_v1() { grep -q '^[0-9]*:memory:' /proc/self/cgroup; }

# Prints the cgroups below which the site gets its own. Version 2 allows no controllers below a cgroup that has
# processes, so the caller's cgroup cannot be the parent there.
parent_cgroups() {
    local name path
    if is_cgroup_v1; then
        while IFS=: read -r _ name path; do
            [ -z "$name" ] || echo "/sys/fs/cgroup/${name#name=}${path%/}"
        done </proc/self/cgroup
        return
    fi
    path=${CGROUP_PARENT:-/sys/fs/cgroup}
    for name in cpu cpuset memory pids; do
        grep -qw "$name" "$path/cgroup.subtree_control" || fail "set CGROUP_PARENT to a cgroup that delegates $name"
    done
    echo "$path"
}

# Prints the cgroups of a host, as the site sees them.
host_cgroups() {
    local top tops=(/sys/fs/cgroup)
    if is_cgroup_v1; then tops=(/sys/fs/cgroup/*); fi
    for top in "${tops[@]}"; do echo "$top/host$1"; done
}

make_cgroups() {
    local group file
    for group; do
        mkdir "$group"
        for file in cpuset.cpus cpuset.mems; do
            if is_cgroup_v1 && [ -f "$group/$file" ]; then cat "$group/../$file" >"$group/$file"; fi
        done
        for file in memory.limit_in_bytes memory.max; do
            [ ! -f "$group/$file" ] || echo "$MEMORY_LIMIT" >"$group/$file"
        done
    done
}

enter_cgroups() {
    local group
    for group; do
        [ ! -d "$group/init" ] || group+=/init
        echo "$BASHPID" >"$group/cgroup.procs"
    done
}

# Under version 2, moves a cgroup's processes into its child `init`, so that its other children can have controllers.
# This fails if a process was started meanwhile, and can be repeated.
delegate_cgroup() {
    local pid pids
    if is_cgroup_v1; then return; fi
    mkdir -p "$1/init"
    mapfile -t pids <"$1/cgroup.procs"
    for pid in "${pids[@]}"; do echo "$pid" >"$1/init/cgroup.procs"; done
    sed -E 's/[a-z_]+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"
}

mount_cgroups() {
    local name
    is_cgroup_v1 || { mount -t cgroup2 cgroup2 /sys/fs/cgroup; return; }
    mount -t tmpfs tmpfs /sys/fs/cgroup
    while IFS=: read -r _ name _; do
        [ -z "$name" ] || mount --mkdir -t cgroup -o "$name" cgroup "/sys/fs/cgroup/${name#name=}"
    done </proc/self/cgroup
}
