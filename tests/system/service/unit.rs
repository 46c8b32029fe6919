//! Parses a systemd unit file and builds its system call filter, expanding sets with `systemd-analyze syscall-filter`.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use syscalls::Sysno;

/// The `Key=value` lines of a unit file.
pub struct Unit(Vec<(String, String)>);

/// The allowed system calls, and the kernel's action for all others.
#[derive(Clone)]
pub struct Filter {
    allowed: BTreeSet<i32>,
    otherwise: u32,
}

impl Unit {
    pub fn read(path: &Path) -> Unit {
        let text = fs::read_to_string(path).expect("the unit file");
        let lines = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('='));
        Unit(lines.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
    }

    /// Returns all values of a key that may be repeated.
    pub fn values<'u>(&'u self, key: &'u str) -> impl Iterator<Item = &'u str> {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    pub fn value<'u>(&'u self, key: &'u str) -> &'u str {
        self.values(key).last().unwrap_or_else(|| panic!("the unit has no line {key}="))
    }

    pub fn filter(&self) -> Filter {
        assert_eq!(self.value("SystemCallErrorNumber"), "EPERM");
        Filter::new(&self.values("SystemCallFilter").collect::<Vec<_>>(), Some(libc::EPERM))
    }
}

impl Filter {
    /// Builds a filter from `SystemCallFilter=` lines: a plain line allows calls, and a line with `~` removes them. Without an error
    /// number, a refused call kills the process, which is systemd's default.
    pub fn new(lines: &[&str], error: Option<i32>) -> Filter {
        let mut allowed = calls("@default");
        for line in lines {
            let (names, allows) = line.strip_prefix('~').map_or((*line, true), |names| (names, false));
            for name in names.split_whitespace() {
                let calls = calls(name);
                if allows {
                    allowed.extend(calls);
                } else {
                    allowed.retain(|call| !calls.contains(call));
                }
            }
        }
        let refuse = |error: i32| libc::SECCOMP_RET_ERRNO | error.unsigned_abs();
        Filter { allowed, otherwise: error.map_or(libc::SECCOMP_RET_KILL_PROCESS, refuse) }
    }

    pub fn allows(&self, call: Sysno) -> bool {
        self.allowed.contains(&call.id())
    }

    /// Compiles the filter to a BPF program that compares the call's number with each allowed number.
    pub fn program(&self) -> Vec<libc::sock_filter> {
        let statement = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let answer = |action: u32| statement(libc::BPF_RET | libc::BPF_K, 0, action);
        let is_call = |call: &i32| statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, call.unsigned_abs());
        let allow = |call| [is_call(call), answer(libc::SECCOMP_RET_ALLOW)];
        let load_number = statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0);
        std::iter::once(load_number)
            .chain(self.allowed.iter().flat_map(allow))
            .chain([answer(self.otherwise)])
            .collect()
    }
}

/// Returns the number of a call, or the numbers of all calls in a set. Calls that this architecture lacks are omitted.
fn calls(name: &str) -> BTreeSet<i32> {
    if !name.starts_with('@') {
        return name.parse::<Sysno>().map(|call| call.id()).into_iter().collect();
    }
    let listed = Command::new("systemd-analyze").args(["syscall-filter", name]).output().expect("systemd-analyze runs");
    assert!(listed.status.success(), "{name}: {}", String::from_utf8_lossy(&listed.stderr));
    let text = String::from_utf8_lossy(&listed.stdout).into_owned();
    let members = text.lines().skip(1).map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    members.flat_map(calls).collect()
}
