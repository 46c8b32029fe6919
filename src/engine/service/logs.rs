//! Reports slow requests and denials, and samples latencies, for all client protocols (C-140, C-141).
//!
//! A request that is not slow costs one comparison: it is described only after [`Service::is_slow`]. The service times
//! the requests whose [`Call`](super::Call) names an operation. A front end that takes several steps for one request
//! keeps the [`Timer`] itself, and calls [`Service::report_slow`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base::account::Share;
use base::time::{Span, Time};
use bytes::Bytes;
use kv::Outcome;
use protocol::accesses::Access;
use protocol::command::Command;
use protocol::forward::ForwardResult;
use protocol::reply::Reason;
use protocol::users::Rights;

use super::answers::Finished;
use super::reads::Read;
use super::window::Weight;
use super::{Connection, Identity, Keys, Response, Service, Tag};
use crate::audit::{AuditLog, Audited, LogKeys, Who};
use crate::limits::{LOGGED_KEY_BYTES_MAX, PENDING_REPORT_MS};
use crate::replica::WriteResult;
use crate::slow::{Ending, SlowLog, SlowRequest, Timer};
use crate::unsupported::UnsupportedLog;

/// The logs about requests, which all io threads of a node share.
#[derive(Debug, Default)]
pub struct RequestLogs {
    pub slow: SlowLog,
    pub audit: AuditLog,
    pub unsupported: UnsupportedLog,
    /// The discriminant of a [`LogKeys`].
    log_keys: AtomicU8,
}

/// One io thread's side of the logs.
#[derive(Debug, Default)]
pub(super) struct Logs {
    pub(super) shared: Arc<RequestLogs>,
    /// A request that arrived before this time is slow.
    slow_before: Time,
    /// The slow requests since [`Service::take_slow_count`].
    count: u64,
    /// The slow requests that exceeded their connection's allowance, and that the shared log has not counted yet.
    omitted: u64,
    /// The refusals since [`Service::take_unsupported_count`].
    unsupported: u64,
    /// When the first write that got its result in this iteration was submitted.
    sampled_write: Option<Time>,
}

/// A slow request, in the terms of its protocol.
#[derive(Clone, Copy, Debug)]
pub struct Described<'a> {
    pub operation: &'static str,
    pub is_write: bool,
    pub login: Identity,
    /// The first key, or nothing.
    pub key: &'a [u8],
    pub request_bytes: usize,
    pub reply_bytes: usize,
    pub ending: Ending,
}

/// A write in flight.
#[derive(Debug)]
pub(super) struct Submitted {
    pub(super) tag: Tag,
    pub(super) operation: &'static str,
    pub(super) login: Identity,
    pub(super) timer: Timer,
    /// The command, which shares its memory with the log entry.
    pub(super) body: Bytes,
    pub(super) is_renewal: bool,
    pub(super) is_audited: bool,
    /// The write was reported as pending.
    pub(super) is_reported: bool,
    /// The bytes that are charged for the values that the write will return.
    pub(super) charged: usize,
    /// The write's part of the thread's window.
    pub(super) weight: Weight,
}

impl Submitted {
    /// The time from which the write counts towards being slow. A renewal may wait for others on purpose (C-44).
    #[inline]
    fn counts_from(&self) -> Time {
        let shared_wait = if self.is_renewal { Span::millis(crate::limits::LEASES_GATHERED_MS) } else { Span::ZERO };
        self.timer.arrived() + shared_wait
    }
}

/// The facts about a slow read that outlive its execution.
pub(super) struct SlowRead {
    operation: &'static str,
    login: Identity,
    timer: Timer,
    /// The start of the key. It is not on the heap, because most slow reads of a flood are only counted.
    key: [u8; LOGGED_KEY_BYTES_MAX],
    key_bytes: usize,
}

impl RequestLogs {
    /// Applies the setting `log-keys`.
    pub fn set_log_keys(&self, log_keys: LogKeys) {
        self.log_keys.store(log_keys as u8, Ordering::Relaxed);
    }

    pub(super) fn log_keys(&self) -> LogKeys {
        let stored = self.log_keys.load(Ordering::Relaxed);
        [LogKeys::Whole, LogKeys::Nothing].into_iter().find(|one| *one as u8 == stored).unwrap_or(LogKeys::Prefix)
    }
}

