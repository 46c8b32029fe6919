//! Reports about the starts of data directories, by which nodes recognise copies (C-38).
//!
//! The frame has no [`Kind`](crate::Kind): programs match that enum and [`Message`](crate::message::Message) exhaustively, so neither can grow.

use crate::error::DecodeError;
use crate::format::Start;
use crate::frame::{self, Frame, Out};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::wire::Fields;

/// The feature level of nodes that know [`StartReport`].
pub const START_REPORT_LEVEL: u32 = 5;
const PAYLOAD_BYTES: usize = 40;

/// A start of a member's disk that a leader has accepted. A node reports its own start to each peer. It reports another member's to the
/// leader when a process with that disk lacks the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartReport {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The member.
    pub node: NodeId,
    /// The member's disk.
    pub incarnation: Incarnation,
    /// The start.
    pub start: Start,
}

impl StartReport {
    /// The frame's [number](Frame::number).
    pub const NUMBER: u8 = 0xd4;

    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        frame::write_numbered(Self::NUMBER, PAYLOAD_BYTES, PAYLOAD_BYTES, out, |out| {
            out.put_u64_le(self.cluster.0);
            out.put_u32_le(self.node.0);
            out.put_bytes(0, 4);
            out.put_u64_le(self.incarnation.0);
            out.put_u64_le(self.start.count);
            out.put_u64_le(self.start.number);
        });
    }

    /// Reads a frame that has [`StartReport::NUMBER`].
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        if frame.number() != Self::NUMBER {
            return Err(DecodeError::WrongKind { received: frame.kind()? });
        }
        frame.check_covered(frame.payload().len())?;
        let mut fields = Fields::new(frame.payload());
        let (cluster, node) = (ClusterId(fields.u64("cluster")?), NodeId(fields.u32("node")?));
        fields.zeroes(4, "reserved")?;
        let incarnation = Incarnation(fields.u64("incarnation")?);
        let start = Start { count: fields.u64("start count")?, number: fields.u64("start number")? };
        fields.end()?;
        Ok(Self { cluster, node, incarnation, start })
    }
}
