//! Encodes and decodes the HELLO exchange between nodes. [`engine::node::links`] makes the decisions.

use base::limits;
use base::metrics::Counter;
use base::time::Time;
use engine::node::links::{Answered, Stage, Target};
use engine::replica::Replica;
use log::debug;
use protocol::address::Address;
use protocol::format::{Hello, HelloReply, Purpose, Refusal};
use protocol::{Frame, frame};

use super::{PeerError, Peers, note};
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::sockets::Key;
use crate::net::stream::Stream;
use crate::runtime::shared::process::Process;

impl Peers {
    /// Processes one frame from a connection that is not yet admitted. Returns false if no complete frame has arrived.
    pub(super) fn take_greeting(
        &mut self,
        now: Time,
        key: Key,
        stage: Stage,
        replica: &mut Replica,
    ) -> Result<bool, PeerError> {
        let malformed = |error: &dyn std::fmt::Display| PeerError::Malformed(error.to_string());
        if stage == Stage::Accepted
            && (self.take_page_request(now, key, replica) || self.refuse_if_no_node(now, key, replica))
        {
            return Ok(false);
        }
        let socket = &mut self.connections[key].socket;
        if stage == Stage::Doubted {
            let next = frame::split(socket.untaken(), limits::LARGE_PEER_FRAME_BYTES_MAX)
                .map_err(|error| malformed(&error))?;
            let Some((frame, _)) = next else { return Ok(false) };
            if let Some(refusal) = refusal_in(&frame) {
                return Err(PeerError::Refused(refusal));
            }
            self.trust(now, key, replica);
            return Ok(true);
        }
        Hello::recognise(socket.untaken()).map_err(|error| malformed(&error))?;
        let frame = socket.next_frame(Hello::FRAME_BYTES_MAX).map_err(|error| malformed(&error))?;
        let Some(frame) = frame else { return Ok(false) };
        let answered = if let Stage::HelloSent(_) = stage {
            let answer = HelloReply::decode(&frame).map_err(|error| malformed(&error))?;
            if let HelloReply::Accepted(hello) = &answer {
                check_host(&self.process, socket.stream(), stage, hello, replica)?;
            }
            self.links.answer(now, key, answer, replica)
        } else {
            let hello = Hello::decode(&frame).map_err(|error| malformed(&error))?;
            if hello.purpose == Purpose::Client {
                self.process.gauges.refusals.closed(now, Port::Peers, Cause::OtherPort, socket.stream());
            }
            check_host(&self.process, socket.stream(), stage, &hello, replica)?;
            self.links.hello(now, key, hello, replica)
        };
        self.answer(now, key, answered, replica);
        Ok(true)
    }

    /// Closes a connection whose certificate admits it only to the pages (C-253). Returns false for any other.
    fn refuse_if_no_node(&mut self, now: Time, key: Key, replica: &mut Replica) -> bool {
        let stream = &*self.connections[key].socket.stream();
        let Some(why) = stream.why_no_node() else { return false };
        let what = || format!("closed a connection from {} ({why})", stream.remote());
        debug!("{}", what());
        self.recorder.count(Counter::TlsHandshakesFailed);
        self.process.gauges.refusals.refused(now, Port::Peers, Cause::Handshake, 1, what);
        self.close(now, key, replica, "its certificate is not that of a node");
        true
    }

    /// Queues the reply to a HELLO, if there is one, and applies the decision about the connection.
    pub(super) fn answer(&mut self, now: Time, key: Key, (reply, action): Answered<Key>, replica: &mut Replica) {
        if let Some((reply, connection)) = reply.zip(self.connections.get_mut(key)) {
            connection.socket.send_hello_reply(&reply);
            note(&mut self.unsent, key);
        }
        self.carry_out(now, key, action, replica);
    }

    /// Closes a connection that sent malformed data.
    pub(super) fn close_malformed(&mut self, now: Time, key: Key, replica: &mut Replica, why: &str) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        match self.links.stage(key) {
            Some(Stage::Accepted) => {
                let cause = Cause::of(connection.socket.untaken());
                self.process.gauges.refusals.wrong_protocol(now, cause, connection.socket.stream());
            }
            Some(Stage::HelloSent(target)) => {
                self.complain(now, format!("the server at {target}'s address is not a raftkv peer: {why}"))
            }
            _ => self.complain(now, format!("closed a peer connection: {why}")),
        }
        self.close(now, key, replica, why);
    }
}

/// Checks that a node's certificate covers the host that it claims in its HELLO, or one that it is known at (C-122).
/// The answer to a probe of the recorded address needs that very host, because the former one is then forgotten.
fn check_host(
    process: &Process,
    stream: &Stream,
    stage: Stage,
    hello: &Hello,
    replica: &Replica,
) -> Result<(), PeerError> {
    let Some(certificates) = process.certificates.as_ref().filter(|_| process.config.etcd.is_some()) else {
        return Ok(());
    };
    let (member, alternatives) = match stage {
        Stage::HelloSent(Target::Recorded(node)) => {
            (replica.raft().and_then(|raft| raft.configuration().member(node)), Vec::new())
        }
        _ => (hello.advertised(), replica.known_addresses(hello)),
    };
    let host = member.and_then(|member| Address::parse(&member.peer_address).ok()).map_or("", |address| address.host);
    // A node that only fetches a snapshot or a report need not name its address.
    let must_name_host = member.is_some() || hello.purpose == Purpose::Peer;
    let credentials = certificates.credentials();
    let is_covered =
        |address: &String| Address::parse(address).is_ok_and(|at| credentials.admits_host(stream, at.host));
    let is_certified = || credentials.admits_host(stream, host) || alternatives.into_iter().any(is_covered);
    if must_name_host && !is_certified() {
        return Err(PeerError::Uncertified(host.to_owned()));
    }
    Ok(())
}

/// Decodes the frame as a refusal, if it is one.
pub(super) fn refusal_in(frame: &Frame<'_>) -> Option<Refusal> {
    match HelloReply::decode(frame) {
        Ok(HelloReply::Refused(refusal)) => Some(refusal),
        _ => None,
    }
}
