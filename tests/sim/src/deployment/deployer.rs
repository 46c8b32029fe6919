//! The deployer, its client, and the disks that it loses, damages and rolls back.

use std::collections::{BTreeMap, BTreeSet};

use base::disk::VirtualDisk;
use base::time::{Span, Time};
use datadir::data_directory::ASIDE;
use datadir::enrol::Flags;
use engine::replica::{Called, Completion, Input, ReplyTo, Request, WriteResult, awaits_promotion};
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::member_calls::{CallError, MemberCall};
use protocol::{Entry, NodeId, RequestId, UserId};

use super::forks::Fork;
use super::live_copies::LiveCopies;
use super::outgrown::Volume;
use super::startup::dir;
use super::strangers::Strangers;
use super::{Action, DiskHistory, host_at, peer_address, peer_url};
use crate::nemesis::links_of;
use crate::node::Node;
use crate::oracle::violated;
use crate::phases::Phase;
use crate::world::{Event, World};

const STEPS: u32 = 12;
/// How long a step may take after its last fault.
const SETTLING: Span = Span::secs(90);
/// How often the deployer looks at the cluster and acts.
const POLL_INTERVAL: Span = Span::millis(200);

#[derive(Default)]
pub struct Deployer {
    steps: u32,
    pub(super) step: Option<Step>,
    pub(super) faults_until: Time,
    pub(super) strangers: Strangers,
    pub(super) live_copies: LiveCopies,
    /// The copies of a majority that are put back once the cluster has outgrown it.
    pub(super) volumes: Vec<Volume>,
    /// The links that hide a host from its cluster, whatever other partitions come and go.
    pub cut: BTreeSet<(u32, u32)>,
    cut_until: Option<Time>,
    /// The times at which a hidden host is restarted with misleading flags.
    restarts: BTreeMap<Time, u32>,
    /// The hosts that are to be members, each with whether it is a learner.
    pub(super) wanted: BTreeMap<u32, bool>,
    /// The call that is repeated until it has an answer, and its request while that is open.
    call: Option<MemberCall>,
    asked: Option<(RequestId, u32, u32)>,
    /// The ids whose removal is known to be committed.
    removed: Vec<NodeId>,
    requests: u64,
    /// The writes that the cluster has acknowledged, and the number of those that a forced cluster must keep.
    pub(super) acknowledged: Vec<RequestId>,
    pub(super) kept: usize,
    pub(super) has_written_since_faults: bool,
}

pub(super) enum Step {
    /// Only waits until the cluster is as wanted.
    Settle,
    /// The host is started as soon as it is added, unless it was started before.
    Add(u32),
    /// A member is added, and removed again before it has started.
    Abandon,
    Remove(u32),
    /// The disk is put back after a restart has been accepted.
    RollBack(u32, VirtualDisk),
    /// A stray is cleared away, and a stopped member is started again.
    Stray {
        stray: u32,
        member: u32,
        flags: Option<Flags>,
    },
    /// A member stays stopped until the others have acknowledged a write.
    Outage(u32, Flags),
    /// One of two voters was rolled back. The deployer waits until the other one, `best`, names the way out.
    Stuck {
        best: u32,
        rolled_back: u32,
    },
    Fork(Fork),
    /// These hosts run on copies from a time when they were a majority. The deployer waits until all have exited.
    Outgrown(Vec<u32>),
    /// The backup is restored on the last host too, once the faults are over.
    Restore {
        skipped: u32,
        backup: Vec<u8>,
    },
    /// The host is the only member of a new cluster. The old members become strangers.
    Force {
        host: u32,
        is_formed: bool,
    },
}