impl Logs {
    #[inline]
    pub(super) fn set_time(&mut self, now: Time) {
        self.slow_before =
            Time(self.shared.slow.threshold().map_or(0, |threshold| (now.0 + 1).saturating_sub(threshold.0)));
    }

    pub(super) fn flush(&mut self, now: Time) {
        self.shared.slow.flush(now, std::mem::take(&mut self.omitted));
        self.shared.audit.flush(now);
    }
}

/// Adds keys to an audit record.
pub(super) fn with_keys(audited: Audited, keys: Keys<'_>) -> Audited {
    match keys {
        Keys::One(key) => audited.with_keys(key, None),
        Keys::Range(from, to) => audited.with_keys(from, Some(to)),
    }
}

impl Service {
    pub fn set_logs(&mut self, shared: Arc<RequestLogs>) {
        self.logs.shared = shared;
    }

    pub fn slow_log(&self) -> &SlowLog {
        &self.logs.shared.slow
    }

    /// Records that a client has asked for something that raftkv cannot do.
    #[cold]
    pub fn report_unsupported(&mut self, connection: &mut Connection, subject: &str) {
        self.logs.unsupported += 1;
        let users = &self.known_users().users;
        let user = users.name_of(connection.caller.user(users)).to_owned();
        let client = || Who { user: &user, address: connection.caller.address }.to_string();
        self.logs.shared.unsupported.add(self.now, subject, client);
    }

    #[inline]
    pub fn take_unsupported_count(&mut self) -> u64 {
        std::mem::take(&mut self.logs.unsupported)
    }

    /// Whether a request that arrived at this time is slow by now.
    #[inline]
    pub fn is_slow(&self, arrived: Time) -> bool {
        arrived < self.logs.slow_before
    }

    /// Whether a request without an answer is to be reported with this `ending`.
    pub fn is_unfinished_slow(&self, arrived: Time, ending: Ending) -> bool {
        let is_old_enough = ending != Ending::Pending || self.now.since(arrived) >= Span::millis(PENDING_REPORT_MS);
        self.is_slow(arrived) && is_old_enough
    }

    /// Counts a slow request, and records it unless its connection has had too many.
    #[cold]
    pub fn report_slow(&mut self, connection: &mut Connection, timer: Timer, described: Described<'_>) {
        let Described { operation, is_write, login, key, request_bytes, reply_bytes, ending } = described;
        // A pending request is counted at its end.
        let count = u64::from(ending != Ending::Pending);
        self.logs.count += count;
        if !connection.slow_reports.take(self.now) {
            self.logs.omitted += count;
            return;
        }
        let users = &self.known_users().users;
        let user = users.name_of(connection.caller.user_of(login, users)).to_owned();
        let request = SlowRequest {
            arrived: timer.arrived(),
            took: self.now.since(timer.arrived()),
            stage: timer.stage(self.now, is_write, &self.published.waits),
            ending,
            user,
            address: connection.caller.address,
            connection: connection.number,
            protocol: connection.protocol,
            operation,
            key: key[..key.len().min(LOGGED_KEY_BYTES_MAX)].into(),
            request_bytes,
            reply_bytes,
        };
        let Logs { shared, omitted, .. } = &mut self.logs;
        shared.slow.add(request, std::mem::take(omitted), shared.log_keys());
    }

    /// Records a request that must `wait` for a rate limit, if that makes it slow. It may not have been read yet, so
    /// only its client and its size are known.
    #[cold]
    pub fn report_delayed(&mut self, connection: &mut Connection, wait: Span, request_bytes: usize) {
        let is_slow = self.logs.shared.slow.threshold().is_some_and(|threshold| wait >= threshold);
        if !is_slow || !connection.slow_reports.take(self.now) {
            return;
        }
        let users = &self.known_users().users;
        let user = users.name_of(connection.caller.user(users)).to_owned();
        self.logs.shared.slow.add_delayed(SlowRequest {
            arrived: self.now,
            took: wait,
            stage: "limit",
            ending: Ending::Delayed,
            user,
            address: connection.caller.address,
            connection: connection.number,
            protocol: connection.protocol,
            operation: "request",
            key: Box::default(),
            request_bytes,
            reply_bytes: 0,
        });
    }

