//! The past of a backup file, which is the history that the file has.

use std::path::Path;

use base::disk::Disk;
use engine::replica;
use kv::{Store, Timeline, ViewPinned};
use notation::Dated;
use protocol::downtime::KeyClock;
use protocol::watch::Change;
use protocol::{Index, LogTime, UserId};
use storage::snapshot::Backup;

use super::{Past, VisitChange};
use crate::Error;

pub(super) struct Loaded {
    log_time: LogTime,
    store: Store,
}

impl Loaded {
    pub(super) fn open(path: &Path) -> Result<Loaded, Error> {
        let (header, store) = Backup::open(&Disk::real(), path)?.load(replica::replay, &mut |_| {})?;
        Ok(Loaded { log_time: header.position.log_time, store })
    }

    fn check(&self, revision: Index) -> Result<(), Error> {
        let (first, last) = self.extent();
        let name = if revision > last { "FUTURE_REVISION" } else { "COMPACTED" };
        let what = format!("the file lacks revision {revision}: it has the revisions {first} to {last}");
        let hint = "name one of those, or use another backup";
        (first..=last).contains(&revision).then_some(()).ok_or_else(|| Error::point(name, what, hint))
    }
}

impl Past for Loaded {
    fn extent(&self) -> (Index, Index) {
        let last = self.store.applied();
        (self.store.history_bounds().map_or(last, |bounds| bounds.first()), last)
    }

    fn first_time(&self) -> Option<u64> {
        self.store.capture_stamps().first().map(|run| run.time.into())
    }

    fn date(&mut self, second: u64) -> Result<Dated, Error> {
        let end = self.store.time_at(self.log_time);
        let dated = Dated::of(second, self.store.revision_at(second));
        dated.and_then(|dated| dated.not_after(end, |time| self.store.revision_at(time))).map_err(Error::Point)
    }

    fn window(&mut self, up_to: Index) -> Result<Option<(Index, Index)>, Error> {
        let (first, last) = self.extent();
        Ok(Some((first, last.min(up_to))).filter(|(first, last)| first < last))
    }

    fn state(&mut self, revision: Index, visit: &mut dyn FnMut(ViewPinned<'_>, KeyClock)) -> Result<(), Error> {
        self.check(revision)?;
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        let state = pinned.history().map_or(Ok(pinned.current()), |history| history.at(revision));
        visit(state.expect("the revision is in the history"), self.store.clock(self.log_time));
        Ok(())
    }

    fn changes(&mut self, after: Index, up_to: Index, visit: &mut VisitChange<'_>) -> Result<(), Error> {
        self.check(after).and_then(|()| self.check(up_to))?;
        let mut reader = self.store.reader();
        let pinned = reader.pin();
        let Some(history) = pinned.history() else { return Ok(()) };
        // Whoever can read the file can read all of it.
        let timeline = Timeline::new(&pinned, history, UserId::LOCAL);
        for change in history.changes_after(after, 0, up_to).expect("the revisions are in the history") {
            visit(Change { key: change.key(), what: change.what() }, &|| change.previous().is_some(), &|| {
                timeline.stamp_of(change.key(), change.what())
            });
        }
        Ok(())
    }
}
