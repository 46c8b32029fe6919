//! Incremental verification of a snapshot that arrives as a stream of bytes.

use std::io::{ErrorKind, Read};
use std::path::Path;

use super::error::READ;
use super::{padding, SnapshotError};
use crate::kv::snapshot::{Damaged, Decoder, Footer, Header, Piece, Reason};
use crate::limits;

/// Verifies a snapshot file incrementally, starting at its first byte.
#[derive(Debug, Default)]
pub struct StreamVerifier {
    decoder: Decoder,
    /// The bytes that the decoder has not consumed yet. Always less than a block.
    pending: Vec<u8>,
    header: Option<Header>,
    footer: Option<Footer>,
}

impl StreamVerifier {
    /// Checks the next bytes of the file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.push_to(bytes, |_| {})
    }

    /// Checks the next bytes of the file, and passes each piece that they complete to `take`.
    pub(super) fn push_to(&mut self, bytes: &[u8], mut take: impl FnMut(Piece<'_>)) -> Result<(), Damaged> {
        self.pending.extend_from_slice(bytes);
        let mut taken = 0;
        while let Some(wanted) = self.pending.get(taken..taken + self.decoder.wants()).filter(|next| !next.is_empty()) {
            let piece = self.decoder.take(wanted)?;
            taken += wanted.len();
            note(&piece, &mut self.header, &mut self.footer);
            take(piece);
        }
        self.pending.drain(..taken);
        Ok(())
    }

    /// Whether the whole file has arrived.
    pub fn is_whole(&self) -> bool {
        self.footer.is_some()
    }

    /// Records a piece that was decoded elsewhere. Returns false at the end of the file.
    pub(super) fn note(&mut self, piece: &Piece<'_>) -> bool {
        note(piece, &mut self.header, &mut self.footer);
        !self.is_whole()
    }

    /// Resumes verification after the bytes that `decoder` has consumed.
    pub(super) fn resume_from(&mut self, decoder: Decoder) {
        self.decoder = decoder;
    }

    /// Refuses any bytes after the footer, unless `matches` holds for the padding and those bytes.
    fn check_rest(&self, matches: fn(&[u8], &[u8]) -> bool) -> Result<(), Damaged> {
        let is_wrong = |footer: &&Footer| !self.pending.is_empty() && !matches(&padding(footer.bytes), &self.pending);
        self.footer()
            .filter(is_wrong)
            .map_or(Ok(()), |footer| Err(Damaged { offset: footer.bytes, reason: Reason::Trailing }))
    }

    /// The file's header, once it has arrived.
    pub(super) fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// The file's footer, once it has arrived.
    pub(super) fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }
}

/// Reads and verifies a snapshot from a stream, stopping at the first error. Passes the bytes to `keep`. `name` is used in error messages.
pub fn read_stream<E: From<SnapshotError>>(
    mut stream: impl Read,
    name: &Path,
    mut keep: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(Header, Footer), E> {
    let (mut verifier, mut buffer) = (StreamVerifier::default(), vec![0; limits::SNAPSHOT_BLOCK_BYTES]);
    let damaged = |damaged| SnapshotError::damaged(name, damaged);
    loop {
        let bytes = match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(read) => &buffer[..read],
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(SnapshotError::io(READ, name)(error).into()),
        };
        verifier.push(bytes).map_err(damaged)?;
        verifier.check_rest(<[u8]>::starts_with).map_err(damaged)?;
        keep(bytes)?;
    }
    verifier.check_rest(<[u8]>::eq).map_err(damaged)?;
    Ok(verifier.header.zip(verifier.footer).ok_or_else(|| damaged(verifier.decoder.truncated()))?)
}

/// Stores the piece if it is the header or the footer.
fn note(piece: &Piece<'_>, header: &mut Option<Header>, footer: &mut Option<Footer>) {
    match piece {
        Piece::Header(read) => *header = Some(read.clone()),
        Piece::End(read) => *footer = Some(*read),
        Piece::Part | Piece::Changes(_) | Piece::Items(_) | Piece::Sessions(_) => {}
    }
}
