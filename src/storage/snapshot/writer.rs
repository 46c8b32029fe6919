//! Writes a snapshot from a point-in-time view of the store, while writes to the store continue.

use std::io;
use std::path::Path;

use base::disk::Disk;
use kv::sessions::Number;
use kv::snapshot::{Encoder, Footer, Header};
use kv::{Contents, Reader, Session, StampRecords};
use protocol::request::ViewId;
use protocol::{Incarnation, Index, NodeId};

use super::output::Output;
use super::{Progress, SnapshotError, Snapshots, Summary, TAKING};

/// The identity of the node that takes a snapshot, as recorded in the header.
#[derive(Clone, Copy, Debug)]
pub struct Taker {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

/// A snapshot being taken. If this value is dropped early, the partial file stays until the node restarts.
#[derive(Debug)]
pub struct IncrementalWriter {
    disk: Disk,
    output: Output,
    header: Header,
    contents: Contents,
    view: ViewId,
    stage: Next,
    /// The first step has been made.
    has_begun: bool,
    /// The most bytes that the output has had. A smaller piece can move some of them back into its backlog.
    bytes: u64,
    destination: Destination,
    encoder: Encoder,
}

/// The next section of the file to write.
#[derive(Debug)]
enum Next {
    Stamps(StampRecords),
    /// The changes of a history that begins at this revision. The view knows how many are written.
    Changes(Index),
    /// The keys, starting at this key.
    Items(Vec<u8>),
    /// The sessions, after the one with this number.
    Sessions(Number),
    Footer,
    /// The snapshot is complete or was abandoned.
    Ended,
}

/// The role of a finished file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    Snapshot,
    /// See C-201.
    SafetyCopy,
}

impl IncrementalWriter {
    /// Creates the file. `contents` must have been captured when `view` was opened (C-22).
    pub fn begin(
        snapshots: &Snapshots,
        taker: Taker,
        mut contents: Contents,
        view: ViewId,
    ) -> Result<Self, SnapshotError> {
        let Contents { position, identity, configuration, features, .. } = &contents;
        assert_eq!(view.revision, position.id.index, "contents and keys are those of one revision");
        let mut path = snapshots.path_of(position.id.index);
        path.set_extension(TAKING);
        let header = Header {
            node: taker.node,
            incarnation: taker.incarnation,
            boot: view.boot,
            position: *position,
            identity: identity.clone(),
            configuration: configuration.clone(),
            features: *features,
            users: contents.users.clone(),
        };
        let disk = snapshots.disk.clone();
        let _ = disk.unlink(&path); // left by a `IncrementalWriter` that was dropped
        let mut output = Output::create(&disk, &path)?;
        let encoder = Encoder::begin(&header, output.buffer());
        let stage = match contents.stamps.offset() {
            Some(_) => Next::Stamps(std::mem::take(&mut contents.stamps).into_records()),
            None => Next::after_stamps(&header),
        };
        Ok(Self {
            disk,
            output,
            header,
            contents,
            view,
            stage,
            has_begun: false,
            bytes: 0,
            destination: Destination::Snapshot,
            encoder,
        })
    }

    pub fn with_destination(self, destination: Destination) -> Self {
        Self { destination, ..self }
    }

    pub fn is_copy(&self) -> bool {
        self.destination == Destination::SafetyCopy
    }

    /// Makes each later step write or free at most this many bytes, so that a block can take several steps (C-276).
    pub fn set_piece_bytes(&mut self, bytes: u64) {
        self.output.set_piece_bytes(bytes);
    }

    /// Writes one block, or finishes the file. After an error or [`Progress::Abandoned`] the file is removed, and no more steps are needed. The
    /// view may be closed as soon as the result is not [`Progress::More`].
    pub fn step(&mut self, snapshots: &mut Snapshots, reader: &mut Reader) -> Result<Progress<Summary>, SnapshotError> {
        let result = self.advance(snapshots, reader);
        self.bytes = self.bytes.max(self.output.bytes());
        match &result {
            Ok(Progress::More | Progress::Done(_)) => {}
            // The blocks may be bad.
            Err(error) if !error.is_no_space() => self.give_up(Disk::unlink),
            _ => self.give_up(Disk::recycle),
        }
        result
    }

