//! Reads that the leader's lease permits, without a word to the raft thread (C-14, C-18).

use protocol::Index;

use super::{Answer, RequestTable};
use crate::node::receipt;
use crate::replica::Completion;
use crate::time::Time;

/// How the linearizable reads of a turn get their permission, and how many they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permitted {
    /// They are due now.
    ByLease(usize),
    /// [`RequestTable::end_turn`] asks for it.
    ByRound(usize),
}

impl RequestTable {
    /// Makes the turn's reads due if the lease runs. Call it when all frames of the turn were taken, before [`RequestTable::end_turn`].
    ///
    /// `clock` must read the clock anew: the thread may have stood still between the beginning of its turn and a request's arrival.
    pub fn permit_by_lease(&mut self, clock: impl FnOnce() -> Time, due: &mut Vec<Answer>) -> Option<Permitted> {
        let reads = self.collected.len();
        if reads == 0 {
            return None;
        }
        self.published.read_lease.want();
        let now = sabotage!(LeaseByEarlyClock, clock(), self.now);
        let awaits_receipt = self.explained_token.is_some_and(|token| self.waiting.contains_key(&token));
        if awaits_receipt || !self.published.read_lease.permits(now) {
            return Some(Permitted::ByRound(reads));
        }
        crate::mark!("node: read by lease");
        // The lease covers reads that still wait for a round, too. They go first, so that no read overtakes another.
        while let Some((&token, _)) = self.waiting.first_key_value() {
            self.complete(Completion::Read { token, result: Ok(Index(0)) }, due);
        }
        due.extend(self.collected.drain(..).map(Answer::leased));
        self.next_deadline = self.overdue.reads().flatten().map(|read| read.deadline).min().unwrap_or(Time::NEVER);
        if let Some(((reply_to, taken), node)) = self.explained.take().zip(self.published.leader()) {
            self.set_receipt(reply_to, receipt::of_lease_read(node, taken, now));
        }
        Some(Permitted::ByLease(reads))
    }
}