impl World {
    /// Lets the deployer act, and switches the faults on or off. Returns whether all steps are done.
    pub fn deploy(&mut self) -> bool {
        let now = self.queue.now();
        if self.deployer.cut_until.take_if(|until| *until <= now).is_some() {
            self.deployer.cut.clear();
            self.network.partition(&mut self.queue, BTreeSet::new());
        }
        if let Some(due) = self.deployer.restarts.first_entry().filter(|first| *first.key() <= now) {
            let host = due.remove();
            self.restart_misled(host);
        }
        self.install_if_due();
        if self.takes_live_copies() {
            self.copy_sole_voter();
        }
        if self.phase == Phase::Safety && !self.are_faults_on() {
            self.heal_all();
        }
        self.advance_step();
        if self.are_faults_on() {
            self.phase = Phase::Safety;
            self.network.healed.clear();
        }
        self.queue.after(POLL_INTERVAL, Event::Check);
        self.deployer.step.is_none() && self.deployer.steps == STEPS
    }

    /// Advances the current step, or begins the next one.
    fn advance_step(&mut self) {
        self.write();
        self.repeat_call();
        if self.deployer.step.is_none() {
            return self.begin_step();
        }
        if self.are_faults_on() {
            return;
        }
        self.deployer.step = self.deployer.step.take().map(|step| self.continue_step(step));
        self.rejoin_second_clusters();
        match self.unsettled() {
            Some(why) if self.queue.now() < self.deployer.faults_until + SETTLING => {
                self.log(|| format!("waiting: {why}"))
            }
            Some(why) => violated("the cluster becomes what the deployer wants", u32::MAX, why),
            None => self.end_step(),
        }
    }

    /// Takes the next action of a step whose faults are over, if it is due.
    fn continue_step(&mut self, step: Step) -> Step {
        match step {
            Step::Stray { stray, member, flags } => {
                self.clear_host(stray);
                self.install(member, flags.expect("a member has flags"));
            }
            Step::Restore { skipped, backup } => self.restore_host(skipped, &backup),
            Step::Fork(fork) => return self.continue_fork(fork),
            Step::Outgrown(hosts) => return self.continue_outgrown(hosts),
            // The limit of a stopped member still binds (C-98), so one that was short of memory would keep the
            // store full.
            Step::Add(host) if self.is_ready_voter_of_three(host) && !self.profile.scarce_memory => {
                return self.stop_other_than(host);
            }
            Step::Outage(member, flags) if self.deployer.has_written_since_faults => self.install(member, flags),
            Step::Stuck { best, rolled_back } if self.has_finding(best, "--force-new-cluster") => {
                base::mark!("deployment: a rollback cost the majority");
                self.deployer.kept = self.deployer.acknowledged.len();
                self.deployer.has_written_since_faults = false;
                let step = self.force(best);
                self.clear_host(rolled_back);
                return step;
            }
            // An addition whose outcome was unknown can take effect after the one that repeated it has been removed.
            Step::Abandon if self.deployer.call.is_none() => {
                let late = self.membership().and_then(|membership| Some(membership.reservations().next()?.id));
                self.deployer.call = late.map(MemberCall::Remove);
                return Step::Abandon;
            }
            unchanged => return unchanged,
        }
        Step::Settle
    }

    fn is_ready_voter_of_three(&self, host: u32) -> bool {
        let wanted = &self.deployer.wanted;
        let is_third = wanted.values().filter(|is_learner| !**is_learner).count() == 3 && !wanted[&host];
        is_third && self.nodes[host as usize].reports_ready()
    }

    /// Does what a rolling replacement does as soon as the new member reports ready.
    fn stop_other_than(&mut self, host: u32) -> Step {
        base::mark!("deployment: a member stopped once another was ready");
        let others = Vec::from_iter(self.deployer.wanted.keys().copied().filter(|other| *other != host));
        let member = self.random.pick(&others);
        self.deployer.has_written_since_faults = false;
        Step::Outage(member, self.uninstall(member).expect("a member has flags"))
    }

    pub(super) fn has_finding(&self, host: u32, text: &str) -> bool {
        let node = &self.nodes[host as usize];
        let now = node.local(self.queue.now());
        let mut findings = node.process.iter().flat_map(|process| process.replica.published().findings(now));
        findings.any(|finding| finding.text.contains(text))
    }

    fn are_faults_on(&self) -> bool {
        self.queue.now() < self.deployer.faults_until
    }

