//! Counts refused connections by port and cause, and logs each cause with its remedy for the operator.

use std::fmt::Display;
use std::io::Write as _;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use base::time::Time;
use log::warn;
use protocol::format::{HelloReply, Refusal};
use protocol::reply::Reason;

use super::port::Port;
use super::stream::Stream;
use crate::logging::throttle::EventThrottle;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The limit on open files or on connections per thread was reached.
    Limit,
    /// The client sent HTTP.
    Http,
    /// The client used TLS under `tls = off`.
    Tls,
    /// The client used an unknown protocol.
    OtherProtocol,
    /// A node connected to the client port, or a client to the peer port.
    OtherPort,
    /// The client did not use TLS under `tls = require`.
    Plain,
    /// The TLS handshake failed.
    Handshake,
    /// The client's address already has `clients-per-address` connections.
    Address,
}

/// The refusal counters, shared by all threads that own sockets. Updating them never blocks.
#[derive(Debug, Default)]
pub struct Refusals {
    by_port: [[Refused; Cause::ALL.len()]; Port::ALL.len()],
}

/// The counter and log rate limiter for one port and cause.
#[derive(Debug, Default)]
struct Refused {
    count: AtomicU64,
    repeats: Mutex<EventThrottle>,
}

impl Cause {
    /// All causes, in declaration order.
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

    /// Guesses the protocol of a connection whose first bytes are not a HELLO.
    pub fn of(first_bytes: &[u8]) -> Cause {
        const METHODS: [&[u8]; 10] =
            [b"GET ", b"HEAD", b"POST", b"PUT ", b"DELE", b"CONN", b"OPTI", b"TRAC", b"PATC", b"PRI "];
        match first_bytes {
            [0x16, 0x03, ..] => Cause::Tls,
            bytes if METHODS.iter().any(|method| bytes.starts_with(method)) => Cause::Http,
            _ => Cause::OtherProtocol,
        }
    }

    /// Returns the value of the metric's label.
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

    /// Returns the explanation and remedy for the log message.
    fn explanation(self, port: Port) -> &'static str {
        match (self, port) {
            (Cause::Limit, _) => {
                "too many connections are open; raise the limit of open files (`ulimit -n`, LimitNOFILE= in a systemd unit) or \
                 `client-bytes`, whichever is reached, or look for clients that leak connections"
            }
            (Cause::Address, _) => {
                "its address has reached the connection limit; check that host, or raise `clients-per-address`"
            }
            (Cause::Http, Port::Peers) => {
                "it sent HTTP; /metrics, /livez, /readyz and /status are at the admin port (`listen-admin`). If it is \
                 a member of etcd, it cannot share a cluster with raftkv: a move is complete only when all members run raftkv"
            }
            (Cause::Http, _) => {
                "it sent HTTP; /metrics, /livez, /readyz and /status are at the admin port (`listen-admin`), and etcd clients need \
                 `listen-etcd`"
            }
            (Cause::OtherProtocol, Port::Etcd) => {
                "it sent neither gRPC, HTTP nor raftkv's protocol; check what else uses this port"
            }
            (Cause::OtherProtocol, Port::Metrics) => {
                "it did not send HTTP; this port has only metrics and health pages"
            }
            (Cause::OtherProtocol, Port::EtcdHttp) => {
                "it did not send HTTP; other clients need one of --listen-client-urls"
            }
            (Cause::Tls, Port::Etcd | Port::EtcdHttp | Port::Metrics) => {
                "it used TLS, but this address has none; use http://, or give the address a certificate"
            }
            (Cause::Tls, _) => {
                "it used TLS, but this port has none; give this node a certificate, or turn TLS off at the other end"
            }
            (Cause::Plain, Port::Peers) => {
                "it did not use TLS; under etcd's flags, it needs peer certificates and this member's https:// URL \
                 (`etcdctl member update`), and otherwise all nodes need `tls = prefer` before one has `require`"
            }
            (Cause::Plain, Port::Etcd | Port::EtcdHttp | Port::Metrics) => {
                "it did not use TLS, but this address demands it; use https://, or add an http:// address with another port"
            }
            (Cause::Plain, _) => "it did not use TLS, but this node has `tls = require`; turn TLS on in that client",
            (Cause::Handshake, _) => "the TLS handshake failed; `raftkv log level debug` shows why each one fails",
            (Cause::OtherProtocol, Port::Peers) => {
                "it did not use raftkv's protocol; only nodes should connect here, so check what else uses this port"
            }
            (Cause::OtherProtocol, _) => {
                "it did not use raftkv's protocol; look for a client of another service, or a health check that sends data"
            }
            (Cause::OtherPort, Port::Clients) => {
                "it is a node looking for a peer; entries in `peers` are ID=CLIENT/PEER, in this order"
            }
            (Cause::OtherPort, _) => "it is a client; clients use the other port, `listen-client`",
        }
    }
}

impl Refusals {
    /// Records that an accepted connection was closed for `cause`.
    pub fn closed(&self, now: Time, port: Port, cause: Cause, stream: &Stream) {
        self.refused(now, port, cause, 1, || format!("closed a connection from {}", stream.remote()));
    }

    /// Records a connection whose first bytes are not the protocol of its port. A TLS client and a native client get a
    /// reply, because a silent close would look like a node that is shutting down.
    pub fn wrong_protocol(&self, now: Time, cause: Cause, stream: &mut Stream) {
        if cause == Cause::Tls {
            send_refusal(stream, Reason::Malformed, "this port has no TLS");
        } else if (stream.port(), cause) == (Port::Etcd, Cause::OtherProtocol) {
            send_refusal(stream, Reason::Malformed, "this is the port for etcd clients");
        }
        self.closed(now, stream.port(), cause, stream);
    }

    /// Records `times` refused connections. `what` describes what happened to the last one.
    pub fn refused<D: Display>(&self, now: Time, port: Port, cause: Cause, times: u64, what: impl FnOnce() -> D) {
        let refused = &self.of(port)[cause as usize];
        refused.count.fetch_add(times, Ordering::Relaxed);
        // If the lock is held, another thread is already logging the same message.
        let Some(times) = refused.repeats.try_lock().ok().and_then(|mut repeats| repeats.record(now, times)) else {
            return;
        };
        let (what, explanation) = (what(), cause.explanation(port));
        let audience = port.audience();
        match times {
            1 => warn!("{what} at the port for {audience}: {explanation}"),
            _ => warn!("{what} at the port for {audience}: {explanation} ({times} times since this was last logged)"),
        }
    }

    /// Returns the number of refusals on `port` for each cause.
    pub fn counts(&self, port: Port) -> impl Iterator<Item = (Cause, u64)> + '_ {
        Cause::ALL.into_iter().map(move |cause| (cause, self.of(port)[cause as usize].count.load(Ordering::Relaxed)))
    }

    fn of(&self, port: Port) -> &[Refused; Cause::ALL.len()] {
        &self.by_port[port as usize]
    }
}

/// Sends a HELLO refusal without reading the HELLO. Nothing may have been sent on the stream before.
pub fn send_refusal(stream: &mut Stream, reason: Reason, text: &str) {
    let mut frame = Vec::new();
    HelloReply::Refused(Refusal::new(reason, text)).encode(&mut frame);
    let _ = stream.write(&frame); // a new socket's send buffer is empty, and a broken socket is closed anyway
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_foreign_protocol_is_recognised_by_its_first_bytes() {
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
