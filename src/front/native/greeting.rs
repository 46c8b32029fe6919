//! The HELLO with which a client starts its connection.

use protocol::format::{Hello, HelloReply, Purpose, Refusal, negotiate};
use protocol::frame;
use protocol::reply::Reason;
use protocol::{ClusterId, FEATURE_LEVEL};

use super::{Client, Stage};
use crate::protocols::{BARRED, Step, Turn};

/// Decodes and answers the connection's first frame.
pub(super) fn take_hello(client: &mut Client, turn: &mut Turn<'_>) -> Result<(), Step> {
    let bytes = turn.input.untaken();
    Hello::recognise(bytes).map_err(|_| Step::OtherProtocol)?;
    let split = frame::split(bytes, Hello::FRAME_BYTES_MAX).map_err(|_| Step::OtherProtocol)?;
    let (frame, length) = split.ok_or(Step::Needs(Hello::FRAME_BYTES_MAX.min(bytes.len() + 1)))?;
    let hello = Hello::decode(&frame).map_err(|_| Step::Close)?;
    turn.input.take(length);
    client.stage = if hello.purpose == Purpose::Snapshot { Stage::Backup } else { Stage::Open };
    match answer(&hello, turn.service.published().cluster(), turn.is_barred) {
        Ok(own) => HelloReply::Accepted(own).encode(turn.output.out()),
        Err(refusal) => {
            HelloReply::Refused(refusal).encode(turn.output.out());
            return Err(if hello.purpose == Purpose::Peer { Step::ClosePeer } else { Step::Close });
        }
    }
    Ok(())
}

fn answer(hello: &Hello, cluster: ClusterId, is_barred: bool) -> Result<Hello, Refusal> {
    let own = Hello { cluster, feature_level: FEATURE_LEVEL, purpose: hello.purpose, ..Hello::client() };
    if is_barred {
        return Err(Refusal::new(Reason::Denied, BARRED));
    }
    if hello.purpose == Purpose::Peer {
        return Err(Refusal::new(Reason::Unsupported, "this port is for clients; peers have another one"));
    }
    negotiate(&own, hello).map_err(|error| Refusal::new(Reason::Version, error.to_string()))?;
    if hello.cluster != ClusterId(0) && hello.cluster != cluster {
        return Err(Refusal::new(Reason::WrongCluster, format!("this node belongs to cluster {:016x}", cluster.0)));
    }
    Ok(own)
}
