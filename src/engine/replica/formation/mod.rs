//! Cluster formation (C-17): decides which peers belong to the cluster, and ensures that a cluster is formed only once.
//!
//! Suppose that nodes 0, 1 and 2 start with empty data directories. Each sends the others a HELLO with its disk id and
//! its list of founders. Node 0 has the lowest id, so it creates the cluster identity once both others are connected,
//! have no cluster, and agree on the list. It stores the identity and then sends it. Nodes 1 and 2 find their disk ids
//! in it and store it too, and Raft starts. If node 2 later returns with an empty directory, its new disk id is not in
//! the configuration. It is refused and listed as [`Waiting`] until the leader admits it (C-33).
//!
//! A node that has the identity resends it to each uninitialised member until that member is seen to have it. A node
//! reports its cluster in HELLO even before the identity is durable. Otherwise a peer could count it as an initial
//! member of a second cluster.
//!
//! Two tables decide about a peer: [`admission`] whether it may connect, and [`claims`] what this node does when the
//! peer's cluster lists it.

mod admission;
mod callers;
mod claims;
mod enrolled;
mod findings;
mod hello;
mod refusal;
pub mod stale_disks;
mod start_records;
mod starts;
mod vote_replies;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use base::time::{Span, Time};
use health::{Finding, Kind};
use kv::provisional;
use protocol::configuration::Configuration;
use protocol::format::{ClusterIdentity, Hello, Member};
use protocol::member_list::BackupMark;
use protocol::message::{Envelope, Message};
use protocol::roster::Listing;
use protocol::{ClusterId, Incarnation, NodeId, Term};

use self::start_records::StartRecords;
use super::Settings;
use super::published::Waiting;
use crate::limits::IDENTITY_RESEND_MS;
use callers::Callers;
use enrolled::Enrolled;
use hello::Caller;

pub(crate) use hello::is_known_by_url;
pub use refusal::NotAdmitted;
pub(super) use refusal::ReceivedRefusal;
pub(crate) use start_records::lacks_start;
pub(super) use vote_replies::VoteReplies;

/// This node's formation state, and its knowledge of its peers' state.
#[derive(Debug)]
pub(super) struct Formation {
    id: NodeId,
    incarnation: Incarnation,
    /// [`Settings::initial_members`], sorted by id.
    initial_members: Vec<Member>,
    cluster_if_formed: ClusterId,
    /// The node waits to be admitted to a cluster, and never forms one (C-32).
    joins: bool,
    join_addresses: Vec<String>,
    /// `None` unless the node runs under etcd's flags.
    enrolled: Option<Enrolled>,
    start_records: StartRecords,
    /// The cluster identity, from the moment at which it is chosen.
    identity: Option<ClusterIdentity>,
    is_identity_durable: bool,
    /// The current configuration, committed or not (C-28). Empty without a cluster.
    configuration: Arc<Configuration>,
    /// The newest configuration known to be committed.
    committed: Arc<Configuration>,
    /// False after a start, while `committed` is known only up to the snapshot.
    knows_committed: bool,
    /// The current members sorted by id, or the initial members while there is no cluster.
    members: Vec<Member>,
    links: BTreeMap<NodeId, Connection>,
    /// The newest refusal of each node that has no connection now.
    refusals: BTreeMap<NodeId, (Time, Finding)>,
    /// The refusal message from each peer that refuses this node.
    turned_away: BTreeMap<Option<NodeId>, ReceivedRefusal>,
    callers: Callers,
    /// The voters' disks that were found rolled back, set aside or lost, and have not connected since.
    outdated: BTreeSet<Incarnation>,
    /// Members that were reached at addresses other than those in the configuration.
    moved: Vec<Member>,
    /// Connected members that do not answer at their recorded addresses.
    unreached: Vec<NodeId>,
    /// Refused nodes that could be admitted, the most recent last.
    waiting: Vec<Waiting>,
}

