//! Formation (C-17): who belongs to the cluster, and how a cluster comes to be, once and knowingly.
//!
//! The lowest id creates the Format while it has open connections to all members, every one unformatted and with an
//! identical member list. Whoever has a Format gives it to each unformatted member that it names, until that one is seen
//! to have it. HELLO says "formatted" as soon as a Format is *being* stored: a node that is about to belong to one cluster
//! must not be counted into another.

mod rivals;
mod starts;

use std::collections::BTreeMap;
use std::sync::Arc;

use health::{peers_difference, Finding, Kind, Peer};
use protocol::configuration::{Configuration, MEMBERS_LEVEL};
use protocol::format::{Format, Hello, Member, Purpose};
use protocol::message::{Envelope, Message};
use protocol::starts::START_REPORT_LEVEL;
use protocol::{ClusterId, Incarnation, NodeId, Term};

use super::effects::Settings;
use super::lives::Lives;
use super::refusal::Refusal;
use crate::kv::provisional;
use crate::limits::{ADDRESS_BYTES_MAX, FORMAT_RESEND_MS, MEMBERS_MAX, WAITING_KEPT_MS};
use crate::time::{Span, Time};
use rivals::Rivals;

/// This node's part in the formation, and what it knows of its peers' part.
#[derive(Debug)]
pub(super) struct Formation {
    id: NodeId,
    incarnation: Incarnation,
    /// Sorted by id; as [`Settings::initial_members`].
    initial_members: Vec<Member>,
    cluster_if_formed: ClusterId,
    /// It is to be admitted to a cluster, and never forms one (C-32).
    joins: bool,
    lives: Lives,
    stage: Formed,
    /// The members in force, committed or not (C-28); empty without a cluster.
    configuration: Arc<Configuration>,
    /// Those that are certainly committed.
    committed: Arc<Configuration>,
    /// All of the members in force by id, or those of the flags.
    members: Vec<Member>,
    links: BTreeMap<NodeId, Connection>,
    /// The newest refusal of each node that has no connection now.
    refusals: BTreeMap<NodeId, (Time, String)>,
    /// What each node that refuses this one says.
    turned_away: BTreeMap<Option<NodeId>, String>,
    /// Another cluster counts with a former disk of this node, which has formed one of its own meanwhile (C-40).
    shadowed_by: Option<String>,
    rivals: Rivals,
    /// Members that were reached at other addresses than the cluster knows.
    moved: Vec<Member>,
    /// Who was refused and may be admitted, the last one last.
    waiting: Vec<Waiting>,
}

/// A disk that is no member and could be one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Waiting {
    /// Node, disk and addresses.
    pub member: Member,
    /// It holds a log of this cluster.
    pub has_data: bool,
    /// The disk that the node had before, if it says that this one is no more (C-34).
    pub(super) former: Incarnation,
    /// When it appeared.
    pub(super) since: Time,
    /// When it was last refused.
    pub(super) seen: Time,
}

#[derive(Debug)]
enum Formed {
    Unformatted,
    /// Decided, and on the way to the disk.
    Storing(Format),
    Formatted(Format),
}

impl Waiting {
    /// It has asked lately.
    pub(super) fn is_current(&self, now: Time) -> bool {
        now.since(self.seen) < Span::millis(WAITING_KEPT_MS)
    }
}

/// One open, admitted connection.
#[derive(Debug)]
struct Connection {
    hello: Hello,
    /// 0 until the peer is seen to be formatted, by its HELLO or by any message.
    cluster: ClusterId,
    /// When it is due to be given the Format (again).
    gift_due: Time,
    /// This node's start was reported over it, and the peer's was recorded if this node led (C-38).
    is_start_reported: bool,
    is_start_accepted: bool,
}

/// What a peer's message is to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    /// A member of this node's cluster that was known as one.
    Member,
    /// A member that had been taken for unformatted until this message.
    NewMember,
    /// Not of this cluster, or of another life: the message is to be dropped.
    Stranger,
}

