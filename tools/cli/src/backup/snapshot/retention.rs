//! The dated files of `snapshot save --to DIR`, and the removal of the oldest ones.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use jiff::civil::DateTime;
use jiff::Timestamp;
use protocol::ClusterId;

/// The start of a backup's name, with its time in UTC. Names sort by time, and have no colons, which some file systems refuse.
const DATED: &str = "raftkv-%Y-%m-%dT%H-%M-%SZ";

/// The end of a backup's name. A cluster that was formed anew by mistake must not replace the backups of the lost one with empty ones.
fn suffix(cluster: ClusterId) -> String {
    format!("-{:016x}.snap", cluster.0)
}

/// Returns the path of a new backup in `dir`, which is created if necessary.
pub(super) fn dated_path(dir: &Path, cluster: ClusterId) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    Ok(dir.join(Timestamp::now().strftime(DATED).to_string() + &suffix(cluster)))
}

fn is_backup(name: &str, cluster: ClusterId) -> bool {
    let is_dated =
        |start: &str| DateTime::strptime(DATED, start).is_ok_and(|time| time.strftime(DATED).to_string() == start);
    name.strip_suffix(&suffix(cluster)).is_some_and(is_dated)
}

/// Removes the cluster's oldest backups beside `newest` until `keep` are left, and returns their paths. `newest` stays, even if the clock was set back.
/// Also removes what killed saves have left. No file with another name is touched.
pub(super) fn prune(newest: &Path, cluster: ClusterId, keep: usize) -> io::Result<Vec<PathBuf>> {
    let mut others = Vec::new();
    for entry in fs::read_dir(newest.parent().expect("it is in a directory"))? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))?;
        match name.strip_suffix(".partial") {
            _ if !path.is_file() || path == newest => {}
            Some(name) if is_backup(name, cluster) => super::target::remove_if_abandoned(&path),
            _ => others.extend(is_backup(&name, cluster).then_some(path)),
        }
    }
    others.sort();
    others.truncate(others.len().saturating_sub(keep - 1));
    others.iter().try_for_each(fs::remove_file)?;
    Ok(others)
}

#[cfg(test)]
mod tests {
    use super::super::target::Target;
    use super::*;

    #[test]
    fn only_the_oldest_backups_and_abandoned_parts_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let backup = |year: u32| format!("raftkv-{year}-01-02T03-04-05Z-0000000000000007.snap");
        let foreign = [
            "notes.txt".to_owned(),
            backup(2020) + ".gz",
            "raftkv-2020-1-2T3-4-5Z-0000000000000007.snap".to_owned(),
            backup(2020).replace("7.snap", "8.snap"),
            "raftkv-old.snap".to_owned(),
        ];
        let own = [2019, 2021, 2022, 2023].map(backup);
        for name in foreign.iter().chain(&own).chain([&(backup(2020) + ".partial")]) {
            fs::write(dir.path().join(name), "").expect("a file");
        }
        let _running = Target::open(&dir.path().join(backup(2024))).expect("a part");
        let removed = prune(&dir.path().join(backup(2019)), ClusterId(7), 2).expect("pruned");
        assert_eq!(removed, [2021, 2022].map(|year| dir.path().join(backup(year))));
        let mut kept = foreign.into_iter().chain([backup(2019), backup(2023), backup(2024) + ".partial"]);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 8);
        assert!(kept.all(|name| dir.path().join(name).exists()));
        let new = dated_path(&dir.path().join("new"), ClusterId(7)).expect("a path");
        assert!(is_backup(&new.file_name().expect("a name").to_string_lossy(), ClusterId(7)));
    }
}
