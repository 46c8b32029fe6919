//! Keeps the restart files ready for a start on a full disk (C-41a).

use base::caution;
use base::cautions::{self, Caution};
use base::disk::{Disk, DiskReserve, RestartFiles};
use base::time::{Span, Time};
use engine::node::{start_history, text_file};
use storage::space::Space;
use storage::wal::Wal;

/// A start may have used up a file, and a backup can link to one at any time.
const CHECK_INTERVAL: Span = Span::secs(1);
const RETRY_INTERVAL: Span = Span::secs(60);

pub(super) struct RestartFileKeeper {
    disk: Disk,
    reserve: DiskReserve,
    restart_files: [RestartFiles; 2],
    /// The time of the next check, once there has been one.
    due: Option<Time>,
    /// Whether the last check has failed.
    has_failed: bool,
}

impl RestartFileKeeper {
    pub(super) fn new(space: &Space, wal: &Wal) -> RestartFileKeeper {
        let restart_files =
            [text_file::restart_files(space.dir(), start_history::NAME), wal.preparer().restart_files()];
        let reserve = space.log_reserve().clone();
        RestartFileKeeper { disk: space.disk().clone(), reserve, restart_files, due: None, has_failed: false }
    }

    /// Checks at once, unless the last check has failed. A failure may take long, and would be repeated.
    pub(super) fn check_now(&mut self, now: Time) {
        if !self.has_failed {
            self.due = self.due.map(|_| now);
        }
        self.check_if_due(now);
    }

    pub(super) fn check_if_due(&mut self, now: Time) {
        if self.due.is_some_and(|due| now < due) {
            return;
        }
        let result = self.restart_files.iter().try_for_each(|restart_files| {
            restart_files.provide(&self.disk, Some(&self.reserve))?;
            self.due.map_or_else(|| restart_files.fill_holes(&self.disk), |_| Ok(()))
        });
        self.due = Some(now + if result.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL });
        self.has_failed = result.is_err();
        match result {
            Ok(()) => cautions::clear(Caution::NoRestartFiles),
            // A reload dismisses the warning, so it is raised again while its cause lasts.
            Err(_) if cautions::is_raised(Caution::NoRestartFiles) => {}
            Err(error) => caution!(
                NoRestartFiles,
                "cannot allocate the standby files in the data directory: {error}. A start on a full disk may fail"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_check_after_a_failed_one_is_delayed_c41a() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("reserve-starts-1");
        let disk = Disk::real();
        let reserve = DiskReserve::open(&disk, directory.path().join("reserve")).expect("it need not exist");
        let restart_files = ["starts", "segment"].map(|name| RestartFiles::new(directory.path(), name, 4096));
        let mut keeper = RestartFileKeeper { disk, reserve, restart_files, due: None, has_failed: false };
        std::fs::create_dir(&path).expect("the name is free");
        keeper.check_now(Time(0));
        cautions::dismiss_all();
        keeper.due = Some(Time(0));
        keeper.check_if_due(Time(0));
        assert!(cautions::is_raised(Caution::NoRestartFiles), "a reload hides a failure that lasts");
        std::fs::remove_dir(&path).expect("the check has failed on it");
        keeper.check_now(Time(0));
        assert!(!path.exists(), "a failed check is repeated at once");

        let retry = Time(0) + RETRY_INTERVAL;
        keeper.check_if_due(retry);
        std::fs::remove_file(&path).expect("the retry has created it");
        keeper.check_now(retry);
        assert!(path.exists(), "the check still waits, although the last one has passed");
    }
}
