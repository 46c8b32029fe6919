//! Fuzz targets for frames from clients and peers.

use bytes::Bytes;
use engine::replica::Control;
use protocol::command::Command;
use protocol::configuration::Configuration;
use protocol::format::{Hello, HelloReply};
use protocol::kind::Kind;
use protocol::log_fetch::{LogFetch, LogPage};
use protocol::member_list::SenderFlags;
use protocol::message::Envelope;
use protocol::reply::Reply;
use protocol::request::Request;
use protocol::snapshot::Transfer;
use protocol::watch::Events;
use protocol::{Frame, split};

use super::Input;

/// The largest frame that is accepted.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// Decodes the input as requests and as replies. If the first byte is 0, the rest is the byte stream. Otherwise the first byte is a
/// frame kind and the rest is the payload. The target then adds a valid header, because a fuzzer cannot guess checksums.
pub fn client_frame(data: &[u8]) {
    each_frame(data, |frame| {
        let _ = Reply::decode(frame);
        let _ = Request::decode(frame);
        let _ = Events::decode(frame);
        let _ = LogFetch::decode(frame);
        let _ = LogPage::decode(frame);
    });
}

/// Decodes the input as frames between nodes, and as the bodies of the entries that they carry.
pub fn peer_frame(data: &[u8]) {
    decodes_from_peer(data);
}

/// Runs [`peer_frame`]. Returns whether the input has a sound configuration, a control message, a hello or an envelope.
pub fn decodes_from_peer(data: &[u8]) -> bool {
    let _ = Command::decode(data);
    let mut is_accepted = is_valid_configuration(data);
    each_frame(data, |frame| {
        let _ = HelloReply::decode(frame);
        let _ = Transfer::decode(frame);
        if let Some(Ok(control)) = Control::decode(frame) {
            check_control(control);
            is_accepted = true;
        }
        if let Ok(hello) = Hello::decode(frame) {
            check_member_list(&hello);
            is_accepted = true;
        }
        if let Ok(envelope) = Envelope::decode(frame, Bytes::copy_from_slice) {
            check_envelope(&envelope);
            is_accepted = true;
        }
    });
    is_accepted
}

/// Decodes the body of a configuration entry, which must survive a round trip.
fn is_valid_configuration(body: &[u8]) -> bool {
    let Ok(mut configuration) = Configuration::decode(body) else { return false };
    let mut again = Vec::new();
    configuration.encode(&mut again);
    assert_eq!(again.len(), configuration.encoded_len());
    assert_eq!(Configuration::decode(&again).as_ref(), Ok(&configuration));
    if !configuration.is_valid() {
        return false;
    }
    assert_eq!(configuration.pairing.ticket().is_some(), configuration.pairing.is_armed);
    if configuration.voters.len() == 2 {
        configuration.pairing.arm();
        assert!(configuration.is_valid(), "the next epoch is invalid: {configuration:?}");
    }
    true
}

fn check_control(control: Control) {
    let mut again = Vec::new();
    control.encode(&mut again);
    assert_eq!(Control::decode(&whole_frame(&again)), Some(Ok(control)));
}

/// Reads the facts that a hello's member list carries by position.
fn check_member_list(hello: &Hello) {
    assert!(hello.others().all(|member| member.id != hello.node));
    if let Some(leader) = hello.leader() {
        let is_listed = leader == hello.node || hello.others().any(|member| member.id == leader);
        assert!(is_listed, "the leader is no member: {hello:?}");
    }
    let flags = hello.sender_flags();
    if hello.backup_mark().is_some() {
        assert_eq!(flags, SenderFlags::default(), "a founder's mark is read as flags");
    }
    if let Some(sender) = hello.advertised() {
        let mut answer = hello.clone();
        answer.list_sender(sender.clone(), flags);
        assert_eq!(answer.sender_flags(), flags);
    }
}

fn check_envelope(envelope: &Envelope) {
    let mut again = Vec::new();
    envelope.encode(&mut again);
    assert_eq!(Envelope::decode(&whole_frame(&again), Bytes::copy_from_slice).as_ref(), Ok(envelope));
}

fn whole_frame(encoded: &[u8]) -> Frame<'_> {
    split(encoded, usize::MAX).expect("it was encoded").expect("it is whole").0
}

fn each_frame(data: &[u8], mut decode: impl FnMut(&Frame<'_>)) {
    let mut input = Input(data);
    let kind = input.byte();
    let framed;
    let mut stream = input.0;
    if kind != 0 {
        framed = frame(kind, stream);
        stream = &framed;
    }
    while let Ok(Some((frame, taken))) = split(stream, FRAME_BYTES_MAX) {
        decode(&frame);
        stream = &stream[taken..];
    }
}

/// Builds a frame with a valid header.
fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let head = Kind::from_wire(kind).ok().and_then(Kind::head_bytes).unwrap_or(payload.len()).min(payload.len());
    let length = u32::try_from(payload.len()).expect("an input is small") + 12;
    let mut frame = length.to_le_bytes().to_vec();
    frame.extend_from_slice(&[0; 4]);
    frame.extend_from_slice(&(8 + head as u32).to_le_bytes());
    frame.extend_from_slice(&[kind, 0, 0, 0]);
    frame.extend_from_slice(payload);
    let checksum = crc32c::crc32c_append(length, &frame[8..16 + head]);
    frame[4..8].copy_from_slice(&checksum.to_le_bytes());
    frame
}
