//! The results that the service returns to front ends.

use std::borrow::Cow;

use kv::NamedLeases;
use protocol::forward::ForwardResult;
use protocol::history::{HistoryStatus, Versions};
use protocol::member_calls::CallError;
use protocol::password::PasswordHash;
use protocol::reply::{Effect, KeyExpiry, OpenLease, Page, Reason, Versioned};
use protocol::roles::Role;
use protocol::timeline::{DifferencePage, RevisionAt, RevisionPage};
use protocol::users::UserList;
use protocol::watch::Part;
use protocol::{Index, NodeId};

use super::Tag;
use crate::node::download::BackupPart;
use crate::replica::{Called, NotChanged, NotLed, SnapshotFile, WriteResult};

/// The function through which a front end receives responses.
pub type Respond<'r> = &'r mut dyn FnMut(Tag, Response<'_>);

/// The result of a request. Keys and values are borrowed from the store. A `receipt` is empty unless the call asked for one.
#[derive(Debug)]
pub enum Response<'a> {
    Refused(Refusal),
    /// The result of a write with [`Route::Redirect`](super::Route::Redirect) or `Attempt`, except for an executed
    /// transaction.
    Written {
        result: WriteResult,
        receipt: &'a [u8],
    },
    /// An executed transaction. `held` says whether its conditions held, and `results` has the encoded result of each step.
    Transaction {
        held: bool,
        revision: Index,
        results: &'a [u8],
        /// [`Effect::None`] if the transaction was executed as a read.
        effect: Effect,
    },
    /// The result of a write with [`Route::Forward`](super::Route::Forward).
    Forwarded(ForwardResult),
    /// The read permit was granted. A linearizable read may use any state that the front end pins from now on.
    Permit,
    Value {
        found: Option<Versioned<'a>>,
        revision: Index,
        receipt: &'a [u8],
    },
    Expiry {
        found: Option<KeyExpiry>,
        revision: Index,
    },
    /// One page of a scan. `expiries` lists the keys that expire, by position in the page, if the scan asked for them.
    Page {
        page: Page<'a>,
        expiries: &'a [(u32, KeyExpiry)],
        revision: Index,
    },
    /// Changes for a watch. More responses with the same tag follow, until [`Response::Refused`] or the front end ends the watch.
    Events(Events<'a>),
    Leases {
        leases: Vec<OpenLease>,
        revision: Index,
    },
    NamedLeases(Box<NamedLeases>),
    Users {
        users: UserList,
        revision: Index,
    },
    Roles {
        roles: Vec<Role>,
        revision: Index,
    },
    Versions {
        versions: Versions<'a>,
        /// The encoded time and author of each version, if the query asked for them.
        stamps: Vec<u8>,
        revision: Index,
    },
    RevisionAt {
        found: RevisionAt,
        revision: Index,
    },
    Revisions {
        page: RevisionPage,
        revision: Index,
    },
    Differences {
        page: DifferencePage<'a>,
        revision: Index,
    },
    History {
        status: HistoryStatus,
        revision: Index,
    },
    Login(Result<(), Refusal>),
    /// The wait of a denied request has ended.
    Confirmation(super::Confirmation),
    /// The hash of a new password, or `None` if too many passwords were waiting.
    PasswordHash(Option<PasswordHash>),
    Snapshot(Result<SnapshotFile, Reason>),
    BackupPart(Result<BackupPart, String>),
    /// A report for operators, in JSON.
    Diagnostics(Result<String, Refusal>),
    LeaderTransfer(Result<NodeId, NotLed>),
    MemberChange(Result<(), NotChanged>),
    MemberCall(Result<Called, CallError>),
}

/// A batch of changes for one watch.
#[derive(Clone, Copy, Debug)]
pub struct Events<'a> {
    /// With this batch, the watch has received all changes up to and including this revision.
    pub revision: Index,
    pub part: Part,
    pub count: usize,
    /// For [`Query::Revisions`](super::Query::Revisions): the first and the last revision that may have changed the range, if any.
    pub changed: Option<(Index, Index)>,
    /// The part of those revisions that has the range's changes, if that is known.
    pub window: Option<kv::Window>,
    /// The changes, in the encoding of [`kv::Changes`].
    pub changes: &'a [u8],
    /// Batches with the same serial number are identical, so a front end can encode them once for many watches (C-47).
    pub serial: Option<u64>,
}

/// The reason why a request was not executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The request is malformed, too large or not permitted. Repeating it does not help.
    Invalid(Reason, Cow<'static, str>),
    /// The request may succeed later, or at `leader`. `text` is set if the reason alone would mislead.
    Unavailable { reason: Reason, leader: Option<NodeId>, text: Option<&'static str> },
    /// The view or revision that the request names does not exist here. The client has to start over.
    Expired(Reason, Cow<'static, str>),
}

impl Refusal {
    /// The refusal of a read or a watch that needs a key's old and new value in one frame (C-263).
    pub(super) fn values_exceed_frame() -> Refusal {
        let text = "a key's old and new value together exceed the 16 MiB of a reply; read them one at a time";
        Refusal::invalid(Reason::ResultsTooLarge, text)
    }

    pub fn reason(&self) -> Reason {
        match self {
            Refusal::Invalid(reason, _) | Refusal::Unavailable { reason, .. } | Refusal::Expired(reason, _) => *reason,
        }
    }

    /// The explanation, which is empty if the reason says everything.
    pub fn text(&self) -> &str {
        match self {
            Refusal::Invalid(_, text) | Refusal::Expired(_, text) => text,
            Refusal::Unavailable { text, .. } => text.unwrap_or_default(),
        }
    }

    pub fn invalid(reason: Reason, text: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal::Invalid(reason, text.into())
    }

    pub fn unavailable(reason: Reason, leader: Option<NodeId>) -> Refusal {
        Refusal::Unavailable { reason, leader, text: None }
    }

    pub fn not_now(reason: Reason, text: &'static str) -> Refusal {
        Refusal::Unavailable { reason, leader: None, text: Some(text) }
    }
}