    pub(super) fn is_being_removed(&self, host: u32) -> bool {
        matches!(self.deployer.step, Some(Step::Remove(removed)) if removed == host)
    }

    pub(super) fn is_being_forced(&self, host: u32) -> bool {
        matches!(self.deployer.step, Some(Step::Force { host: forced, is_formed: false }) if forced == host)
    }

    pub(super) fn is_skipped_by_restore(&self, host: u32) -> bool {
        matches!(self.deployer.step, Some(Step::Restore { skipped, .. }) if skipped == host)
    }

    /// Notes that the deployer manages a new cluster from now on.
    pub(super) fn adopt_cluster(&mut self) {
        let deployer = &mut self.deployer;
        if let Some(Step::Force { is_formed, .. }) = &mut deployer.step {
            *is_formed = true;
        }
        deployer.acknowledged.truncate(deployer.kept);
        deployer.removed.clear();
        deployer.live_copies = LiveCopies::default();
        deployer.volumes.clear();
    }

    /// Restarts a running member with misleading flags. Founders are spared, because they would never form a cluster if
    /// their flags differed. So is an empty node while there are strangers, since only its flags name its cluster.
    pub fn restart_misled(&mut self, host: u32) {
        let is_member = self.observed.cluster.is_some() && self.deployer.wanted.contains_key(&host);
        let node = &self.nodes[host as usize];
        let needs_its_flags = !node.has_cluster() && !self.deployer.strangers.is_empty();
        if is_member && node.process.is_some() && !needs_its_flags {
            self.mislead(host);
            self.restart(host);
        }
    }

    pub fn answer_deployer(&mut self, host: u32, completion: Completion) {
        match completion {
            Completion::Write { reply_to, result: WriteResult::Done(..), .. }
                if self.nodes[host as usize].history.rolled_back.is_some() =>
            {
                self.deployer.live_copies.forked.get_or_insert(reply_to.request);
            }
            Completion::Write { reply_to, result: WriteResult::Done(..), .. }
                if self.nodes[host as usize].cluster() == self.observed.cluster =>
            {
                self.deployer.acknowledged.push(reply_to.request);
                self.deployer.has_written_since_faults = !self.are_faults_on();
            }
            Completion::Called { reply_to, result }
                if self.deployer.asked.is_some_and(|asked| asked.0 == reply_to.request) =>
            {
                self.deployer.asked = None;
                self.take_answer(host, result);
            }
            _ => {}
        }
    }

    fn begin_step(&mut self) {
        // Faults restart the host of a live copy, whose start history then gives the copy away.
        let choices = if self.takes_live_copies() { [0, 0, 0, 3] } else { [0, 3, 8, 15] };
        let seconds = self.random.pick(&choices);
        self.deployer.faults_until = self.queue.now() + Span::secs(seconds);
        self.deployer.kept = self.deployer.acknowledged.len();
        self.deployer.has_written_since_faults = false;
        if let Some(membership) = self.membership() {
            self.run_strangers(&membership);
        }
        let step = loop {
            if let Some(step) = self.try_step() {
                break step;
            }
        };
        self.deployer.step = Some(step);
        self.deployer.steps += 1;
    }

