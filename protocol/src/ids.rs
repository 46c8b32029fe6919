//! Identifiers. Each has its own type, so that a term cannot be passed where an index is expected.

use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id! {
    /// A Raft term. 0 is the term before the first election.
    Term(u64)
}
id! {
    /// A position in the Raft log. The first entry has index 1, and 0 is the position before it. An index is also the *revision*
    /// of the keys that its entry wrote.
    Index(u64)
}
id! {
    /// A node of one cluster, numbered from 0.
    NodeId(u32)
}
id! {
    /// The random id of a cluster, chosen once when the cluster is formed. 0 means "not formed yet".
    ClusterId(u64)
}
id! {
    /// A disk id: the random id that a node's data directory gets when it is created. An assigned id is never 0.
    Incarnation(u64)
}
id! {
    /// The id of a client session or of a lease. 0 means "none".
    SessionId(u64)
}
id! {
    /// The number of a request within its session.
    Sequence(u64)
}
id! {
    /// The id of a request, chosen by the client and echoed in the reply. The id must be unique among the connection's requests in flight.
    RequestId(u64)
}
id! {
    /// The number of an AppendEntries round. Numbers increase within a term and are never reused.
    Round(u64)
}
id! {
    /// The cluster's own time in milliseconds since the Unix epoch, as recorded in log entries. Log time never goes backwards.
    LogTime(u64)
}
id! {
    /// The id of a user. Ids are never reused.
    UserId(u32)
}

impl UserId {
    /// A client that has not logged in. Such a client has the permissions of the user `default`, unless that user has a password.
    pub const ANONYMOUS: Self = Self(0);
    /// The built-in user, logged in with its password.
    pub const DEFAULT: Self = Self(1);
    /// A client that is connected through a node's Unix socket. Such a client is always an administrator.
    pub const LOCAL: Self = Self(u32::MAX);
}

impl Term {
    /// Returns the next term. Panics on 64-bit overflow, which a correct cluster never reaches.
    #[inline]
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("terms do not run out"))
    }
}

impl Index {
    /// Returns the next index.
    #[inline]
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("indexes do not run out"))
    }

    /// Returns the previous index, saturating at 0.
    #[inline]
    pub fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl SessionId {
    /// The bit that marks the id of a single-write session. Ids without this bit are log indexes.
    const SINGLE: u64 = 1 << 63;

    /// Returns the id of a single-write session that starts after `revision` is committed. Several sessions can share this id, and are
    /// distinguished by their random sequence numbers.
    #[doc(hidden)]
    pub fn single(revision: Index) -> Self {
        Self(Self::SINGLE | revision.0)
    }

    /// Returns whether this is the id of a single-write session.
    #[doc(hidden)]
    pub fn is_single(self) -> bool {
        self.0 & Self::SINGLE != 0
    }

    /// The revision at which the session began.
    #[doc(hidden)]
    pub fn revision(self) -> Index {
        Index(self.0 & !Self::SINGLE)
    }
}
