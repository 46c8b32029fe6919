//! Requests that are refused before anything is done. The operator's limits are for what is written anew: what is stored can be read,
//! changed and removed, however long its key is.

use protocol::command::{Command, Operation};
use protocol::members::{MemberAction, MemberChange};
use protocol::password::PASSWORD_BYTES_MAX;
use protocol::reply::{Reason, Status};
use protocol::request::{Request, RequestHeader, Scan};
use protocol::transaction::{Action, Fact, Step};
use protocol::users::{Rights, NAME_BYTES_MAX};
use protocol::watch::Watch;
use protocol::Incarnation;

use super::caller::Caller;
use crate::kv::Reader;
use crate::limits;
use crate::replica::{Published, Standing};
use crate::time::{Span, Time};

/// The operator's limits for what clients write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLimits {
    /// Longest key that can be created.
    pub key_bytes_max: usize,
    /// Longest value that can be written.
    pub value_bytes_max: usize,
}

/// Status, reason and words of a refusal.
pub(super) type Refused = (Status, Reason, &'static str);

/// Looks at one decoded request; `reader` tells which keys exist.
pub(super) fn check(
    sizes: &SizeLimits,
    published: &Published,
    header: &RequestHeader,
    request: &Request<'_>,
    reader: &mut Reader,
    caller: &mut Caller,
) -> Result<(), Refused> {
    check_session(header, request)?;
    match request {
        Request::Write(command) => {
            check_command(command)?;
            check_sizes(sizes, command)?;
            check_new_keys(sizes, published, command, reader, caller)
        }
        Request::Get { key } | Request::GetEnd { key } => check_key(key),
        Request::Scan(Scan { from, to, .. })
        | Request::ScanWithExpiry(Scan { from, to, .. })
        | Request::Watch(Watch { from, to, .. })
            if from.len().max(to.len()) > limits::KEY_BYTES_MAX =>
        {
            Err((Status::TooLarge, Reason::KeyTooLarge, "the range's keys are longer than any key"))
        }
        Request::Watch(_) | Request::Unwatch(_) => Ok(()),
        Request::Scan(_) | Request::ScanWithExpiry(_) | Request::CloseView(_) | Request::Status => Ok(()),
        Request::TakeSnapshot | Request::LogLevel(_) | Request::Lead(_) => Ok(()),
        Request::Login { user, password } if user.len() > NAME_BYTES_MAX || password.0.len() > PASSWORD_BYTES_MAX => {
            Err((Status::BadRequest, Reason::LoginFailed, "no user has so long a name or password"))
        }
        Request::Members | Request::Leases { .. } | Request::Login { .. } | Request::Users => Ok(()),
        Request::ChangeMembers(change) => check_addresses(change),
        _ => Err((Status::BadRequest, Reason::UnknownKind, "this server does not know the request")),
    }
}

/// A member that cannot be reached is none.
fn check_addresses(change: &MemberChange<'_>) -> Result<(), Refused> {
    let (MemberAction::Admit { client_address, peer_address, .. }
    | MemberAction::Move { client_address, peer_address }) = change.action
    else {
        return Ok(());
    };
    let has_port = |address: &str| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let fits = |address: &str| has_port(address) && address.len() <= limits::ADDRESS_BYTES_MAX;
    if change.incarnation == Incarnation(0) || ![client_address, peer_address].into_iter().all(fits) {
        return Err((
            Status::BadRequest,
            Reason::Malformed,
            "a member needs its disk's number and two addresses, HOST:PORT",
        ));
    }
    Ok(())
}

fn belongs_to_none(command: &Command<'_>) -> bool {
    matches!(
        command,
        Command::OpenSession
            | Command::OfferSession
            | Command::OpenLease { .. }
            | Command::KeepLeases(_)
            | Command::CloseLease { .. }
            | Command::QueryOutcome { .. }
    )
}

/// Only writes have a session, and there they need both of its numbers or none.
fn check_session(header: &RequestHeader, request: &Request<'_>) -> Result<(), Refused> {
    let wrong = |text| Err((Status::BadRequest, Reason::Malformed, text));
    match (request, header.session.0 != 0, header.sequence.0 != 0) {
        (_, false, true) => wrong("a sequence needs a session"),
        (Request::Write(command), true, _) if belongs_to_none(command) => wrong("this command belongs to no session"),
        (Request::Write(Command::CloseSession | Command::KeepAlive), true, false) => Ok(()),
        (Request::Write(Command::CloseSession | Command::KeepAlive), ..) => {
            wrong("it needs a session, and no sequence")
        }
        (Request::Write(_), true, false) => wrong("a write of a session needs a sequence"),
        (Request::Write(_), ..) | (_, false, false) => Ok(()),
        (_, true, _) => wrong("only writes have a session"),
    }
}

/// What only leaders write, and times that no lease has.
fn check_command(command: &Command<'_>) -> Result<(), Refused> {
    match command {
        Command::RemoveEnded | Command::Program(_) | Command::DatedProgram(_) => {
            Err((Status::BadRequest, Reason::UnknownKind, "clients do not send this command"))
        }
        Command::OpenLease { ttl_ms } if !limits::LEASE_MS.contains(ttl_ms) => Err((
            Status::BadRequest,
            Reason::Malformed,
            "a session lasts from 2 seconds to 24 hours without being used",
        )),
        _ => Ok(()),
    }
}

/// The operations of a command, also those of a transaction.
fn operations<'a>(command: &Command<'a>) -> impl Iterator<Item = Operation<'a>> {
    let steps = match command {
        Command::Transaction(transaction) => Some(transaction.steps()),
        _ => None,
    };
    let of_step = |step: Step<'a>| match step.action {
        Action::Change(operation) => Some(operation),
        _ => None,
    };
    command.operations().chain(steps.into_iter().flatten().filter_map(of_step))
}