impl Formation {
    pub(super) fn new(settings: &Settings, format: Option<Format>) -> Self {
        let mut initial_members = settings.initial_members.clone();
        initial_members.sort();
        let mut formation = Self {
            id: settings.id,
            incarnation: settings.incarnation,
            members: initial_members.clone(),
            initial_members,
            cluster_if_formed: settings.cluster_if_formed,
            joins: settings.joins || sabotage!(DamagedFormsCluster, settings.life.former != NEW, false),
            lives: Lives::new(settings.life.clone(), settings.seen.clone()),
            stage: Formed::Unformatted,
            configuration: Arc::default(),
            committed: Arc::default(),
            links: BTreeMap::new(),
            refusals: BTreeMap::new(),
            turned_away: BTreeMap::new(),
            shadowed_by: None,
            rivals: Rivals::default(),
            moved: Vec::new(),
            waiting: Vec::new(),
        };
        if let Some(format) = format {
            formation.decide(Formed::Formatted(format));
        }
        formation
    }

    /// From now on this node belongs to a cluster.
    fn decide(&mut self, stage: Formed) {
        self.stage = stage;
        self.rivals = Rivals::default();
        let first = Arc::new(self.format().map(Configuration::of).unwrap_or_default());
        self.set_configuration(&first, &first);
    }

    /// The members have changed, or a change is committed. Returns the connected nodes that belong to the cluster no more.
    pub(super) fn set_configuration(
        &mut self,
        configuration: &Arc<Configuration>,
        committed: &Arc<Configuration>,
    ) -> Vec<NodeId> {
        (self.configuration, self.committed) = (configuration.clone(), committed.clone());
        self.members = configuration.members().cloned().collect();
        self.members.sort();
        // A disk's start is recorded only once it is a member.
        for link in self.links.values_mut() {
            (link.is_start_reported, link.is_start_accepted) = (false, false);
        }
        self.waiting.retain(|waiting| !configuration.names(waiting.member.id, waiting.member.incarnation));
        self.note_connected_strangers();
        self.moved.retain(|moved| self.members.iter().any(|known| is_elsewhere(known, moved)));
        self.refusals.retain(|node, _| self.waiting.iter().any(|waiting| waiting.member.id == *node));
        let is_removed = |link: &&Connection| {
            committed.has_removed(link.hello.node, link.hello.incarnation) || link.hello.feature_level < committed.level
        };
        self.links.values().filter(is_removed).map(|link| link.hello.node).collect()
    }

    /// A disk that was a member when it connected, and is none any more, waits to be one again: it says nothing anew (C-33).
    fn note_connected_strangers(&mut self) {
        let is_stranger = |link: &&Connection| {
            let (node, incarnation) = (link.hello.node, link.hello.incarnation);
            let waits = self.waiting.iter().any(|waiting| waiting.member.incarnation == incarnation);
            !waits && !self.configuration.names(node, incarnation) && !self.committed.has_removed(node, incarnation)
        };
        let strangers: Vec<Hello> = self.links.values().filter(is_stranger).map(|link| link.hello.clone()).collect();
        for hello in strangers {
            self.note_waiting(Time(0), &hello);
        }
    }

    /// Whether these are the members that this was told last.
    pub(super) fn knows(&self, configuration: &Arc<Configuration>, committed: &Arc<Configuration>) -> bool {
        Arc::ptr_eq(&self.configuration, configuration) && Arc::ptr_eq(&self.committed, committed)
    }

    /// A connected node was reached where it says that it is.
    pub(super) fn reached(&mut self, hello: &Hello) {
        let said = hello.initial_members.iter().find(|member| member.id == hello.node);
        let moved = said.map(|said| Member { incarnation: hello.incarnation, ..said.clone() });
        self.moved.retain(|moved| moved.id != hello.node);
        self.moved.extend(moved.filter(|moved| self.members.iter().any(|known| is_elsewhere(known, moved))));
    }

    /// A member whose addresses the cluster should know.
    pub(super) fn moved(&self) -> Option<&Member> {
        self.moved.first()
    }

    /// This node's settings name other addresses for it than the cluster knows.
    pub(super) fn has_moved(&self) -> bool {
        let own = self.initial_members.iter().find(|member| member.id == self.id);
        let own = own.map(|own| Member { incarnation: self.incarnation, ..own.clone() });
        own.zip(self.configuration.member(self.id)).is_some_and(|(own, known)| is_elsewhere(known, &own))
    }

