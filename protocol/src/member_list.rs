//! The member list in a peer's [`Hello`]. Released versions fix its layout, which has meaning by position:
//!
//! | the sender | lists |
//! |---|---|
//! | has no cluster | its founders, or only itself if it joins. Each `incarnation` is the [`BackupMark`], or 0 |
//! | is a member that answers | itself |
//! | is a member that dials | itself, the dialled node, the other members and reservations, and its leader again |
//!
//! The `incarnation` of a member's first entry carries the [`SenderFlags`]. Use the
//! functions of this module for all of that, instead of the fields.

use std::num::NonZeroU64;

use crate::format::{Hello, Member};
use crate::{ClusterId, Incarnation, NodeId};

const HAS_TOKEN: u64 = 1 << 32;
const KEEPS_ADDRESS: u64 = 1 << 33;

/// Identifies the backup from which founders were restored. It takes the place of their disk ids, which are not
/// known before the cluster forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupMark(NonZeroU64);

/// The facts that a member reports about itself beside its addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderFlags {
    /// The checksum of the sender's `--initial-cluster-token`.
    pub token: Option<u32>,
    /// The sender's flags have not changed, so it does not ask for its address to be recorded.
    pub keeps_address: bool,
}

impl BackupMark {
    /// The mark of a backup with this hash.
    pub fn new(hash: u64) -> Self {
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    /// The mark of these founders, or `None` if they were not restored.
    pub fn of(founders: &[Member]) -> Option<Self> {
        NonZeroU64::new(founders.first()?.incarnation.0).map(Self)
    }

    /// Returns the founders with this mark, or without any.
    pub fn apply(mark: Option<Self>, founders: &[Member]) -> Vec<Member> {
        let incarnation = Incarnation(mark.map_or(0, Self::hash));
        founders.iter().map(|founder| Member { incarnation, ..founder.clone() }).collect()
    }

    /// The hash from which the mark was made, or 1 if that was 0.
    pub fn hash(self) -> u64 {
        self.0.get()
    }
}

impl Hello {
    /// Makes the list that of a member which answers.
    pub fn list_sender(&mut self, sender: Member, flags: SenderFlags) {
        let token = flags.token.map_or(0, |token| HAS_TOKEN | u64::from(token));
        let keeps_address = if flags.keeps_address { KEEPS_ADDRESS } else { 0 };
        self.initial_members = vec![Member { incarnation: Incarnation(token | keeps_address), ..sender }];
    }

    /// Extends the list of a member to that with which it dials `to`. `members` are all members and reservations. The
    /// list stays as it is if `to` is not among them.
    pub fn list_members(&mut self, members: &[Member], to: NodeId, leader: Option<NodeId>) {
        let find = |id| members.iter().find(|member| member.id == id);
        let Some(dialled) = find(to) else { return };
        let ends = [self.node, to];
        let others = members.iter().filter(|member| !ends.contains(&member.id));
        self.initial_members.extend([dialled].into_iter().chain(others).chain(leader.and_then(find)).cloned());
    }

    /// The sender's own entry, which has its addresses. Its disk id is [`Hello::incarnation`].
    pub fn advertised(&self) -> Option<&Member> {
        self.initial_members.iter().find(|member| member.id == self.node)
    }

    /// The sender's flags. A founder has none.
    pub fn sender_flags(&self) -> SenderFlags {
        let has_flags = self.cluster != ClusterId(0);
        let flags = self.advertised().filter(|_| has_flags).map_or(0, |sender| sender.incarnation.0);
        SenderFlags {
            token: (flags & HAS_TOKEN != 0).then_some(flags as u32),
            keeps_address: flags & KEEPS_ADDRESS != 0,
        }
    }

    /// The listed nodes other than the sender, each once. A member that dials has the dialled node first.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        let listed = self.initial_members.len() - usize::from(self.leader().is_some());
        self.initial_members[..listed].iter().filter(|member| member.id != self.node)
    }

    /// The node that a member has dialled. Another one may answer at that node's address.
    pub fn dialled(&self) -> Option<NodeId> {
        let first = self.others().next()?;
        (self.cluster != ClusterId(0)).then_some(first.id)
    }

    /// The leader that a dialling member knows.
    pub fn leader(&self) -> Option<NodeId> {
        let (last, earlier) = self.initial_members.split_last()?;
        let is_repeated = earlier.iter().any(|member| member.id == last.id);
        (self.cluster != ClusterId(0) && is_repeated).then_some(last.id)
    }

    /// The backup from which the sender was restored, if it is still a founder.
    pub fn backup_mark(&self) -> Option<BackupMark> {
        BackupMark::of(&self.initial_members).filter(|_| self.cluster == ClusterId(0))
    }
}