/// One open, admitted connection.
#[derive(Debug)]
struct Connection {
    hello: Hello,
    /// The address at which this node has reached the peer, unless the peer has dialled.
    dialled: Option<String>,
    /// The peer's cluster, or 0 until its HELLO or any message shows that it is initialised.
    cluster: ClusterId,
    /// When to send or resend the cluster identity to the peer.
    identity_due: Time,
    /// Whether this node has reported its own process start on this connection.
    is_start_reported: bool,
    /// Whether this node, as leader, has recorded the peer's process start (C-38).
    is_start_accepted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    /// A known member of this node's cluster.
    Member,
    /// A member that was considered uninitialised until this message.
    NewMember,
    /// A node of another cluster or with another incarnation. The message must be dropped.
    Foreign,
}

impl Formation {
    pub(super) fn new(now: Time, settings: &Settings, identity: Option<ClusterIdentity>) -> Self {
        let mut initial_members = settings.initial_members.clone();
        initial_members.sort();
        let joins = settings.joins || settings.life.former != NEW;
        let record = settings.enrolment.as_ref();
        let flags = settings.initial_flags.clone();
        let enrolled = record.map(|record| Enrolled::new(now, record.clone(), flags, joins, initial_members.len()));
        let mut formation = Self {
            id: settings.id,
            incarnation: settings.incarnation,
            members: initial_members.clone(),
            initial_members,
            cluster_if_formed: settings.cluster_if_formed,
            joins,
            join_addresses: settings.join_addresses.clone(),
            enrolled,
            start_records: StartRecords::new(settings.life.clone(), settings.seen.clone()),
            identity: None,
            is_identity_durable: identity.is_some(),
            configuration: Arc::default(),
            committed: Arc::default(),
            knows_committed: false,
            links: BTreeMap::new(),
            refusals: BTreeMap::new(),
            turned_away: BTreeMap::new(),
            callers: Callers::new(now),
            outdated: BTreeSet::new(),
            moved: Vec::new(),
            unreached: Vec::new(),
            waiting: Vec::new(),
        };
        let second_cluster = record.and_then(|record| record.second_cluster.as_ref());
        formation.callers.stopped = second_cluster.map(|text| Finding::new(Kind::Refused, text));
        if let Some(identity) = identity {
            formation.adopt(identity);
        }
        formation
    }

    fn adopt(&mut self, identity: ClusterIdentity) {
        let first = Arc::new(Configuration::of(&identity));
        self.identity = Some(identity);
        self.callers.blocked = None;
        self.use_configuration(&first, &first);
    }

    /// Updates the current and the committed configuration. Returns the connected nodes that no longer belong to the
    /// cluster.
    pub(super) fn set_configuration(
        &mut self,
        configuration: &Arc<Configuration>,
        committed: &Arc<Configuration>,
    ) -> Vec<NodeId> {
        self.use_configuration(configuration, committed);
        self.knows_committed |= self.is_settled();
        self.note_members();
        let must_leave = |Connection { hello, .. }: &&Connection| {
            // A node that must answer at its address is dialled only while it is not connected.
            let is_unbound = self.must_answer(hello) && !configuration.names(hello.node, hello.incarnation);
            committed.has_removed(hello.node, hello.incarnation) || is_unbound
        };
        self.links.values().filter(must_leave).map(|link| link.hello.node).collect()
    }

    fn use_configuration(&mut self, configuration: &Arc<Configuration>, committed: &Arc<Configuration>) {
        self.configuration = configuration.clone();
        self.committed = committed.clone();
        self.members = configuration.members().cloned().collect();
        self.members.sort();
        // A disk's start is recorded only once it is a member.
        for link in self.links.values_mut() {
            link.is_start_reported = false;
            link.is_start_accepted = false;
        }
        self.update_waiting();
        self.moved.retain(|moved| self.members.iter().any(|known| is_elsewhere(known, moved)));
        self.refusals.retain(|node, _| self.waiting.iter().any(|waiting| waiting.member.id == *node));
        // Only a connection clears a refusal otherwise, and a former member never connects again.
        self.turned_away.retain(|by, _| by.is_none_or(|by| configuration.member(by).is_some()));
    }

