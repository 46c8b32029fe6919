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
        for (is_cut_off, expected) in [(false, Answer::Denied), (true, Answer::NotNow)] {
            let mut client = Client::connect(&mut cluster, 1, protocol, "new", 7);
            cluster.nodes[1].is_cut_off = is_cut_off;
            ask(&mut client, &mut cluster);
            cluster.pass(Span::secs(8));
            assert_eq!(client.answer(&mut cluster), expected, "{protocol:?}");
            assert!((usize::from(!is_cut_off)..=1).contains(&logged("audit").len()), "{protocol:?}");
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

fn serializable(key: &str) -> Message {
    Message::default().with_bytes(1, key).with_number(7, 1)
}

/// Counterexample: the delay tells the client that it is denied, so it probes the keys without a trace.
#[test]
fn a_denial_is_audited_although_its_client_does_not_wait_for_it_c394() {
    let ends: [Ask; 2] = [
        |client, cluster| cluster.send(client.socket, &grpc::cancel(client.stream())),
        |client, cluster| {
            cluster.socket(client.socket).is_shut_down = true;
            cluster.notify(client.socket, true);
        },
    ];
    for (end, is_cut_off) in ends.into_iter().flat_map(|end| [(end, false), (end, true)]) {
        let mut cluster = cluster();
        let mut client = Client::connect(&mut cluster, 1, Protocol::Etcd, "app", 7);
        cluster.nodes[1].is_cut_off = is_cut_off;
        client.etcd(&mut cluster, "KV/Range", serializable("other/key"));
        cluster.run(1);
        end(&mut client, &mut cluster);
        cluster.run(1);
        cluster.pass(Span::secs(3));
        assert_eq!(logged("audit").len(), 1);
    }
}

#[test]
fn the_denials_of_one_pipeline_share_their_wait_c394() {
    let mut cluster = cluster();
    let mut client = Client::connect(&mut cluster, 1, Protocol::Native, "app", 7);
    for key in std::iter::repeat_n(&b"other/key"[..], 5).chain([&b"app/key"[..]]) {
        let header = RequestHeader { read_mode: ReadMode::Local, ..RequestHeader::default() };
        client.native_with(&mut cluster, header, Request::Get { key });
    }
    // Only the follower runs from the first answer on, so no further permit can be granted.
    let mut has_answer = || {
        cluster.run_once();
        !cluster.socket(client.socket).output.is_empty()
    };
    assert!((0..10).any(|_| has_answer()));
    (0..3).for_each(|_| _ = cluster.run(1));
    assert_eq!((client.replies(&mut cluster), logged("audit").len()), (6, 5));
}

/// Clients give up all watches of a stream that fails.
#[test]
fn an_unconfirmed_denial_of_a_watch_leaves_its_stream_open_c394() {
    let mut cluster = cluster();
    change_unseen(&mut cluster, &[("default", UserAction::Grant(Rights::READ, b"public/"))]);
    cluster.pass(Span::secs(1));
    let client = Client::connect(&mut cluster, 1, Protocol::Etcd, "nobody", 7);
    cluster.nodes[1].is_cut_off = true;
    let create = Message::default().with_bytes(1, Message::default().with_bytes(1, "other/key"));
    let message = [&[0][..], &(create.0.len() as u32).to_be_bytes(), &create.0].concat();
    let headers = grpc::frame(grpc::HEADERS, grpc::END_HEADERS, 1, &grpc::headers("/etcdserverpb.Watch/Watch"));
    cluster.send(client.socket, &[headers, grpc::frame(grpc::DATA, 0, 1, &message)].concat());
    cluster.pass(Span::secs(3));
    let bytes = cluster.receive(client.socket);
    let mut rest = &bytes[..];
    assert!(std::iter::from_fn(|| Frame::read(&mut rest)).all(|frame| !frame.is_last));
    assert!(bytes.windows(9).any(|text| text == b"no leader"));
}

/// A node resolves even the admin socket to no user for as long as it knows of no users at all.
#[test]
fn the_admin_socket_of_a_follower_that_has_missed_all_users_gets_no_denial_c394() {
    let mut cluster = MemoryCluster::new(3);
    let socket = cluster.connect_as(1, REDIS, Caller::local());
    let mut client = Client { socket, protocol: REDIS, sent: 0 };
    change_unseen(&mut cluster, &[ADD[0], ADD[1], ("default", UserAction::Revoke(Rights::ALL, b""))]);
    PUT(&mut client, &mut cluster);
    cluster.pass(Span::secs(1));
    assert_eq!(client.answer(&mut cluster), Answer::NotNow);
}
