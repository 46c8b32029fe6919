//! The dated files of `snapshot save --to DIR`, and the removal of the oldest ones.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use jiff::civil::DateTime;
use jiff::Timestamp;

/// The name of a backup, with its time in UTC. Names sort by time, and have no colons, which some file systems refuse.
const NAME: &str = "raftkv-%Y-%m-%dT%H-%M-%SZ.snap";

/// Returns the path of a new backup in `dir`, which is created if necessary.
pub(super) fn dated_path(dir: &Path) -> io::Result<PathBuf> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    Ok(dir.join(Timestamp::now().strftime(NAME).to_string()))
}

fn is_backup(name: &str) -> bool {
    DateTime::strptime(NAME, name).is_ok_and(|time| time.strftime(NAME).to_string() == name)
}

/// Removes the oldest backups beside `newest` until `keep` are left, and returns their paths. `newest` stays, even if the clock was set back.
/// Also removes what killed saves have left. No file with another name is touched.
pub(super) fn prune(newest: &Path, keep: usize) -> io::Result<Vec<PathBuf>> {
    let mut others = Vec::new();
    for entry in fs::read_dir(newest.parent().expect("it is in a directory"))? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))?;
        match name.strip_suffix(".partial") {
            _ if !path.is_file() || path == newest => {}
            Some(name) if is_backup(name) => super::target::remove_if_abandoned(&path),
            _ => others.extend(is_backup(&name).then_some(path)),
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
        let backup = |year: u32| format!("raftkv-{year}-01-02T03-04-05Z.snap");
        let foreign = [
            "notes.txt".to_owned(),
            backup(2020) + ".gz",
            "raftkv-2020-1-2T3-4-5Z.snap".to_owned(),
            "raftkv-old.snap".to_owned(),
        ];
        let own = [2019, 2021, 2022, 2023].map(backup);
        for name in foreign.iter().chain(&own).chain([&(backup(2020) + ".partial")]) {
            fs::write(dir.path().join(name), "").expect("a file");
        }
        let _running = Target::open(&dir.path().join(backup(2024))).expect("a part");
        let removed = prune(&dir.path().join(backup(2019)), 2).expect("pruned");
        assert_eq!(removed, [2021, 2022].map(|year| dir.path().join(backup(year))));
        let mut kept = foreign.into_iter().chain([backup(2019), backup(2023), backup(2024) + ".partial"]);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 7);
        assert!(kept.all(|name| dir.path().join(name).exists()));
        assert!(is_backup(
            &dated_path(&dir.path().join("new")).expect("a path").file_name().expect("a name").to_string_lossy()
        ));
    }
}
