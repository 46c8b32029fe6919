//! The parts that a node has with or without a cluster, and the routing of what needs no Raft.

use std::sync::Arc;

use base::time::Time;
use health::Finding;
use kv::Store;
use protocol::NodeId;
use protocol::cause::Advice;
use protocol::command::Command;
use protocol::format::{ClusterIdentity, Hello};
use protocol::reply::Reason;
use raft::Raft;

use super::appender::LogRules;
use super::apply::{Digests, Reclaim};
use super::chores::Chores;
use super::disks::Disks;
use super::formation::{Formation, ReceivedRefusal, stale_disks};
use super::history::Trimming;
use super::membership::MemberCalls;
use super::memory::{Memory, OwnCapacity};
use super::reads::LeasePolicy;
use super::relay::{Relay, Relayed};
use super::states::MemberStates;
use super::watches::Watches;
use super::witness::WitnessClient;
use super::{
    Completion, Control, Effects, KnownUsers, Mark, NotAdmitted, NotChanged, NotLed, Published, Request, Requester,
    Settings,
};
use crate::limits;

/// The parts that last as long as the process. Only the routers see this struct. A part gets what it needs of the
/// others as arguments.
pub(super) struct Local {
    pub settings: Settings,
    pub formation: Formation,
    pub states: MemberStates,
    pub store: Store,
    pub rules: LogRules,
    pub relay: Relay,
    pub lease: LeasePolicy,
    pub calls: MemberCalls,
    pub memory: Memory,
    pub capacity: OwnCapacity,
    pub disks: Disks,
    pub trimming: Trimming,
    pub watches: Watches,
    pub witness: WitnessClient,
    pub digests: Digests,
    pub reclaim: Reclaim,
    pub chores: Chores,
    /// The users that were published last.
    pub users: KnownUsers,
    pub published: Arc<Published>,
    /// Membership details or findings have changed since they were last published.
    pub names_changed: bool,
    /// The node is shutting down and no longer accepts a leadership transfer.
    pub is_stopping: bool,
    /// The only output queue. The inputs and the batch that follows them add to it, and all of it leaves at the end of
    /// that batch.
    pub effects: Effects,
}

impl Local {
    pub fn new(now: Time, settings: Settings, identity: Option<ClusterIdentity>, store: Store) -> Local {
        Local {
            formation: Formation::new(now, &settings, identity),
            states: MemberStates::new(&settings),
            store,
            rules: LogRules::default(),
            relay: Relay::new(settings.boot, settings.budgets.relayed),
            lease: LeasePolicy::default(),
            calls: MemberCalls::new(&settings),
            memory: Memory::new(now, &settings.budgets),
            capacity: OwnCapacity::default(),
            disks: Disks::new(now),
            trimming: Trimming::default(),
            watches: Watches::default(),
            witness: WitnessClient::new(now, &settings),
            digests: Digests::every(limits::DIGEST_INTERVAL),
            reclaim: Reclaim::default(),
            chores: Chores::all_due(),
            users: KnownUsers::default(),
            published: Arc::new(Published::new(now)),
            names_changed: true,
            is_stopping: false,
            effects: Effects::default(),
            settings,
        }
    }

    /// Serves a request that needs no Raft, and refuses any other.
    pub fn request(&mut self, now: Time, request: Request) {
        let Local { store, effects, published, .. } = self;
        let mut complete = |io_loop, completion| effects.completions.push((io_loop, completion));
        match request {
            Request::Relay { reply_to, write, body_checksum, deadline, waits_for_apply } => {
                self.relay.push(Relayed { reply_to, write, body_checksum, deadline, waits_for_apply });
            }
            Request::Call { reply_to, call, deadline } => {
                self.calls.make_call(now, Some(reply_to), *call, deadline, &self.formation)
            }
            Request::NamedLeases { reply_to, query } => {
                let found = Box::new(store.named_leases(&query, published.log_time(now)));
                complete(reply_to.io_loop, Completion::NamedLeases { reply_to, found });
            }
            Request::Leases { reply_to, after, user } => {
                let leases = store.leases(user, after, published.log_time(now)).collect();
                complete(reply_to.io_loop, Completion::Leases { reply_to, revision: store.applied(), leases });
            }
            Request::RecordValues => self.watches.expect_event_watches(store),
            Request::Watch { io_loop, is_on } => {
                self.watches.set_watching(io_loop, is_on, store, &self.settings.budgets, effects)
            }
            Request::Propose { reply_to, body, deadline, .. } => {
                let is_late = deadline <= now && !Command::keeps_leases(&body);
                let reason = if is_late { Reason::Deadline } else { Reason::Forming };
                effects.not_executed(Requester::Client(reply_to), reason, None);
            }
            Request::Read { io_loop, token, .. } => {
                complete(io_loop, Completion::Read { token, result: Err((Reason::Forming, None)) })
            }
            Request::OpenView { io_loop, token } | Request::AwaitView { io_loop, token, .. } => {
                complete(io_loop, Completion::View { token, result: Err((Reason::Forming, None)) })
            }
            Request::TakeSnapshot { reply_to, .. } => {
                complete(reply_to.io_loop, Completion::Snapshot { reply_to, result: Err(Reason::Forming) })
            }
            Request::Lead { reply_to, .. } => {
                complete(reply_to.io_loop, Completion::Led { reply_to, result: Err(NotLed::Forming) })
            }
            Request::Change { reply_to, .. } => {
                complete(reply_to.io_loop, Completion::Changed { reply_to, result: Err(NotChanged::Forming) })
            }
            Request::TouchView { .. } | Request::CloseView { .. } => {}
        }
    }

