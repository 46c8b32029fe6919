//! Lets the client's commands read a backup (C-194). The crates `cli` and `archive` do not depend on each other.

use archive::{Need, Queries};
use backup_reader::{BackupError, BackupReader};
use cli::ReaderRequest;

use super::archives::{notes, read_options};

/// Opens the file or the archive of `--backup`.
pub(crate) fn read_backup(request: ReaderRequest<'_>) -> Result<Box<dyn BackupReader>, BackupError> {
    let ReaderRequest { path, archive, point, reads_history, cluster, globals } = request;
    let need = if reads_history { Need::History(point) } else { Need::State(point) };
    let options = read_options(archive);
    let queries = match cluster {
        Some((id, settings, access)) => Queries::of_running(path, options, id, settings, access, notes(globals))?,
        None => Queries::open(path, options, point, need, notes(globals))?,
    };
    Ok(Box::new(queries))
}
