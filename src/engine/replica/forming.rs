//! A node whose cluster identity is not durable yet. It has no Raft, and serves no clients (C-17).

use std::sync::Arc;

use base::time::Time;
use kv::provisional;
use protocol::Position;
use protocol::configuration::Configuration;
use protocol::format::ClusterIdentity;
use protocol::message::{Envelope, Message};

use super::local::Local;
use super::member::Member;
use super::{Settings, SnapshotFile, SpaceLimits};

/// The sequence number of the append that stores the cluster identity. Raft's own appends start above it.
const IDENTITY_SEQUENCE: raft::AppendSequence = raft::AppendSequence(0);

/// The state that a node keeps for the moment at which it becomes a member.
#[derive(Debug)]
pub(super) struct Forming {
    /// The initial log and snapshot of a restored node.
    beginning: Option<(raft::Recovered, SnapshotFile)>,
    space: SpaceLimits,
}

impl Forming {
    pub fn new(beginning: Option<(raft::Recovered, SnapshotFile)>) -> Forming {
        Forming { beginning, space: SpaceLimits::default() }
    }

    pub fn set_space_limits(&mut self, limits: SpaceLimits) {
        self.space = limits;
    }

    pub fn peer(&mut self, now: Time, envelope: &Envelope, local: &mut Local) {
        match &envelope.message {
            Message::Format(identity) if local.formation.identity().is_none() => {
                self.offered(now, envelope, identity, local)
            }
            // The message is dropped, but it may show that its sender has the identity.
            _ => _ = local.formation.sender(envelope),
        }
    }

    /// Runs one batch.
    pub fn run_batch(&mut self, now: Time, local: &mut Local) {
        local.relay.await_route(now);
        local.names_changed |= local.formation.unblock_if_due(now);
        local.effects.notices.extend(local.formation.report_if_due(now));
        self.try_to_form(now, local);
        local.calls.refuse_all(now, &local.formation, &mut local.effects);
        local.relay.complete(now, || None, &mut local.effects);
        local.finish_batch(now);
    }

    /// Handles a cluster identity received from a peer while this node has none.
    fn offered(&mut self, now: Time, envelope: &Envelope, identity: &ClusterIdentity, local: &mut Local) {
        match local.formation.offered(envelope, identity) {
            Ok(identity) => self.store_identity(now, identity, local),
            Err(why) => {
                local.published.count_refused_message();
                local
                    .effects
                    .warnings
                    .push(format!("ignored the cluster identity sent by node {}: {why}", envelope.from));
            }
        }
    }

    fn try_to_form(&mut self, now: Time, local: &mut Local) {
        let Settings { cluster_if_formed, seed, .. } = local.settings;
        let draw = |file: &SnapshotFile| {
            provisional::draw(cluster_if_formed, file.position, local.rules.clock().wall(now), seed)
        };
        let drawn = self.beginning.as_ref().map(|(_, file)| draw(file));
        if let Some(identity) = local.formation.create(drawn) {
            self.store_identity(now, identity, local);
        }
    }

    /// Writes the chosen cluster identity to disk. Messages that depend on the identity wait until it is durable (C-10,
    /// C-17).
    fn store_identity(&mut self, now: Time, identity: ClusterIdentity, local: &mut Local) {
        for (hello, refusal) in local.formation.non_members() {
            local.effects.disconnect.push(hello.node);
            local.refused(now, &hello, refusal.finding_for(&hello));
        }
        local.effects.members = Some(local.formation.places());
        local.effects.append = Some(raft::Append {
            base: self.beginning.as_ref().map(|(_, file)| first_position(file, &identity, local)),
            identity: Some(identity),
            waiting: local.formation.announcement(now),
            ..raft::Append::empty(IDENTITY_SEQUENCE)
        });
        local.names_changed = true;
    }

    /// Makes this node a member, once the cluster identity is durable.
    pub fn identity_stored(&mut self, now: Time, local: &mut Local) -> Member {
        let identity = local.formation.stored().clone();
        let (log, newest) = match self.beginning.take() {
            Some((log, file)) => {
                let configuration = Arc::new(Configuration::of(&identity));
                let base = first_position(&file, &identity, local);
                local.store.begin_at(base.id.index, base.log_time);
                // A snapshot with a provisional position is never offered to peers.
                let newest = Some(file).filter(|file| file.position == base);
                (raft::Recovered { configuration, applied: base, base, last: base, ..log }, newest)
            }
            None => (raft::Recovered::empty(&identity), None),
        };
        let mut member = Member::new(now, &identity, log, newest, self.space, local);
        member.meet_peers(now, local);
        member
    }
}

/// The position at which the log of a restored cluster begins (C-42).
fn first_position(restored: &SnapshotFile, identity: &ClusterIdentity, local: &Local) -> Position {
    provisional::position((local.settings.cluster_if_formed, restored.position), identity.cluster)
}