    /// The members in force.
    pub(super) fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Those who were refused and may be admitted, whether they still ask or not.
    pub(super) fn waiting(&self) -> &[Waiting] {
        &self.waiting
    }

    /// The last change of the members is certainly committed.
    pub(super) fn is_settled(&self) -> bool {
        Arc::ptr_eq(&self.configuration, &self.committed)
    }

    /// The Format that counts for HELLO and for refusals: durable, or on the way to be.
    pub(super) fn format(&self) -> Option<&Format> {
        match &self.stage {
            Formed::Unformatted => None,
            Formed::Storing(format) | Formed::Formatted(format) => Some(format),
        }
    }

    pub(super) fn cluster(&self) -> ClusterId {
        self.format().map_or(ClusterId(0), |format| format.cluster)
    }

    /// The members in force by id, or those of the flags while there is no cluster.
    pub(super) fn members(&self) -> &[Member] {
        &self.members
    }

    pub(super) fn hello(&self) -> Hello {
        Hello {
            version_min: protocol::VERSION_MIN,
            version_max: protocol::VERSION_MAX,
            feature_level: protocol::FEATURE_LEVEL,
            purpose: Purpose::Peer,
            cluster: self.cluster(),
            node: self.id,
            incarnation: self.incarnation,
            // A member says where it is reached itself; earlier versions do not look at that.
            initial_members: match self.format() {
                Some(_) => self.initial_members.iter().filter(|member| member.id == self.id).cloned().collect(),
                None => self.initial_members.clone(),
            },
            life: self.lives.own.clone(),
        }
    }

    pub(super) fn admit(&self, hello: &Hello) -> Result<(), Refusal> {
        if hello.node == self.id {
            return Err(Refusal::OwnNumber(hello.node));
        }
        if self.lives.missing_start(hello).is_some() {
            return Err(Refusal::MissingStart(hello.node));
        }
        match self.format() {
            Some(format) => self.admit_to_cluster(format, hello),
            None => self.admit_without_cluster(hello),
        }
    }

    /// Members, and whoever belongs to the cluster and is no member as far as this node knows: this node may be behind (C-30).
    fn admit_to_cluster(&self, format: &Format, hello: &Hello) -> Result<(), Refusal> {
        let Hello { node, incarnation, cluster, .. } = *hello;
        let member = self.configuration.member(node);
        let is_member = member.is_some_and(|member| member.incarnation == incarnation);
        let certain = sabotage!(RemovedEarly, &self.committed, &self.configuration);
        let is_removed = sabotage!(RemovedIsHeard, certain.has_removed(node, incarnation), false);
        match cluster {
            ClusterId(0) => {}
            theirs if theirs != format.cluster => {
                return Err(Refusal::OtherCluster { node, theirs, own: self.id, ours: format.cluster });
            }
            _ if is_removed => {
                // A retired machine, whose number has gone to another one, must keep its data and stay out.
                let is_here = |member: &&Member| {
                    hello
                        .initial_members
                        .iter()
                        .any(|said| (said.id, &said.peer_address) == (node, &member.peer_address))
                };
                let successor =
                    member.filter(is_here).filter(|_| !is_member && hello.feature_level >= START_REPORT_LEVEL);
                return Err(
                    successor.map_or(Refusal::Removed(node), |by| Refusal::Replaced { node, by: by.incarnation })
                );
            }
            _ if hello.feature_level < self.configuration.level => return Err(Refusal::OldVersion(node)),
            _ if hello.feature_level >= MEMBERS_LEVEL => return Ok(()),
            _ => {}
        }
        match member {
            _ if is_removed => Err(Refusal::Removed(node)),
            _ if !is_member && hello.feature_level < self.configuration.level => Err(Refusal::OldVersion(node)),
            _ if sabotage!(IncarnationIgnored, is_member, member.is_some()) => Ok(()),
            Some(Member { incarnation: expected, .. }) if hello.life.former == *expected => Err(Refusal::Heals(node)),
            Some(Member { incarnation: expected, .. }) => {
                Err(Refusal::OtherIncarnation { node, theirs: incarnation, expected: *expected })
            }
            None => Err(Refusal::Waits(node)),
        }
    }

