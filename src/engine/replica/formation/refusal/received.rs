//! A peer's refusal of this node. The wire has only a reason code and a sentence, whose phrases the protocol fixes.

use health::{Finding, Kind};
use protocol::NodeId;
use protocol::cause::{FindingCause, PeerRefusal, RefusalSpan};
use protocol::phrases::{self, RefusalFacts};

/// A peer's refusal of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct ReceivedRefusal {
    /// The refusal as this node shows it.
    pub finding: Finding,
    /// The facts on which this node has to act (C-38, C-139, C-177).
    pub facts: RefusalFacts,
    /// The other members that the peer lacks, if it tells this node to fetch the data anew (C-136).
    pub absent: Vec<NodeId>,
}

impl ReceivedRefusal {
    /// Decodes the text that node `own` has received. `by` is `None` if only the sender's address is known.
    pub fn decode(own: NodeId, by: Option<NodeId>, sent: &str) -> ReceivedRefusal {
        let mut head = match by {
            Some(node) => format!("node {node} refuses this node: "),
            None => "a member of the cluster refuses this node: ".to_owned(),
        };
        let (refused, span, why) = phrases::split_refusal(sent).unwrap_or((own, RefusalSpan::Indefinite, sent));
        // The sender's own beginning stays if it says more than this node's.
        if refused != own || span != RefusalSpan::Indefinite {
            head += &phrases::refusal_head(refused, span);
        }
        let mut finding = Finding::new(Kind::Refused, format!("{head}{why}"));
        if let Some(peer) = by {
            finding.causes.push(FindingCause::RefusedBy(PeerRefusal::explained_after(&head, peer, span)));
        }
        finding.causes.extend(phrases::advice(&finding.text));
        ReceivedRefusal { finding, facts: RefusalFacts::of(sent), absent: phrases::absent_members(sent) }
    }
}
