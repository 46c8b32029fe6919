//! The first frame of a connection: who may connect, as what, and what the other side is told.

use protocol::format::{negotiate, Hello, Purpose, Refusal};
use protocol::reply::Reason;
use protocol::ClusterId;

use super::links::Target;
use crate::replica::{self, Replica};

/// The answer to the HELLO of a node that has connected (C-17).
pub fn greet_node(hello: &Hello, replica: &Replica) -> Result<Hello, Refusal> {
    if hello.purpose == Purpose::Client {
        return Err(Refusal::new(Reason::Unsupported, "this port is for peers; clients have another one"));
    }
    admit(hello, replica)?;
    let own = replica.hello();
    if hello.purpose == Purpose::Snapshot && (own.cluster == ClusterId(0) || hello.cluster != own.cluster) {
        return Err(Refusal::new(Reason::WrongCluster, "only members of a formed cluster fetch its snapshots"));
    }
    Ok(Hello { purpose: hello.purpose, ..own })
}

/// Whether `answer`, to this node's own HELLO, is one of `asked` that may stay connected.
pub fn check_answer(asked: Target, answer: &Hello, replica: &Replica) -> Result<(), Refusal> {
    match asked {
        Target::Node(asked) if asked != answer.node => {
            let text = format!("node {asked}'s address is answered by node {}", answer.node);
            Err(Refusal::new(Reason::None, text))
        }
        _ => admit(answer, replica),
    }
}

fn admit(hello: &Hello, replica: &Replica) -> Result<(), Refusal> {
    negotiate(&replica.hello(), hello).map_err(|error| Refusal::new(Reason::Version, error.to_string()))?;
    replica.admit(hello).map_err(|refusal| refused_as(&refusal))
}

/// As the other side is told.
pub fn refused_as(refusal: &replica::Refusal) -> Refusal {
    Refusal::new(refusal.reason(), refusal.to_string())
}
