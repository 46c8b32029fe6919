//! A description of the machine for reports.

use std::io;
use std::path::Path;

use crate::limits::summary;

/// Describes the kernel, the CPU, the core count and the file system of `dir`.
pub(crate) fn description(dir: &Path) -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let file_system = file_system(dir).unwrap_or_else(|_| "unknown".into());
    format!("Linux {}, {cores} cores ({}), {file_system}", kernel.trim(), processor())
}

/// Like [`description`], with the summary of the machine's limits on a second line.
pub(crate) fn description_with_limits(dir: &Path) -> String {
    match summary::summary(dir) {
        Some(summary) => format!("{}\n{summary}", description(dir)),
        None => description(dir),
    }
}

/// Formats a comparison's footer, wrapped at 80 columns: the stores, the number of rounds, the machine and its limits.
pub(crate) fn foot(versions: &[String], rounds: u32) -> String {
    let foot =
        format!("{}; medians of {rounds} rounds\n{}", versions.join("; "), description_with_limits(Path::new(".")));
    let mut lines: Vec<String> = Vec::new();
    for (place, clause) in foot.lines().flat_map(|line| line.split_inclusive([',', ';']).enumerate()) {
        match lines.last_mut() {
            Some(line) if place > 0 && line.len() + clause.len() <= 80 => line.push_str(clause),
            _ => lines.push(clause.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}

fn processor() -> String {
    let text = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'));
    line.map_or("unknown".to_owned(), |(_, name)| name.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn file_system(dir: &Path) -> io::Result<String> {
    Ok(match rustix::fs::statfs(dir)?.f_type as u64 {
        0xEF53 => "ext4".into(),
        0x5846_5342 => "XFS".into(),
        0x9123_683E => "Btrfs".into(),
        0x0102_1994 => "tmpfs".into(),
        0x794C_7630 => "overlayfs".into(),
        other => format!("file system {other:#x}"),
    })
}
