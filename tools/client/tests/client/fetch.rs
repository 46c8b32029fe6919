//! Snapshot downloads from nodes that refuse them or send unexpected replies.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a node on loopback")]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use protocol::Index;
use protocol::format::{Hello, HelloReply, Refusal};
use protocol::reply::Reason;
use protocol::snapshot::{Chunk, Transfer};
use raftkv_client::admin::{FetchError, SnapshotFetch};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a node that answers the HELLO and then each fetch with the given bytes, and then closes the connection.
fn node(answers: Vec<Vec<u8>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        for answer in answers {
            let mut length = [0; 4];
            stream.read_exact(&mut length).expect("a frame");
            let mut rest = vec![0; u32::from_le_bytes(length) as usize];
            stream.read_exact(&mut rest).expect("all of it");
            stream.write_all(&answer).expect("it listens");
        }
    });
    address
}

fn reply(reply: &HelloReply) -> Vec<u8> {
    let mut out = Vec::new();
    reply.encode(&mut out);
    out
}

fn chunk(offset: u64, total: u64, bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    Transfer::Chunk(Chunk { index: Index(5), offset, total, hash: 9, bytes }).encode(&mut out);
    out
}

#[test]
fn a_refusal_is_reported_in_the_words_of_the_node() {
    let text = "this port is for peers; clients must use the client port";
    let refused = reply(&HelloReply::Refused(Refusal::new(Reason::Unsupported, text)));
    let error = SnapshotFetch::open(&node(vec![refused]), TIMEOUT).expect_err("it refuses");
    assert_eq!(error.to_string(), format!("it refuses: {text}"));
}

#[test]
fn a_reply_that_does_not_match_the_fetch_is_an_error() {
    let hello = reply(&HelloReply::Accepted(Hello::client()));
    let described = chunk(0, 3, &[]);
    let read = |answer: Vec<u8>| {
        let address = node(vec![hello.clone(), described.clone(), answer]);
        let mut fetch = SnapshotFetch::open(&address, TIMEOUT).expect("it welcomes");
        let file = fetch.describe(Index(0)).expect("it has one");
        assert_eq!((file.index, file.bytes, file.hash), (Index(5), 3, 9));
        fetch.read(&file, 0)
    };
    assert_eq!(read(chunk(0, 3, b"abc")).expect("all of it"), b"abc");
    assert!(matches!(read(chunk(0, 4, b"abcd")), Err(FetchError::Gone { .. })), "another file");
    assert!(matches!(read(chunk(1, 3, b"bc")), Err(FetchError::Senseless(_))), "another place");
    assert!(matches!(read(chunk(0, 3, b"ab")), Err(FetchError::Senseless(_))), "too little");
    assert!(matches!(read(b"HTTP/1.1 400 Bad Request\r\n\r\n".to_vec()), Err(FetchError::Senseless(_))));
    assert!(matches!(read(Vec::new()), Err(FetchError::Broken(_))), "it closes");
}
