//! Tests of the TLS layer that drive both ends of a stream from one thread.

use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::net::{Shutdown, TcpListener};

use front::buffers::Output;
use raftkv::net::peer::PeerConnection;
use raftkv::net::port::Port;
use raftkv::net::stream::{Origin, Received, Stream};
use raftkv::net::tls::{self, Credentials, Session};
use rcgen::SanType;
use testkit::wait_for;

use super::pki::{Identity, ca_params, client_config, node_params, openssl, params, server_config};
use super::{LONG, bad, until};

/// Connects two streams and completes the handshake. Returns the dialled and the accepted end.
fn join(
    dial: impl FnOnce(Stream) -> io::Result<Stream>,
    accept: impl FnOnce(Stream) -> io::Result<Stream>,
) -> io::Result<(Stream, Stream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut dialled = dial(Stream::dial(listener.local_addr()?)?)?;
    let (socket, from) = listener.accept()?;
    socket.set_nonblocking(true)?;
    let mut accepted = accept(Stream::plain(mio::net::TcpStream::from_std(socket), Port::Peers, from))?;
    let mut step = || -> io::Result<_> { Ok((dialled.establish()? & accepted.establish()?).then_some(())) };
    wait_for(LONG, "the handshake's end", || step().transpose())?;
    Ok((dialled, accepted))
}

fn nodes(one: &Credentials, other: &Credentials) -> io::Result<(Stream, Stream)> {
    join(|stream| one.dial(stream, "localhost:1"), |stream| other.accept(stream))
}

/// Dials a node of the CA `ca` with the certificate `visitor`, and returns the accepted end.
fn visit(ca: &Identity, visitor: &Identity) -> io::Result<Stream> {
    let (config, name) = (client_config(ca, Some(visitor)), "localhost".try_into().expect("a name"));
    let node = ca.node().credentials(ca, None);
    Ok(join(|stream| stream.secure(|socket| Session::dial(socket, config, name)), |stream| node.accept(stream))?.1)
}

fn pair() -> (Stream, Stream) {
    let ca = Identity::ca();
    let node = ca.node().credentials(&ca, None);
    nodes(&node, &node).expect("a handshake")
}

fn next(stream: &mut Stream, into: &mut [u8]) -> io::Result<Received> {
    wait_for(LONG, "input", || Some(stream.receive(into)).filter(|read| !matches!(read, Ok(Received::Nothing))))
}

/// Reads all available input, as a thread does after one poll event.
fn drain(stream: &mut Stream, size: usize, all: &mut Vec<u8>) {
    let mut into = vec![0; size];
    loop {
        match stream.receive(&mut into).expect("a read") {
            Received::More(n) => all.extend_from_slice(&into[..n]),
            Received::All(n) => return all.extend_from_slice(&into[..n]),
            Received::Nothing | Received::End => return,
        }
    }
}

#[test]
fn no_hello_is_taken_for_tls_c54() {
    let frames = Port::Peers.protocol_kind();
    for length in 0..=protocol::format::Hello::FRAME_BYTES_MAX as u32 - 4 {
        assert_eq!(
            tls::begins(frames, &length.to_le_bytes()[..3]),
            Some(false),
            "C-54: a frame of {length} bytes is taken for TLS"
        );
    }
    assert_eq!([0, 1, 2, 3].map(|n| tls::begins(frames, &[0x16, 3, 1][..n])), [None, None, None, Some(true)]);
    assert_eq!([b"\x16", b"G"].map(|first| tls::begins(Port::Admin.protocol_kind(), first)), [Some(true), Some(false)]);
}

#[test]
fn decrypted_bytes_keep_a_stream_readable_c55() {
    let (mut one, mut other) = pair();
    one.write_all(b"firstsecnd").expect("one record");
    let mut into = [0; 5];
    assert_eq!(
        (next(&mut other, &mut into).expect("a read"), &into),
        (Received::More(5), b"first"),
        "C-55: the stream must stay readable"
    );
    assert_eq!((other.receive(&mut into).expect("a read"), &into), (Received::More(5), b"secnd"));
    assert_eq!(other.receive(&mut into).expect("a read"), Received::Nothing);
}