    fn admit_without_cluster(&self, hello: &Hello) -> Result<(), Refusal> {
        let (node, own) = (hello.node, self.id);
        match hello.cluster {
            ClusterId(0) if self.joins => Err(Refusal::NoCluster { node, own }),
            ClusterId(0) if !self.members.iter().any(|member| member.id == node) => Err(Refusal::NotAMember(node)),
            ClusterId(0) if sabotage!(DamagedFormsCluster, hello.life.former != NEW, false) => {
                Err(Refusal::HasCluster { node, own })
            }
            ClusterId(0) => self.compare_lists(hello),
            // A restored node knows which cluster it is to belong to.
            theirs if self.is_restored_for_other_than(theirs) => Err(Refusal::NotRestored { node, theirs, own }),
            _ => Ok(()),
        }
    }

    /// A connection is up; a former one of the same peer is forgotten. Its HELLO must be admissible.
    pub(super) fn connected(&mut self, now: Time, hello: &Hello) {
        assert_eq!(self.admit(hello), Ok(()), "a refused peer is not connected");
        self.refusals.remove(&hello.node);
        self.turned_away.remove(&Some(hello.node));
        self.turned_away.remove(&None);
        if self.format().is_some() && !self.configuration.names(hello.node, hello.incarnation) {
            // It may be a member of which this node has not heard yet, or one whose disk was replaced while it was away.
            self.note_waiting(now, hello);
        }
        let (cluster, gift_due) = (hello.cluster, now);
        let link =
            Connection { hello: hello.clone(), cluster, gift_due, is_start_reported: false, is_start_accepted: false };
        self.links.insert(hello.node, link);
        if hello.life.now().is_none() {
            self.lives.accept(hello, &self.configuration);
        }
    }

    /// Returns whether there was a connection.
    pub(super) fn disconnected(&mut self, id: NodeId) -> bool {
        self.links.remove(&id).is_some()
    }

    /// Remembers a refusal, and who may be admitted. Returns whether it is news.
    pub(super) fn refused(&mut self, now: Time, hello: &Hello, text: String) -> bool {
        let node = hello.node;
        if self.look_for_shadow(hello) {
            return true;
        }
        let may_join = self.format().is_some_and(|format| [ClusterId(0), format.cluster].contains(&hello.cluster))
            && node != self.id
            && hello.feature_level >= MEMBERS_LEVEL.max(self.configuration.level)
            && !self.committed.has_removed(node, hello.incarnation)
            && !self.configuration.names(node, hello.incarnation);
        if may_join && self.note_waiting(now, hello) {
            self.refusals.insert(node, (now, text));
            return true; // it still waits
        }
        // A stranger's number is not remembered: only so many refusals are kept as there are members.
        if !self.members().iter().any(|member| member.id == node) {
            return false;
        }
        self.refusals.insert(node, (now, text));
        true
    }

    /// The newest refusal of each node that has no connection, and when that was.
    pub(super) fn refusals(&self) -> Vec<(Time, String)> {
        self.refusals.values().cloned().collect()
    }

    /// A member of another cluster calls a node with this number and another disk: this one was lost, and the node has formed a
    /// cluster of its own since, because its settings name nobody else.
    fn look_for_shadow(&mut self, hello: &Hello) -> bool {
        let is_alone = self.format().is_some() && self.configuration.members().count() == 1;
        let is_meant = |member: &Member| member.id == self.id && member.incarnation != self.incarnation;
        let called = hello.initial_members.iter().find(|member| member.id != hello.node);
        let is_other = ![ClusterId(0), self.cluster()].contains(&hello.cluster);
        let is_shadow = is_alone && is_other && called.is_some_and(is_meant);
        let is_shadow = sabotage!(SecondClusterServes, is_shadow, false);
        if is_shadow {
            self.shadowed_by = Some(format!(
                "this node is alone in a cluster of its own, and cluster {:016x} knows it as a member with another disk: that was \
                 lost, and the settings name nobody else. It serves nobody. Stop it, remove its data directory, start it with \
                 --join and the address of node {}, and admit it with `raftkv member replace {}`",
                hello.cluster.0, hello.node, self.id
            ));
        }
        is_shadow
    }

    /// The node serves nobody, because another cluster is meant.
    pub(super) fn is_shadow(&self) -> bool {
        self.shadowed_by.is_some()
    }

