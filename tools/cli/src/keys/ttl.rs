//! Key expiry (`--ttl`, `--lease` and `raftkv ttl`) and conditional removal.

use std::process::ExitCode;

use base::exit_code;
use client::{Client, Decision, Error, Expiry, KeyExpiry, More, Reason, Status, Written};
use protocol::Index;
use protocol::command::Operation;
use protocol::reply::{Effect, RefusedOperation};
use protocol::transaction::{Action, Condition, Step, StepResult, TransactionBuilder, Ttl};
use serde_json::{Value, json};

use crate::args::{ExpiryArgs, Globals, Output, TtlArg};
use crate::cluster::status;
use crate::output;
use crate::output::report::Report;
use crate::security::denied;
use crate::text::{self, json};

impl ExpiryArgs {
    /// Converts the flags to the expiry of a write.
    pub(crate) fn resolve(&self, client: &mut Client, globals: &Globals) -> Result<Ttl, Report> {
        Ok(match (self.ttl, self.owner) {
            (_, Some(owner)) => Ttl::With(owner.resolve(client, globals)?),
            (Some(TtlArg::Never), None) => Ttl::Forever,
            (Some(TtlArg::For(ms)), None) => Ttl::For(ms),
            (None, None) => Ttl::AsBefore,
        })
    }
}

/// Applies one operation with an expiry, as a one-step transaction.
pub(crate) fn change(client: &mut Client, operation: Operation<'_>, lasts: Ttl) -> Result<Written, Error> {
    let step = Step { action: Action::Change(operation), lasts, may_be_refused: false };
    let decision = steps(client, &[], &[step], &[])?;
    let created = matches!(decision.results().and_then(|mut results| results.next()), Some(StepResult::Created));
    Ok(client::internal::written(created, decision.revision))
}

fn steps(
    client: &mut Client,
    conditions: &[Condition<'_>],
    then: &[Step<'_>],
    otherwise: &[Step<'_>],
) -> Result<Decision, Error> {
    let mut builder = TransactionBuilder::default();
    let is_built = conditions.iter().all(|condition| builder.condition(*condition))
        && then.iter().all(|step| builder.then(*step))
        && otherwise.iter().all(|step| builder.otherwise(*step));
    assert!(is_built, "there are few");
    client.transaction(builder.transaction())
}

/// Removes a key if it is still at `revision`.
pub(crate) fn remove_unchanged(client: &mut Client, key: &[u8], revision: Index) -> Result<Index, Error> {
    let is_unchanged = Condition::unchanged(key, revision);
    let remove = Step::change(Operation::Remove { key });
    let decision = steps(client, &[is_unchanged], &[remove], &[Step::get(key)])?;
    if decision.held {
        return Ok(decision.revision);
    }
    let found = match decision.results().and_then(|mut results| results.next()) {
        Some(StepResult::Found { versioned, .. }) => versioned.revision,
        _ => Index(0),
    };
    let mut error = client::internal::error(
        Status::ConditionFailed,
        Reason::RevisionMismatch,
        Effect::None,
        client::Cause::Answered,
    );
    error.more = More::Refused(RefusedOperation { position: 0, revision: found });
    Err(error)
}

/// Shows or changes a key's time to live.
pub(crate) fn ttl(client: &mut Client, globals: &Globals, key: &str, ttl: Option<TtlArg>) -> Result<ExitCode, Report> {
    let key = text::parse_key(key)?;
    let failed = |error: Error| Report::of(&error, &text::name(&key));
    if let Some(ttl) = ttl {
        let lasts = ExpiryArgs { ttl: Some(ttl), owner: None }.resolve(client, globals)?;
        let keep = Step { action: Action::Keep { key: &key }, lasts, may_be_refused: false };
        let decision =
            steps(client, &[], &[keep], &[]).map_err(|error| failed(denied::explain_write(client, error, &key)))?;
        let (words, ttl_ms) = match ttl {
            TtlArg::Never => ("never expires".to_owned(), Value::Null),
            TtlArg::For(ms) => (format!("ends in {}", status::span(ms)), json!(ms)),
        };
        let line = format!("{} {words} (revision {})", text::show(&key), decision.revision);
        let object = json!({
            "ok": true, "did": "updated", "key": json::from_bytes(&key), "ttl_ms": ttl_ms, "revision": decision.revision.0,
        });
        return output::done(globals, &line, &object);
    }
    let end = client.expiry_of(&key).and_then(|end| end.ok_or_else(no_key)).map_err(failed)?;
    output::line(&match globals.output {
        Output::Text => words(&end),
        Output::Json => {
            let (ttl_ms, owner) = ttl_and_owner(Some(end));
            json!({ "ok": true, "key": json::from_bytes(&key), "ttl_ms": ttl_ms, "owner": owner }).to_string()
        }
    })?;
    Ok(ExitCode::from(exit_code::DONE))
}

/// Returns a key's remaining milliseconds and its lease id, for the JSON fields `ttl_ms` and `owner`.
pub(crate) fn ttl_and_owner(end: Option<KeyExpiry>) -> (Option<u64>, Option<u64>) {
    match end {
        Some(KeyExpiry { ends: Expiry::At(_) | Expiry::AtLogTime(_), left_ms }) => (Some(left_ms), None),
        Some(KeyExpiry { ends: Expiry::With(owner), .. }) => (None, Some(owner.0)),
        _ => (None, None),
    }
}

fn words(end: &KeyExpiry) -> String {
    match end.ends {
        Expiry::At(_) | Expiry::AtLogTime(_) => format!("ends in {}", status::span(end.left_ms)),
        Expiry::With(session) => format!("expires with lease {session}"),
        _ => "never expires".to_owned(),
    }
}

fn no_key() -> Error {
    client::internal::error(Status::NotFound, Reason::None, Effect::None, client::Cause::Answered)
}

/// Adds `ttl_ms` or `owner` to a key's JSON object if the key has a TTL or a lease.
pub(crate) fn with_expiry_fields(mut object: Value, end: Option<KeyExpiry>) -> Value {
    let (ttl_ms, owner) = ttl_and_owner(end);
    for (name, number) in [("ttl_ms", ttl_ms), ("owner", owner)] {
        if let Some(number) = number {
            object[name] = number.into();
        }
    }
    object
}
