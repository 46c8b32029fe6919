//! Tracks replies to vote requests that this node has not sent yet (C-31).
//!
//! A message is addressed to a node id, but a vote is granted based on the log in one particular data directory. While
//! a reply is unsent, a process with the same node id and a different disk id must not take over the connection.

use std::collections::BTreeMap;

use protocol::message::{Envelope, Message};
use protocol::{Incarnation, NodeId};
use raft::{Append, AppendSequence};

/// The candidates with an unsent reply.
#[derive(Debug, Default)]
pub struct VoteReplies(BTreeMap<NodeId, VoteReply>);

#[derive(Debug)]
struct VoteReply {
    disk: Incarnation,
    /// Raft has not returned the reply in a `Ready` yet.
    is_in_raft: bool,
    /// The newest append that holds a reply back until the vote is durable (C-7).
    append: Option<AppendSequence>,
}

impl VoteReplies {
    /// Call this for each message that is passed to Raft.
    pub fn received(&mut self, envelope: &Envelope) {
        if matches!(envelope.message, Message::PreVote { .. } | Message::RequestVote { .. }) {
            let append = self.0.get(&envelope.from).and_then(|ballot| ballot.append);
            self.0.insert(envelope.from, VoteReply { disk: envelope.incarnation, is_in_raft: true, append });
        }
    }

    /// Records that Raft has returned all its messages. Messages that do not wait in `append` are sent before the next
    /// input.
    pub fn handed_out(&mut self, append: Option<&Append>) {
        self.0.retain(|node, ballot| {
            let holder = append.filter(|append| append.waiting.iter().any(|envelope| envelope.to == *node));
            ballot.append = holder.map(|append| append.sequence).or(ballot.append);
            ballot.is_in_raft = false;
            ballot.append.is_some()
        });
    }

    /// Records that the appends up to `sequence` are durable and their messages sent.
    pub fn persisted(&mut self, sequence: AppendSequence) {
        self.0.retain(|_, ballot| {
            ballot.append.take_if(|append| *append <= sequence);
            ballot.is_in_raft || ballot.append.is_some()
        });
    }

    /// Whether an unsent reply is meant for `node` with a disk id other than `disk`.
    pub fn has_vote_for_other_disk(&self, node: NodeId, disk: Incarnation) -> bool {
        self.0.get(&node).is_some_and(|ballot| ballot.disk != disk)
    }
}
