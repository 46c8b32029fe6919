//! The messages that replicas send to each other over an admitted connection.

use protocol::disk::DiskReport;
use protocol::downtime::ClockReport;
use protocol::member_calls::MemberMessage;
use protocol::memory::MemoryReport;
use protocol::message::Envelope;
use protocol::pair::PairReport;
use protocol::starts::StartReport;
use protocol::{DecodeError, Frame, Kind, NodeId, Out};

use super::Input;

/// One frame for a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// The caller may drop an envelope if the connection's queue is full.
    Envelope(Envelope),
    /// A control message is not repeated on its connection, so the caller drops it only if `to` is not connected.
    Control { to: NodeId, message: Control },
}

/// A message without an envelope. It belongs to no term, and only its connection identifies the sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// A leader has accepted a node's process start (C-38).
    Start(StartReport),
    /// What the sender can hold in memory (C-98).
    Memory(MemoryReport),
    /// Whether the sender's disk makes progress, and whether the receiver is to probe its own (C-175). The
    /// sender's ability to lead travels with that.
    Disk(DiskReport),
    /// A member call or its reply (C-132).
    Member(MemberMessage),
    /// The sign of life of a member of a pair.
    Pair(PairReport),
    /// The cluster has a Redis port, and the sender may ask for or give its measure of an outage (C-366).
    Clock(ClockReport),
}

impl PeerMessage {
    /// Returns the receiver and its input, for clusters that pass messages in memory.
    pub fn into_input(self, from: NodeId) -> (NodeId, Input) {
        match self {
            PeerMessage::Envelope(envelope) => (envelope.to, Input::Peer(envelope)),
            PeerMessage::Control { to, message } => (to, Input::Control { from, message }),
        }
    }
}

impl From<Envelope> for PeerMessage {
    fn from(envelope: Envelope) -> Self {
        PeerMessage::Envelope(envelope)
    }
}

impl Control {
    pub fn encode(&self, out: &mut impl Out) {
        match self {
            Control::Start(report) => report.encode(out),
            Control::Memory(report) => report.encode(out),
            Control::Disk(report) => report.encode(out),
            Control::Member(message) => message.encode(out),
            Control::Pair(report) => report.encode(out),
            Control::Clock(report) => report.encode(out),
        }
    }

    /// Returns `None` if the frame is of another kind.
    #[inline]
    pub fn decode(frame: &Frame<'_>) -> Option<Result<Control, DecodeError>> {
        match frame.kind().ok()? {
            Kind::StartReport => Some(StartReport::decode(frame).map(Control::Start)),
            Kind::MemoryReport => Some(MemoryReport::decode(frame).map(Control::Memory)),
            Kind::DiskReport => Some(DiskReport::decode(frame).map(Control::Disk)),
            Kind::MemberMessage => Some(MemberMessage::decode(frame).map(Control::Member)),
            Kind::PairReport => Some(PairReport::decode(frame).map(Control::Pair)),
            Kind::ClockReport => Some(ClockReport::decode(frame).map(Control::Clock)),
            _ => None,
        }
    }
}
