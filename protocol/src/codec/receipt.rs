//! Encoding of receipts.

use bytes::BufMut;

use crate::error::DecodeError;
use crate::ids::NodeId;
use crate::receipt::{MemberTimes, Receipt, Stage};
use crate::wire::{Fields, put_flag, put_list};

const STAGE_BYTES: usize = 8;
const MEMBER_BYTES: usize = 20;
/// The size of a boolean with its padding.
const FLAG_BYTES: usize = 4;

impl Stage {
    /// Returns the stage's number on the wire.
    pub fn to_wire(self) -> u16 {
        match self {
            Self::Decode => 1,
            Self::Queue => 2,
            Self::Propose => 3,
            Self::Quorum => 4,
            Self::Apply => 5,
            Self::Held => 6,
            Self::Permission => 7,
            Self::Reply => 8,
            Self::Other(number) => number,
        }
    }

    /// The stage with this number.
    pub fn from_wire(number: u16) -> Self {
        Self::ALL.into_iter().find(|stage| stage.to_wire() == number).unwrap_or(Self::Other(number))
    }
}

impl Receipt {
    /// Appends the receipt in the format of a reply's trailer.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.node.0);
        out.put_u32_le(self.closed_by.unwrap_or_default().0);
        put_flag(out, self.closed_by.is_some(), FLAG_BYTES);
        put_list(out, &self.stages, |out, (stage, micros)| {
            out.put_u16_le(stage.to_wire());
            out.put_u16_le(0);
            out.put_u32_le(*micros);
        });
        put_list(out, &self.members, |out, member| member.encode(out));
    }

    /// Decodes a reply's trailer. Bytes after the known fields come from a newer server and are ignored.
    pub fn decode(trailer: &[u8]) -> Result<Self, DecodeError> {
        let mut fields = Fields::new(trailer);
        let node = NodeId(fields.u32("receipt node")?);
        let closer = NodeId(fields.u32("closing node")?);
        let closed_by = fields.present(closer, FLAG_BYTES, "closing node known")?;
        let stages = fields.list(STAGE_BYTES, "stages", |fields| {
            let stage = Stage::from_wire(fields.u16("stage")?);
            fields.zeroes(2, "stage reserved")?;
            Ok((stage, fields.u32("stage time")?))
        })?;
        let members = fields.list(MEMBER_BYTES, "receipt members", MemberTimes::decode)?;
        Ok(Self { node, stages, members, closed_by })
    }
}

impl MemberTimes {
    fn encode(&self, out: &mut impl BufMut) {
        out.put_u32_le(self.node.0);
        out.put_u32_le(self.durable_us.unwrap_or_default());
        put_flag(out, self.durable_us.is_some(), FLAG_BYTES);
        out.put_u32_le(self.queue_us);
        out.put_u32_le(self.sync_us);
    }

    fn decode(fields: &mut Fields<'_>) -> Result<Self, DecodeError> {
        let node = NodeId(fields.u32("receipt member")?);
        let durable_us = fields.u32("durable after")?;
        let durable_us = fields.present(durable_us, FLAG_BYTES, "durable known")?;
        Ok(Self { node, durable_us, queue_us: fields.u32("queue time")?, sync_us: fields.u32("sync time")? })
    }
}
