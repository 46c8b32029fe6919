//! Checking a file's bytes as they come.

use crate::kv::snapshot::{Damaged, Decoder, Footer, Header, Piece};

/// What is known of a file of which a part has come, from its first byte on.
#[derive(Debug, Default)]
pub struct Arriving {
    decoder: Decoder,
    /// Behind what the decoder has taken: less than a block.
    pending: Vec<u8>,
    header: Option<Header>,
    footer: Option<Footer>,
}

impl Arriving {
    /// Takes and checks the next bytes of the file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Damaged> {
        self.pending.extend_from_slice(bytes);
        let mut taken = 0;
        while let Some(wanted) = self.pending.get(taken..taken + self.decoder.wants()).filter(|next| !next.is_empty()) {
            let piece = self.decoder.take(wanted)?;
            taken += wanted.len();
            note(piece, &mut self.header, &mut self.footer);
        }
        self.pending.drain(..taken);
        Ok(())
    }

    /// Whether every byte is there.
    pub fn is_whole(&self) -> bool {
        self.footer.is_some()
    }

    /// Takes note of a piece that was decoded elsewhere; false at the end of the file.
    pub(super) fn note(&mut self, piece: Piece<'_>) -> bool {
        note(piece, &mut self.header, &mut self.footer);
        !self.is_whole()
    }

    /// Goes on behind what `decoder` has taken.
    pub(super) fn go_on(&mut self, decoder: Decoder) {
        self.decoder = decoder;
    }

    /// What the file begins with, once that is there.
    pub(super) fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// What the file ends with.
    pub(super) fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }
}

/// Remembers what both ends of the file say.
fn note(piece: Piece<'_>, header: &mut Option<Header>, footer: &mut Option<Footer>) {
    match piece {
        Piece::Header(read) => *header = Some(read),
        Piece::End(read) => *footer = Some(read),
        Piece::Part | Piece::Items(_) | Piece::Sessions(_) => {}
    }
}