    /// Whether these are the configurations that were set last.
    pub(super) fn knows(&self, configuration: &Arc<Configuration>, committed: &Arc<Configuration>) -> bool {
        Arc::ptr_eq(&self.configuration, configuration) && Arc::ptr_eq(&self.committed, committed)
    }

    /// Records that a connected node was reached at the address that it advertises.
    pub(super) fn reached(&mut self, hello: &Hello) {
        let asks_to_move = Caller::of(hello).is_some_and(|caller| !caller.keeps_address);
        let moved = self.sender_of(hello).filter(|_| asks_to_move);
        self.moved.retain(|moved| moved.id != hello.node);
        self.moved.extend(moved.filter(|moved| self.members.iter().any(|known| is_elsewhere(known, moved))));
    }

    /// Returns whether the list has changed.
    pub(super) fn set_unreached(&mut self, nodes: Vec<NodeId>) -> bool {
        std::mem::replace(&mut self.unreached, nodes) != self.unreached
    }

    /// A member whose new addresses should be written to the configuration.
    pub(super) fn moved(&self) -> Option<&Member> {
        self.moved.first()
    }

    /// Whether this node's own addresses in its settings differ from those in the configuration.
    pub(super) fn has_moved(&self) -> bool {
        let own = self.own().filter(|_| self.kept_address().is_none());
        let own = own.map(|own| self.completed(own, self.incarnation));
        own.zip(self.configuration.member(self.id)).is_some_and(|(own, known)| is_elsewhere(known, &own))
    }

    /// This node, as its settings describe it.
    fn own(&self) -> Option<&Member> {
        self.initial_members.iter().find(|member| member.id == self.id)
    }

    /// The sender of a HELLO, with the addresses that it advertises.
    fn sender_of(&self, hello: &Hello) -> Option<Member> {
        hello.advertised().map(|said| self.completed(said, hello.incarnation))
    }

    /// Adds the disk id to advertised addresses. A node that advertises no client address keeps the recorded one.
    fn completed(&self, said: &Member, incarnation: Incarnation) -> Member {
        let known = self.configuration.member(said.id).filter(|_| said.client_address.is_empty());
        let client_address = known.unwrap_or(said).client_address.clone();
        Member { incarnation, client_address, ..said.clone() }
    }

    /// The members, followed by the reservations.
    pub(super) fn places(&self) -> Vec<Member> {
        self.members.iter().cloned().chain(self.configuration.reservations().map(Listing::as_member)).collect()
    }

    /// The configuration that clients are shown: the committed one once that is known, and else the newest one.
    pub(super) fn listed(&self) -> &Arc<Configuration> {
        if self.knows_committed { &self.committed } else { &self.configuration }
    }

    /// Whether this node was restored from a backup, and has not formed its cluster yet.
    pub(super) fn is_restored_founder(&self) -> bool {
        self.identity().is_none() && BackupMark::of(&self.initial_members).is_some()
    }

    /// Whether this node has set its data aside, and waits for a new copy from the same cluster (C-34).
    fn is_damaged(&self) -> bool {
        self.start_records.own.former != NEW
    }

    /// Whether this node is a member that has never published its client address.
    pub(super) fn is_unpublished(&self) -> bool {
        self.listed().member(self.id).is_some_and(|member| member.client_address.is_empty())
    }

