//! The past of an archive, which comes from replaying it.

use kv::ViewPinned;
use notation::Dated;
use protocol::Index;
use protocol::downtime::KeyClock;
use protocol::timeline::Stamp;
use protocol::watch::{Change, Happened};

use super::{Past, VisitChange};
use crate::line::Line;
use crate::strand::Strand;
use crate::{Error, chunk};

impl Past for Line {
    fn extent(&self) -> (Index, Index) {
        let spans = self.strands.iter().filter_map(Strand::revisions);
        let listed = spans.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
        let (first, last) = listed.expect("a line has a base");
        (self.unlisted_origin().map_or(first, |origin| origin.from.index), last)
    }

    fn first_time(&self) -> Option<u64> {
        let listed = self.strands.iter().filter_map(Strand::seconds).map(|(first, _)| first);
        listed.chain(self.unlisted_origin().map(|origin| origin.time_ms / 1_000)).min()
    }

    fn reach(&mut self, revision: Index) -> Result<(), Error> {
        self.cover(revision, revision)
    }

    fn date(&mut self, second: u64) -> Result<Dated, Error> {
        Line::date(self, second)
    }

    fn window(&mut self, up_to: Index) -> Result<Option<(Index, Index)>, Error> {
        self.cover(Index(up_to.0.saturating_sub(1)), up_to)?;
        let window = |strand: &Strand| {
            let last = strand.last().min(up_to);
            Some((strand.bases.iter().rfind(|base| base.from.index < last)?.from.index, last))
        };
        Ok(self.strands.iter().filter_map(window).max_by_key(|&(after, last)| (last, after)))
    }

    fn note_gap(&self, after: Index, up_to: Index) {
        (self.reader.notes)(&format!("the archive lacks the changes of the revisions {} to {up_to}", after.next()));
    }

    fn state(&mut self, revision: Index, visit: &mut dyn FnMut(ViewPinned<'_>, KeyClock)) -> Result<(), Error> {
        let state = self.state_at(revision)?;
        visit(state.store.reader().pin().current(), state.store.clock(state.position.log_time));
        Ok(())
    }

    fn changes(&mut self, after: Index, up_to: Index, visit: &mut VisitChange<'_>) -> Result<(), Error> {
        self.replay(after, up_to, &mut |entry, time_ms, changes, before| {
            for place in 0..changes.len() {
                let change = Change::decode_first(changes.at(place).encoded).expect("the store has encoded it");
                visit(change, &|| before.get(change.key).is_some(), &|| {
                    let author = match change.what {
                        Happened::Expired(_) => "(expiry)",
                        _ if chunk::is_expiry(entry) => "(leases)",
                        _ => before.users().name_of(entry.header.user),
                    };
                    let mut stamp = Stamp::default();
                    stamp.time = time_ms.map(|time_ms| time_ms / 1_000);
                    stamp.author = Some(author.to_owned());
                    stamp
                });
            }
        })
    }
}