fn check_sizes(sizes: &SizeLimits, command: &Command<'_>) -> Result<(), Refused> {
    let mut bytes = 0;
    if let Command::Transaction(transaction) = command {
        transaction.keys().try_for_each(check_key)?;
        for condition in transaction.conditions() {
            let value = if let Fact::Value(value) = condition.fact { value.len() } else { 0 };
            bytes += condition.key.len() + value;
        }
    }
    for operation in operations(command) {
        let (key, value) = (operation.key(), operation.value());
        check_key(key)?;
        if value.len() > sizes.value_bytes_max {
            return Err((Status::TooLarge, Reason::ValueTooLarge, "the value is longer than this server accepts"));
        }
        bytes += key.len() + value.len();
    }
    if bytes > limits::KEY_BYTES_MAX + sizes.value_bytes_max {
        return Err((Status::TooLarge, Reason::ValueTooLarge, "the request is longer than one key and one value"));
    }
    Ok(())
}

/// What holds for every key, whatever the operator's limits are.
fn check_key(key: &[u8]) -> Result<(), Refused> {
    match key.len() {
        0 => Err((Status::BadRequest, Reason::EmptyKey, "a key has at least one byte")),
        len if len > limits::KEY_BYTES_MAX => {
            Err((Status::TooLarge, Reason::KeyTooLarge, "the key is longer than this server accepts"))
        }
        _ => Ok(()),
    }
}

/// A key beyond the operator's limit must exist, unless it is to be removed. The leader knows; at another node the write goes on,
/// and is told who leads.
fn check_new_keys(
    sizes: &SizeLimits,
    published: &Published,
    command: &Command<'_>,
    reader: &mut Reader,
    caller: &mut Caller,
) -> Result<(), Refused> {
    let key_bytes_max = sizes.key_bytes_max;
    let is_long = |operation: &Operation<'_>| {
        operation.key().len() > key_bytes_max && !matches!(operation, Operation::Remove { .. })
    };
    if !operations(command).any(|operation| is_long(&operation)) {
        return Ok(());
    }
    let standing = published.standing();
    let pinned = reader.pin();
    // Nobody learns here of a key that it may not write.
    let user = caller.user(pinned.users());
    let exists = |operation: Operation<'_>| {
        pinned.users().may(user, Rights::WRITE, operation.key()) && pinned.get(operation.key()).is_some()
    };
    if standing == Standing::Follows || operations(command).filter(is_long).all(exists) {
        return Ok(());
    }
    if standing == Standing::CatchesUp {
        let text = "this leader has not applied its log yet, and cannot tell whether so long a key exists";
        return Err((Status::NotExecuted, Reason::NoLeader, text));
    }
    Err((Status::TooLarge, Reason::KeyTooLarge, "the key is longer than this server accepts for a new one"))
}

/// When the client stops waiting.
pub(super) fn deadline(now: Time, header: &RequestHeader) -> Time {
    let asked = match header.deadline_ms {
        0 => limits::REQUEST_DEADLINE_MS_MAX,
        ms => u64::from(ms).min(limits::REQUEST_DEADLINE_MS_MAX),
    };
    now + Span::millis(asked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_a_minute_at_most() {
        let of = |deadline_ms| deadline(Time(0), &RequestHeader { deadline_ms, ..RequestHeader::default() });
        assert_eq!(of(1_500), Time(0) + Span::millis(1_500));
        for longest in [0, 60_000, 60_001, u32::MAX] {
            assert_eq!(of(longest), Time(0) + Span::secs(60), "{longest}");
        }
    }
}
