//! Limits the requests and bytes per second of users and addresses, by making their requests wait (C-142).
//!
//! ```text
//! RateLimits  one per node        the limits, and an account for each limited user or address
//! Limiter     one per io thread   the times at which waiting requests may begin
//! Meter       one per connection  its accounts, and its traffic for reports
//! Pass        one per request that can wait on its own
//! ```
//!
//! A request is charged to its accounts when it asks to begin, and may begin once all earlier charges are paid for. All
//! connections and threads are therefore served in the order in which they asked, and none of them polls. A reply is
//! charged when it is made, and delays later requests. Without limits, a request costs one test of a flag.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use base::bucket::Bucket;
use base::time::{Span, Time};
use diagnostics::{Limit, Subject};
use engine::replica::ConnectionId;
use engine::service::{Connection, Service};
use protocol::UserId;

use crate::http::StreamId;
use crate::limits::{RATE_BURST_MS, RATE_DELAY_REPORTED_MS, RATE_LIMITS_MAX};

/// The limits of a node.
#[derive(Debug, Default)]
pub struct RateLimits {
    /// The version of `table`, so that io threads notice a change without the lock.
    version: AtomicU64,
    table: Mutex<Table>,
    /// When the last wait for the limits in force ends, or 0 if they have delayed nothing.
    delays_until: AtomicU64,
}

#[derive(Debug, Default)]
struct Table {
    version: u64,
    configured: Vec<Limit>,
    in_force: Vec<Limit>,
    /// An account is kept while a connection uses it or it has debts, so reconnecting gains nothing.
    accounts: BTreeMap<Subject, Arc<Account>>,
}

#[derive(Debug)]
struct Account {
    requests: Option<Bucket>,
    bytes: Option<Bucket>,
}

/// The accounts of a user and of an address.
#[derive(Clone, Debug, Default)]
struct Accounts([Option<Arc<Account>>; 2]);

pub(crate) struct Limiter {
    shared: Arc<RateLimits>,
    version: u64,
    is_on: bool,
    /// The requests that wait, by the time at which they may begin. The number keeps equal times apart.
    waiting: BTreeMap<(Time, u64), Waiter>,
    last_number: u64,
    /// The requests that were delayed since [`Limiter::take_delayed`].
    delayed: u64,
}

struct Waiter {
    connection: ConnectionId,
    stream: StreamId,
    charges: Weak<()>,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    accounts: Accounts,
    /// The version of the limits and the user for which `accounts` were looked up.
    resolved: Option<(u64, UserId)>,
    /// The bytes received and sent, and whether a request was delayed, since the last report.
    pub(crate) bytes: u64,
    pub(crate) was_delayed: bool,
}

/// The state of one request.
#[derive(Debug, Default)]
pub(crate) enum Pass {
    #[default]
    None,
    Waits(Box<WaitingCharges>),
    /// The request has begun, and this number of its bytes is charged.
    Admitted(usize),
}

/// The charges of a waiting request. They are refunded if the request is given up, because clients that time out and
/// try again would otherwise push the queue ever further into the future.
#[derive(Debug)]
pub(crate) struct WaitingCharges {
    begins: Time,
    version: u64,
    accounts: Accounts,
    bytes: usize,
    alive: Arc<()>,
}

/// The means by which a front end asks whether a request of one connection may begin.
pub(crate) struct Gate<'a> {
    pub(crate) limiter: &'a mut Limiter,
    pub(crate) meter: &'a mut Meter,
}

impl RateLimits {
    /// Applies the setting. If it has changed, it also replaces the limits of [`RateLimits::add`].
    pub fn configure(&self, limits: &[Limit]) {
        let mut table = self.lock();
        if table.configured != limits {
            table.configured = limits.to_vec();
            self.put_in_force(&mut table, limits.to_vec());
        }
    }

    /// Adds a limit, or replaces that of the same subject. Returns false if the node has too many.
    pub fn add(&self, limit: Limit) -> bool {
        let mut table = self.lock();
        let mut limits = table.in_force.clone();
        limits.retain(|other| other.subject != limit.subject);
        let fits = limits.len() < RATE_LIMITS_MAX;
        if fits {
            limits.push(limit);
            self.put_in_force(&mut table, limits);
        }
        fits
    }

