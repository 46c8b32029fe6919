//! Decides which checks see what the hosts do.
//!
//! Some invariants concern one process and its connections, and hold in every run. The [oracle](crate::oracle) needs a
//! single cluster in which each host's number is its node id. A deployment has neither, and brings its own checks.

use engine::replica::Effects;
use protocol::message::{AppendEntries, Envelope, Message};
use raft::Append;

use crate::checks::whole_log;
use crate::oracle::Held;
use crate::world::World;

/// Rate (per mille) of messages that are checked against the disk state after a simulated power cut.
const PROMISES_ON_DISK: u64 = 2;

/// How often (per mille) a node's state is compared with the log after a step that commits entries.
const STATES_COMPARED: u64 = 10;

impl World {
    /// Observes a process that has just recovered its state.
    pub fn observe_start(&mut self, id: u32) {
        if self.profile.deploys {
            return self.note_deployed_start(id);
        }
        let process = self.nodes[id as usize].running();
        // A copy's meta files may be older than its log and its mark, by which Raft raises the term.
        let raised = process.replica.raft().filter(|_| self.profile.file_copies).map(raft::Raft::hard_state);
        let hard_state = raised.unwrap_or(process.writer.wal().meta().hard_state);
        let base = process.log_base.id;
        let held = Held { first: base.index.0 + 1, entries: whole_log(&process.log_reader, process.log_base) };
        self.oracle.booted(id, hard_state.term.0, hard_state.vote, base, held, process.replica.store().applied());
        self.check_state(id);
    }

    /// Observes a replica after a batch of inputs, before its effects are delivered.
    pub fn observe_effects(&mut self, id: u32, effects: &Effects) {
        if self.profile.deploys {
            self.check_deployed(id);
        } else {
            self.update_oracle(id, effects);
        }
        self.check_leadership(id);
        self.check_bounds(id);
        self.check_recorded_starts(id, effects.seen.as_deref());
    }

    pub fn observe_persisted(&mut self, id: u32, append: &Append) {
        if !self.profile.deploys {
            self.oracle.persisted(id, append);
        }
    }

    pub fn observe_installed(&self, id: u32) {
        if !self.profile.deploys {
            self.check_state(id);
        }
    }

    pub fn observe_sent(&mut self, id: u32, envelope: &Envelope) {
        let Envelope { from, to, term, message, .. } = envelope;
        self.log(|| format!("{from} -> {to} in term {term}: {}", brief(message)));
        self.check_promise(id, envelope);
        self.check_lease_promise(id, envelope);
        if self.profile.deploys {
            return;
        }
        self.oracle.sent(envelope);
        self.check_demotion_is_durable(id, message);
        if let Message::AppendReply(reply) = message {
            self.oracle.acknowledged(id, to.0, term.0, reply.matched.0);
        }
        if self.random.chance(PROMISES_ON_DISK) {
            self.check_promise_on_disk(envelope);
        }
    }

    pub fn observe_received(&mut self, id: u32, envelope: &Envelope) {
        self.note_received(id, envelope);
        if !self.profile.deploys {
            self.check_rollback(id, envelope);
        }
    }

    fn update_oracle(&mut self, id: u32, effects: &Effects) {
        self.note_creation(id);
        if let Some(append) = &effects.append {
            self.nodes[id as usize].damage.is_covered_once |= append.base.is_some();
            self.oracle.appended(id, append);
            if self.profile.pair {
                self.observe_pair(id, append);
            }
        }
        let process = self.nodes[id as usize].running();
        let before = self.oracle.commit_index();
        if let Some(raft) = process.replica.raft() {
            self.oracle.observe(id, raft, process.replica.store().applied());
        }
        self.oracle.shed = self.oracle.shed.max(crate::memory::shed(process.replica.store()));
        let after = self.oracle.commit_index();
        if after > before {
            let identity = &process.writer.wal().meta().identity;
            self.oracle.formed.get_or_insert_with(|| identity.clone().expect("who commits has one"));
        }
        self.note_replaced(id);
        self.check_log_time(id, before, after);
        self.check_read_leases();
        if after > before && self.random.chance(STATES_COMPARED) {
            self.check_state(id);
        }
        if after > before && self.random.chance(3) {
            self.check_durable(id, after);
        }
    }
}

/// Formats a message without the bodies of its entries.
fn brief(message: &Message) -> String {
    let Message::AppendEntries(append) = message else { return format!("{message:?}") };
    let last = append.entries.last().map(|entry| entry.header.id);
    let AppendEntries { round, heartbeat, previous, commit, .. } = append;
    format!("AppendEntries round {round} heartbeat {heartbeat} {previous:?}..{last:?} commit {commit}")
}
