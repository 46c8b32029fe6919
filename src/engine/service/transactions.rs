//! Transactions without writes, which are executed as reads (C-86).
//!
//! Most finish in one step on the pinned state. One that visits more keys starts again on a read view, and continues over several iterations.

use base::time::Time;
use kv::{Outcome, Paused, PausedRun, Pinned};
use protocol::command::Command;
use protocol::reply::{Effect, Reason};
use protocol::request::ViewId;
use protocol::transaction::{RESULTS_BYTES_MAX, Transaction};

use super::{Refusal, Respond, Response, Service, Tag};
use crate::limits;
use crate::replica::{Request, WriteResult};

/// This many bytes of a transaction count as a visited key, because each step of a few bytes makes a search.
const ENCODED_BYTES_PER_KEY: usize = 4;

#[derive(Debug)]
pub(super) struct PendingTransaction {
    /// The transaction, encoded as a command.
    encoded: Vec<u8>,
    pub(super) view: Option<ViewId>,
    dry_run: PausedRun,
}

/// The next step of a read that may take several.
pub(super) enum Continue {
    Done,
    OpenView,
    NextIteration,
}

impl PendingTransaction {
    pub(super) fn new(transaction: Transaction<'_>) -> PendingTransaction {
        let mut encoded = Vec::new();
        Command::Transaction(transaction).encode(&mut encoded);
        PendingTransaction { encoded, view: None, dry_run: PausedRun::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub(super) fn command(&self) -> Command<'_> {
        decode(&self.encoded)
    }
}

impl Service {
    pub(super) fn continue_transaction(
        &mut self,
        (tag, deadline): (Tag, Time),
        pending: &mut PendingTransaction,
        pinned: &Pinned<'_>,
        respond: Respond<'_>,
    ) -> Continue {
        if pending.view.is_some() && deadline <= self.now {
            respond(
                tag,
                Response::Refused(Refusal::not_now(Reason::Deadline, "the deadline passed before all keys were read")),
            );
            return Continue::Done;
        }
        let Command::Transaction(transaction) = decode(&pending.encoded) else {
            unreachable!("a transaction was encoded")
        };
        let mut allowance = kv::limits::PAGE_VISITED_KEYS_MAX;
        // A view that holds too many old versions is closed. The transaction then starts again.
        let state = pending.view.map_or(Some(pinned.current()), |view| pinned.at_view(view));
        let read = state.map(|state| {
            let result =
                kv::read(&transaction, (pinned, state), (&mut pending.dry_run, &mut self.counts), &mut allowance);
            (result, state.revision())
        });
        // Steps on single keys take time too, and so do results, even those that turn out too large to send.
        let result_bytes = match &read {
            Some((Ok((Outcome::TransactionRefused { why: kv::Refusal::ResultsTooLarge, .. }, _)), _)) => {
                RESULTS_BYTES_MAX
            }
            Some((Ok((_, results)), _)) => results.len(),
            _ => 0,
        };
        let other_work = pending.encoded.len() / ENCODED_BYTES_PER_KEY + result_bytes / limits::VISITED_KEY_BYTES;
        self.scans.visited += kv::limits::PAGE_VISITED_KEYS_MAX - allowance + other_work as u64;
        match (read, pending.view) {
            (Some((Ok((Outcome::TransactionResult { held }, results)), revision)), _) => {
                respond(tag, Response::Transaction { held, revision, results: &results, effect: Effect::None });
            }
            (Some((Ok((refused, _)), revision)), _) => {
                respond(tag, Response::Written { result: WriteResult::Done(refused, revision), receipt: &[] });
            }
            (Some((Err(Paused), _)), Some(view)) => {
                self.push_uncredited(Request::TouchView { view });
                return Continue::NextIteration;
            }
            _ => {
                (pending.view, pending.dry_run) = (None, PausedRun::default());
                return Continue::OpenView;
            }
        }
        Continue::Done
    }
}

fn decode(encoded: &[u8]) -> Command<'_> {
    Command::decode(encoded).expect("a valid transaction was encoded")
}
