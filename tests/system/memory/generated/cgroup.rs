//! A memory cgroup below the test's own, of version 1 or 2.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::Command;

pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Creates a group without swap. This needs root, or a delegated group.
    pub fn create(name: &str, bytes: u64) -> io::Result<Cgroup> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let path_after = |marker| own.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let (parent, limit, no_swap) = match path_after(":memory:") {
            Some(path) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes", "memory.swappiness"),
            None => {
                (format!("/sys/fs/cgroup{}", path_after("0::").unwrap_or_default()), "memory.max", "memory.swap.max")
            }
        };
        let path = PathBuf::from(parent).join(format!("raftkv-test-{}-{name}", std::process::id()));
        fs::create_dir(&path)?;
        let group = Cgroup(path);
        fs::write(group.0.join(limit), bytes.to_string())?;
        // A kernel without swap has no such file.
        let _ = fs::write(group.0.join(no_swap), "0");
        Ok(group)
    }

    /// Returns a command that runs `inner` in this group.
    pub fn command(&self, inner: &Command) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "echo $$ >\"$0\" && exec \"$@\""]).arg(self.0.join("cgroup.procs"));
        command.arg(inner.get_program()).args(inner.get_args());
        command
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