#[test]
fn pending_ciphertext_counts_as_unsent_c55() {
    let (mut one, mut other) = pair();
    let mut output = Output::default();
    let (mut sent, mut received) = (Vec::new(), Vec::new());
    while output.flush(|bytes| one.write(bytes)).expect("a write") {
        let reply = vec![sent.len() as u8; 50_001];
        output.out().extend_from_slice(&reply);
        sent.extend(reply);
    }
    assert_eq!(output.unsent().len(), 50_001);
    until("what counts as sent arrives without another write", || {
        drain(&mut other, 7_001, &mut received);
        received.len() >= sent.len() - 50_001
    });
    // The rest is sent with vectored writes, as after the hand-over for a backup.
    let mut one = PeerConnection::taken_over(one, &[], output.unsent());
    one.send_frames(vec![7; 300_000]);
    sent.extend(vec![7; 300_000]);
    until("the rest arrives", || {
        drain(&mut other, 100_000, &mut received);
        one.flush().expect("a write") && received.len() >= sent.len()
    });
    assert!(received == sent);
}

#[test]
fn the_end_follows_the_data_with_and_without_close_notify_c55() {
    for notifies in [true, false] {
        let (mut one, mut other) = pair();
        assert_eq!(one.write_vectored(&[IoSlice::new(b"la"), IoSlice::new(b"st")]).expect("a write"), 4);
        if notifies { one.finish() } else { one.tcp().expect("TCP").shutdown(Shutdown::Write) }.expect("an end");
        let (mut into, mut received) = ([0; 64], Vec::new());
        while let Received::More(n) | Received::All(n) = next(&mut other, &mut into).expect("no error") {
            received.extend_from_slice(&into[..n]);
        }
        assert_eq!(received, b"last");
        other.write_all(b"reply").expect("the other direction is open");
        assert_eq!(next(&mut one, &mut into).expect("a read"), Received::All(5));
    }
}

#[test]
fn a_damaged_record_ends_the_stream() {
    let (one, mut other) = pair();
    let mut socket = one.tcp().expect("TCP");
    socket.write_all(&[0x17, 3, 3, 0, 32]).expect("a record's head");
    assert_eq!(next(&mut other, &mut [0; 64]).expect("a read"), Received::All(0));
    assert!(other.tls().is_some_and(|tls| tls.is_inside_record()), "the timeout runs");
    socket.write_all(&[0; 32]).expect("its body");
    assert_eq!(next(&mut other, &mut [0; 64]).expect_err("damaged").kind(), ErrorKind::InvalidData);
    assert!(other.write(b"more").is_err() && other.receive(&mut [0; 64]).is_err());
}

#[test]
fn a_handshake_has_at_most_16_kib_c56() {
    let ca = Identity::ca();
    let padded = |bytes: usize| {
        let name = SanType::URI("u".repeat(bytes).try_into().expect("ASCII"));
        visit(&ca, &ca.issue(node_params(), |params| params.subject_alt_names.push(name)))
    };
    padded(14_500).expect("it fits");
    assert_eq!(padded(16_000).expect_err("C-56: too long").to_string(), "the handshake is longer than 16384 bytes");
}

#[test]
fn a_node_dials_only_nodes_c57() {
    let ca = Identity::ca();
    let node = ca.node().credentials(&ca, Some(&ca.revoke(&bad::REVOKED)));
    let dial = |other: &Identity| {
        let config = server_config(other);
        join(
            |stream| node.dial(stream, "localhost:1"),
            |stream| stream.secure(|socket| Session::accept(socket, config)),
        )
    };
    dial(&ca.node()).expect("a node");
    for (what, other) in bad::anywhere(&ca).into_iter().chain(bad::for_peers(&ca)) {
        let words = tls::explain(&dial(&other).expect_err(&format!("C-57: {what}")));
        assert!(words.starts_with("its certificate "), "{what}: {words}");
    }
}

