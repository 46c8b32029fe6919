//! The HELLO exchange on a peer connection: which nodes are admitted, for which purpose, and how a refusal is reported.

use health::{Finding, Kind};
use protocol::format::{Hello, HelloReply, Purpose, Refusal, negotiate};
use protocol::reply::Reason;
use protocol::{ClusterId, phrases};

use super::links::Target;
use crate::replica::{self, Input, Replica};

/// This node's refusal of a HELLO.
#[derive(Debug)]
pub struct OwnRefusal {
    reason: Reason,
    finding: Finding,
}

impl OwnRefusal {
    fn new(reason: Reason, text: impl Into<String>) -> OwnRefusal {
        OwnRefusal { reason, finding: Finding::new(Kind::Refused, text) }
    }

    /// Words the replica's refusal for the sender of `hello`.
    pub(super) fn of(refusal: &replica::NotAdmitted, hello: &Hello) -> OwnRefusal {
        OwnRefusal { reason: refusal.reason(), finding: refusal.finding_for(hello) }
    }

    /// The frame for the refused node.
    pub fn frame(&self) -> Refusal {
        Refusal::new(self.reason, &self.finding.text)
    }

    /// The input with which the replica records the refusal.
    pub(super) fn into_input(self, hello: Hello) -> Input {
        Input::Refused { hello, finding: Box::new(self.finding) }
    }
}

/// Answers the HELLO of a node that has connected to this node (C-17).
pub fn greet_node(hello: &Hello, replica: &Replica) -> Result<Hello, OwnRefusal> {
    if hello.purpose == Purpose::Client {
        return Err(OwnRefusal::new(Reason::Unsupported, "this port is for peers; clients must use the client port"));
    }
    admit(hello, replica)?;
    let own = replica.hello();
    if hello.purpose == Purpose::Snapshot && (own.cluster == ClusterId(0) || hello.cluster != own.cluster) {
        return Err(OwnRefusal::new(Reason::WrongCluster, "only members of a formed cluster may fetch its snapshots"));
    }
    Ok(Hello { purpose: hello.purpose, ..own })
}

/// Checks that `answer`, the reply to this node's HELLO, comes from the node `asked`, and that this node admits it.
pub fn check_answer(asked: Target, answer: &Hello, replica: &Replica) -> Result<(), OwnRefusal> {
    match asked {
        Target::Node(asked) if asked != answer.node => {
            let text = format!("expected node {asked} at this address, but node {} answered", answer.node);
            Err(OwnRefusal::new(Reason::None, text))
        }
        _ => admit(answer, replica),
    }
}

fn admit(hello: &Hello, replica: &Replica) -> Result<(), OwnRefusal> {
    negotiate(&replica.hello(), hello).map_err(|error| OwnRefusal::new(Reason::Version, error.to_string()))?;
    replica.admit(hello).map_err(|refusal| OwnRefusal::of(&refusal, hello))
}

/// Appends this node's cluster id to its refusal of an empty node, which learns where its settings lead (C-32).
pub fn with_cluster(refusal: &OwnRefusal, hello: &Hello, replica: &Replica) -> Refusal {
    let mut refusal = refusal.frame();
    let is_empty_node = hello.purpose == Purpose::Peer && hello.cluster == ClusterId(0);
    if is_empty_node {
        // No node is meant for a cluster that was formed by mistake (C-40).
        let ours = if replica.published().is_second_cluster() { ClusterId(0) } else { replica.hello().cluster };
        phrases::append_cluster(&mut refusal.text, ours);
    }
    refusal
}

/// The cluster of the node that has answered, if it says so. Removes what [`with_cluster`] appends.
pub fn take_cluster(answer: &mut HelloReply) -> Option<ClusterId> {
    match answer {
        HelloReply::Accepted(hello) => Some(hello.cluster),
        HelloReply::Refused(refusal) => phrases::take_cluster(&mut refusal.text),
    }
}
