//! The first frame of a client: who is welcome, and who has come to the wrong port.

use engine::metrics::Counter;
use engine::node::greeting::greet_client;
use engine::time::Time;
use protocol::format::{Hello, HelloReply, Purpose, Refusal};
use protocol::reply::Reason;
use protocol::ClusterId;

use super::{Stage, Stopped};
use crate::net::connection::Connection;
use crate::net::port::Port;
use crate::net::refusals::Cause;
use crate::net::sockets::Key;
use crate::server::io_loop::IoLoop;
use crate::server::process::BARRED;

impl IoLoop {
    /// The first frame, which must be a HELLO. None: it is answered, and more may follow.
    pub(super) fn take_hello(&mut self, now: Time, key: Key) -> Option<Stopped> {
        let client = self.clients.get_mut(key)?;
        let is_barred = self.process.is_barred(client.connection.stream(), &self.table.known_users().users);
        let Connection { incoming, outgoing, .. } = &mut client.connection;
        if Hello::recognise(incoming.untaken()).is_err() {
            self.refuse_stranger(now, key);
            return Some(Stopped::Ended);
        }
        let hello = match incoming.next_frame(Hello::FRAME_BYTES_MAX) {
            Ok(Some(frame)) => Hello::decode(&frame).ok(),
            Ok(None) => return Some(Stopped::No),
            Err(_) => {
                self.refuse_stranger(now, key);
                return Some(Stopped::Ended);
            }
        };
        client.patience_end = Time::NEVER;
        client.stage = match &hello {
            Some(_) if is_barred => {
                HelloReply::Refused(Refusal::new(Reason::Denied, BARRED)).encode(outgoing.out());
                Stage::Closing
            }
            Some(hello) => greet(outgoing.out(), hello, self.process.published.cluster()),
            None => Stage::Closing,
        };
        if hello.is_some_and(|hello| hello.purpose == Purpose::Peer) {
            self.process.gauges.refusals.closed(now, Port::Clients, Cause::OtherPort, client.connection.stream());
        }
        // One that is refused without a word is closed where replies are sent: no event would end it.
        self.note_unsent(key);
        None
    }

    /// Who does not begin with a HELLO speaks something else: nothing is said that it would understand.
    fn refuse_stranger(&mut self, now: Time, key: Key) {
        self.recorder.count(Counter::ClientConnectionsRefused);
        if let Some(client) = self.clients.get_mut(key) {
            let cause = Cause::of(client.connection.incoming.untaken());
            self.process.gauges.refusals.stranger(now, cause, client.connection.stream());
        }
        self.close(key);
    }
}

/// Answers the first frame.
fn greet(out: &mut Vec<u8>, hello: &Hello, cluster: ClusterId) -> Stage {
    let (reply, stage) = match greet_client(hello, cluster) {
        Ok(answer) if hello.purpose == Purpose::Snapshot => (HelloReply::Accepted(answer), Stage::Fetching),
        Ok(answer) => (HelloReply::Accepted(answer), Stage::Open),
        Err(refusal) => (HelloReply::Refused(refusal), Stage::Closing),
    };
    reply.encode(out);
    stage
}
