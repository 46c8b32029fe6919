//! The result of a native client's forwarded write, with everything that the leader's own clients get (C-391).
//! `protocol/spec/peer-protocol.md` has the layout.

use std::sync::Arc;

use kv::{Executed, Fate, Outcome};
use protocol::Index;
use protocol::forward::ForwardResult;
use protocol::reply::Reason;
use protocol::transaction::Results;

use crate::replica::{Effects, Requester, WriteResult};

const WRITTEN: u8 = 0;
const EXECUTED: u8 = 1;
const NEVER: u8 = 2;
const FORGOTTEN: u8 = 3;
const SESSION_EXPIRED: u8 = 4;
const HAS_STEPS: u8 = 1;

/// The leader's side. `steps` are the results of an executed transaction.
pub(super) fn encode(result: WriteResult, steps: Option<&[u8]>) -> ForwardResult {
    let (form, queried_at, executed) = match result {
        WriteResult::NotExecuted { reason, .. } => return ForwardResult::NotExecuted(reason),
        WriteResult::Unknown { reason } => return ForwardResult::Unknown(reason),
        WriteResult::Done(outcome, revision) => (WRITTEN, Index(0), Some(Executed { outcome, revision })),
        WriteResult::Fate(Fate::Executed(executed), revision) => (EXECUTED, revision, Some(executed)),
        WriteResult::Fate(Fate::Never, revision) => (NEVER, revision, None),
        WriteResult::Fate(Fate::Forgotten, revision) => (FORGOTTEN, revision, None),
        WriteResult::Fate(Fate::SessionExpired, revision) => (SESSION_EXPIRED, revision, None),
    };
    let executed = executed.map_or([0; Executed::BYTES], |executed| executed.encode());
    let marker: &[u8] = if steps.is_some() { &[HAS_STEPS] } else { &[] };
    let parts = [&[form][..], &queried_at.0.to_le_bytes(), &executed, marker, steps.unwrap_or_default()];
    ForwardResult::Whole(parts.concat().into())
}

/// The follower's side: answers the client.
pub(super) fn deliver(result: ForwardResult, reply_to: Requester, effects: &mut Effects) {
    let decoded = match &result {
        // The client must not be told that *this* node does not lead, because it would look for a leader to go to.
        ForwardResult::NotExecuted(Reason::NotLeader) => return effects.not_executed(reply_to, Reason::NoLeader, None),
        ForwardResult::NotExecuted(reason) => return effects.not_executed(reply_to, *reason, None),
        ForwardResult::Unknown(reason) => Some((WriteResult::Unknown { reason: *reason }, None)),
        ForwardResult::Whole(bytes) => decode(bytes),
        _ => None,
    };
    match decoded {
        Some((WriteResult::Done(Outcome::TransactionResult { held }, revision), Some(steps))) => {
            effects.answer_transaction(reply_to, held, revision, Arc::from(steps));
        }
        Some((result, None)) => effects.answer_write(reply_to, result),
        // The leader has sent something that no leader sends, so nothing is known.
        _ => effects.answer_write(reply_to, WriteResult::Unknown { reason: Reason::Malformed }),
    }
}

fn decode(bytes: &[u8]) -> Option<(WriteResult, Option<&[u8]>)> {
    let (form, rest) = bytes.split_first()?;
    let (queried_at, rest) = rest.split_first_chunk()?;
    let (executed, rest) = rest.split_first_chunk()?;
    let executed = Executed::decode(executed);
    let fate = |fate| WriteResult::Fate(fate, Index(u64::from_le_bytes(*queried_at)));
    let result = match *form {
        WRITTEN => executed.map(|executed| WriteResult::Done(executed.outcome, executed.revision))?,
        EXECUTED => fate(Fate::Executed(executed?)),
        NEVER => fate(Fate::Never),
        FORGOTTEN => fate(Fate::Forgotten),
        SESSION_EXPIRED => fate(Fate::SessionExpired),
        _ => return None,
    };
    match rest {
        [] => Some((result, None)),
        [HAS_STEPS, steps @ ..] => Results::decode(steps).ok().map(|_| (result, Some(steps))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_reads_each_result_as_its_leader_wrote_it_c391() {
        let executed = Executed { outcome: Outcome::Created, revision: Index(5) };
        let fates = [Fate::Executed(executed), Fate::Never, Fate::Forgotten, Fate::SessionExpired];
        let of_fates = fates.map(|fate| WriteResult::Fate(fate, Index(9)));
        for result in of_fates.into_iter().chain([WriteResult::Done(Outcome::Removed, Index(7))]) {
            let ForwardResult::Whole(bytes) = encode(result, None) else { panic!("{result:?} is not whole") };
            assert_eq!(decode(&bytes), Some((result, None)));
        }
    }
}