    /// The disk may be admitted. False: what it says of itself makes no member.
    fn note_waiting(&mut self, now: Time, hello: &Hello) -> bool {
        let fits = |address: &str| address.contains(':') && address.len() <= ADDRESS_BYTES_MAX;
        let is_its =
            |member: &&Member| member.id == hello.node && fits(&member.client_address) && fits(&member.peer_address);
        let own = hello.initial_members.iter().find(is_its).filter(|_| hello.incarnation != Incarnation(0));
        let Some(own) = own else { return false };
        let member = Member { incarnation: hello.incarnation, ..own.clone() };
        let earlier = self.waiting.iter().find(|waiting| waiting.member == member && waiting.is_current(now));
        let since = earlier.map_or(now, |earlier| earlier.since);
        self.waiting.retain(|waiting| waiting.member.id != hello.node);
        if self.waiting.len() == MEMBERS_MAX {
            self.waiting.remove(0);
        }
        let (has_data, former) = (hello.cluster != ClusterId(0), hello.life.former);
        self.waiting.push(Waiting { member, has_data, former, since, seen: now });
        true
    }

    /// Remembers that another node refuses this one. Returns whether it is news.
    pub(super) fn turned_away(&mut self, by: Option<NodeId>, text: String) -> bool {
        let is_known = by.is_none_or(|by| self.members().iter().any(|member| member.id == by));
        is_known && self.turned_away.insert(by, text.clone()) != Some(text)
    }

    /// Why this node belongs to no cluster, if others refuse it.
    pub(super) fn obstacle(&self) -> Option<&String> {
        let refused = self.turned_away.values().next().filter(|_| self.format().is_none());
        self.shadowed_by.as_ref().or(self.rivals.reason()).or(refused)
    }

    /// Where a node listens for others: as the cluster knows, or of a node that this one does not know yet, as it says itself (C-31).
    pub(super) fn peer_address(&self, id: NodeId) -> Option<&String> {
        let link = self.links.get(&id);
        let is_its =
            |member: &&Member| member.id == id && link.is_none_or(|link| link.hello.incarnation == member.incarnation);
        let known = self.members.iter().find(is_its);
        let said = || link.and_then(|link| link.hello.initial_members.iter().find(|member| member.id == id));
        known.or_else(said).map(|member| &member.peer_address)
    }

    /// Whether the peer is connected and seen to belong to this node's cluster.
    pub(super) fn has_member(&self, id: NodeId) -> bool {
        let cluster = self.cluster();
        cluster != ClusterId(0) && self.links.get(&id).is_some_and(|link| link.cluster == cluster)
    }

    /// Its version knows TIMEOUT_NOW (feature level 1).
    pub(super) fn can_be_told_to_lead(&self, id: NodeId) -> bool {
        self.knows_level(id, 1)
    }

    /// This very disk of the member is connected.
    pub(super) fn is_here(&self, member: &Member) -> bool {
        self.links.get(&member.id).is_some_and(|link| link.hello.incarnation == member.incarnation)
    }

    /// Who may be admitted and asks for it, or is connected.
    pub(super) fn waits_now(&self, now: Time) -> impl Iterator<Item = &Waiting> {
        self.waiting.iter().filter(move |waiting| waiting.is_current(now) || self.is_here(&waiting.member))
    }

    /// It is connected, and its version knows this feature level.
    pub(super) fn knows_level(&self, id: NodeId, level: u32) -> bool {
        self.links.get(&id).is_some_and(|link| link.hello.feature_level >= level)
    }

    /// Each connected node with its disk.
    pub(super) fn connected_disks(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        self.links.iter().map(|(node, link)| (*node, link.hello.incarnation))
    }

    pub(super) fn connected_ids(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.links.keys().copied()
    }

    /// Looks at a message's sender. Every message of a formatted peer shows that it is formatted.
    pub(super) fn sender(&mut self, envelope: &Envelope) -> Sender {
        let Some(format) = self.format() else { return Sender::Stranger };
        // Or by a connected node that belongs to the cluster, though this node does not know it as a member (C-30).
        let is_linked =
            |link: &Connection| link.hello.incarnation == envelope.incarnation && link.cluster == format.cluster;
        let is_member = self.configuration.names(envelope.from, envelope.incarnation);
        let named =
            sabotage!(IncarnationIgnored, is_member, true) || self.links.get(&envelope.from).is_some_and(is_linked);
        if envelope.to != self.id || envelope.from == self.id || envelope.cluster != format.cluster || !named {
            return Sender::Stranger;
        }
        match self.links.get_mut(&envelope.from) {
            Some(link) if link.cluster == ClusterId(0) => {
                link.cluster = envelope.cluster;
                Sender::NewMember
            }
            _ => Sender::Member,
        }
    }