    /// The view that the snapshot is read from.
    pub fn view(&self) -> ViewId {
        self.view
    }

    /// Bytes written so far. They never decrease.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that the file has taken from the reserve and not yet written over.
    pub fn bytes_ahead(&self) -> u64 {
        self.output.bytes_ahead()
    }

    fn advance(&mut self, snapshots: &mut Snapshots, reader: &mut Reader) -> Result<Progress<Summary>, SnapshotError> {
        // The older snapshot may have become the reserve since the file was created (C-41b).
        if !std::mem::replace(&mut self.has_begun, true) {
            if !self.is_copy() {
                self.output.write_over_reserve(&self.disk)?;
            }
            if snapshots.prefers_direct {
                self.output.prefer_direct();
            }
        }
        match &mut self.stage {
            Next::Ended => return Ok(Progress::Abandoned),
            _ if self.output.has_backlog() => {}
            Next::Stamps(records) => {
                if self.encoder.stamps(records, self.output.buffer()) == 0 {
                    self.stage = Next::after_stamps(&self.header);
                }
            }
            Next::Changes(first) => {
                let pinned = reader.pin();
                let Some(at_view) = pinned.at_view(self.view) else { return Ok(Progress::Abandoned) };
                let (encoder, out) = (&mut self.encoder, self.output.buffer());
                let level = self.header.features.level;
                if at_view.take_changes(*first, |changes| encoder.changes(&mut changes.stored(level), out)) == 0 {
                    self.stage = Next::Items(Vec::new());
                }
            }
            Next::Items(from) => {
                // Pin again for each block, so that versions overwritten meanwhile can be reclaimed (C-21).
                let pinned = reader.pin();
                let Some(at_view) = pinned.at_view(self.view) else { return Ok(Progress::Abandoned) };
                let mut last = None;
                let mut items = at_view.range(from, None).with_expiry().inspect(|(item, _)| last = Some(item.key));
                if self.encoder.items(&mut items, self.output.buffer()) == 0 {
                    self.stage = Next::Sessions(Number::default());
                } else if let Some(last) = last {
                    from.clear();
                    from.extend_from_slice(last);
                    from.push(0); // the smallest key above `last`
                }
            }
            Next::Sessions(last) => {
                let rest = self.contents.sessions.after(*last);
                let note = |session: &&Session| *last = session.number();
                if self.encoder.sessions(&mut rest.inspect(note), self.output.buffer()) == 0 {
                    self.stage = Next::Footer;
                }
            }
            Next::Footer if self.output.trim_piece()? => return Ok(Progress::More),
            Next::Footer => return self.finish(snapshots).map(Progress::Done),
        }
        self.output.write()?;
        Ok(Progress::More)
    }

    fn finish(&mut self, snapshots: &mut Snapshots) -> Result<Summary, SnapshotError> {
        let footer = self.encoder.finish(self.output.buffer());
        self.output.finish()?;
        let summary = Summary::new(&self.header, &footer);
        match self.destination {
            Destination::Snapshot => snapshots.adopt(&self.output.path, summary)?,
            Destination::SafetyCopy => snapshots.adopt_copy(&self.output.path, summary)?,
        }
        self.stage = Next::Ended;
        Ok(summary)
    }

    fn give_up(&mut self, remove: fn(&Disk, &Path) -> io::Result<()>) {
        if !matches!(self.stage, Next::Ended) {
            self.stage = Next::Ended;
            if let Err(error) = remove(&self.disk, &self.output.path) {
                log::warn!("{} is left over until the next start: {error}", self.output.path.display());
            }
        }
    }
}

impl Next {
    fn after_stamps(header: &Header) -> Next {
        header.features.history.map_or(Next::Items(Vec::new()), |bounds| Next::Changes(bounds.first()))
    }
}

impl Summary {
    pub(super) fn new(header: &Header, footer: &Footer) -> Self {
        Self {
            cluster: header.cluster(),
            position: header.position,
            bytes: footer.bytes,
            keys: footer.keys,
            sessions: footer.sessions,
            hash: footer.hash,
        }
    }
}