    pub(super) fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Whether the last membership change is known to be committed.
    pub(super) fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.configuration, &self.committed)
    }

    /// The cluster identity used for HELLO and refusals. It is durable or being stored.
    pub(super) fn identity(&self) -> Option<&ClusterIdentity> {
        self.identity.as_ref()
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.identity().map_or(ClusterId(0), |identity| identity.cluster)
    }

    /// The current members sorted by id, or the initial members while there is no cluster.
    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    /// Records a new connection, replacing any earlier one from the same peer. The HELLO must be admissible.
    pub(super) fn connected(&mut self, now: Time, hello: &Hello) {
        assert_eq!(self.admit(hello), Ok(()), "a refused peer is not connected");
        self.refusals.remove(&hello.node);
        self.turned_away.remove(&Some(hello.node));
        self.turned_away.remove(&None);
        self.outdated.remove(&hello.incarnation);
        // The peer may be a member that this node does not know yet, or its disk may have been replaced while it was
        // down.
        self.note_waiting(now, hello);
        let link = Connection {
            hello: hello.clone(),
            dialled: None,
            cluster: hello.cluster,
            identity_due: now,
            is_start_reported: false,
            is_start_accepted: false,
        };
        self.links.insert(hello.node, link);
        if hello.life.now().is_none() {
            self.start_records.accept(hello, &self.configuration);
        }
    }

    /// Returns whether there was a connection.
    pub(super) fn disconnected(&mut self, id: NodeId) -> bool {
        self.links.remove(&id).is_some()
    }

    /// Records a refusal, and whether the node could be admitted. Returns whether the published state has changed.
    pub(super) fn refused(&mut self, now: Time, hello: &Hello, finding: Finding) -> bool {
        let waits = self.note_waiting(now, hello);
        // Refusals of other nodes are not kept, which limits the map to one refusal per member and waiting node.
        let node = if waits { Some(hello.node) } else { self.member_for(hello).map(|member| member.id) };
        self.refusals.extend(node.map(|node| (node, (now, finding))));
        node.is_some()
    }

    /// The member that the sender is, or whose place it would take. Under etcd's flags, its id may be only a rank.
    fn member_for(&self, hello: &Hello) -> Option<&Member> {
        self.members.iter().find(|member| match hello.advertised().filter(|_| is_known_by_url(hello)) {
            Some(said) => said.peer_address == member.peer_address || hello.incarnation == member.incarnation,
            None => hello.node == member.id,
        })
    }

    /// The newest refusal of each node that has no connection, and when that was.
    pub(super) fn refusals(&self) -> Vec<(Time, Finding)> {
        self.refusals.values().chain(&self.callers.reported).cloned().collect()
    }

    /// Whether a peer has refused this node, and has not accepted it since.
    pub(super) fn is_turned_away(&self) -> bool {
        !self.turned_away.is_empty()
    }

    /// Shows the finding like a refusal, for as long as its cause recurs.
    pub(super) fn show_in_status(&mut self, now: Time, finding: Finding) {
        self.callers.reported = Some((now, finding));
    }

    /// Whether this node has formed a second cluster by mistake, and therefore serves no clients.
    pub(super) fn is_second_cluster(&self) -> bool {
        self.callers.stopped.is_some()
    }

    /// Whether this node serves clients: it is a member, and its cluster was not formed by mistake (C-135).
    #[inline]
    pub(super) fn serves_clients(&self) -> bool {
        self.is_identity_durable && !self.is_second_cluster()
    }

    #[inline]
    pub(super) fn id(&self) -> NodeId {
        self.id
    }

    /// The reason why another cluster keeps this node from forming one, or from serving.
    fn blocker(&self) -> Option<&Finding> {
        self.callers.stopped.as_ref().or(self.callers.blocked.as_ref().map(|(_, why)| why))
    }

    /// Unblocks formation once the other cluster has stopped calling. Returns whether formation was unblocked.
    pub(super) fn unblock_if_due(&mut self, now: Time) -> bool {
        self.callers.blocked.take_if(|(until, _)| *until <= now).is_some()
    }

    /// Records that a peer refuses this node. Returns whether the refusal is new.
    pub(super) fn turned_away(&mut self, by: Option<NodeId>, refusal: ReceivedRefusal) -> bool {
        // The addresses in the settings are not dialled while a peer is connected, so a late answer would stay.
        let is_known = by.map_or(self.links.is_empty(), |by| self.members().iter().any(|member| member.id == by));
        is_known && self.turned_away.insert(by, refusal.clone()) != Some(refusal)
    }

    /// A node's peer address, from the configuration or, for a node that is not listed there yet, from a HELLO (C-31).
    /// The address in its own HELLO is unverified (C-37), so after `failures` those in the other HELLOs get a turn.
    /// So does the address that this node has dialled, which may be the only one that works, and so do those in its
    /// settings, because the peer may have called first.
    pub(super) fn peer_address(&self, id: NodeId, failures: usize) -> Option<&String> {
        let link = self.links.get(&id);
        let is_its =
            |member: &&Member| member.id == id && link.is_none_or(|link| link.hello.incarnation == member.incarnation);
        let known = self.members.iter().find(is_its);
        let others = self.links.values().filter(|other| other.hello.node != id);
        let listed = link.into_iter().chain(others).flat_map(|link| &link.hello.initial_members);
        let listed = listed.chain(&self.initial_members);
        let members = known.into_iter().chain(listed.filter(|member| known.is_none() && member.id == id));
        let dialled = link.and_then(|link| link.dialled.as_ref());
        let to_join = self.join_addresses.iter().filter(|_| known.is_none());
        let addresses = Vec::from_iter(members.map(|member| &member.peer_address).chain(dialled).chain(to_join));
        addresses.get(failures.checked_rem(addresses.len())?).copied()
    }

    pub(super) fn dialled(&mut self, node: NodeId, address: String) {
        if let Some(link) = self.links.get_mut(&node) {
            link.dialled = Some(address);
        }
    }

    /// Whether the peer is connected and seen to belong to this node's cluster.
    pub(super) fn has_member(&self, id: NodeId) -> bool {
        let cluster = self.cluster();
        cluster != ClusterId(0) && self.links.get(&id).is_some_and(|link| link.cluster == cluster)
    }

    /// Whether the member is connected with exactly this disk id.
    pub(super) fn is_disk_connected(&self, member: &Member) -> bool {
        self.starts_of(member).is_some()
    }

    /// The members besides `refused` that this node lacks: they are not connected, or `follows` denies that they share
    /// its history.
    fn absent_members(&self, refused: NodeId, follows: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let others = self.members.iter().filter(|member| member.id != self.id && member.id != refused);
        let absent = others.filter(|member| !self.is_disk_connected(member) || !follows(member.id));
        absent.map(|member| member.id).collect()
    }

    /// The member's start count, if it is connected with exactly this disk id.
    pub(super) fn starts_of(&self, member: &Member) -> Option<u64> {
        let hello = &self.links.get(&member.id)?.hello;
        (hello.incarnation == member.incarnation).then_some(hello.life.starts)
    }

    /// The highest feature level that the member supports, if it is connected with exactly this disk id.
    pub(super) fn level_of(&self, member: &Member) -> Option<u32> {
        let hello = &self.links.get(&member.id)?.hello;
        (hello.incarnation == member.incarnation).then_some(hello.feature_level)
    }

    /// Whether the node is connected, and supports only a lower feature level than this one.
    pub(super) fn is_older(&self, id: NodeId) -> bool {
        self.links.get(&id).is_some_and(|link| link.hello.feature_level < protocol::FEATURE_LEVEL)
    }

    pub(super) fn is_connected(&self, id: NodeId) -> bool {
        self.links.contains_key(&id)
    }

    /// Each connected node with its disk id.
    pub(super) fn connected_disks(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.links.iter().map(|(node, link)| (*node, link.hello.incarnation))
    }

    pub(super) fn connected_ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.links.keys().copied()
    }

    /// The other members that have no connection.
    fn unconnected(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.id && !self.links.contains_key(&member.id))
    }

    /// Classifies a message's sender. Any message from this cluster also shows that the sender is initialised.
    pub(super) fn sender(&mut self, envelope: &Envelope) -> Sender {
        let Some(identity) = self.identity() else { return Sender::Foreign };
        // Also accept a connected node of this cluster that this node does not know as a member yet (C-30).
        let is_linked =
            |link: &Connection| link.hello.incarnation == envelope.incarnation && link.cluster == identity.cluster;
        let is_member = self.configuration.names(envelope.from, envelope.incarnation);
        let named = is_member || self.links.get(&envelope.from).is_some_and(is_linked);
        if envelope.to != self.id || envelope.from == self.id || envelope.cluster != identity.cluster || !named {
            return Sender::Foreign;
        }
        match self.links.get_mut(&envelope.from) {
            Some(link) if link.cluster == ClusterId(0) => {
                link.cluster = envelope.cluster;
                Sender::NewMember
            }
            _ => Sender::Member,
        }
    }

    /// Handles a cluster identity received by an uninitialised node. The identity is accepted only over a current
    /// connection. It must also list this node's current disk id, unless this node was admitted after the cluster was
    /// formed.
    pub(super) fn offered(
        &mut self,
        envelope: &Envelope,
        identity: &ClusterIdentity,
    ) -> Result<ClusterIdentity, &'static str> {
        if self.identity.is_some() {
            return Err("this node already has a cluster identity");
        }
        let hello = &self.links.get(&envelope.from).ok_or("its sender is not connected")?.hello;
        if hello.incarnation != envelope.incarnation {
            return Err("it was sent from another data directory of its sender");
        }
        if identity.cluster == ClusterId(0) || envelope.cluster != identity.cluster {
            return Err("it does not match its sender's cluster");
        }
        if self.is_restored_for_other_than(identity.cluster) {
            return Err("this node was restored for another cluster");
        }
        if self.is_damaged() && identity.cluster != self.cluster_if_formed {
            return Err("this node's damaged data belongs to another cluster");
        }
        // The identity lists only the founders. A member sends it to a later node only once that node's admission is
        // committed (C-32).
        let is_admitted = hello.cluster == identity.cluster;
        let is_founder = names(identity, self.id, self.incarnation);
        let names_both = is_founder && names(identity, envelope.from, envelope.incarnation);
        if !names_both && !is_admitted {
            return Err("it does not list both nodes");
        }
        // The other cluster may not list the founder that has created the identity (C-40).
        if is_founder && self.blocker().is_some() {
            return Err("another cluster lists this node");
        }
        // An invalid identity must not be stored, because every restart would trust it.
        if !kv::snapshot::is_usable(&Configuration::of(identity)) {
            return Err("its member list is empty, too long or unsorted, has a duplicate, or lacks a disk id");
        }
        self.links.entry(envelope.from).and_modify(|link| link.cluster = identity.cluster);
        self.adopt(identity.clone());
        Ok(identity.clone())
    }

    /// Creates the cluster identity if this node has the lowest id and all initial members are connected. `drawn` is
    /// the cluster id to use for a restored cluster (C-42).
    pub(super) fn create(&mut self, drawn: Option<ClusterId>) -> Option<ClusterIdentity> {
        let is_lowest = self.initial_members.first().is_some_and(|lowest| lowest.id == self.id);
        let is_listening = self.enrolled.as_ref().is_some_and(|enrolled| enrolled.is_listening);
        let may_form = !self.joins && self.identity.is_none() && self.blocker().is_none() && !is_listening;
        if !may_form || !is_lowest || !self.all_connected_uninitialised() {
            return None;
        }
        let members = self.initial_members.iter().map(|member| {
            let incarnation = self.links.get(&member.id).map_or(self.incarnation, |link| link.hello.incarnation);
            Member { incarnation, ..member.clone() }
        });
        let cluster = drawn.unwrap_or(self.cluster_if_formed);
        let identity = ClusterIdentity { cluster, members: members.collect() };
        assert!(names(&identity, self.id, self.incarnation), "the flags name this node");
        self.adopt(identity.clone());
        Some(identity)
    }

    /// The connected peers that are not admissible under the newly chosen cluster identity, and must be disconnected.
    pub(super) fn non_members(&self) -> Vec<(Hello, NotAdmitted)> {
        self.links.values().filter_map(|link| Some((link.hello.clone(), self.admit(&link.hello).err()?))).collect()
    }

    /// Records when the cluster identity was chosen. Returns the messages that announce it to all connected peers,
    /// which are sent once it is durable.
    pub(super) fn announcement(&mut self, now: Time) -> Vec<Envelope> {
        self.callers.founded = Some(now);
        for link in self.links.values_mut() {
            link.identity_due = now + Span::millis(IDENTITY_RESEND_MS);
        }
        self.connected_ids().map(|to| self.identity_message(to)).collect()
    }

    /// Records that the cluster identity is durable.
    pub(super) fn stored(&mut self) -> &ClusterIdentity {
        assert!(!self.is_identity_durable, "an identity is stored only once");
        self.is_identity_durable = true;
        self.identity().expect("an identity was being stored")
    }

    /// Sends the cluster identity to every connected member that is not known to have it and whose resend time has
    /// come.
    pub(super) fn give(&mut self, now: Time, messages: &mut Vec<impl From<Envelope>>) {
        if !self.is_identity_durable {
            return;
        }
        let due = |link: &Connection| self.awaits_identity(link) && link.identity_due <= now;
        let ids: Vec<NodeId> = self.links.iter().filter(|(_, link)| due(link)).map(|(id, _)| *id).collect();
        for id in ids {
            self.links.get_mut(&id).expect("it was just found").identity_due = now + Span::millis(IDENTITY_RESEND_MS);
            messages.push(self.identity_message(id).into());
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        if !self.is_identity_durable {
            let unblocked = self.callers.blocked.as_ref().map_or(Time::NEVER, |(until, _)| *until);
            return unblocked.min(self.enrolled.as_ref().map_or(Time::NEVER, Enrolled::deadline));
        }
        let uninitialised = self.links.values().filter(|link| self.awaits_identity(link));
        uninitialised.map(|link| link.identity_due).min().unwrap_or(Time::NEVER)
    }

    /// Whether the peer is an uninitialised member whose admission is committed. An uncommitted admission may still be
    /// undone (C-32).
    fn awaits_identity(&self, link: &Connection) -> bool {
        link.cluster == ClusterId(0) && self.committed.names(link.hello.node, link.hello.incarnation)
    }

    fn identity_message(&self, to: NodeId) -> Envelope {
        let identity = self.identity().expect("only a Format's holder gives it").clone();
        self.envelope(to, Message::Format(identity))
    }

    /// Wraps a message that is not part of Raft and has no term.
    pub(super) fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope { cluster: self.cluster(), incarnation: self.incarnation, from: self.id, to, term: Term(0), message }
    }

    /// A restored node knows which cluster it is to belong to.
    fn is_restored_for_other_than(&self, cluster: ClusterId) -> bool {
        self.is_restored_founder() && !provisional::becomes(self.cluster_if_formed, cluster)
    }

    fn all_connected_uninitialised(&self) -> bool {
        let met = |member: &Member| {
            member.id == self.id || self.links.get(&member.id).is_some_and(|link| link.cluster == ClusterId(0))
        };
        let met = self.initial_members.iter().filter(|member| met(member)).count();
        met >= self.initial_members.len()
    }
}

/// Stands for a disk id that is not known, such as that of a reservation.
pub(super) const NEW: Incarnation = Incarnation(0);

/// Whether both members have the same disk id but different addresses.
fn is_elsewhere(known: &Member, moved: &Member) -> bool {
    (known.id, known.incarnation) == (moved.id, moved.incarnation) && known != moved
}

/// Whether the cluster identity lists this node with this disk id.
pub(super) fn names(identity: &ClusterIdentity, id: NodeId, incarnation: Incarnation) -> bool {
    identity.members.iter().any(|member| member.id == id && member.incarnation == incarnation)
}

#[cfg(test)]
mod tests;
