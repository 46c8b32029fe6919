//! Incremental verification of a snapshot that arrives as a stream of bytes.

use kv::snapshot::{Damaged, Decoder, Footer, Framing, Header, NewerFormat, Piece, Reason};

/// Verifies a snapshot file incrementally, starting at its first byte.
#[derive(Debug, Default)]
pub struct StreamVerifier {
    decoder: Decoder,
    /// The bytes that the decoder has not consumed yet. Always less than a block.
    pending: Vec<u8>,
    header: Option<Header>,
    footer: Option<Footer>,
}

/// Verifies a backup while it is downloaded. The node may run a newer version, so the framing decides whether the file
/// is whole, and its records are checked as well if this version knows their format.
#[derive(Debug, Default)]
pub struct DownloadVerifier {
    framing: Framing,
    records: StreamVerifier,
    newer: Option<NewerFormat>,
}

impl DownloadVerifier {
    /// Checks the next bytes of the file. Returns the file's hash once it is whole.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<u64>, Damaged> {
        if self.newer.is_none() {
            match self.records.push(bytes) {
                Err(Damaged { reason: Reason::Newer(format), .. }) => self.newer = Some(format),
                checked => checked?,
            }
        }
        self.framing.push(bytes)
    }

    /// The reason why the records were not checked, if there is one.
    pub fn newer_format(&self) -> Option<NewerFormat> {
        self.newer
    }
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

    /// The file's header, once it has arrived.
    pub(super) fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// The file's footer, once it has arrived.
    pub(super) fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }
}

/// Stores the piece if it is the header or the footer.
fn note(piece: &Piece<'_>, header: &mut Option<Header>, footer: &mut Option<Footer>) {
    match piece {
        Piece::Header(read) => *header = Some(read.clone()),
        Piece::End(read) => *footer = Some(*read),
        Piece::Part | Piece::Stamps(_) | Piece::Changes(_) | Piece::Items(_) | Piece::Sessions(_) => {}
    }
}