    /// Returns to the limits of the setting.
    pub fn reset(&self) {
        let mut table = self.lock();
        let limits = table.configured.clone();
        self.put_in_force(&mut table, limits);
    }

    pub fn in_force(&self) -> Vec<Limit> {
        self.lock().in_force.clone()
    }

    /// Whether the limits in force are delaying a request, or did so a short time ago.
    pub fn has_delayed_recently(&self, now: Time) -> bool {
        let until = Time(self.delays_until.load(Ordering::Relaxed));
        until != Time(0) && now.since(until) < Span::millis(RATE_DELAY_REPORTED_MS)
    }

    /// Debts are forgiven, because they were measured in time at the old rates.
    fn put_in_force(&self, table: &mut Table, limits: Vec<Limit>) {
        table.in_force = limits;
        table.accounts.clear();
        self.delays_until.store(0, Ordering::Relaxed);
        table.version += 1;
        self.version.store(table.version, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn account(&mut self, subject: Subject, wildcard: Subject) -> Option<Arc<Account>> {
        let limit_of = |subject: &Subject| self.in_force.iter().find(|limit| limit.subject == *subject);
        let Limit { requests_per_second, bytes_per_second, .. } =
            *limit_of(&subject).or_else(|| limit_of(&wildcard))?;
        requests_per_second.or(bytes_per_second)?;
        let bucket = |per_second| Bucket::per_second(per_second, Span::millis(RATE_BURST_MS));
        let open =
            || Arc::new(Account { requests: requests_per_second.map(bucket), bytes: bytes_per_second.map(bucket) });
        Some(self.accounts.entry(subject).or_insert_with(open).clone())
    }
}

impl Accounts {
    /// Each bucket with the amount that concerns it.
    fn buckets(&self, requests: u64, bytes: usize) -> impl Iterator<Item = (&Bucket, u64)> {
        let both = self
            .0
            .iter()
            .flatten()
            .flat_map(move |account| [(&account.requests, requests), (&account.bytes, bytes as u64)]);
        both.filter_map(|(bucket, amount)| Some((bucket.as_ref()?, amount)))
    }

    fn charge(&self, now: Time, requests: u64, bytes: usize) -> Time {
        self.buckets(requests, bytes).map(|(bucket, amount)| bucket.charge(now, amount)).max().unwrap_or_default()
    }
}

impl Drop for WaitingCharges {
    fn drop(&mut self) {
        self.accounts.buckets(1, self.bytes).for_each(|(bucket, amount)| bucket.refund(amount));
    }
}

impl Limiter {
    pub(crate) fn new(shared: Arc<RateLimits>) -> Limiter {
        Limiter { shared, version: 0, is_on: false, waiting: BTreeMap::new(), last_number: 0, delayed: 0 }
    }

    /// Notices a change of the limits, after which all waiting requests are due to ask again.
    #[inline]
    pub(crate) fn refresh(&mut self) {
        if self.shared.version.load(Ordering::Relaxed) != self.version {
            let table = self.shared.lock();
            self.version = table.version;
            self.is_on = !table.in_force.is_empty();
            let waiting = std::mem::take(&mut self.waiting).into_iter();
            self.waiting = waiting.map(|((_, number), waiter)| ((Time(0), number), waiter)).collect();
        }
    }

    /// Takes the next request whose time has come.
    #[inline]
    pub(crate) fn next_due(&mut self, now: Time) -> Option<(ConnectionId, StreamId)> {
        let waiter = self.waiting.first_entry().filter(|first| first.key().0 <= now)?.remove();
        Some((waiter.connection, waiter.stream))
    }

    pub(crate) fn next_deadline(&self) -> Time {
        self.waiting.first_key_value().map_or(Time::NEVER, |((begins, _), _)| *begins)
    }

    #[inline]
    pub(crate) fn take_delayed(&mut self) -> u64 {
        std::mem::take(&mut self.delayed)
    }

    /// Forgets the requests that were given up, and the accounts that are idle. Call this about once a second.
    pub(crate) fn settle(&mut self, now: Time) {
        self.waiting.retain(|_, waiter| waiter.charges.strong_count() > 0);
        let has_debts = |bucket: &Bucket| !bucket.is_full(now);
        self.shared.lock().accounts.retain(|_, account| {
            Arc::strong_count(account) > 1 || account.requests.iter().chain(&account.bytes).any(has_debts)
        });
    }
}

impl Meter {
    /// Whether a limit applied to the connection's last request.
    #[inline]
    pub(crate) fn is_limited(&self) -> bool {
        self.accounts.0.iter().any(Option::is_some)
    }

    /// Charges bytes to the accounts of the connection's last request.
    #[inline]
    pub(crate) fn charge_bytes(&self, now: Time, bytes: usize) {
        if self.is_limited() {
            self.accounts.charge(now, 0, bytes);
        }
    }
}

impl Gate<'_> {
    /// Whether requests must be passed to [`Gate::admit`] and [`Gate::finish`].
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.limiter.is_on || self.meter.resolved.is_some()
    }

