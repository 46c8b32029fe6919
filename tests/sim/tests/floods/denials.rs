//! Requests at a follower that has missed a change of the users (C-394). That follower is node 1.

use base::time::Span;
use protocol::reply::{Reason, Reply};
use protocol::request::ReadMode;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    None,
    Done,
    Denied,
    NotNow,
}

type Ask = fn(&mut Client, &mut MemoryCluster);

const PUT: Ask = |client, cluster| client.write(cluster, b"v");
const GET: Ask = |client, cluster| client.get(cluster, "new/key");

impl Client {
    /// Like [`Client::put`], but a native follower forwards it.
    fn write(&mut self, cluster: &mut MemoryCluster, value: &[u8]) {
        if self.protocol != Protocol::Native {
            return self.put(cluster, "new/key", value);
        }
        let header = RequestHeader { forward: true, ..RequestHeader::default() };
        self.native_with(cluster, header, Request::Write(Command::Update { key: b"new/key", value }));
    }

    fn native_with(&mut self, cluster: &mut MemoryCluster, header: RequestHeader, request: Request<'_>) {
        let mut frame = Vec::new();
        request.encode(&RequestHeader { request: RequestId(1), deadline_ms: 5_000, ..header }, &mut frame);
        cluster.send(self.socket, &frame);
    }

    fn answer(&self, cluster: &mut MemoryCluster) -> Answer {
        let bytes = cluster.receive(self.socket);
        let mut rest = &bytes[..];
        let (is_done, is_denied) = match self.protocol {
            _ if bytes.is_empty() => return Answer::None,
            Protocol::Native => {
                let (frame, _) = protocol::split(rest, 1 << 24).expect("a frame").expect("all of it");
                let reason = Reply::decode(&frame).expect("a reply").header.reason;
                (reason == Reason::None, reason == Reason::Denied)
            }
            Protocol::Redis(_) => (bytes[0] != b'-', bytes.starts_with(b"-NO") || bytes.starts_with(b"-ERR")),
            Protocol::Etcd | Protocol::EtcdHttp | Protocol::EtcdPages => {
                let frames = Vec::from_iter(std::iter::from_fn(|| Frame::read(&mut rest)));
                let has_data = frames.iter().any(|frame| frame.kind == grpc::DATA);
                if !has_data && !frames.iter().any(|frame| frame.is_last) {
                    // A connection without a user is closed after the login timeout.
                    return if frames.iter().any(|frame| frame.kind == grpc::GOAWAY) {
                        Answer::NotNow
                    } else {
                        Answer::None
                    };
                }
                let says = |text: &str| bytes.windows(text.len()).any(|part| part == text.as_bytes());
                let is_denied = says("denied") || says("empty") || frames.iter().any(|frame| frame.says("denied"));
                (has_data && !is_denied, is_denied || frames.iter().any(|frame| frame.says("user name is empty")))
            }
        };
        match (is_done, is_denied) {
            (true, _) => Answer::Done,
            (_, true) => Answer::Denied,
            _ => Answer::NotNow,
        }
    }
}