    /// Reports the oldest of the connection's writes in flight, if it is slow. The others wait for the same thing.
    pub fn report_unfinished(&mut self, connection: &mut Connection, ending: Ending) {
        let Some(mut oldest) = connection.writes.pop_front() else { return };
        let is_repeated = ending == Ending::Pending && oldest.is_reported;
        if !is_repeated && self.is_unfinished_slow(oldest.counts_from(), ending) {
            oldest.is_reported = true;
            self.report_write(connection, &oldest, ending, 0);
        }
        connection.writes.push_front(oldest);
    }

    /// Returns the number of slow requests since the last call.
    #[inline]
    pub fn take_slow_count(&mut self) -> u64 {
        std::mem::take(&mut self.logs.count)
    }

    /// Returns the latencies of the first write and the first read that were answered in this iteration. Call this after
    /// sending the responses. Refusals do not count, because a node that can do nothing refuses faster than a healthy one
    /// answers. Neither do reads that need no permit.
    #[inline]
    pub fn take_latencies(&mut self, clock: impl Fn() -> Time) -> [Option<Span>; 2] {
        let submitted = [self.logs.sampled_write.take(), self.reads.sampled.take()];
        submitted.map(|submitted| submitted.map(|submitted| clock().since(submitted)))
    }

    /// Writes the audit line of a request that the connection's user may not make.
    #[cold]
    pub fn audit_denial(&mut self, connection: &mut Connection, action: &str, keys: Option<Keys<'_>>) {
        self.audit_denial_of(connection.caller.login(), connection, action, keys);
    }

    #[cold]
    pub(super) fn audit_denial_of(
        &mut self,
        login: Identity,
        connection: &mut Connection,
        action: &str,
        keys: Option<Keys<'_>>,
    ) {
        let users = &self.known_users().users;
        let user = users.name_of(connection.caller.user_of(login, users));
        let audited = Audited::begin(user, connection.caller.address, action);
        self.audit_or_hold(connection, keys.into_iter().fold(audited, with_keys));
    }

    /// Forgets the write that has finished under this tag, and reports it if it was slow or denied.
    #[inline]
    pub(super) fn finish_write(&mut self, connection: &mut Connection, tag: Tag, finished: &Finished) {
        // Writes finish almost in order, so the search ends at once.
        let write = match connection.writes.iter().position(|write| write.tag == tag) {
            Some(0) => connection.writes.pop_front(),
            position => position.and_then(|position| connection.writes.remove(position)),
        };
        let Some(mut write) = write else { return };
        self.holder(connection).count(Share::Replies, &mut write.charged, 0);
        self.window.release(write.weight);
        if write.is_renewal {
            connection.renewals.answer(self.now);
        } else if self.logs.sampled_write.is_none() && finished.ending() != Ending::Failed {
            self.logs.sampled_write = Some(write.timer.entered());
        }
        let is_denied = matches!(
            finished,
            Finished::Written(
                WriteResult::Done(Outcome::Denied, _)
                    | WriteResult::NotExecuted { reason: Reason::Denied | Reason::LoginFailed, .. }
            ) | Finished::Forwarded(ForwardResult::NotExecuted(Reason::Denied | Reason::LoginFailed))
        );
        if is_denied && !write.is_audited {
            self.audit_denied_write(connection, &write);
        }
        if self.is_slow(write.counts_from()) {
            self.report_write(connection, &write, finished.ending(), finished.result_bytes());
        }
    }

    #[cold]
    fn report_write(&mut self, connection: &mut Connection, write: &Submitted, ending: Ending, reply_bytes: usize) {
        let first = Command::decode(&write.body).ok().and_then(|command| command.accesses().next());
        let described = Described {
            operation: write.operation,
            is_write: true,
            login: write.login,
            key: first.map_or(&[], |access| access.key),
            request_bytes: write.body.len(),
            reply_bytes,
            ending,
        };
        self.report_slow(connection, write.timer, described);
    }

    /// The result of a write does not say which of its keys was denied, so the line names the first that this node
    /// denies.
    #[cold]
    fn audit_denied_write(&mut self, connection: &mut Connection, write: &Submitted) {
        let users = &self.known_users().users;
        let user = connection.caller.user_of(write.login, users);
        let is_denied = |access: &Access<'_>| {
            let may = |rights| match access.to {
                None => users.may(user, rights, access.key),
                Some(to) => users.may_range(user, rights, access.key, to),
            };
            access.kind.reads() && !may(Rights::READ) || access.kind.writes() && !may(Rights::WRITE)
        };
        let denied = Command::decode(&write.body).ok().and_then(|command| command.accesses().find(is_denied));
        let action = if denied.is_some_and(|access| !access.kind.writes()) { "read" } else { "write" };
        self.audit_denial_of(write.login, connection, action, denied.map(Keys::from));
    }
}

