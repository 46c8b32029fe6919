//! The attempts of one client at one listener. Each opens a connection of its own, and returns whether it was admitted.

use std::io::{Read, Write};

use protocol::format::{Hello, HelloReply, Member, Purpose};
use protocol::{NodeId, frame};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use support::grpc::{self, DATA, END_HEADERS, Frame, HEADERS, Message};

use crate::etcd::deployed::plain;
use crate::tls::pki::{self, Identity};

/// A client at a listener.
#[derive(Clone, Copy)]
pub struct Caller<'a> {
    pub address: &'a str,
    /// The CA of the listener, if the client uses TLS.
    pub ca: Option<&'a Identity>,
    pub certificate: Option<&'a Identity>,
    pub allows_tls13: bool,
    pub token: &'a str,
}

trait Connection: Read + Write {}
impl<T: Read + Write> Connection for T {}

impl Caller<'_> {
    /// Makes a gRPC call, and returns its first reply.
    pub fn call(self, path: &str, request: &Message) -> Option<Message> {
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/etcdserverpb.{path}") };
        let token = (!self.token.is_empty()).then_some(("token", self.token));
        let headers = [(":method", "POST"), (":scheme", "http"), (":path", &path), (":authority", "127.0.0.1")];
        let mut block = Vec::new();
        for (name, value) in headers.into_iter().chain([("content-type", "application/grpc")]).chain(token) {
            block.push(0);
            [name, value].into_iter().for_each(|text| put_literal(&mut block, text));
        }
        let data = [&[0][..], &(request.0.len() as u32).to_be_bytes(), &request.0].concat();
        // A stream of requests stays open, because etcd may stop answering when it ends.
        let is_last = !path.ends_with("/Watch") && !path.ends_with("/LeaseKeepAlive");
        let frames = [grpc::frame(HEADERS, END_HEADERS, 1, &block), grpc::frame(DATA, is_last.into(), 1, &data)];
        let mut connection = self.connect("h2")?;
        connection.write_all(&[grpc::greeting(1 << 30), frames.concat()].concat()).ok()?;
        // A listener without HTTP/2 answers with text or an alert, whereas a frame's length begins with a zero.
        let mut first = [0];
        connection.read_exact(&mut first).ok().filter(|()| first == [0])?;
        let mut input = first.chain(connection);
        let mut received = Vec::new();
        loop {
            let frame = Frame::read(&mut input)?;
            if frame.kind == DATA {
                received.extend(frame.payload);
            }
            match grpc::take_message(&mut received) {
                None if !frame.is_last && frame.kind != grpc::GOAWAY => {}
                reply => return reply,
            }
        }
    }

    /// Sends an HTTP/1.1 request, and returns whether its status is 200.
    pub fn request(self, line: &str, host: &str, body: &str) -> bool {
        let token =
            if self.token.is_empty() { String::new() } else { format!("Grpc-Metadata-Token: {}\r\n", self.token) };
        let head = format!("{line} HTTP/1.1\r\nHost: {host}\r\n{token}Content-Length: {}", body.len());
        self.exchange(format!("{head}\r\n\r\n{body}").as_bytes(), 12).is_some_and(|start| start == b"HTTP/1.1 200")
    }

    /// Greets raftkv in its own protocol, and returns whether it accepts the client.
    pub fn greet(self) -> bool {
        let mut hello = Vec::new();
        Hello::client().encode(&mut hello);
        let reply = || {
            let mut connection = self.connect("http/1.1")?;
            connection.write_all(&hello).ok()?;
            let mut received = Vec::new();
            loop {
                if let Some((frame, _)) = frame::split(&received, Hello::FRAME_BYTES_MAX).ok()? {
                    return HelloReply::decode(&frame).ok();
                }
                let mut more = [0; 256];
                let bytes = connection.read(&mut more).ok().filter(|bytes| *bytes > 0)?;
                received.extend(&more[..bytes]);
            }
        };
        matches!(reply(), Some(HelloReply::Accepted(_)))
    }

    /// Greets raftkv as a node at `host`, and returns whether the HELLO gets any answer.
    pub fn greet_as_node(self, host: &str) -> bool {
        let member = |id, peer_address: &str| Member {
            id: NodeId(id),
            peer_address: peer_address.to_owned(),
            ..Member::default()
        };
        let initial_members = vec![member(0, self.address), member(1, &format!("{host}:1"))];
        let mut hello = Vec::new();
        Hello { purpose: Purpose::Peer, node: NodeId(1), initial_members, ..Hello::client() }.encode(&mut hello);
        self.exchange(&hello, 1).is_some()
    }

    /// Sends `request`, and returns the first bytes of the reply.
    fn exchange(self, request: &[u8], bytes: usize) -> Option<Vec<u8>> {
        let mut connection = self.connect("http/1.1")?;
        let mut start = vec![0; bytes];
        connection.write_all(request).and_then(|()| connection.read_exact(&mut start)).ok()?;
        Some(start)
    }

    fn connect(self, protocol: &str) -> Option<Box<dyn Connection>> {
        let socket = plain(self.address).ok()?;
        socket.set_nodelay(true).expect("a socket");
        let Some(ca) = self.ca else { return Some(Box::new(socket)) };
        let versions: &[_] = if self.allows_tls13 { rustls::ALL_VERSIONS } else { &[&rustls::version::TLS12] };
        let mut config = ClientConfig::clone(&pki::client_config_for(versions, ca, self.certificate));
        config.alpn_protocols.extend((protocol == "h2").then(|| protocol.into()));
        let connection = ClientConnection::new(config.into(), "127.0.0.1".try_into().expect("a name"));
        Some(Box::new(StreamOwned::new(connection.expect("a connection"), socket)))
    }
}

/// Appends a string of HPACK.
fn put_literal(block: &mut Vec<u8>, text: &str) {
    match u8::try_from(text.len()).expect("a short text") {
        length @ ..127 => block.push(length),
        length => block.extend([127, length - 127]),
    }
    block.extend(text.bytes());
}
