//! The HELLO exchange on a peer connection: which nodes are admitted, for which purpose, and how a refusal is reported.

use protocol::ClusterId;
use protocol::format::{Hello, HelloReply, Purpose, Refusal, negotiate};
use protocol::reply::Reason;

use super::links::Target;
use crate::replica::{self, Replica};

/// Precedes the sender's cluster id at the end of a refusal's text, because a refusal has no field for it.
const SENT_BY_CLUSTER: &str = ". Refused by cluster ";

/// Answers the HELLO of a node that has connected to this node (C-17).
pub fn greet_node(hello: &Hello, replica: &Replica) -> Result<Hello, Refusal> {
    if hello.purpose == Purpose::Client {
        return Err(Refusal::new(Reason::Unsupported, "this port is for peers; clients must use the client port"));
    }
    admit(hello, replica)?;
    let own = replica.hello();
    if hello.purpose == Purpose::Snapshot && (own.cluster == ClusterId(0) || hello.cluster != own.cluster) {
        return Err(Refusal::new(Reason::WrongCluster, "only members of a formed cluster may fetch its snapshots"));
    }
    Ok(Hello { purpose: hello.purpose, ..own })
}

/// Checks that `answer`, the reply to this node's HELLO, comes from the node `asked`, and that this node admits it.
pub fn check_answer(asked: Target, answer: &Hello, replica: &Replica) -> Result<(), Refusal> {
    match asked {
        Target::Node(asked) if asked != answer.node => {
            let text = format!("expected node {asked} at this address, but node {} answered", answer.node);
            Err(Refusal::new(Reason::None, text))
        }
        _ => admit(answer, replica),
    }
}

fn admit(hello: &Hello, replica: &Replica) -> Result<(), Refusal> {
    negotiate(&replica.hello(), hello).map_err(|error| Refusal::new(Reason::Version, error.to_string()))?;
    replica.admit(hello).map_err(|refusal| refused_as(&refusal, hello))
}

/// Converts the replica's refusal to the form that is sent to the sender of `hello`.
pub fn refused_as(refusal: &replica::Refusal, hello: &Hello) -> Refusal {
    Refusal::new(refusal.reason(), refusal.text_for(hello))
}

/// Appends this node's cluster id to its refusal of an empty node, which learns where its settings lead (C-32).
pub fn with_cluster(refusal: &Refusal, hello: &Hello, replica: &Replica) -> Refusal {
    let mut refusal = refusal.clone();
    let is_empty_node = hello.purpose == Purpose::Peer && hello.cluster == ClusterId(0);
    if is_empty_node {
        // No node is meant for a cluster that was formed by mistake (C-40).
        let ours = if replica.published().is_second_cluster() { ClusterId(0) } else { replica.hello().cluster };
        refusal.text = format!("{}{SENT_BY_CLUSTER}{:016x}", refusal.text, ours.0);
    }
    refusal
}

/// The cluster of the node that has answered, if it says so. Removes what [`with_cluster`] appends.
pub fn take_cluster(answer: &mut HelloReply) -> Option<ClusterId> {
    match answer {
        HelloReply::Accepted(hello) => Some(hello.cluster),
        HelloReply::Refused(Refusal { text, .. }) => {
            let (rest, cluster) = text.rsplit_once(SENT_BY_CLUSTER)?;
            let cluster = u64::from_str_radix(cluster, 16).ok()?;
            text.truncate(rest.len());
            Some(ClusterId(cluster))
        }
    }
}