impl Connection {
    #[inline]
    pub(super) fn note_write(&mut self, write: Submitted) {
        self.writes.push_back(write);
        self.writes_peak = self.writes_peak.max(self.writes.len());
    }

    /// Frees the memory of a pipeline that is no longer as deep as it was. Call this about once a second.
    pub fn settle(&mut self) {
        let kept = 2 * std::mem::replace(&mut self.writes_peak, self.writes.len()).max(4);
        if self.writes.capacity() > 2 * kept {
            self.writes.shrink_to(kept);
        }
        if self.postponed.is_empty() {
            self.postponed.shrink_to_fit();
        }
    }
}

impl SlowRead {
    #[cold]
    pub(super) fn of(read: &Read) -> SlowRead {
        let whole = read.kind.keys().map_or(&[][..], |(Keys::One(key) | Keys::Range(key, _))| key);
        let mut key = [0; LOGGED_KEY_BYTES_MAX];
        key.iter_mut().zip(whole).for_each(|(kept, byte)| *kept = *byte);
        SlowRead { operation: read.operation, login: read.login, timer: read.timer, key, key_bytes: whole.len() }
    }

    pub(super) fn report(self, service: &mut Service, connection: &mut Connection, summary: (Ending, usize)) {
        let SlowRead { operation, login, timer, key, key_bytes } = self;
        let key = &key[..key_bytes.min(key.len())];
        let (ending, reply_bytes) = summary;
        let described =
            Described { operation, is_write: false, login, key, request_bytes: key_bytes, reply_bytes, ending };
        service.report_slow(connection, timer, described);
    }
}

impl Finished {
    /// How a write has ended. A failed condition is a result like any other.
    #[inline]
    pub(super) fn ending(&self) -> Ending {
        match self {
            Finished::Written(WriteResult::NotExecuted { .. } | WriteResult::Done(Outcome::Denied, _))
            | Finished::Forwarded(ForwardResult::NotExecuted(_)) => Ending::Failed,
            Finished::Written(WriteResult::Unknown { .. }) | Finished::Forwarded(ForwardResult::Unknown(_)) => {
                Ending::Unknown
            }
            _ => Ending::Done,
        }
    }

    fn result_bytes(&self) -> usize {
        match self {
            Finished::Transaction { results, .. } => results.len(),
            Finished::Forwarded(ForwardResult::Many(results)) => results.len(),
            _ => 0,
        }
    }
}

impl Response<'_> {
    /// How a read has ended, and the bytes of keys and values in its response.
    pub(super) fn summary(&self) -> (Ending, usize) {
        let bytes = match self {
            Response::Refused(_) | Response::Written { .. } => return (Ending::Failed, 0),
            Response::Value { found, .. } => found.map_or(0, |found| found.value.len()),
            Response::Page { page, .. } => {
                page.items.iter().map(|item| item.key.len() + item.versioned.value.len()).sum()
            }
            Response::Transaction { results, .. } => results.len(),
            Response::Versions { versions, .. } => {
                let len = |what: &_| protocol::watch::Change { key: &[], what: *what }.encoded_len();
                versions.changes.iter().map(len).sum()
            }
            _ => 0,
        };
        (Ending::Done, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_connection_keeps_the_memory_of_a_deep_pipeline_only_while_it_has_one_c140() {
        let mut connection = Connection::new(Default::default(), Default::default());
        let write = || Submitted {
            is_renewal: false,
            charged: 0,
            weight: Weight::default(),
            tag: Tag::default(),
            operation: "put",
            login: Identity::NONE,
            timer: Timer::OFF,
            body: Bytes::new(),
            is_audited: false,
            is_reported: false,
        };
        let capacities = [4_096, 3_000, 1].map(|depth| {
            (0..depth).for_each(|_| connection.note_write(write()));
            connection.writes.truncate(1);
            connection.settle();
            connection.writes.capacity()
        });
        assert_eq!(capacities, [4_096, 4_096, 8]);
    }
}
