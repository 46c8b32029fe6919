//! Validates requests before they are executed.

use base::limits::{STORED_VALUE_BYTES_MAX, large_command_bytes};
use kv::Reader;
use protocol::Incarnation;
use protocol::accesses::{Access, AccessKind};
use protocol::command::{Command, LEASE_QUERY};
use protocol::history::HistoryAction;
use protocol::members::{MemberAction, MemberChange};
use protocol::reply::Reason;
use protocol::transaction::STEPS_MAX;
use protocol::users::{Rights, UserAction, UserChange};

use super::{Connection, Refusal, Route, Service, Write};
use crate::limits;
use crate::replica::Standing;

/// The operator's size limits for new data. An existing key can be read, changed and removed even if it exceeds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimits {
    pub key_bytes_max: usize,
    pub value_bytes_max: usize,
    /// The setting `etcd-request-bytes-max`. Only a raised one matters here.
    pub request_bytes_max: usize,
}

impl SizeLimits {
    pub const DEFAULT: SizeLimits = SizeLimits {
        key_bytes_max: base::limits::KEY_BYTES_MAX,
        value_bytes_max: base::limits::VALUE_BYTES_MAX,
        request_bytes_max: STORED_VALUE_BYTES_MAX,
    };

    /// The longest value in an extended transaction, such as that of an etcd client or of an import. Every member can
    /// store it, because such a transaction needs feature level 6. A lowered `value-bytes-max` applies here too.
    pub fn extended_value_bytes_max(self) -> usize {
        match self.value_bytes_max {
            base::limits::VALUE_BYTES_MAX => STORED_VALUE_BYTES_MAX,
            lowered => lowered,
        }
    }

    /// The longest value in a large transaction. That is no more than in an extended one, unless the operator has raised
    /// the limit of requests.
    #[inline]
    pub fn large_value_bytes_max(self) -> usize {
        match self.extended_value_bytes_max() {
            STORED_VALUE_BYTES_MAX => self.request_bytes_max.max(STORED_VALUE_BYTES_MAX),
            lowered => lowered,
        }
    }

    /// Whether the access could create a key that is too long.
    fn exceeds_key_limit(self, access: &Access<'_>) -> bool {
        access.key.len() > self.key_bytes_max && access.kind.may_create()
    }
}

impl Service {
    pub(super) fn check_write(
        &self,
        connection: &mut Connection,
        command: &Command<'_>,
        write: &Write<'_>,
        reader: &mut Reader,
    ) -> Result<(), Refusal> {
        check_command(command, write)?;
        let value_bytes_max = match command {
            Command::Transaction(transaction) if transaction.is_large() => {
                check_large(command, write, self.sizes)?;
                self.sizes.large_value_bytes_max()
            }
            Command::Transaction(transaction) if transaction.is_extended() => self.sizes.extended_value_bytes_max(),
            _ => self.sizes.value_bytes_max,
        };
        let (mut bytes, mut has_long_key) = (0, false);
        for access in command.accesses() {
            check_access(&access)?;
            if access.kind.writes() && access.value.len() > value_bytes_max {
                return Err(Refusal::invalid(Reason::ValueTooLarge, "the value is longer than this server accepts"));
            }
            if !matches!(access.kind, AccessKind::Read | AccessKind::SetTtl) {
                bytes += access.key.len() + access.value.len();
            }
            has_long_key |= self.sizes.exceeds_key_limit(&access);
        }
        if bytes > base::limits::KEY_BYTES_MAX + value_bytes_max {
            return Err(Refusal::invalid(Reason::ValueTooLarge, "the request is longer than one key and one value"));
        }
        if has_long_key {
            return self.check_long_keys(connection, command, write.route, reader);
        }
        Ok(())
    }

    /// Checks that every key longer than the operator's limit already exists. A follower that redirects the write leaves this check to the leader.
    #[cold]
    fn check_long_keys(
        &self,
        connection: &mut Connection,
        command: &Command<'_>,
        route: Route,
        reader: &mut Reader,
    ) -> Result<(), Refusal> {
        let standing = self.published.standing();
        let pinned = reader.pin();
        // The result must not reveal whether a key exists that the user may not write.
        let user = connection.caller.user(pinned.users());
        let exists = |access: Access<'_>| {
            pinned.users().may(user, Rights::WRITE, access.key) && pinned.get(access.key).is_some()
        };
        let mut long = command.accesses().filter(|access| self.sizes.exceeds_key_limit(access));
        if standing == Standing::Follows && route == Route::Redirect || long.all(exists) {
            return Ok(());
        }
        if standing == Standing::CatchesUp {
            let text = "this leader has not applied its log yet, and cannot tell whether so long a key exists";
            return Err(Refusal::not_now(Reason::NoLeader, text));
        }
        Err(Refusal::invalid(Reason::KeyTooLarge, "the key is longer than this server accepts for a new one"))
    }
}

