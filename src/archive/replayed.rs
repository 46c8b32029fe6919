//! An archive in the place of a backup file (C-193).

use std::fmt;
use std::path::Path;

use base::disk::{Disk, Temporary};
use kv::snapshot::Header;
use notation::{Dated, Point};
use protocol::format::ClusterIdentity;
use protocol::{Incarnation, Index, NodeId};
use storage::snapshot;

use crate::line::Line;
use crate::object::LineName;
use crate::replay::{Reader, State};
use crate::{Error, Need, Notes, ReadOptions, location};

/// A temporary backup file with an archive's state at one revision.
pub struct Replayed {
    pub revision: Index,
    pub line: String,
    pub dated: Option<Dated>,
    /// If this is the end of the line: the second from which on it may lack writes.
    end: Option<u64>,
    pub file: Temporary,
}

/// Opens the line that the options mean. Returns `None` if `path` is no archive.
pub(crate) fn open_line(
    path: &Path,
    options: ReadOptions<'_>,
    point: Option<&Point>,
    need: Need<'_>,
    scratch: &Path,
    notes: Notes,
) -> Result<Option<Line>, Error> {
    if location::is_archive(path) {
        let reader = Reader::open(path, options, scratch, notes)?;
        let reader = if matches!(need, Need::History(_)) { reader.for_repeated_reads(path)? } else { reader };
        return Line::choose(reader, options.line, point, need).map(Some);
    }
    if options.line.is_some() || options.identity.is_some() {
        return Err(Error::Usage(format!("--line and --identity are for an archive, and {} is none", path.display())));
    }
    Ok(None)
}

/// Writes a state as a backup that no node has taken. A restore identifies such a file by its position.
pub(crate) fn write(line: LineName, state: &State, scratch: &Path) -> Result<Temporary, Error> {
    let header = Header {
        node: NodeId(0),
        incarnation: Incarnation(0),
        boot: 0,
        position: state.position,
        identity: ClusterIdentity { cluster: line.cluster, members: Vec::new() },
        configuration: None,
        features: state.store.features(),
        users: state.store.users().clone(),
    };
    let file = Temporary::create(scratch).map_err(|failed| Error::Storage(failed.to_string()))?;
    snapshot::write_into(&Disk::real(), &file.path, scratch, &header, &state.store)?;
    Ok(file)
}

impl Replayed {
    /// Replays an archive up to `at`, or to its end. Returns `None` if `path` is no archive. `scratch` is a directory
    /// for temporary files.
    pub fn of(
        path: &Path,
        options: ReadOptions<'_>,
        at: Option<&Point>,
        scratch: &Path,
        notes: Notes,
    ) -> Result<Option<Replayed>, Error> {
        let Some(mut line) = open_line(path, options, at, Need::State(at), scratch, notes)? else { return Ok(None) };
        let (revision, dated) = match at {
            None => (line.newest()?, None),
            Some(Point::Revision(revision)) => (*revision, None),
            Some(Point::Time { seconds, .. }) => line.date(*seconds).map(|dated| (dated.revision, Some(dated)))?,
        };
        let file = write(line.name, line.state_at(revision)?, scratch)?;
        let ends = line.strands.iter().filter(|strand| at.is_none() && strand.last() == revision);
        let end = ends.map(|strand| strand.tip.time_ms / 1_000).max();
        Ok(Some(Replayed { revision, line: line.name.to_string(), dated, end, file }))
    }

    /// Says what a restore has chosen, and what follows from that.
    pub fn for_restore(&self) -> String {
        let Replayed { line, revision, .. } = self;
        let users = "Users and passwords are those of that revision.";
        format!("{self}\nRestore the other nodes with --line {line} --at {revision}.\n{users}")
    }
}

impl fmt::Display for Replayed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.dated.iter().try_for_each(|dated| writeln!(f, "{dated}"))?;
        write!(f, "replayed the line {} up to revision {}", self.line, self.revision)?;
        self.end.iter().try_for_each(|end| write!(f, "; it may lack the writes from {} on", notation::full_time(*end)))
    }
}
