//! Counts requests by protocol and kind, and errors by protocol and cause.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::replica::WriteResult;
use kv::Outcome;
use protocol::forward::ForwardResult;
use protocol::reply::Reason;

use crate::Protocol;

/// Declares an enum whose variants are the values of a metric's label.
macro_rules! label {
    ($(#[$doc:meta])* $label:ident { $($(#[$item_doc:meta])* $item:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $label { $($(#[$item_doc])* $item,)* }

        impl $label {
            pub const ALL: &'static [$label] = &[$($label::$item,)*];

            pub fn name(self) -> &'static str {
                match self { $($label::$item => $name,)* }
            }
        }
    };
}

label! {
    RequestKind {
        /// A read of keys or ranges.
        Read = "read",
        /// A write, or a transaction that may write.
        Write = "write",
        /// The start of a watch, or of a stream of watches.
        Watch = "watch",
        /// A request about a lease or a session.
        Lease = "lease",
        Other = "other",
    }
}

label! {
    /// The cause of an error reply. A missing key or a failed condition is a result, not an error.
    ErrorKind {
        Invalid = "invalid",
        Denied = "denied",
        Redirected = "redirected",
        Unavailable = "unavailable",
        NoSpace = "no_space",
        UnknownOutcome = "unknown_outcome",
    }
}

/// The counts of one io thread. Clones share the counts. Only that thread adds to them.
#[derive(Clone, Debug, Default)]
pub struct RequestCounts([Counts; Protocol::NAMES.len()]);

/// The counts of one io thread and protocol.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counts(Arc<Cells>);

/// Aligned so that the counts of two threads never share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Cells {
    requests: [AtomicU64; RequestKind::ALL.len()],
    errors: [AtomicU64; ErrorKind::ALL.len()],
    /// The requests that got an error, by their kind.
    failed: [AtomicU64; RequestKind::ALL.len()],
}

impl RequestCounts {
    /// Returns every count of requests, with the names of its protocol and kind.
    pub fn requests(&self) -> impl Iterator<Item = ([&'static str; 2], u64)> + '_ {
        self.by_protocol().flat_map(|(protocol, cells)| {
            RequestKind::ALL
                .iter()
                .zip(&cells.requests)
                .map(move |(kind, cell)| ([protocol, kind.name()], cell.load(Ordering::Relaxed)))
        })
    }

    /// Returns every count of errors, with the names of its protocol and kind.
    pub fn errors(&self) -> impl Iterator<Item = ([&'static str; 2], u64)> + '_ {
        self.by_protocol().flat_map(|(protocol, cells)| {
            ErrorKind::ALL
                .iter()
                .zip(&cells.errors)
                .map(move |(kind, cell)| ([protocol, kind.name()], cell.load(Ordering::Relaxed)))
        })
    }

    /// Like [`RequestCounts::requests`], for the requests that got an error.
    pub fn failed(&self) -> impl Iterator<Item = ([&'static str; 2], u64)> + '_ {
        self.by_protocol().flat_map(|(protocol, cells)| {
            let counts = RequestKind::ALL.iter().zip(&cells.failed);
            counts.map(move |(kind, cell)| ([protocol, kind.name()], cell.load(Ordering::Relaxed)))
        })
    }

    pub(crate) fn of(&self, protocol: Protocol) -> Counts {
        self.0[protocol.number()].clone()
    }

    fn by_protocol(&self) -> impl Iterator<Item = (&'static str, &Cells)> {
        Protocol::NAMES.into_iter().zip(self.0.iter().map(|counts| &*counts.0))
    }
}

impl Counts {
    #[inline]
    pub(crate) fn requests(&self, kind: RequestKind, count: u32) {
        raise(&self.0.requests[kind as usize], count);
    }

    #[cold]
    pub(crate) fn errors(&self, request: RequestKind, kind: ErrorKind, count: u32) {
        raise(&self.0.errors[kind as usize], count);
        raise(&self.0.failed[request as usize], count);
    }
}

/// A load and a store suffice, because each cell has one writer.
#[inline]
fn raise(cell: &AtomicU64, count: u32) {
    cell.store(cell.load(Ordering::Relaxed).wrapping_add(count.into()), Ordering::Relaxed);
}

impl ErrorKind {
    /// The kind of a request that was not executed for this reason.
    pub(crate) fn of(reason: Reason) -> ErrorKind {
        use Reason::*;
        match reason {
            Denied | LoginFailed => ErrorKind::Denied,
            NotLeader => ErrorKind::Redirected,
            NoSpace => ErrorKind::NoSpace,
            NoLeader | Forming | Replaced | Deadline | Overload | Stopping | Version | Frozen => ErrorKind::Unavailable,
            _ => ErrorKind::Invalid,
        }
    }

    #[inline]
    pub(crate) fn of_write(result: &WriteResult) -> Option<ErrorKind> {
        match *result {
            WriteResult::Done(Outcome::Denied, _) => Some(ErrorKind::Denied),
            WriteResult::Done(..) | WriteResult::Fate(..) => None,
            WriteResult::NotExecuted { reason, .. } => Some(ErrorKind::of(reason)),
            WriteResult::Unknown { .. } => Some(ErrorKind::UnknownOutcome),
        }
    }

    #[inline]
    pub(crate) fn of_forwarded(result: &ForwardResult) -> Option<ErrorKind> {
        match *result {
            ForwardResult::NotExecuted(Reason::NotLeader) => Some(ErrorKind::Unavailable),
            ForwardResult::NotExecuted(reason) => Some(ErrorKind::of(reason)),
            ForwardResult::Unknown(_) => Some(ErrorKind::UnknownOutcome),
            _ => None,
        }
    }
}
