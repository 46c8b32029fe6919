//! Lets the client's commands read a backup (C-194). The crates `cli` and `archive` do not depend on each other.

use archive::{Need, Queries};
use cli::{BackupError, BackupReader, KeyDifference, KeyVersions, ReaderRequest, VisitKey};
use notation::Dated;
use protocol::timeline::{RevisionPage, Span};
use protocol::Index;

use super::archives::{notes, read_options};

struct Reader(Queries);

/// Opens the file or the archive of `--backup`.
pub(crate) fn read_backup(request: ReaderRequest<'_>) -> Result<Box<dyn BackupReader>, BackupError> {
    let ReaderRequest { path, archive, point, reads_history, cluster, globals } = request;
    let need = if reads_history { Need::History(point) } else { Need::State(point) };
    let options = read_options(archive);
    let queries = match cluster {
        Some((id, settings, access)) => Queries::of_running(path, options, id, settings, access, notes(globals))?,
        None => Queries::open(path, options, point, need, notes(globals))?,
    };
    Ok(Box::new(Reader(queries)))
}

impl BackupReader for Reader {
    fn extent(&self) -> (Index, Index) {
        self.0.extent()
    }

    fn reach(&mut self, revision: Index) -> Result<(), BackupError> {
        Ok(self.0.reach(revision)?)
    }

    fn first_time(&self) -> Option<u64> {
        self.0.first_time()
    }

    fn date(&mut self, seconds: u64) -> Result<Dated, BackupError> {
        Ok(self.0.date(seconds)?)
    }

    fn keys(&mut self, at: Index, from: &[u8], to: &[u8], visit: &mut VisitKey<'_>) -> Result<(), BackupError> {
        Ok(self.0.keys(at, from, to, visit)?)
    }

    fn revisions(&mut self, span: Span<'_>) -> Result<RevisionPage, BackupError> {
        Ok(self.0.revisions(span)?)
    }

    fn versions(&mut self, starts: &[(&[u8], Index)], with_stamps: bool) -> Result<Vec<KeyVersions>, BackupError> {
        let convert = |archive::KeyVersions { versions, resume }| KeyVersions { versions, resume };
        Ok(self.0.versions(starts, with_stamps)?.into_iter().map(convert).collect())
    }

    fn differences(&mut self, spans: &[Span<'_>]) -> Result<Vec<Vec<KeyDifference>>, BackupError> {
        let convert =
            |archive::KeyDifference { key, before, after, latest }| KeyDifference { key, before, after, latest };
        Ok(self.0.differences(spans)?.into_iter().map(|keys| keys.into_iter().map(convert).collect()).collect())
    }
}
