//! The description of the machine, and the summary of its [`limits`].

pub(crate) mod limits;

use std::io;
use std::path::Path;

use generator::machine::cores;

/// Describes the kernel, the CPU, the core count and the file system of `dir`.
pub(crate) fn description(dir: &Path) -> String {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let file_system = file_system(dir).unwrap_or_else(|_| "unknown".into());
    format!("Linux {}, {} cores ({}), {file_system}", kernel.trim(), cores(), processor())
}

/// Like [`description`] for the working directory, with the summary of the machine's limits on a second line.
pub(crate) fn description_with_limits() -> String {
    let description = description(Path::new("."));
    limits::summary().map_or(description.clone(), |summary| format!("{description}\n{summary}"))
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
