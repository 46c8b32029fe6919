//! The causes of the findings in a node's status. A reader decides by these, and only shows a finding's text.
//!
//! An offset counts bytes of that text. It comes from another process, so it need not be a valid position.

use std::fmt;

use crate::NodeId;

/// One fact about a finding. A finding can have several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindingCause {
    /// The node is a member of a pair, and explains why it does not go on alone.
    PairWaits,
    /// The node has no connection with these members.
    NotConnected(Vec<NodeId>),
    /// The node refuses a peer.
    Refuses(PeerRefusal),
    /// A peer refuses the node.
    RefusedBy(PeerRefusal),
    /// The text ends with a way out.
    Advises {
        /// The action that the operator should take.
        advice: Advice,
        /// The offset at which the text can be cut to leave the advice out.
        at: u32,
    },
}

/// A refusal between the reporting node and a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRefusal {
    /// The other node.
    pub peer: NodeId,
    /// How long the refusal is meant to last.
    pub span: RefusalSpan,
    /// The offset of the explanation, which both nodes show in the same words.
    pub why_at: u32,
}

/// How long a refusal is meant to last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalSpan {
    /// No end is promised.
    Indefinite = 0,
    /// The refusal ends by itself, or a leader decides about it.
    ForNow = 1,
    /// The refusal ends within a few seconds.
    ForSeconds = 2,
}

/// The way out that a finding names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Advice {
    /// Recover the cluster from its best log, because it can elect no leader.
    Recover = 0,
    /// Replace a member's data directory, which needs a majority.
    ReplaceMember = 1,
    /// Admit a new member with `raftkv member add`.
    AddMember = 2,
    /// Admit a new member with `etcdctl member add`.
    AddMemberWithEtcdctl = 3,
}

impl FindingCause {
    /// The cause for advice that is appended to `text`.
    pub fn advice_after(text: &str, advice: Advice) -> FindingCause {
        FindingCause::Advises { advice, at: offset_after(text) }
    }
}

impl PeerRefusal {
    /// A refusal whose explanation is appended to `text`.
    pub fn explained_after(text: &str, peer: NodeId, span: RefusalSpan) -> PeerRefusal {
        PeerRefusal { peer, span, why_at: offset_after(text) }
    }
}

impl RefusalSpan {
    pub(crate) const ALL: [RefusalSpan; 3] = [Self::Indefinite, Self::ForNow, Self::ForSeconds];
}

/// The words that follow "refused node 1", with the space before them. They are [phrases](crate::phrases).
impl fmt::Display for RefusalSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Indefinite => "",
            Self::ForNow => " for now",
            Self::ForSeconds => " for a few seconds",
        })
    }
}

impl Advice {
    pub(crate) const ALL: [Advice; 4] =
        [Self::Recover, Self::ReplaceMember, Self::AddMember, Self::AddMemberWithEtcdctl];

    /// Whether the advice is to admit a member or a data directory.
    pub fn is_admission(self) -> bool {
        self != Advice::Recover
    }
}

fn offset_after(text: &str) -> u32 {
    u32::try_from(text.len()).unwrap_or(u32::MAX)
}