/// Changes the users without node 1, which learns of that with the next heartbeat.
fn change_unseen(cluster: &mut MemoryCluster, changes: &[(&str, UserAction<'_>)]) {
    cluster.nodes[1].is_cut_off = true;
    changes.iter().for_each(|&(name, action)| cluster.execute(&Command::ChangeUsers(UserChange { name, action })));
    cluster.nodes[1].is_cut_off = false;
}

const ADD: [(&str, UserAction<'static>); 2] =
    [("new", UserAction::Add(None)), ("new", UserAction::Grant(Rights::ALL, b""))];

#[test]
fn a_follower_that_has_missed_a_user_or_a_permission_denies_nothing_that_is_permitted_c394() {
    fn range() -> Message {
        Message::default().with_bytes(1, "new/key")
    }
    let mut requests = Vec::from_iter(PORTS.into_iter().flat_map(|port| [(port, PUT), (port, GET)]));
    let others: [(Protocol, Ask); 10] = [
        (Protocol::Native, |client, cluster| client.write(cluster, &[7; 100_000])),
        (Protocol::Native, |client, cluster| client.native(cluster, Request::History)),
        (Protocol::Native, |client, cluster| {
            let header = RequestHeader { read_mode: ReadMode::Local, ..RequestHeader::default() };
            client.native_with(cluster, header, Request::Get { key: b"new/key" });
        }),
        (REDIS, |client, cluster| client.write(cluster, &[7; 100_000])),
        (REDIS, |client, cluster| client.redis(cluster, "PING")),
        (Protocol::Etcd, |client, cluster| client.etcd(cluster, "KV/Range", range().with_number(7, 1))),
        (Protocol::Etcd, |client, cluster| {
            let get = Message::default().with_bytes(1, range());
            client.etcd(cluster, "KV/Txn", Message::default().with_bytes(2, get));
        }),
        (Protocol::Etcd, |client, cluster| {
            client.etcd(cluster, "Watch/Watch", Message::default().with_bytes(1, range()))
        }),
        (Protocol::Etcd, |client, cluster| {
            client.etcd(cluster, "Lease/LeaseGrant", Message::default().with_number(1, 60))
        }),
        (Protocol::Etcd, |client, cluster| client.etcd(cluster, "Maintenance/Defragment", Message::default())),
    ];
    requests.extend(others);
    for (number, (protocol, ask)) in requests.into_iter().enumerate() {
        for (is_default_partly_open, seen) in [(false, 0), (true, 0), (false, 1)] {
            let mut cluster = cluster();
            let of_default = [("default", UserAction::Grant(Rights::READ.with(Rights::WRITE), b"public/"))];
            change_unseen(&mut cluster, &of_default[..is_default_partly_open.into()]);
            change_unseen(&mut cluster, &ADD[..seen]);
            cluster.pass(Span::secs(1));
            let mut client = Client::connect(&mut cluster, 1, protocol, "new", 7);
            change_unseen(&mut cluster, &ADD[seen..]);
            ask(&mut client, &mut cluster);
            cluster.pass(Span::secs(1));
            let case = format!("request {number} at {protocol:?}, {is_default_partly_open}, {seen}");
            assert_eq!(client.answer(&mut cluster), Answer::Done, "{case}");
            assert!(!logged("audit").iter().any(|line| line.contains("denied")), "{case}");
        }
    }
}

#[test]
fn a_follower_that_has_missed_the_restriction_too_gets_no_denial_from_the_leader_c394() {
    for protocol in PORTS {
        let mut cluster = MemoryCluster::new(3);
        let mut client = Client::connect(&mut cluster, 1, protocol, "new", 7);
        change_unseen(&mut cluster, &[ADD[0], ADD[1], ("default", UserAction::Revoke(Rights::ALL, b""))]);
        for expected in [Answer::NotNow, Answer::Done] {
            PUT(&mut client, &mut cluster);
            cluster.pass(Span::secs(1));
            assert_eq!(client.answer(&mut cluster), expected, "{protocol:?}");
        }
    }
}

#[test]
fn a_certificate_without_a_user_is_denied_only_once_a_majority_has_confirmed_that_c394() {
    for (protocol, ask) in PORTS.into_iter().flat_map(|port| [(port, PUT), (port, GET)]) {
        let mut cluster = cluster();
        for (is_cut_off, expected, lines) in [(false, Answer::Denied, 1), (true, Answer::NotNow, 0)] {
            let mut client = Client::connect(&mut cluster, 1, protocol, "new", 7);
            cluster.nodes[1].is_cut_off = is_cut_off;
            ask(&mut client, &mut cluster);
            cluster.pass(Span::secs(8));
            assert_eq!((client.answer(&mut cluster), logged("audit").len()), (expected, lines), "{protocol:?}");
        }
    }
}

#[test]
fn a_certificate_without_a_user_waits_for_no_permit_where_default_suffices_c394() {
    for protocol in PORTS {
        let mut cluster = cluster();
        change_unseen(&mut cluster, &[("default", UserAction::Grant(Rights::READ.with(Rights::WRITE), b"new/"))]);
        cluster.pass(Span::secs(1));
        let mut client = Client::connect(&mut cluster, 1, protocol, "nobody", 7);
        let before = cluster.nodes[0].replica.raft().expect("formed").last();
        PUT(&mut client, &mut cluster);
        cluster.run(1);
        cluster.run(0);
        assert!(cluster.nodes[0].replica.raft().expect("formed").last() > before, "{protocol:?}");
        cluster.pass(Span::secs(1));
        assert_eq!(client.answer(&mut cluster), Answer::Done, "{protocol:?}");
    }
}
