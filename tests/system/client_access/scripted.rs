//! Fake nodes with scripted replies. They use rustls' own streams for TLS.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::sync::Arc;

use protocol::command::Command;
use protocol::format::{Hello, HelloReply};
use protocol::reply::{Effect, LeaderHint, Reason, Reply, ReplyBody, ReplyHeader, SessionTerms, Status, Versioned};
use protocol::request::Request;
use protocol::{ClusterId, Index, NodeId, SessionId, frame};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};

use super::{SECRET, Shell};

#[derive(Clone)]
pub enum Script {
    /// Accepts every write and the password [`SECRET`]. A read returns the key as its value.
    Leads,
    /// Redirects to this address.
    Follows(String),
    /// Answers every request, including logins, with this status and reason.
    Refuses(Status, Reason),
}

/// Starts a node without TLS and returns its address. Like versions before TLS, it closes the connection on bytes that are not a frame.
pub fn plain(script: Script) -> String {
    listen(script, None)
}

/// Starts a node that presents the certificate `name` and requires client certificates.
pub fn encrypted(shell: &Shell, name: &str, script: Script) -> String {
    let certificate = |name: &str| CertificateDer::from_pem_slice(&shell.read(&format!("{name}.crt"))).expect(name);
    let key = PrivateKeyDer::from_pem_slice(&shell.read(&format!("{name}.key"))).expect(name);
    let mut roots = RootCertStore::empty();
    roots.add(certificate("ca")).expect("an authority");
    #[allow(deprecated, reason = "ring is the provider of the product")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build().expect("a verifier");
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring has them")
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate(name)], key);
    listen(script, Some(Arc::new(config.expect("a pair"))))
}

fn listen(script: Script, tls: Option<Arc<ServerConfig>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let (script, tls) = (script.clone(), tls.clone());
            std::thread::spawn(move || {
                stream.set_nodelay(true)?;
                let _ = match tls {
                    Some(tls) => serve(StreamOwned::new(ServerConnection::new(tls).expect("TLS"), &stream), &script),
                    None => serve(&stream, &script),
                };
                stream.shutdown(Shutdown::Write)
            });
        }
    });
    address
}

pub fn serve(mut stream: impl Read + Write, script: &Script) -> io::Result<()> {
    let mut out = Vec::new();
    read_frame(&mut stream, 1024)?;
    HelloReply::Accepted(Hello { cluster: ClusterId(1), ..Hello::client() }).encode(&mut out);
    loop {
        stream.write_all(&std::mem::take(&mut out))?;
        stream.flush()?;
        let bytes = read_frame(&mut stream, 1 << 22)?;
        let (frame, _) = frame::split(&bytes, bytes.len()).expect("a frame").expect("whole");
        let incoming = Request::decode(&frame).expect("a request");
        let (status, reason, body) = answer(script, incoming.request);
        let header =
            ReplyHeader { request: incoming.header.request, status, reason, effect: Effect::None, revision: Index(7) };
        let leader =
            if let Script::Follows(address) = script { Some(LeaderHint { node: NodeId(1), address }) } else { None };
        Reply { header, leader, body, trailer: &[] }.encode(&mut out);
    }
}

fn read_frame(stream: &mut impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 4];
    stream.read_exact(&mut bytes)?;
    bytes.resize(frame::needed(&bytes, bytes_max).map_err(io::Error::other)?, 0);
    stream.read_exact(&mut bytes[4..]).map(|()| bytes)
}

fn answer<'a>(script: &Script, request: Request<'a>) -> (Status, Reason, ReplyBody<'a>) {
    let body = match (script, request) {
        (Script::Refuses(status, reason), _) => return (*status, *reason, ReplyBody::Empty),
        (Script::Follows(_), _) => return (Status::Redirect, Reason::NotLeader, ReplyBody::Empty),
        (_, Request::Login { password, .. }) if password.0 != SECRET.as_bytes() => {
            return (Status::BadRequest, Reason::LoginFailed, ReplyBody::Empty);
        }
        (_, Request::Write(Command::OpenSession | Command::OfferSession)) => {
            ReplyBody::Session(SessionTerms { id: SessionId(40), ttl_ms: 300_000, window: 256 })
        }
        (_, Request::Get { key }) => {
            ReplyBody::Value(Versioned { value: key, revision: Index(7), create_revision: Index(7), version: 1 })
        }
        _ => ReplyBody::Empty,
    };
    (Status::Ok, Reason::None, body)
}