    /// Begins a random step, if the cluster is in a state for it.
    fn try_step(&mut self) -> Option<Step> {
        if self.deployer.steps == 0 {
            return Some(self.found());
        }
        // A fault that was armed during the last step may have struck the leader since that step ended.
        let Some(membership) = self.membership() else { return Some(Step::Settle) };
        let members = Vec::from_iter(self.deployer.wanted.keys().copied());
        let free = Vec::from_iter((0..self.profile.nodes).filter(|host| !members.contains(host)));
        let (member, other) = (self.random.pick(&members), self.random.pick(&free));
        let id = id_of(&membership, member);
        let is_learner = self.deployer.wanted[&member];
        let has_aside = self.nodes[member as usize].has_files_aside();
        let can_lose_data = (is_learner || membership.voters.len() >= 3) && !has_aside;
        let is_pair = membership.voters.len() == 2 && members.len() == 2;
        let can_be_forced = !members.iter().any(|host| self.has_force_flag(*host));
        let action = Action::draw(&mut self.random, self.profile.favoured);
        self.log(|| format!("considering {action:?} with member h{member} and h{other}"));
        Some(match action {
            Action::Add if free.len() > 1 => self.add(other, &membership),
            Action::Promote if is_learner => {
                self.observed.promoted.insert((self.observed.cluster?, id));
                self.deployer.wanted.insert(member, false);
                self.deployer.call = Some(MemberCall::Promote(id));
                Step::Settle
            }
            Action::Remove if is_learner || membership.voters.len() > 1 => {
                self.deployer.wanted.remove(&member);
                self.deployer.call = Some(MemberCall::Remove(id));
                Step::Remove(member)
            }
            Action::LoseDisk if can_lose_data => self.lose_disk(member),
            Action::Damage if can_lose_data => self.damage(member),
            Action::RollBack if can_lose_data || is_pair && can_be_forced && !has_aside => self.copy_disk(member),
            Action::Revert => {
                let step = self.revert_to_live_copy(&membership, can_be_forced)?;
                // One more step shows that the cluster works again.
                self.deployer.steps = self.deployer.steps.max(STEPS - 2);
                step
            }
            Action::Fork => self.copy_majority(member, &membership)?,
            Action::Outgrow => self.outgrow(&membership)?,
            Action::StartStray if membership.voters.len() >= 3 => self.start_stray(other, &membership)?,
            Action::Force if self.has_all_writes(member) && !self.has_force_flag(member) => self.force(member),
            Action::Abandon => {
                self.deployer.call = Some(MemberCall::Add { peer_urls: vec![peer_url(other)], is_learner: false });
                Step::Abandon
            }
            Action::RetryRemoval => {
                self.deployer.call = Some(MemberCall::Remove(*self.deployer.removed.last()?));
                base::mark!("deployment: a removal was retried late");
                Step::Settle
            }
            Action::Rebuild if members.len() > 1 => self.rebuild(&members),
            Action::Restore if members.len() > 1 && self.has_all_writes(member) => self.restore_some(member, &members),
            _ => return None,
        })
    }

    fn end_step(&mut self) {
        match self.deployer.step.take() {
            Some(Step::Remove(host)) => self.clear_host(host),
            Some(Step::RollBack(host, copy)) => {
                self.restart(host);
                self.nodes[host as usize].disk = copy;
                self.update_obsolete_flags(host);
                self.nodes[host as usize].history.rolled_back = self.former(host).map(|(_, incarnation)| incarnation);
                self.deployer.faults_until = self.queue.now() + Span::secs(self.random.pick(&[1, 5]));
                let wanted = &self.deployer.wanted;
                let is_pair = wanted.len() == 2 && wanted.values().all(|is_learner| !is_learner);
                let best = wanted.keys().copied().find(|other| is_pair && *other != host);
                self.deployer.step = Some(best.map_or(Step::Settle, |best| Step::Stuck { best, rolled_back: host }));
            }
            _ => {}
        }
    }

    fn found(&mut self) -> Step {
        let sizes = if self.takes_live_copies() { [1, 1, 1, 2] } else { [1, 2, 4, 4] };
        for _ in 0..self.random.pick(&sizes) {
            self.deployer.wanted.insert(self.random.below(self.profile.nodes.into()) as u32, false);
        }
        for host in self.deployer.wanted.clone().into_keys() {
            self.install(host, self.flags(host));
        }
        self.deployer.strangers.note_founders(self.deployer.wanted.keys().copied().collect());
        Step::Settle
    }

    fn add(&mut self, host: u32, membership: &Configuration) -> Step {
        let is_learner = membership.learners.is_empty() && self.random.chance(400);
        self.clear_host(host);
        self.deployer.wanted.insert(host, is_learner);
        self.deployer.call = Some(MemberCall::Add { peer_urls: vec![peer_url(host)], is_learner });
        if self.random.chance(400) {
            self.install(host, self.joiner_flags(host));
        }
        Step::Add(host)
    }

