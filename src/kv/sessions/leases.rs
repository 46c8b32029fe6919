//! Leases (C-52). A lease is stored as a session that has its own time to live and may own keys.
//!
//! A lease must not disappear before its keys do, so ordinary entries do not expire it. An overdue lease is removed by a dedicated
//! entry (C-50), or by the next request sent in its session.

use protocol::{LogTime, SessionId, UserId};

use super::{Origin, Session, Sessions, is_shared, number_of};
use crate::limits;

const EXTENDED_BIT: u32 = 63;

/// The additional state of a session that is a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    ttl_ms: u64,
    /// The name of a named lease (C-87), or 0.
    pub(super) name: u64,
    /// An election has extended the lease since its last renewal.
    pub(super) is_extended: bool,
}

/// How long a lease lasts.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    pub expiry: LogTime,
    pub ttl_ms: u64,
    /// The time that the next election leaves the lease at least, from the level that extends leases.
    pub extension_ms: u64,
}

impl Lease {
    /// Creates a lease. The time to live is clamped to the allowed range.
    pub(crate) fn new(ttl_ms: u64, name: u64) -> Lease {
        let longest = if name == 0 { *limits::LEASE_MS.end() } else { limits::NAMED_LEASE_MS_MAX };
        Lease { ttl_ms: ttl_ms.clamp(*limits::LEASE_MS.start(), longest), name, is_extended: false }
    }

    pub(super) fn ttl_ms(self) -> u64 {
        self.ttl_ms
    }

    /// The time to which an election extends the lease, or 0. A lease is extended only once between two renewals.
    /// Otherwise frequent elections would keep a dead one for ever.
    fn extension_ms(self) -> u64 {
        if self.name == 0 || self.is_extended {
            return 0;
        }
        self.ttl_ms.min(limits::LEASE_EXTENSION_MS_MAX)
    }

    /// The TTL and [`Lease::is_extended`] in one word, as they are stored and hashed.
    pub(super) fn word(self) -> u64 {
        self.ttl_ms | u64::from(self.is_extended) << EXTENDED_BIT
    }

    /// The inverse of [`Lease::word`]. Returns `None` if no lease has this word.
    pub(super) fn from_word(word: u64, name: u64) -> Option<Lease> {
        let is_extended = word >> EXTENDED_BIT != 0;
        let lease = Lease { is_extended, ..Lease::new(word & !(1 << EXTENDED_BIT), name) };
        (lease.word() == word).then_some(lease)
    }
}

impl Sessions {
    pub fn lease_times(&self, id: SessionId) -> Option<LeaseTimes> {
        let session = self.session(id)?;
        let lease = session.lease?;
        Some(LeaseTimes { expiry: session.expiry(), ttl_ms: lease.ttl_ms, extension_ms: lease.extension_ms() })
    }

    /// The times of all leases, in the order of their expiry.
    pub fn leases_by_expiry(&self) -> impl Iterator<Item = LeaseTimes> + '_ {
        self.leases.iter().filter_map(|(_, id)| self.lease_times(*id))
    }

    /// The lease that has been overdue for longest.
    pub(crate) fn overdue_lease(&self, log_time: LogTime) -> Option<SessionId> {
        self.leases.first().filter(|(expiry, _)| *expiry < log_time).map(|(_, id)| *id)
    }

    /// Whether `id` is a lease that was not renewed in time. This is cheap while no lease is overdue.
    #[inline]
    pub(crate) fn is_overdue_lease(&self, id: SessionId, log_time: LogTime) -> bool {
        self.overdue_lease(log_time).is_some() && self.lease(id).is_some_and(|lease| lease.expiry() < log_time)
    }

    /// The log time at which the first lease becomes overdue, unless it is renewed.
    pub(crate) fn first_lease_expiry(&self) -> Option<LogTime> {
        self.leases.first().map(|(expiry, _)| LogTime(expiry.0.saturating_add(1)))
    }

    /// Removes an overdue lease. The caller removes its keys.
    pub(crate) fn expire_lease(&mut self, id: SessionId) {
        self.counts.expired += u64::from(self.remove(id));
    }

    /// Renews a lease. Returns false if the lease does not exist or is overdue.
    pub(crate) fn keep_lease(&mut self, id: SessionId, log_time: LogTime) -> bool {
        let is_alive = self.lease(id).is_some_and(|lease| lease.expiry() >= log_time);
        if is_alive {
            self.keep(Origin { session: id, log_time, ..Origin::default() });
        }
        is_alive
    }

    /// Extends the named leases that follow `after` in the order of expiry, and deducts each one that it visits from
    /// `allowance`. Returns the place to continue from if the allowance has run out.
    pub(crate) fn extend_leases(
        &mut self,
        log_time: LogTime,
        mut after: (LogTime, SessionId),
        allowance: &mut u64,
    ) -> Option<(LogTime, SessionId)> {
        let horizon = LogTime(log_time.0.saturating_add(limits::LEASE_EXTENSION_MS_MAX));
        loop {
            let next = self.leases.after(after).next();
            let next = *next.filter(|(expiry, _)| *expiry < horizon)?;
            let Some(left) = allowance.checked_sub(1) else { return Some(after) };
            (*allowance, after) = (left, next);
            self.extend_lease(next.1, log_time);
        }
    }

    fn extend_lease(&mut self, id: SessionId, log_time: LogTime) {
        let session = self.session(id).expect("a lease is an open session");
        let Some(lease) = session.lease.filter(|lease| lease.extension_ms() > 0) else { return };
        let expiry = LogTime(log_time.0.saturating_add(lease.extension_ms()));
        if expiry <= session.expiry() {
            return;
        }
        self.open.update(number_of(id), |session, _| {
            self.digest = self.digest.wrapping_sub(session.hash());
            self.leases.remove((session.expiry(), id));
            session.last_use = LogTime(expiry.0 - lease.ttl_ms);
            session.lease = Some(Lease { is_extended: true, ..lease });
            self.leases.insert((expiry, id));
            self.digest = self.digest.wrapping_add(session.hash());
        });
    }

    /// The leases with an id above `after` that the user may see, each with its time to live in milliseconds and its expiry.
    pub(crate) fn leases_after(
        &self,
        user: UserId,
        after: SessionId,
    ) -> impl Iterator<Item = (SessionId, u64, LogTime)> + '_ {
        self.open
            .after(number_of(after))
            .filter(move |session| is_shared(session.user, user))
            .filter_map(|session| Some((session.id, session.lease?.ttl_ms(), session.expiry())))
    }

    fn lease(&self, id: SessionId) -> Option<&Session> {
        self.session(id).filter(|session| session.is_lease())
    }
}