    pub fn control(&mut self, now: Time, from: NodeId, message: Control, raft: Option<&Raft>) {
        let Local { formation, published, effects, .. } = self;
        match message {
            Control::Start(report) => stale_disks::start_reported(from, report, raft, formation, published, effects),
            Control::Memory(report) => self.memory.reported(from, report, formation),
            Control::Disk(report) => self.disks.reported(now, from, report, effects),
            Control::Clock(report) => self.rules.clock_reported(now, from, report, effects),
            // A node without a cluster is in no pair, and a member has routed the report elsewhere.
            Control::Pair(_) => {}
            Control::Member(message) if message.cluster != formation.cluster() => published.count_refused_message(),
            Control::Member(message) => self.calls.receive(now, from, message, formation, effects),
        }
    }

    /// Notes a new connection. It is refused if the peer was admitted before this node received its cluster identity.
    pub fn connected(&mut self, now: Time, hello: &Hello) -> Result<(), NotAdmitted> {
        self.relay.connected(hello.node);
        self.formation.admit(hello).inspect_err(|_| self.effects.disconnect.push(hello.node))?;
        self.formation.connected(now, hello);
        self.memory.connected();
        self.rules.connected(now, hello, &mut self.effects);
        self.names_changed = true;
        self.disks.connected(hello.node, &mut self.effects);
        Ok(())
    }

    pub fn disconnected(&mut self, node: NodeId) {
        self.watches.disconnected(node);
        self.relay.disconnected(node);
        self.disks.disconnected(node);
        self.calls.disconnected(node, self.settings.id);
        self.names_changed |= self.formation.disconnected(node);
    }

    /// Notes that this node has refused a peer.
    pub fn refused(&mut self, now: Time, hello: &Hello, mut finding: Finding) {
        if let Some(way_out) = self.formation.note_outdated(hello) {
            finding = finding.advising(Advice::Recover, &format!(". {way_out}"));
        }
        self.names_changed |= self.formation.refused(now, hello, finding.clone());
        self.effects.warnings.push(finding.text);
    }

    /// Handles a peer's refusal of this node.
    pub fn turned_away(&mut self, by: Option<NodeId>, reason: Reason, text: &str, is_member: bool) {
        let refusal = ReceivedRefusal::decode(self.settings.id, by, text);
        // A removal is no fault, and the stop that it causes gives the reason.
        if reason != Reason::Removed {
            self.effects.warnings.push(refusal.finding.text.clone());
        }
        if let Some(stop) = stale_disks::stop_if_outdated(reason, &refusal, &self.formation, &self.settings, is_member)
        {
            if stop.mark == Some(Mark::Removed) {
                self.calls.removed(self.settings.id);
            }
            self.effects.stop = Some(stop);
        }
        self.names_changed |= self.formation.turned_away(by, refusal);
        self.effects.warnings.extend(self.formation.replaced_cluster());
    }

    /// Logs that `holder` has writes which a leader lacks, and shows it in the status.
    pub fn report_fork(&mut self, now: Time, holder: NodeId) {
        let finding = stale_disks::explain_fork(holder);
        self.formation.show_in_status(now, finding.clone());
        self.effects.warnings.push(finding.text);
        self.names_changed = true;
    }

    /// The steps with which a batch ends in either phase.
    pub fn finish_batch(&mut self, now: Time) {
        if self.reclaim.poll(now, &mut self.store) {
            self.chores.note_change();
        }
        self.formation.give(now, &mut self.effects.messages);
        self.effects.seen = self.formation.take_seen();
        self.effects.enrolment = self.formation.take_enrolment();
    }

    pub fn next_deadline(&self) -> Time {
        let others = [self.relay.next_deadline(), self.calls.next_deadline(), self.reclaim.next_deadline()];
        others.into_iter().fold(self.formation.next_deadline(), Time::min)
    }

    pub fn assert_invariants(&self) {
        self.relay.assert_invariants();
        self.calls.assert_invariants();
        self.memory.assert_invariants();
        self.capacity.assert_invariants();
        self.disks.assert_invariants();
        self.trimming.assert_invariants();
        self.watches.assert_invariants();
    }
}
