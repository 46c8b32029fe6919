//! The dated files of `snapshot save --to DIR`, and the removal of the oldest ones.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use jiff::Timestamp;
use jiff::civil::DateTime;
use protocol::ClusterId;

use super::target::{self, Target};
use crate::output::report::Report;

/// The start of a backup's name, with its time in UTC. Names sort by time, and have no colons, which some file systems refuse.
const DATED: &str = "raftkv-%Y-%m-%dT%H-%M-%SZ";

/// The end of a backup's name. A cluster that was formed anew by mistake must not replace the backups of the lost one with empty ones.
fn suffix(cluster: ClusterId) -> String {
    format!("-{:016x}.snap", cluster.0)
}

fn name_at(time: Timestamp, cluster: ClusterId) -> String {
    time.strftime(DATED).to_string() + &suffix(cluster)
}

/// Opens a new backup in `dir`, which is created if necessary. If another save has the name of this second, waits for
/// the next second, so that no name is ahead of the clock.
pub(super) fn open_dated(dir: &Path, cluster: ClusterId) -> Result<(PathBuf, Target), Report> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.map_err(|error| target::not_written(dir, &error))?;
    loop {
        let now = Timestamp::now();
        let path = dir.join(name_at(now, cluster));
        if let Some(target) = Target::open_new(&path)? {
            return Ok((path, target));
        }
        std::thread::sleep(Duration::from_secs(1) - Duration::new(0, now.subsec_nanosecond().unsigned_abs()));
    }
}

fn is_backup(name: &str, cluster: ClusterId) -> bool {
    let is_dated =
        |start: &str| DateTime::strptime(DATED, start).is_ok_and(|time| time.strftime(DATED).to_string() == start);
    name.strip_suffix(&suffix(cluster)).is_some_and(is_dated)
}

/// The result of [`prune`]. Both lists begin with the earliest date.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Pruned {
    pub(super) removed: Vec<PathBuf>,
    /// The backups whose dates are ahead of the clock.
    pub(super) future: Vec<PathBuf>,
}

/// Removes the cluster's oldest backups until `keep` are left up to `saved`, which stays. Also removes what killed
/// saves have left. No file with another name is touched.
///
/// Backups with later dates are neither counted nor removed. They come from a wrong clock, and nothing shows which
/// clock that is, or from a simultaneous save, which may be about to remove `saved`.
pub(super) fn prune(saved: &Path, cluster: ClusterId, keep: usize) -> io::Result<Pruned> {
    let dir = saved.parent().expect("it is in a directory");
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir)? {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))?;
        match name.strip_suffix(target::PARTIAL) {
            _ if !path.is_file() => {}
            Some(name) if is_backup(name, cluster) => target::remove_if_abandoned(&path),
            _ => backups.extend(is_backup(&name, cluster).then_some(path)),
        }
    }
    backups.sort();
    let present = dir.join(name_at(Timestamp::now(), cluster));
    let future = backups[backups.partition_point(|path| *path <= present)..].to_vec();
    let older = backups.partition_point(|path| path.as_path() < saved);
    backups.truncate(older.saturating_sub(keep - 1));
    for path in &backups {
        match fs::remove_file(path) {
            // A simultaneous save has removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
    }
    Ok(Pruned { removed: backups, future })
}

#[cfg(test)]
mod tests {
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
        let own = [2018, 2019, 2021, 2022, 2023, 2999].map(backup);
        for name in foreign.iter().chain(&own).chain([&(backup(2020) + ".partial")]) {
            fs::write(dir.path().join(name), "").expect("a file");
        }
        let _running = Target::open(&dir.path().join(backup(2024))).expect("a part");
        let pruned = prune(&dir.path().join(backup(2022)), ClusterId(7), 2).expect("pruned");
        let paths = |years: &[u32]| Vec::from_iter(years.iter().map(|year| dir.path().join(backup(*year))));
        assert_eq!(pruned, Pruned { removed: paths(&[2018, 2019]), future: paths(&[2999]) });
        let mut kept =
            foreign.into_iter().chain([2021, 2022, 2023, 2999].map(backup)).chain([backup(2024) + ".partial"]);
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 10);
        assert!(kept.all(|name| dir.path().join(name).exists()));
        let (new, _) = open_dated(&dir.path().join("new"), ClusterId(7)).expect("a path");
        assert!(is_backup(&new.file_name().expect("a name").to_string_lossy(), ClusterId(7)));
    }
}