    fn copy_disk(&mut self, host: u32) -> Step {
        let copy = self.nodes[host as usize].disk.duplicate();
        self.restart(host);
        Step::RollBack(host, copy)
    }

    fn lose_disk(&mut self, host: u32) -> Step {
        self.stop_strangers();
        self.replace_directory(host);
        self.mislead(host);
        if self.random.chance(600) {
            self.hide(host);
        }
        Step::Settle
    }

    /// Cuts a host with an empty disk off for long enough to form a cluster of its own. It is restarted once before it
    /// can do so, and several times after the members have reached it again.
    fn hide(&mut self, host: u32) {
        let now = self.queue.now();
        self.nodes[host as usize].flags.as_mut().expect("it is installed").is_existing |= self.random.chance(300);
        self.cut_off(&[host], Span::secs(8));
        self.deployer.restarts = [1, 10, 11, 12].map(|seconds| (now + Span::secs(seconds), host)).into();
        self.deployer.faults_until = now + Span::secs(13);
    }

    /// Cuts the links between these hosts and all others.
    pub(super) fn cut_off(&mut self, hosts: &[u32], duration: Span) {
        let links = hosts.iter().flat_map(|host| links_of(*host, self.profile.nodes));
        self.deployer.cut = links.filter(|(from, to)| hosts.contains(from) != hosts.contains(to)).collect();
        self.network.partition(&mut self.queue, self.deployer.cut.clone());
        self.deployer.cut_until = Some(self.queue.now() + duration);
    }

    fn damage(&mut self, host: u32) -> Step {
        base::mark!("deployment: a damaged node rejoined");
        self.restart(host);
        ["meta-a", "meta-b"].iter().for_each(|name| self.nodes[host as usize].disk.flip_bits(&dir().join(name), 30, 1));
        self.mislead(host);
        Step::Settle
    }

    /// Starts a host that was never added as a founder beside the members, and stops the member whose id is its rank.
    fn start_stray(&mut self, stray: u32, membership: &Configuration) -> Option<Step> {
        let mut flags = self.flags(stray);
        flags.initial_cluster.push(flags.own.clone());
        let rank = flags.initial_cluster.iter().filter(|address| **address < flags.own).count();
        let member = host_at(&membership.member(NodeId(rank as u32))?.peer_address);
        base::mark!("deployment: a stray had a member's rank");
        self.stop_strangers();
        self.clear_host(stray);
        self.install(stray, flags);
        self.deployer.faults_until = self.queue.now() + Span::secs(15);
        Some(Step::Stray { stray, member, flags: self.uninstall(member) })
    }

    /// Whether a member has stored all acknowledged writes. A follower may lag behind the last ones.
    pub(super) fn has_all_writes(&self, host: u32) -> bool {
        let node = &self.nodes[host as usize];
        let is_durable =
            node.raft().is_some_and(|raft| raft.durable_index() >= node.running().replica.store().applied());
        is_durable && node.has_applied(&self.deployer.acknowledged)
    }

    fn has_force_flag(&self, host: u32) -> bool {
        self.nodes[host as usize].flags.as_ref().is_some_and(|flags| flags.forces_new_cluster)
    }

    /// The flag stays, as it does in a manifest that nobody edits again.
    fn force(&mut self, host: u32) -> Step {
        self.retire_members(&[host]);
        self.deployer.strangers.forget(host);
        self.nodes[host as usize].flags.as_mut().expect("a member has flags").forces_new_cluster = true;
        self.deployer.faults_until = self.deployer.faults_until.max(self.queue.now() + Span::secs(4));
        self.restart(host);
        Step::Force { host, is_formed: false }
    }

    /// The flags of a founder among the wanted members.
    pub(super) fn flags(&self, host: u32) -> Flags {
        Flags {
            own: peer_address(host),
            advertised: Some(peer_address(host)),
            initial_cluster: self.deployer.wanted.keys().copied().map(peer_address).collect(),
            alias: None,
            token: self.deployer.strangers.token.to_string(),
            is_existing: false,
            forces_new_cluster: false,
            is_on_loopback: false,
        }
    }

