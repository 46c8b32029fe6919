//! The memory available to this process: the machine's total, or a lower limit set by a control group (a container or a
//! systemd unit) or by `ulimit -d`.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};

/// The allowance for thread stacks within RLIMIT_DATA.
const STACK_BYTES: u64 = 24 << 20;

/// Measures how much of [`memory_limit`] the process uses.
#[derive(Debug)]
#[allow(clippy::disallowed_types, reason = "a file of /proc, which the simulated disk does not have")]
pub struct MemoryMeter {
    statm: fs::File,
    /// The limit is RLIMIT_DATA, which counts what is mapped instead of what is resident.
    counts_mappings: bool,
    /// The size of the system's pages, in which `statm` counts.
    page_bytes: u64,
}

impl MemoryMeter {
    /// Returns `None` without `/proc`.
    #[allow(clippy::disallowed_types, reason = "see the type")]
    pub fn open(page_bytes: u64) -> Option<MemoryMeter> {
        let counts_mappings = data_limit(Path::new("/")).is_some_and(|limit| Some(limit) == memory_limit());
        Some(MemoryMeter { statm: fs::File::open("/proc/self/statm").ok()?, counts_mappings, page_bytes })
    }

    /// Whether memory counts as used for as long as it is mapped, even if its pages were returned to the system.
    pub fn counts_mappings(&self) -> bool {
        self.counts_mappings
    }

    /// The anonymous memory in bytes. Pages of files are left out, because the system can drop them.
    pub fn used(&self) -> Option<u64> {
        let mut text = [0; 160];
        let length = self.statm.read_at(&mut text, 0).ok()?;
        let mut pages = str::from_utf8(&text[..length]).ok()?.split_whitespace().map(|pages| pages.parse::<u64>().ok());
        let (resident, of_files, mapped) = (pages.nth(1)??, pages.next()??, pages.nth(2)??);
        let page = self.page_bytes;
        let anonymous = resident.saturating_sub(of_files) * page;
        Some(if self.counts_mappings { anonymous.max((mapped * page).saturating_sub(STACK_BYTES)) } else { anonymous })
    }
}

/// Returns the memory limit in bytes, or `None` if the system reports none.
pub fn memory_limit() -> Option<u64> {
    available_below(Path::new("/"))
}

/// Like [`memory_limit`], but reads `proc` and `sys` under `root`.
fn available_below(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let bounds = groups.lines().flat_map(|line| bounds_of(root, line));
    bounds.chain(machine(root)).chain(data_limit(root)).min()
}

/// Returns RLIMIT_DATA minus an allowance for thread stacks, which count against it even when untouched.
fn data_limit(root: &Path) -> Option<u64> {
    let soft = number_after("Max data size", &root.join("proc/self/limits"))?;
    Some(soft.saturating_sub(STACK_BYTES))
}

fn machine(root: &Path) -> Option<u64> {
    let kib = number_after("MemTotal:", &root.join("proc/meminfo"))?;
    kib.checked_mul(1024)
}

/// Returns the memory limits of the group in one line of `/proc/self/cgroup`, and of all its ancestors. Inside a
/// container, the container's own group is mounted as the root, regardless of the path in the line.
fn bounds_of(root: &Path, line: &str) -> Vec<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { return Vec::new() };
    let (mount, sources) = match controllers {
        "" => ("sys/fs/cgroup", [("memory.max", ""), ("memory.high", "")]),
        // Version 1 also states the limit of the ancestors that a container cannot see.
        _ if controllers.split(',').any(|controller| controller == "memory") => {
            ("sys/fs/cgroup/memory", [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")])
        }
        _ => return Vec::new(),
    };
    let names = Path::new(group).components().filter(|part| matches!(part, Component::Normal(_)));
    let group: PathBuf = names.collect();
    let directories = group.ancestors().map(|directory| root.join(mount).join(directory));
    let read = |directory: PathBuf| sources.map(|(file, label)| number_after(label, &directory.join(file)));
    directories.flat_map(read).flatten().collect()
}

/// Returns the number in the first line that begins with `label`. A word such as "max" or "unlimited" gives `None`.
fn number_after(label: &str, file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the tests write the files of a cgroup")]
mod tests {
    use super::*;

    /// Returns the memory limit of a system that has these files.
    fn system(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("below the root")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        available_below(root.path())
    }

    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:       16384 kB\nMemFree:  1 kB\n");

    #[test]
    fn total_memory_applies_without_other_limits() {
        assert_eq!(system(&[]), None);
        assert_eq!(system(&[MACHINE]), Some(16 << 20));
        let unbounded = [MACHINE, ("proc/self/cgroup", "0::/a\n"), ("sys/fs/cgroup/a/memory.max", "max\n")];
        assert_eq!(system(&unbounded), Some(16 << 20));
    }

    #[test]
    fn the_lowest_limit_of_all_ancestor_cgroups_applies() {
        let version_2 = [
            MACHINE,
            ("proc/self/cgroup", "0::/system.slice/raftkv.service\n"),
            ("sys/fs/cgroup/system.slice/raftkv.service/memory.max", "4194304\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "2097152\n"),
            ("sys/fs/cgroup/system.slice/memory.high", "3145728\n"),
        ];
        assert_eq!(system(&version_2), Some(2 << 20));
        let version_1 = [
            MACHINE,
            ("proc/self/cgroup", "5:cpu,cpuacct:/x\n4:memory:/docker/1f\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1048576\n"), // as seen inside a container
        ];
        assert_eq!(system(&version_1), Some(1 << 20));
        let of_hidden_parent = ("sys/fs/cgroup/memory/memory.stat", "cache 5\nhierarchical_memory_limit 524288\n");
        assert_eq!(system(&[&version_1[..], &[of_hidden_parent]].concat()), Some(1 << 19));
        let limits = |soft| format!("Max file size  1  1  bytes\nMax data size   {soft}   unlimited   bytes\n");
        assert_eq!(system(&[MACHINE, ("proc/self/limits", &limits("33554432"))]), Some(8 << 20));
        assert_eq!(system(&[MACHINE, ("proc/self/limits", &limits("unlimited"))]), Some(16 << 20));
    }
}
