//! Answers to requests for votes that have not left this node yet (C-31).
//!
//! A message is addressed to a node's number, but a vote is given to one disk, for its log. While an answer is on its way out, no
//! other disk of that node may get the connection.

use std::collections::BTreeMap;

use protocol::message::{Envelope, Message};
use protocol::{Incarnation, NodeId};

use crate::raft::{Append, AppendSequence};

/// The candidates that are owed an answer.
#[derive(Debug, Default)]
pub(super) struct Ballots(BTreeMap<NodeId, Ballot>);

#[derive(Debug)]
struct Ballot {
    disk: Incarnation,
    /// Raft has an answer that it has not handed out.
    is_in_raft: bool,
    /// The newest append that holds an answer until the vote is durable (C-7).
    append: Option<AppendSequence>,
}

impl Ballots {
    /// Call it for each message that Raft gets.
    pub(super) fn received(&mut self, envelope: &Envelope) {
        if matches!(envelope.message, Message::PreVote { .. } | Message::RequestVote { .. }) {
            let append = self.0.get(&envelope.from).and_then(|ballot| ballot.append);
            self.0.insert(envelope.from, Ballot { disk: envelope.incarnation, is_in_raft: true, append });
        }
    }

    /// Raft has handed out all its messages. Those that are not in `append` are sent before the next input.
    pub(super) fn handed_out(&mut self, append: Option<&Append>) {
        self.0.retain(|node, ballot| {
            let holder = append.filter(|append| append.waiting.iter().any(|envelope| envelope.to == *node));
            ballot.append = holder.map(|append| append.sequence).or(ballot.append);
            ballot.is_in_raft = false;
            ballot.append.is_some()
        });
    }

    /// The appends up to `sequence` are durable, and their messages sent.
    pub(super) fn persisted(&mut self, sequence: AppendSequence) {
        self.0.retain(|_, ballot| {
            ballot.append.take_if(|append| *append <= sequence);
            ballot.is_in_raft || ballot.append.is_some()
        });
    }

    /// Whether another disk of this node is owed an answer.
    pub(super) fn owes_other_disk(&self, node: NodeId, disk: Incarnation) -> bool {
        self.0.get(&node).is_some_and(|ballot| ballot.disk != disk)
    }
}
