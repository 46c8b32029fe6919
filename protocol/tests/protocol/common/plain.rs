//! Samples of the frames that have neither an envelope nor a request header, and are all fields.

use raftkv_protocol::disk::DiskReport;
use raftkv_protocol::downtime::{ClockReport, Estimate};
use raftkv_protocol::format::Start;
use raftkv_protocol::log_fetch::{LogFetch, LogPage};
use raftkv_protocol::member_calls::MemberMessage;
use raftkv_protocol::memory::MemoryReport;
use raftkv_protocol::pair::PairReport;
use raftkv_protocol::starts::StartReport;

use super::*;

#[derive(Clone, Debug, PartialEq)]
pub enum Plain<'a> {
    Start(StartReport),
    Member(MemberMessage),
    Memory(MemoryReport),
    Disk(DiskReport),
    Pair(PairReport),
    Clock(ClockReport),
    LogFetch(LogFetch<'a>),
    LogPage(LogPage),
}

impl<'a> Plain<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Start(report) => report.encode(out),
            Self::Member(message) => message.encode(out),
            Self::Memory(report) => report.encode(out),
            Self::Disk(report) => report.encode(out),
            Self::Pair(report) => report.encode(out),
            Self::Clock(report) => report.encode(out),
            Self::LogFetch(fetch) => fetch.encode(out),
            Self::LogPage(page) => page.encode(out),
        }
    }

    /// Returns `None` for a frame of another kind.
    pub fn decode(frame: &Frame<'a>) -> Option<Result<Self, DecodeError>> {
        Some(match frame.kind().ok()? {
            Kind::StartReport => StartReport::decode(frame).map(Self::Start),
            Kind::MemberMessage => MemberMessage::decode(frame).map(Self::Member),
            Kind::MemoryReport => MemoryReport::decode(frame).map(Self::Memory),
            Kind::DiskReport => DiskReport::decode(frame).map(Self::Disk),
            Kind::PairReport => PairReport::decode(frame).map(Self::Pair),
            Kind::ClockReport => ClockReport::decode(frame).map(Self::Clock),
            Kind::LogFetch => LogFetch::decode(frame).map(Self::LogFetch),
            Kind::LogPage => LogPage::decode(frame).map(Self::LogPage),
            _ => return None,
        })
    }
}

impl Plain<'static> {
    /// Makes a frame of this kind from four numbers.
    pub fn of(kind: Kind, [a, b, c, d]: [u64; 4]) -> Self {
        let is_odd = d % 2 == 1;
        match kind {
            Kind::StartReport => Self::Start(StartReport {
                cluster: ClusterId(a),
                node: NodeId(b as u32),
                incarnation: Incarnation(b),
                start: Start { count: c, number: d },
            }),
            Kind::MemberMessage => {
                let mut messages = crate::roster::messages();
                let (_, message) = messages.swap_remove(c as usize % messages.len());
                Self::Member(MemberMessage { cluster: ClusterId(a), number: b, ..message })
            }
            Kind::MemoryReport => {
                Self::Memory(MemoryReport { memory: a, state: b, store: c, keys: d, is_disk_short: is_odd })
            }
            Kind::DiskReport => {
                Self::Disk(DiskReport { is_stalled: is_odd, snapshot_max: Some(a / 2), ..DiskReport::default() })
            }
            Kind::PairReport => {
                let last = EntryId { term: Term(a), index: Index(b) };
                Self::Pair(PairReport { last, priority: c as u8, is_hung: is_odd, ..PairReport::default() })
            }
            Kind::ClockReport => {
                let estimate = Estimate { key_time: raftkv_protocol::LogTime(a), logged_offset: b.cast_signed() };
                Self::Clock(ClockReport { is_request: is_odd, estimate: (c % 2 == 1).then_some(estimate) })
            }
            Kind::LogFetch => Self::LogFetch(LogFetch {
                after: Index(a),
                unstored: b,
                holder: c,
                bytes_max: d as u32,
                archive: "a",
                ..LogFetch::default()
            }),
            Kind::LogPage => Self::LogPage(LogPage {
                cluster: ClusterId(a),
                last: Index(b),
                previous: Some(Chain(c)),
                wall_clock_ms: d,
                ..LogPage::default()
            }),
            _ => unreachable!("{kind} is no plain frame"),
        }
    }
}