    /// Returns whether a request of `bytes` may begin. If not, the loop resumes `stream` when it may, and the front end
    /// asks again with the same `pass`. Once this has returned true, it does so until the pass is reset.
    #[cold]
    pub(crate) fn admit(
        &mut self,
        service: &mut Service,
        connection: &mut Connection,
        (pass, stream): (&mut Pass, StreamId),
        bytes: usize,
    ) -> bool {
        let now = service.now();
        self.resolve(service, connection);
        match pass {
            Pass::Admitted(_) => return true,
            Pass::Waits(charges) if charges.version == self.limiter.version && charges.begins > now => return false,
            Pass::Waits(charges) => {
                // The wait is the operator's wish, and was reported by itself.
                connection.received = now;
                if charges.version == self.limiter.version {
                    charges.accounts = Accounts::default();
                    *pass = Pass::Admitted(charges.bytes);
                    return true;
                }
            }
            Pass::None => {}
        }
        let begins = self.meter.accounts.charge(now, 1, bytes);
        if begins <= now {
            *pass = Pass::Admitted(bytes);
            return true;
        }
        service.report_delayed(connection, begins - now, bytes);
        self.limiter.shared.delays_until.fetch_max(begins.0, Ordering::Relaxed);
        let Limiter { version, waiting, last_number, delayed, .. } = &mut *self.limiter;
        let charges = WaitingCharges {
            begins,
            version: *version,
            accounts: self.meter.accounts.clone(),
            bytes,
            alive: Arc::new(()),
        };
        *last_number += 1;
        *delayed += 1;
        waiting.insert(
            (begins, *last_number),
            Waiter { connection: connection.id, stream, charges: Arc::downgrade(&charges.alive) },
        );
        self.meter.was_delayed = true;
        *pass = Pass::Waits(Box::new(charges));
        false
    }

    /// Resets a pass, and charges what its request has turned out to be beyond what [`Gate::admit`] knew.
    #[cold]
    pub(crate) fn finish(&mut self, now: Time, pass: &mut Pass, requests: u32, bytes: usize) {
        if let Pass::Admitted(charged) = std::mem::take(pass) {
            self.meter.accounts.charge(now, requests.saturating_sub(1).into(), bytes.saturating_sub(charged));
        }
        // The gate was on only to let this connection's last request through.
        if !self.limiter.is_on {
            self.meter.accounts = Accounts::default();
            self.meter.resolved = None;
        }
    }

    /// Charges a reply to the connection's current user.
    pub(crate) fn charge_reply(&mut self, service: &mut Service, connection: &mut Connection, bytes: usize) {
        self.resolve(service, connection);
        self.meter.charge_bytes(service.now(), bytes);
    }

    fn resolve(&mut self, service: &mut Service, connection: &mut Connection) {
        let users = &service.known_users().users;
        let user = connection.caller.user(users);
        let current = Some((self.limiter.version, user));
        if std::mem::replace(&mut self.meter.resolved, current) == current {
            return;
        }
        // The Unix socket has no limit, so that an operator can always get in.
        let Some(host) = connection.caller.host() else { return };
        let mut table = self.limiter.shared.lock();
        self.meter.accounts = Accounts([
            table.account(Subject::User(Some(users.name_of(user).to_owned())), Subject::User(None)),
            table.account(Subject::Address(Some(host)), Subject::Address(None)),
        ]);
    }
}

impl Pass {
    pub(crate) fn is_admitted(&self) -> bool {
        matches!(self, Pass::Admitted(_))
    }

    pub(crate) fn waits(&self) -> bool {
        matches!(self, Pass::Waits(_))
    }
}
