//! Decides whether a peer may connect, by the HELLO of its call or of its answer (C-17, C-30, C-130). The first row
//! that fits decides. Ids are compared only after the first six rows, because a node may have only a rank.
//!
//! | has a cluster | refused if | otherwise |
//! |---|---|---|
//! | | the peer is older than version 0.10.0 | |
//! | | this node has no id yet | |
//! | both | the clusters differ | |
//! | this node | the peer is known by its URL, and is no member, no former one, and in no member's place | |
//! | the peer | this node has a place in another cluster, or has none and is claimed | |
//! | neither | the peer is known by its URL, and joins or has other founders | |
//! | | the ids are equal, or the peer lacks one of its own runs | |
//! | this node, or both | the peer was removed | |
//! | this node, or both | the peer is neither a member nor in this cluster | admitted |
//! | the peer | this node's backup, damaged data or settings lead to another cluster | admitted |
//! | neither | one of them joins, or they differ in their founders or their backup | admitted |

use health::{Peer, peers_difference};
use protocol::format::{Hello, Member};
use protocol::member_list::BackupMark;
use protocol::{ClusterId, PEER_LEVEL_MIN};

use super::hello::{Caller, is_known_by_url};
use super::{Formation, NEW};
use crate::replica::NotAdmitted;

impl Formation {
    pub(in crate::replica) fn admit(&self, hello: &Hello) -> Result<(), NotAdmitted> {
        let Hello { node, incarnation, cluster: theirs, feature_level, .. } = *hello;
        let own = self.id;
        let ours = self.cluster();
        let peer = Caller::of(hello).unwrap_or_default();
        let is_by_url = is_known_by_url(hello);
        let member = self.configuration.member(node);
        let is_member = self.configuration.names(node, incarnation);
        let is_removed = self.committed.has_removed(node, incarnation);
        let own_address = || self.own().map(|own| own.peer_address.clone()).unwrap_or_default();
        Err(match (ours != ClusterId(0), theirs != ClusterId(0)) {
            _ if feature_level < PEER_LEVEL_MIN => NotAdmitted::OldVersion(node),
            _ if feature_level < self.configuration.level => {
                NotAdmitted::LacksLevel { node, level: self.configuration.level }
            }
            _ if !self.has_id() => NotAdmitted::NoId { node, address: own_address() },
            (true, true) if theirs != ours => NotAdmitted::OtherCluster { node, theirs, own, ours },
            (true, false) if is_by_url && !is_member && !is_removed && !self.has_place(node, &peer.address) => {
                let is_listed = self.places().iter().any(|place| place.peer_address == peer.address);
                NotAdmitted::NoPlace { node, address: peer.address, is_listed }
            }
            (false, true) if self.is_drawn_away_by(&peer, theirs) => {
                NotAdmitted::NotNamed { node, address: own_address() }
            }
            // A sole founder dials nobody, so this is a node that joins.
            (false, false) if is_by_url && peer.others.is_empty() => {
                NotAdmitted::NotFormed { node, address: peer.address }
            }
            (false, false) if is_by_url && self.has_other_founder_urls(hello) => {
                let addresses = |founder: Caller| founder.addresses().cloned().collect();
                let ours = addresses(Caller::of(&self.hello()).unwrap_or_default());
                NotAdmitted::OtherFounders { node, theirs: addresses(peer), ours }
            }

            _ if node == own => NotAdmitted::OwnNumber(node),
            // The remedies for a stale directory do not work for one that is no longer a member's.
            _ if !is_removed && self.start_records.missing_start(hello).is_some() => NotAdmitted::MissingStart(node),

            (true, has_data) if is_removed => {
                match member.filter(|_| has_data) {
                    // A retired machine whose node id now belongs to another machine must keep its data and stay out.
                    Some(by) if !is_member && by.peer_address == peer.address => {
                        let absent = self.absent_members(node, |_| true);
                        NotAdmitted::Replaced { node, by: by.incarnation, absent }
                    }
                    _ => NotAdmitted::Removed(node),
                }
            }
            // The peer need not be in this node's configuration, because that may be out of date (C-30).
            (true, true) => return Ok(()),
            (true, false) if is_member => return Ok(()),
            (true, false) => match member.map(|member| member.incarnation) {
                Some(expected) if hello.life.former == expected => NotAdmitted::Recovering(node),
                _ if peer.is_restored => NotAdmitted::Restored(node),
                Some(expected) => NotAdmitted::OtherIncarnation { node, theirs: incarnation, expected },
                None if self.configuration.reservation(node).is_some() => NotAdmitted::Reserved(node),
                None => NotAdmitted::Waits(node),
            },

            (false, true) if self.is_restored_for_other_than(theirs) => NotAdmitted::NotRestored { node, theirs, own },
            (false, true) if self.is_damaged() && theirs != self.cluster_if_formed => {
                NotAdmitted::OtherCluster { node, theirs, own, ours: self.cluster_if_formed }
            }
            (false, true) => return self.check_answers(hello, &peer),

            (false, false) if self.joins => NotAdmitted::NoCluster { node, own },
            (false, false) if self.members.iter().all(|member| member.id != node) => NotAdmitted::NotAMember(node),
            (false, false) if hello.life.former != NEW => NotAdmitted::HasCluster { node, own },
            (false, false) => return self.compare_founders(hello),
        })
    }

    /// Whether this node runs under etcd's flags, and has no place in `theirs`, the cluster of `member` (C-138).
    fn is_drawn_away_by(&self, member: &Caller, theirs: ClusterId) -> bool {
        let Some(enrolled) = self.enrolled.as_ref().filter(|_| !self.is_restored_founder()) else { return false };
        // A founder has no place before its cluster is formed, and must accept the answers of the other founders.
        let is_other = enrolled.record.place.map_or(member.dialled().is_some(), |(place, _)| place != theirs);
        is_other && !member.lists_disk(self.id, self.incarnation)
    }

    /// Whether this node is a founder under etcd's flags, and the peer lists other addresses than it does.
    fn has_other_founder_urls(&self, hello: &Hello) -> bool {
        let theirs = hello.initial_members.iter().map(|member| &member.peer_address);
        let ours = self.initial_members.iter().map(|member| &member.peer_address);
        self.enrolled.is_some() && !self.joins && theirs.ne(ours)
    }

    /// Checks that a founder has the same member list as this one and, if restored, the same backup.
    fn compare_founders(&self, hello: &Hello) -> Result<(), NotAdmitted> {
        let mut members = hello.initial_members.clone();
        members.sort();
        if members == self.initial_members {
            return Ok(());
        }
        let node = hello.node;
        let theirs = BackupMark::of(&members);
        let ours = BackupMark::of(&self.initial_members);
        if theirs != ours {
            return Err(NotAdmitted::OtherBackup { node, theirs, own: self.id, ours });
        }
        let difference = peers_difference((self.id, &peers(&self.initial_members)), (node, &peers(&members)));
        let difference = difference.unwrap_or_else(|| "one list has a node twice".to_owned());
        Err(NotAdmitted::OtherMembers { node, difference })
    }
}

fn peers(members: &[Member]) -> Vec<Peer<'_>> {
    members.iter().map(health::peer).collect()
}
