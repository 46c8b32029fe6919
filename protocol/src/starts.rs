//! Reports about the runs of a member's server process, which nodes use to detect copies of a data directory.

use crate::error::DecodeError;
use crate::format::Start;
use crate::frame::{self, Frame, Out};
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::kind::Kind;

const PAYLOAD_BYTES: usize = 40;

/// A report that a leader has accepted a particular run of a member's server process.
///
/// Each node reports its own run to every peer. A node also reports another member's run to the leader when it detects a copy of that
/// member's data directory: a process with the same disk id whose start history lacks the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartReport {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The member.
    pub node: NodeId,
    /// The member's disk id.
    pub incarnation: Incarnation,
    /// The run that the leader accepted.
    pub start: Start,
}

impl StartReport {
    /// Appends the whole frame.
    pub fn encode(&self, out: &mut impl Out) {
        frame::write(Kind::StartReport, PAYLOAD_BYTES, out, |out| {
            out.put_u64_le(self.cluster.0);
            out.put_u32_le(self.node.0);
            out.put_bytes(0, 4);
            out.put_u64_le(self.incarnation.0);
            out.put_u64_le(self.start.count);
            out.put_u64_le(self.start.number);
        });
    }

    /// Decodes the frame.
    pub fn decode(frame: &Frame<'_>) -> Result<Self, DecodeError> {
        let mut fields = frame.fields_of(Kind::StartReport)?;
        let (cluster, node) = (ClusterId(fields.u64("cluster")?), NodeId(fields.u32("node")?));
        fields.zeroes(4, "reserved")?;
        let incarnation = Incarnation(fields.u64("incarnation")?);
        let start = Start { count: fields.u64("start count")?, number: fields.u64("start number")? };
        fields.end()?;
        Ok(Self { cluster, node, incarnation, start })
    }
}