    /// The flags that `etcdctl member add` prints, which have no token.
    pub(super) fn joiner_flags(&self, host: u32) -> Flags {
        Flags { token: "etcd-cluster".to_owned(), is_existing: true, ..self.flags(host) }
    }

    /// Gives a host flags that a deployer might pass to a member, whatever that member's state is.
    fn mislead(&mut self, host: u32) {
        let mut flags = self.flags(host);
        flags.forces_new_cluster = self.has_force_flag(host);
        match self.random.below(4) {
            0 => flags.is_existing = true,
            1 => {}
            _ => flags.initial_cluster = vec![peer_address(host)],
        }
        self.nodes[host as usize].flags = Some(flags);
    }

    /// Gives the present members to a node that will be emptied, and whose flags would have it join none of them (C-138).
    pub(super) fn update_obsolete_flags(&mut self, host: u32) {
        let present = self.flags(host).initial_cluster;
        let Some(Flags { own, initial_cluster, is_existing, .. }) = &mut self.nodes[host as usize].flags else {
            return;
        };
        let others = Vec::from_iter(initial_cluster.iter().filter(|address| *address != own));
        if (*is_existing || !others.is_empty()) && !others.iter().any(|address| present.contains(address)) {
            *initial_cluster = present;
        }
    }

    /// Stops the host's program until it is installed again. Returns its flags.
    pub(super) fn uninstall(&mut self, host: u32) -> Option<Flags> {
        self.restart(host);
        self.nodes[host as usize].flags.take()
    }

    pub(super) fn install(&mut self, host: u32, flags: Flags) {
        self.nodes[host as usize].flags = Some(flags);
        let delay = Span::millis(self.random.between(1, 1_000));
        self.queue.after(delay, Event::Boot { node: host });
    }

    pub(super) fn restart(&mut self, host: u32) {
        let back_after = Span::millis(self.random.between(1, 500));
        self.crash(host, false, back_after);
    }

    /// Stops the host's program for good, and gives the host an empty disk.
    pub(super) fn clear_host(&mut self, host: u32) {
        self.uninstall(host);
        self.deployer.strangers.forget(host);
        let node = &mut self.nodes[host as usize];
        node.disk = VirtualDisk::new();
        node.history = DiskHistory::default();
        node.empty_disk();
    }

    /// Does what the message of a node that has formed a second cluster tells the operator to do.
    fn rejoin_second_clusters(&mut self) {
        for host in self.hosts_where(|node| node.history.is_claimed) {
            base::mark!("deployment: a second cluster stopped serving");
            self.replace_directory(host);
        }
    }

    /// Starts a member with its present flags on an empty disk.
    pub(super) fn replace_directory(&mut self, host: u32) {
        let flags = self.nodes[host as usize].flags.clone().expect("a member has flags");
        self.clear_host(host);
        self.install(host, flags);
    }

    /// Sends a new write to every host that leads a cluster.
    fn write(&mut self) {
        let now = self.queue.now();
        for host in self.hosts_where(|node| node.leads() && node.paused_until <= now) {
            let before = self.process(host).replica.raft().map(|raft| raft.last());
            self.request(host, |reply_to, deadline| {
                let mut body = Vec::new();
                Command::Put { key: &reply_to.request.0.to_be_bytes(), value: b"" }.encode(&mut body);
                let (body_checksum, user) = (Entry::checksum(&body), UserId::ANONYMOUS);
                let (session, sequence, credential) = Default::default();
                Request::Propose {
                    may_forward: false,
                    reply_to,
                    body: body.into(),
                    body_checksum,
                    session,
                    sequence,
                    user,
                    credential,
                    deadline,
                }
            });
            if self.process(host).replica.raft().map(|raft| raft.last()) != before {
                self.check_serves(host);
            }
        }
    }