#[test]
fn the_origin_has_the_names_in_order() {
    let ca = Identity::ca();
    let text = |text: &str| text.try_into().expect("ASCII");
    let names = vec![
        SanType::Rfc822Name(text("a@b.test")),
        SanType::URI(text("spiffe://b/a")),
        SanType::DnsName(text("raftkv")),
    ];
    let stream = visit(&ca, &ca.issue(params("app", &[]), |params| params.subject_alt_names = names));
    let expected = ["app", "raftkv", "spiffe://b/a", "a@b.test"].map(str::to_owned);
    assert_eq!(stream.expect("a handshake").origin(), Origin::Certified(&expected));
}

#[test]
fn a_renewed_node_works_with_both_cas_until_the_former_is_retired_c58() {
    let (old, new) = (Identity::ca(), Identity::ca());
    let revoked = |ca: &Identity| ca.issue(node_params(), |params| params.serial_number = Some(7.into()));
    let behind = old.node().credentials(&old, Some(&old.revoke(&[7])));
    let renewed = behind.renewed(new.node().material(&new, None)).renewed(new.node().material(&new, None));
    let (ahead, retired) = (revoked(&new).credentials(&new, None), renewed.without_former());
    let both_ways = |one, other| [nodes(one, other).is_ok(), nodes(other, one).is_ok()];
    assert_eq!(both_ways(&renewed, &behind), [true; 2], "C-58: both CAs must be trusted");
    assert_eq!(both_ways(&renewed, &ahead), [true; 2], "the old list says nothing about the new authority's serials");
    assert_eq!(both_ways(&retired, &renewed), [true; 2]);
    assert_eq!(both_ways(&retired, &behind), [false; 2]);
    assert_eq!(both_ways(&renewed, &revoked(&old).credentials(&old, None)), [false; 2], "it stays revoked");
}

/// `openssl ca` writes version 1 revocation lists, which identify their CA by name and not by key.
#[test]
fn the_list_of_a_successor_with_the_same_name_undoes_no_revocation_c58() {
    let list = |ca: &Identity, index: &str| {
        let dir = tempfile::tempdir().expect("a directory");
        ca.install(dir.path(), "own", "");
        std::fs::write(dir.path().join("config"), "[own]\ndatabase = index\n").expect("a file");
        std::fs::write(dir.path().join("index"), index).expect("a file");
        openssl(dir.path(), "ca -config config -name own -gencrl -crldays 1 -md sha256 -cert own.cert -keyfile own.key")
    };
    let (old, new) = (Identity::ca(), Identity::ca());
    let node =
        old.node().credentials(&old, Some(&list(&old, "R\t491231000000Z\t200101000000Z\t07\tunknown\t/CN=node\n")));
    let node = node.renewed(new.node().material(&new, Some(&list(&new, ""))));
    let other = |serial: u64| old.issue(node_params(), |params| params.serial_number = Some(serial.into()));
    assert_eq!([7, 8].map(|serial| nodes(&other(serial).credentials(&old, None), &node).is_ok()), [false, true]);
}

#[test]
fn a_revoked_intermediate_is_not_trusted() {
    let root = Identity::ca();
    let intermediate = root.issue(ca_params("between"), |params| params.serial_number = Some(7.into()));
    let both = Identity { pem: format!("{}{}", root.pem, intermediate.pem), ..root.clone() };
    let other = Identity { is_root: true, ..intermediate }.node().credentials(&both, None);
    let node = |serial| root.node().credentials(&both, Some(&root.revoke(&[serial])));
    assert_eq!([7, 8].map(|serial| nodes(&other, &node(serial)).is_ok()), [false, true]);
}
