//! FLUSHDB, which removes the ranges of a database in one entry (C-70).
//!
//! A removal takes memory before it frees any (C-95), so the leader of a nearly full store may refuse that entry. The
//! command then removes the keys in parts, which always fit, and tries the whole again for the keys that other clients
//! have written meanwhile. The command stays in the read buffer until it has ended, so that no later one overtakes it.

use engine::service::Keys;
use engine::service::ranges::{upper_bound, walk};
use kv::limits::SLICE_KEYS;
use protocol::command::Command;
use protocol::forward::ForwardResult;
use protocol::program::{Instruction, Op, ProgramBuilder, When};
use protocol::reply::Reason;
use protocol::transaction::{self, Action, TransactionBuilder};

use super::Step;
use super::call::Call;
use super::compiler::Keyword;
use super::databases::{self, KeyRange};
use super::errors::{self, Done, Halt};
use crate::resp::Arguments;

/// The progress of a command that has begun.
#[derive(Debug)]
pub(super) struct Flush {
    last: Stage,
    /// The result of that stage's entry. A part without keys has no entry.
    pub(super) result: Option<ForwardResult>,
    /// An earlier entry has removed keys.
    has_removed: bool,
}

#[derive(Debug)]
enum Stage {
    Whole,
    /// The next keys of these ranges.
    Part(Vec<KeyRange>),
    /// The whole, after all parts.
    Rest,
}

pub(super) fn flushdb(call: &mut Call<'_, '_>, mut arguments: Arguments<'_>) -> Done {
    let ranges = &databases::ranges(call.client.choices.database).own;
    if arguments.len() > 1 || !arguments.all(|word| matches!(Keyword::of(word).bytes(), b"sync" | b"async")) {
        return Err(errors::SYNTAX);
    }
    let ([from, _], [_, to]) = (&ranges[0], &ranges[ranges.len() - 1]);
    if from.is_empty() && !call.shared.settings.may_flush_db0 {
        return Err(Halt::unsupported(
            "FLUSHDB of database 0",
            "ERR database 0 also holds the keys of native clients; use database 1 to 15, or set redis-flush-db0",
        ));
    }
    let has_removed = call.client.flush.as_ref().is_some_and(Flush::has_removed);
    let interrupted = |halt| match halt {
        Halt::Step(_) => halt,
        _ if !has_removed => halt,
        _ => Halt::failed("ERR outcome unknown: the command was interrupted after it had removed some keys; repeat it"),
    };
    let next = call.client.flush.as_ref().map_or(Ok(Some(Stage::Whole)), |flush| flush.next(ranges));
    let Some(mut stage) = next.map_err(interrupted)? else {
        call.client.flush = None;
        return call.ok();
    };
    let audited = Keys::Range(from, to);
    let submitted = match &mut stage {
        Stage::Whole | Stage::Rest => remove_whole(call, ranges, audited),
        Stage::Part(left) => remove_part(call, left, (!has_removed).then_some(audited)),
    };
    submitted.map_err(interrupted)?;
    call.client.flush = Some(Flush { last: stage, result: None, has_removed });
    call.after_writes()?;
    Err(Halt::Step(Step::Again))
}

impl Flush {
    fn has_removed(&self) -> bool {
        self.has_removed || matches!(self.result, Some(ForwardResult::One(_) | ForwardResult::Many(_)))
    }

    /// The stage after the last one, or `None` if all keys are removed.
    fn next(&self, ranges: &[KeyRange]) -> Done<Option<Stage>> {
        let needs_parts = matches!(self.result, Some(ForwardResult::NotExecuted(Reason::RemovalTooLarge)));
        Ok(match (&self.last, &self.result) {
            (Stage::Whole, _) if needs_parts => Some(Stage::Part(ranges.to_vec())),
            (Stage::Rest, _) if needs_parts => None,
            (_, Some(ForwardResult::NotExecuted(reason))) => return Err(errors::not_executed(*reason)),
            (_, Some(ForwardResult::Unknown(reason))) => return Err(errors::unknown(*reason)),
            (Stage::Whole | Stage::Rest, _) => None,
            (Stage::Part(left), _) if left.is_empty() => Some(Stage::Rest),
            (Stage::Part(left), _) => Some(Stage::Part(left.clone())),
        })
    }
}

fn remove_whole(call: &mut Call<'_, '_>, ranges: &[KeyRange], audited: Keys<'_>) -> Done {
    let mut builder = TransactionBuilder::default();
    for [from, to] in ranges {
        assert!(builder.then(transaction::Step::new(Action::RemoveRange { from, to })), "a few steps fit");
    }
    call.propose_removal(&Command::Transaction(builder.transaction()), Some(audited))
}

/// Removes some keys from the start of the ranges that are `left`, and shortens those.
fn remove_part(call: &mut Call<'_, '_>, left: &mut Vec<KeyRange>, audited: Option<Keys<'_>>) -> Done {
    call.permitted()?;
    if !call.turn.service.may_scan(call.turn.connection) {
        return Err(Halt::Step(Step::Again));
    }
    let [from, to] = left.remove(0);
    let bytes_max = call.program_bytes_max() - 2 * base::limits::KEY_BYTES_MAX;
    let mut builder = ProgramBuilder::default();
    let walked = walk(call.turn.pinned.range(&from, upper_bound(&to)), SLICE_KEYS, |item, _| {
        let fits = builder.bytes() < bytes_max;
        if fits {
            let reports = builder.count() == 0;
            builder.push(Instruction { key: item.key, op: Op::Remove, when: When::Always, reports });
        }
        fits
    });
    call.turn.service.scanned(call.turn.connection, walked.visited);
    if let Some(resume) = walked.resume {
        left.insert(0, [resume.to_vec(), to.clone()]);
    }
    builder.program().map_or(Ok(()), |program| call.propose_removal(&Command::Program(program), audited))
}