    /// Makes the pending call at any member, unless it is open at a process that still runs.
    fn repeat_call(&mut self) {
        let cluster = self.observed.cluster;
        let is_in_cluster = |node: &Node| node.has_cluster() && node.cluster() == cluster;
        let members = self.hosts_where(|node| is_in_cluster(node) && node.paused_until <= self.queue.now());
        let is_open = self.deployer.asked.is_some_and(|(_, host, life)| self.runs(host, life));
        let Some(call) = self.deployer.call.clone().filter(|_| !is_open && !members.is_empty()) else { return };
        let host = self.random.pick(&members);
        // The etcd port first needs a read permit (C-132). A node gets none once a later term has committed more.
        let progress = |host: u32| self.nodes[host as usize].raft().map(|raft| (raft.term(), raft.commit_index()));
        let (term, commit) = progress(host).expect("it has a cluster");
        let mut others = self.hosts_where(is_in_cluster).into_iter().filter_map(progress);
        if others.any(|other| other.0 > term && other.1 > commit) {
            return;
        }
        self.log(|| format!("calling h{host}: {call:?}"));
        let request =
            self.request(host, |reply_to, deadline| Request::Call { reply_to, call: Box::new(call), deadline });
        self.deployer.asked = Some((request, host, self.nodes[host as usize].life));
    }

    /// Passes a request to a process that is not paused.
    fn request(&mut self, host: u32, request: impl FnOnce(ReplyTo, Time) -> Request) -> RequestId {
        self.deployer.requests += 1;
        let id = RequestId(self.deployer.requests);
        let now = self.nodes[host as usize].local(self.queue.now());
        let request = request(ReplyTo { request: id, ..ReplyTo::default() }, now + Span::secs(3));
        self.process(host).replica.step(now, Input::Request(request));
        self.wake(host, self.queue.now());
        id
    }

    fn take_answer(&mut self, host: u32, result: Result<Called, CallError>) {
        self.log(|| format!("h{host} answers {:?}", result.as_ref().map(|called| called.node)));
        let call = self.deployer.call.take().expect("it was asked");
        match (&call, result) {
            (MemberCall::Add { peer_urls, .. }, result @ (Ok(_) | Err(CallError::UrlsTaken))) => {
                if let Ok(Called { node, membership }) = &result {
                    assert!(membership.listing(*node).is_some(), "the reply lists the new member");
                    self.check_new_id(host, self.observed.cluster.expect("it has answered"), *node);
                }
                self.after_addition(call.clone(), peer_urls);
            }
            (MemberCall::Remove(id), Ok(_)) if self.deployer.removed.contains(id) => {
                violated("C-130: a retried removal hits no successor", host, id)
            }
            (MemberCall::Remove(id), result @ (Ok(_) | Err(CallError::NotFound))) => {
                if result.is_ok() && self.is_being_removed(host) {
                    base::mark!("deployment: a node removed itself");
                }
                self.deployer.removed.push(*id);
            }
            (MemberCall::Promote(_), Ok(_) | Err(CallError::NotLearner)) => {}
            (_, Err(CallError::Unknown)) => {
                base::mark!("deployment: a call had an unknown outcome");
                self.deployer.call = Some(call);
            }
            (_, Err(CallError::NoLeader | CallError::Busy | CallError::Unhealthy | CallError::NotInSync)) => {
                self.deployer.call = Some(call);
            }
            (_, result) => violated("C-132: a call gets an answer that fits it", host, format!("{call:?}: {result:?}")),
        }
    }

    fn after_addition(&mut self, call: MemberCall, peer_urls: &[String]) {
        match self.deployer.step {
            Some(Step::Add(host)) if self.nodes[host as usize].flags.is_none() => {
                self.install(host, self.joiner_flags(host));
            }
            Some(Step::Abandon) => {
                let listings =
                    self.membership().map(|membership| membership.roster.listings.clone()).unwrap_or_default();
                let listing = listings.iter().find(|listing| listing.description.peer_urls == peer_urls);
                self.deployer.call = Some(listing.map_or(call, |listing| MemberCall::Remove(listing.id)));
            }
            _ => {}
        }
    }