    /// A Format has arrived at an unformatted node. Taken only over a current connection, and only if it names this life of
    /// this node's disk.
    pub(super) fn offered(&mut self, envelope: &Envelope, format: &Format) -> Result<Format, &'static str> {
        let unformatted = matches!(self.stage, Formed::Unformatted);
        if !sabotage!(SecondFormatTaken, unformatted, true) {
            return Err("this node has one");
        }
        let is_restored_for_other = self.is_restored_for_other_than(format.cluster);
        let link = self.links.get_mut(&envelope.from).ok_or("its sender is not connected")?;
        if link.hello.incarnation != envelope.incarnation {
            return Err("it was sent by another life of its sender");
        }
        if format.cluster == ClusterId(0) || envelope.cluster != format.cluster {
            return Err("it is not its sender's own");
        }
        if is_restored_for_other {
            return Err("this node was restored for another cluster");
        }
        if format.cluster != self.cluster_if_formed && self.lives.own.former != NEW {
            return Err("this node's damaged data is another cluster's");
        }
        // Who was admitted later is not named: a member that knows of that gives the Format only then (C-32).
        let is_admitted = link.hello.feature_level >= MEMBERS_LEVEL && link.hello.cluster == format.cluster;
        let names_both = names(format, self.id, self.incarnation) && names(format, envelope.from, envelope.incarnation);
        if !names_both && !is_admitted {
            return Err("it does not name both ends");
        }
        if !is_sound(format) {
            return Err("its members are not sorted, each once, each with its disk");
        }
        link.cluster = format.cluster;
        self.decide(Formed::Storing(format.clone()));
        Ok(format.clone())
    }

    /// Creates the cluster's Format if it is this node's turn and all have met. `drawn`: the id for a restored cluster (C-42).
    pub(super) fn create(&mut self, drawn: Option<ClusterId>) -> Option<Format> {
        if self.joins || !matches!(self.stage, Formed::Unformatted) || !self.is_lowest() || !self.all_met_unformatted()
        {
            return None;
        }
        if self.rivals.reason().is_some() {
            return None;
        }
        let members = self.initial_members.iter().map(|member| {
            let incarnation = self.links.get(&member.id).map_or(self.incarnation, |link| link.hello.incarnation);
            Member { incarnation, ..member.clone() }
        });
        let takes_drawn = self.links.values().all(|link| link.hello.feature_level >= provisional::DRAWN_ID_LEVEL);
        let cluster = drawn.filter(|_| takes_drawn).unwrap_or(self.cluster_if_formed);
        let format = Format { cluster, members: members.collect() };
        assert!(names(&format, self.id, self.incarnation), "the flags name this node");
        self.decide(Formed::Storing(format.clone()));
        Some(format)
    }

    /// The peers whose connections end because they do not belong to the Format that was just decided.
    pub(super) fn strangers(&self) -> Vec<(Hello, Refusal)> {
        self.links.values().filter_map(|link| Some((link.hello.clone(), self.admit(&link.hello).err()?))).collect()
    }

    /// What waits for the Format's durability: it goes to everybody, so that all learn that this node has it.
    pub(super) fn announcement(&mut self, now: Time) -> Vec<Envelope> {
        for link in self.links.values_mut() {
            link.gift_due = now + Span::millis(FORMAT_RESEND_MS);
        }
        let ids: Vec<NodeId> = self.links.keys().copied().collect();
        ids.into_iter().map(|to| self.gift(to)).collect()
    }

    /// The Format is durable.
    pub(super) fn stored(&mut self) -> &Format {
        self.stage = match std::mem::replace(&mut self.stage, Formed::Unformatted) {
            Formed::Storing(format) => Formed::Formatted(format),
            other => panic!("no Format was being stored: {other:?}"),
        };
        self.format().expect("it was just set")
    }

    /// Gives the Format to every connected peer that is not seen to have it and whose turn it is.
    pub(super) fn give(&mut self, now: Time, messages: &mut Vec<Envelope>) {
        let durable = matches!(self.stage, Formed::Formatted(_));
        if !sabotage!(FormatLeavesEarly, durable, self.format().is_some()) {
            return;
        }
        let due = |link: &Connection| self.awaits_format(link) && link.gift_due <= now;
        let ids: Vec<NodeId> = self.links.iter().filter(|(_, link)| due(link)).map(|(id, _)| *id).collect();
        for id in ids {
            self.links.get_mut(&id).expect("it was just found").gift_due = now + Span::millis(FORMAT_RESEND_MS);
            messages.push(self.gift(id));
        }
    }

    pub(super) fn next_deadline(&self) -> Time {
        let durable = matches!(self.stage, Formed::Formatted(_));
        if !sabotage!(FormatLeavesEarly, durable, self.format().is_some()) {
            return self.rivals.deadline();
        }
        let unformatted = self.links.values().filter(|link| self.awaits_format(link));
        unformatted.map(|link| link.gift_due).min().unwrap_or(Time::NEVER)
    }

    /// It is a member that has no Format yet, and certainly remains one: its admission may still be taken back (C-32).
    fn awaits_format(&self, link: &Connection) -> bool {
        let certain = sabotage!(AdmittedEarly, &self.committed, &self.configuration);
        link.cluster == ClusterId(0) && certain.names(link.hello.node, link.hello.incarnation)
    }

    /// The missing members, and why they are missing.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let missing: Vec<NodeId> = self
            .members()
            .iter()
            .map(|member| member.id)
            .filter(|id| *id != self.id && !self.links.contains_key(id))
            .collect();
        let mut findings = Vec::new();
        let mut find = |kind, text: &str| findings.push(Finding::new(kind, text));
        match (self.format(), missing.is_empty()) {
            // They do not come, however long it waits.
            (None, _) if self.obstacle().is_some() => {}
            (None, _) if self.joins => {
                find(Kind::NotFormed, "waiting for a member of the cluster: none of --join answers")
            }
            (None, false) => find(
                Kind::NotFormed,
                &format!("waiting for {} of {}: {}", missing.len(), self.members().len(), nodes(&missing)),
            ),
            (None, true) => find(
                Kind::NotFormed,
                &format!("all nodes are here: waiting for node {} to form the cluster", self.lowest()),
            ),
            (Some(_), false) => find(Kind::NotConnected, &format!("not connected: {}", nodes(&missing))),
            (Some(_), true) => {}
        }
        let names_nobody = !self.joins && matches!(&self.initial_members[..], [only] if only.id == self.id);
        if names_nobody && self.members.len() > 1 {
            let id = self.id;
            let text = format!("with an empty data directory, the settings of node {id} would form another cluster: start it with --join from now on");
            find(Kind::UnsafeSettings, &text);
        }
        if self.lives.own.former != NEW && self.format().is_none() {
            find(
                Kind::Replacement,
                "its data was damaged or outdated, and is set aside: the cluster's leader gives it a new copy",
            );
        }
        let refusals = self.shadowed_by.as_ref().or(self.rivals.reason()).into_iter().chain(self.turned_away.values());
        refusals.for_each(|text| find(Kind::Refused, text));
        findings
    }

    /// How the flags differ from the Format, which rules.
    pub(super) fn flag_warnings(&self) -> Vec<String> {
        if self.format().is_none() || self.joins {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        for flag in &self.initial_members {
            match self.members.iter().find(|member| member.id == flag.id) {
                None => {
                    warnings.push(format!("--peers names node {}, which the cluster does not know: ignored", flag.id))
                }
                Some(member)
                    if member.id == self.id
                        && is_elsewhere(member, &Member { incarnation: member.incarnation, ..flag.clone() }) =>
                {
                    warnings.push(format!(
                        "this node is at {}/{} now, and the cluster knows it at {}/{}: a member looks for it there, and tells the others",
                        flag.client_address, flag.peer_address, member.client_address, member.peer_address
                    ));
                }
                Some(member)
                    if (&member.client_address, &member.peer_address) != (&flag.client_address, &flag.peer_address) =>
                {
                    warnings.push(format!(
                        "--peers puts node {} at {}/{}, the cluster knows it at {}/{}: the latter counts",
                        flag.id, flag.client_address, flag.peer_address, member.client_address, member.peer_address
                    ));
                }
                Some(_) => {}
            }
        }
        let unnamed = |member: &&Member| !self.initial_members.iter().any(|flag| flag.id == member.id);
        if !self.initial_members.is_empty() {
            for member in self.members.iter().filter(unnamed) {
                warnings.push(format!("--peers leaves out node {}, which belongs to the cluster", member.id));
            }
        }
        warnings
    }

    fn gift(&self, to: NodeId) -> Envelope {
        let format = self.format().expect("only a Format's holder gives it").clone();
        self.envelope(to, Message::Format(format))
    }

    /// A message that is no part of Raft, and has no term.
    pub(super) fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope { cluster: self.cluster(), incarnation: self.incarnation, from: self.id, to, term: Term(0), message }
    }

    /// Nodes without a Format form a cluster only if their lists are identical, marks included.
    fn compare_lists(&self, hello: &Hello) -> Result<(), Refusal> {
        let mut members = hello.initial_members.clone();
        members.sort();
        let (node, theirs, ours) = (hello.node, mark(&members), mark(&self.initial_members));
        match members == self.initial_members {
            true => Ok(()),
            false if theirs != ours => Err(Refusal::OtherBackup { node, theirs, own: self.id, ours }),
            false => {
                let difference = peers_difference((self.id, &peers(&self.initial_members)), (node, &peers(&members)));
                Err(Refusal::OtherMembers {
                    node,
                    difference: difference.unwrap_or_else(|| "one has a node twice".to_owned()),
                })
            }
        }
    }

    fn is_restored_for_other_than(&self, cluster: ClusterId) -> bool {
        mark(&self.initial_members) != NEW && !provisional::becomes(self.cluster_if_formed, cluster)
    }

    fn lowest(&self) -> NodeId {
        self.initial_members.first().map_or(self.id, |member| member.id)
    }

    fn is_lowest(&self) -> bool {
        self.lowest() == self.id && self.initial_members.iter().any(|member| member.id == self.id)
    }

    fn all_met_unformatted(&self) -> bool {
        let met = |member: &Member| {
            member.id == self.id || self.links.get(&member.id).is_some_and(|link| link.cluster == ClusterId(0))
        };
        let met = self.initial_members.iter().filter(|member| met(member)).count();
        met >= sabotage!(FormedByMajority, self.initial_members.len(), self.initial_members.len() / 2 + 1)
    }
}

