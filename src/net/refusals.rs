//! Connections that end for a reason that an operator can mend: counted by port and cause, and told with the remedy.

use std::fmt::Display;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Mutex;

use engine::time::Time;
use log::warn;
use protocol::format::{HelloReply, Refusal};
use protocol::reply::Reason;

use super::port::Port;
use super::stream::Stream;
use crate::logging::complaints::Repeats;

/// Why the connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// No more can be open: files, or what the threads can hold.
    Limit,
    /// HTTP was spoken.
    Http,
    /// TLS was spoken under `tls = off`.
    Tls,
    /// Neither of these, nor raftkv's.
    OtherProtocol,
    /// A node at the port for clients, or a client at the one for peers.
    OtherPort,
    /// No TLS was spoken under `tls = require`.
    Plain,
    /// The TLS handshake failed.
    Handshake,
    /// Its address has `clients-per-address` connections.
    Address,
}

/// Shared by all threads that have sockets; none waits for another.
#[derive(Debug, Default)]
pub struct Refusals {
    by_port: [[Refused; Cause::ALL.len()]; Port::ALL.len()],
}

/// Connections of one port that ended for one cause.
#[derive(Debug, Default)]
struct Refused {
    count: AtomicU64,
    repeats: Mutex<Repeats>,
}

impl Cause {
    /// All of them, in their order.
    pub const ALL: [Cause; 8] = [
        Cause::Limit,
        Cause::Http,
        Cause::Tls,
        Cause::OtherProtocol,
        Cause::OtherPort,
        Cause::Plain,
        Cause::Handshake,
        Cause::Address,
    ];

    /// The protocol of somebody whose first bytes are no HELLO.
    pub fn of(first_bytes: &[u8]) -> Cause {
        const METHODS: [&[u8]; 10] =
            [b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"CONN", b"OPTI", b"TRAC", b"PATC", b"PRI "];
        match first_bytes {
            [0x16, 0x03, ..] => Cause::Tls,
            bytes if METHODS.iter().any(|method| bytes.starts_with(method)) => Cause::Http,
            _ => Cause::OtherProtocol,
        }
    }

    /// The value of the metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Limit => "limit",
            Cause::Http => "http",
            Cause::Tls => "tls",
            Cause::OtherProtocol => "other_protocol",
            Cause::OtherPort => "other_port",
            Cause::Plain => "plain",
            Cause::Handshake => "handshake",
            Cause::Address => "address",
        }
    }

    /// What happened, and what to do.
    fn words(self, port: Port) -> &'static str {
        match (self, port) {
            (Cause::Limit, _) => {
                "no more can be open; raise the limit of open files (`ulimit -n`, LimitNOFILE= in a systemd unit), or look \
                 for clients that leave connections behind"
            }
            (Cause::Address, _) => "its address has all the connections that it may; look at that host, or raise `clients-per-address`",
            (Cause::Http, _) => "HTTP was spoken; /metrics, /livez, /readyz and /status are at the admin port (`listen-admin`)",
            (Cause::Tls, _) => "TLS was spoken, and this node has `tls = off`; give it a certificate, or turn TLS off there",
            (Cause::Plain, Port::Peers) => "no TLS was spoken; all nodes need `tls = prefer` before one has `require`",
            (Cause::Plain, _) => "no TLS was spoken, and this node has `tls = require`; turn TLS on in that client",
            (Cause::Handshake, _) => "the TLS handshake failed; `raftkv log level debug` shows the cause of each",
            (Cause::OtherProtocol, Port::Peers) => {
                "another protocol than raftkv's was spoken; only nodes connect here, so look for what else knows this port"
            }
            (Cause::OtherProtocol, _) => {
                "another protocol than raftkv's was spoken; look for a client of something else, or a health check that sends bytes"
            }
            (Cause::OtherPort, Port::Clients) => "a node looked for a peer; `peers` has ID=CLIENT/PEER, in this order",
            (Cause::OtherPort, _) => "a client came; clients use the other port, `listen-client`",
        }
    }
}

impl Refusals {
    /// One connection that was open.
    pub fn closed(&self, now: Time, port: Port, cause: Cause, stream: &Stream) {
        self.refused(now, port, cause, 1, || format!("closed a connection from {}", stream.remote()));
    }

    /// One connection whose first bytes are no HELLO. TLS gets a plain answer, by which it tells this from a node that is stopping.
    pub fn stranger(&self, now: Time, cause: Cause, stream: &mut Stream) {
        if cause == Cause::Tls {
            tell(stream, Reason::Malformed, "the node has `tls = off`");
        }
        self.closed(now, stream.port(), cause, stream);
    }

    /// So many connections; `what` says what was done to the last of them.
    pub fn refused<D: Display>(&self, now: Time, port: Port, cause: Cause, times: u64, what: impl FnOnce() -> D) {
        let refused = &self.of(port)[cause as usize];
        refused.count.fetch_add(times, Ordering::Relaxed);
        // Who holds it is telling the same.
        let Some(times) = refused.repeats.try_lock().ok().and_then(|mut repeats| repeats.met(now, times)) else {
            return;
        };
        let (what, words) = (what(), cause.words(port));
        let whom = port.whom();
        match times {
            1 => warn!("{what} at the port for {whom}: {words}"),
            _ => warn!("{what} at the port for {whom}: {words} ({times} times since this was last said)"),
        }
    }

    /// How many there were of each cause.
    pub fn counts(&self, port: Port) -> impl Iterator<Item = (Cause, u64)> + '_ {
        Cause::ALL.into_iter().map(move |cause| (cause, self.of(port)[cause as usize].count.load(Ordering::Relaxed)))
    }

    fn of(&self, port: Port) -> &[Refused; Cause::ALL.len()] {
        &self.by_port[port as usize]
    }
}

/// Refuses a HELLO that was not read, on a stream that has sent nothing yet.
pub fn tell(stream: &mut Stream, reason: Reason, text: &str) {
    let mut frame = Vec::new();
    HelloReply::Refused(Refusal::new(reason, text)).encode(&mut frame);
    let _ = stream.write(&frame); // a new socket has room, and a broken one is closed anyway
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stranger_is_known_by_its_first_bytes() {
        for (bytes, cause) in [
            (&b"GET / HTTP/1.1\r\n"[..], Cause::Http),
            (b"PRI * HTTP/2.0\r\n", Cause::Http),
            (b"\x16\x03\x01\x02\x00\x01", Cause::Tls),
            (b"*1\r\n$4\r\nPING\r\n", Cause::OtherProtocol),
            (b"\x00\x00\x00\x00", Cause::OtherProtocol),
        ] {
            assert_eq!(Cause::of(bytes), cause, "{bytes:?}");
        }
    }

    #[test]
    fn each_port_and_cause_is_counted_by_itself() {
        let refusals = Refusals::default();
        refusals.refused(Time(0), Port::Clients, Cause::Http, 3, || "closed");
        refusals.refused(Time(0), Port::Clients, Cause::Http, 4, || -> &str { panic!("it was said just now") });
        refusals.refused(Time(0), Port::Peers, Cause::Limit, 1, || "closed");
        let counts = |port| refusals.counts(port).map(|(_, count)| count).collect::<Vec<_>>();
        assert_eq!(
            (counts(Port::Clients), counts(Port::Peers)),
            (vec![0, 7, 0, 0, 0, 0, 0, 0], vec![1, 0, 0, 0, 0, 0, 0, 0])
        );
    }
}