    /// The committed members, as a leader of the deployer's cluster knows them.
    fn membership(&self) -> Option<Configuration> {
        let is_current = |node: &&Node| node.cluster() == self.observed.cluster && node.history.rolled_back.is_none();
        let mut rafts = self.nodes.iter().filter(is_current).filter_map(Node::raft);
        let leader = rafts.find(|raft| raft.is_leader() && raft.is_configuration_committed())?;
        Some(Configuration::clone(leader.configuration()))
    }

    /// The first thing that is not yet as the deployer wants it.
    fn unsettled(&self) -> Option<String> {
        let Deployer { step, call, wanted, acknowledged, kept, .. } = &self.deployer;
        match step {
            Some(Step::Outage(member, _)) => return Some(format!("no write is acknowledged without h{member}")),
            Some(Step::Stuck { best, .. }) => return Some(format!("h{best} names no way out of a rollback")),
            Some(Step::Outgrown(hosts)) => return Some(format!("C-136: a copy still runs on one of {hosts:?}")),
            Some(Step::Fork(_)) => {
                return Some("C-284: the majority does not serve, or the fork is not named".to_owned());
            }
            _ => {}
        }
        let Some(membership) = self.membership() else { return Some("there is no leader".to_owned()) };
        let has_stayed = |host: &u32| self.is_being_removed(*host) && !self.nodes[*host as usize].history.has_left;
        let reason = match step {
            _ if call.is_some() => Some(format!("{call:?} has no answer")),
            Some(Step::Force { is_formed: false, .. }) => Some("no cluster was forced".to_owned()),
            _ if !self.deployer.has_written_since_faults => Some("no write is acknowledged".to_owned()),
            _ if membership.places() != wanted.len() => Some(format!("the members are {membership:?}")),
            _ => (0..self.profile.nodes).find(has_stayed).map(|host| format!("h{host} was removed, and still runs")),
        };
        let of_member = |(host, is_learner): (&u32, &bool)| {
            let Some(process) = &self.nodes[*host as usize].process else { return Some(format!("h{host} is down")) };
            let (published, own) = (process.replica.published(), process.replica.hello());
            let name = membership.listing(own.node).map(|listing| &listing.description.name);
            let has_its_role =
                if *is_learner { awaits_promotion(&membership, own.node) } else { membership.is_voter(own.node) };
            let is_listed =
                membership.names(own.node, own.incarnation) && has_its_role && name == Some(&format!("h{host}"));
            let has_all_writes = self.nodes[*host as usize].has_applied(&acknowledged[..*kept]);
            let findings = published.findings(self.nodes[*host as usize].local(self.queue.now()));
            let why = match published.ready() {
                Err(finding) => finding.text,
                Ok(()) if !is_listed || *published.listed() != membership => format!("the members are {membership:?}"),
                Ok(()) if self.nodes[*host as usize].history.rolled_back.is_some() => "it was rolled back".to_owned(),
                Ok(()) if !has_all_writes => "it lacks an acknowledged write".to_owned(),
                // The start of this process is then known to all members, and its record is stored.
                Ok(()) if self.queue.now().since(process.started) < Span::secs(1) => "it has just started".to_owned(),
                Ok(()) if published.members().iter().any(|member| !member.connected) => format!("{findings:?}"),
                Ok(()) => return None,
            };
            Some(format!("h{host}: {why}"))
        };
        reason.or_else(|| wanted.iter().find_map(of_member))
    }

    fn hosts_where(&self, is_wanted: impl Fn(&Node) -> bool) -> Vec<u32> {
        self.nodes.iter().filter(|node| is_wanted(node)).map(|node| node.id).collect()
    }
}

impl Node {
    /// A node sets its files aside only once until it votes.
    pub(super) fn has_files_aside(&self) -> bool {
        self.files().list(&dir().join(ASIDE)).is_ok_and(|names| !names.is_empty())
    }

    pub(super) fn has_applied(&self, writes: &[RequestId]) -> bool {
        let store = self.running().replica.store();
        writes.iter().all(|key| store.get(&key.0.to_be_bytes()).is_some())
    }
}

fn id_of(membership: &Configuration, host: u32) -> NodeId {
    membership.members().find(|member| member.peer_address == peer_address(host)).expect("it is a member").id
}