/// In an initial list of nodes that were not restored.
pub(super) const NEW: Incarnation = Incarnation(0);

/// What stands in place of the incarnations in an initial list: the mark of the backup from which its sender was restored.
fn mark(initial_members: &[Member]) -> Incarnation {
    initial_members.first().map_or(NEW, |member| member.incarnation)
}

fn peers(members: &[Member]) -> Vec<Peer<'_>> {
    members.iter().map(|member| (member.id, &*member.client_address, &*member.peer_address)).collect()
}

/// The same disk at another address.
fn is_elsewhere(known: &Member, moved: &Member) -> bool {
    (known.id, known.incarnation) == (moved.id, moved.incarnation) && known != moved
}

/// Whether this can be a configuration at all: stored once, it would be believed at every start.
fn is_sound(format: &Format) -> bool {
    format.members.windows(2).all(|pair| pair[0].id < pair[1].id)
        && format.members.iter().all(|member| member.incarnation != Incarnation(0))
}

/// Whether the Format names this life of this node's disk.
pub(super) fn names(format: &Format, id: NodeId, incarnation: Incarnation) -> bool {
    let same = |theirs| sabotage!(IncarnationIgnored, theirs == incarnation, true);
    format.members.iter().any(|member| member.id == id && same(member.incarnation))
}

/// "node 4" or "nodes 4, 5, 6".
fn nodes(ids: &[NodeId]) -> String {
    let list: Vec<String> = ids.iter().map(NodeId::to_string).collect();
    format!("node{} {}", if ids.len() == 1 { "" } else { "s" }, list.join(", "))
}

#[cfg(test)]
mod tests;