/// Checks the bounds that hold for every key, whatever the operator's limits are.
#[inline]
pub(super) fn check_key(key: &[u8]) -> Result<(), Refusal> {
    match key.len() {
        0 => Err(Refusal::invalid(Reason::EmptyKey, "a key has at least one byte")),
        1..=base::limits::KEY_BYTES_MAX => Ok(()),
        _ => Err(Refusal::invalid(Reason::KeyTooLarge, "the key is longer than this server accepts")),
    }
}

#[inline]
pub(super) fn check_access(access: &Access<'_>) -> Result<(), Refusal> {
    access.to.map_or_else(|| check_key(access.key), |to| check_range(access.key, to))
}

/// Checks the bounds of a range. A bound may be a key followed by a zero byte, which is the smallest key after it.
pub(super) fn check_range(from: &[u8], to: &[u8]) -> Result<(), Refusal> {
    if [from, to].iter().any(|bound| bound.strip_suffix(&[0]).unwrap_or(bound).len() > base::limits::KEY_BYTES_MAX) {
        return Err(Refusal::invalid(Reason::KeyTooLarge, "the range's keys are longer than any key"));
    }
    Ok(())
}

pub(super) fn check_addresses(change: &MemberChange<'_>) -> Result<(), Refusal> {
    let (MemberAction::Admit { client_address, peer_address, .. }
    | MemberAction::Move { client_address, peer_address }) = change.action
    else {
        return Ok(());
    };
    let has_port = |address: &str| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let is_valid = |address: &str| has_port(address) && address.len() <= limits::ADDRESS_BYTES_MAX;
    if change.incarnation == Incarnation(0) || ![client_address, peer_address].into_iter().all(is_valid) {
        return Err(Refusal::invalid(Reason::Malformed, "a member needs its disk id and two addresses, HOST:PORT"));
    }
    Ok(())
}

/// Checks that a client sends a large transaction only for a large value, as `import` and `undo` do. Any other would
/// raise the feature level needlessly (C-260).
#[cold]
fn check_large(command: &Command<'_>, write: &Write<'_>, sizes: SizeLimits) -> Result<(), Refusal> {
    let has_large_value =
        command.accesses().any(|access| access.kind.writes() && access.value.len() > STORED_VALUE_BYTES_MAX);
    if !has_large_value || command.accesses().count() > STEPS_MAX {
        let text = "a large transaction needs a value above 1.5 MiB, and has at most 4,096 conditions and steps";
        return Err(Refusal::invalid(Reason::Malformed, text));
    }
    if write.body.len() > large_command_bytes(sizes.large_value_bytes_max()) {
        return Err(Refusal::invalid(Reason::ValueTooLarge, "the request is longer than this server accepts"));
    }
    Ok(())
}

/// Checks that clients may send the command, and that it has the session numbers that it needs.
fn check_command(command: &Command<'_>, write: &Write<'_>) -> Result<(), Refusal> {
    use Command::*;
    let text = match (command, write.session.0 != 0, write.sequence.0 != 0) {
        (KeepLeases(_), false, true) if write.sequence == LEASE_QUERY => return Ok(()),
        (_, false, true) => "a sequence needs a session",
        (
            OpenSession
            | OfferSession
            | OpenLease { .. }
            | OpenNamedLease { .. }
            | KeepLeases(_)
            | CloseLease { .. }
            | QueryOutcome { .. },
            true,
            _,
        ) => "this command belongs to no session",
        (CloseSession | KeepAlive, true, false) => return Ok(()),
        (CloseSession | KeepAlive, ..) => "this command needs a session, and no sequence",
        (_, true, false) => "a write of a session needs a sequence",
        (
            RemoveEnded
            | CountDowntime { .. }
            | Program(_)
            | DatedProgram(_)
            | History(HistoryAction::Trim(_))
            | ChangeUsers(UserChange { action: UserAction::AddToken(_) | UserAction::AddTokenWithTtl(..), .. }),
            ..,
        ) => return Err(Refusal::invalid(Reason::UnknownKind, "clients do not send this command")),
        (OpenLease { ttl_ms }, ..) if !kv::limits::LEASE_MS.contains(ttl_ms) => {
            "the time to live of a lease must be from 2 seconds to 24 hours"
        }
        (OpenNamedLease { ttl_ms, .. }, ..) if *ttl_ms > kv::limits::NAMED_LEASE_MS_MAX => {
            "the time to live of a named lease must be at most 9,000,000,000 seconds"
        }
        _ => return Ok(()),
    };
    Err(Refusal::invalid(Reason::Malformed, text))
}
