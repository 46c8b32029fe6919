//! The frames and entries from which the vectors are made.

use raftkv_protocol::message::DigestCheck;

use raftkv_protocol::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};

use super::*;

pub(super) fn members(incarnations: [u64; 3]) -> Vec<Member> {
    let member = |(id, incarnation): (u32, u64)| Member {
        id: NodeId(id),
        incarnation: Incarnation(incarnation),
        client_address: format!("127.0.0.1:{}", 7400 + 10 * id),
        peer_address: format!("127.0.0.1:{}", 7401 + 10 * id),
    };
    (0..3).zip(incarnations).map(member).collect()
}

pub(super) fn hellos() -> Vec<Described> {
    let formatted = Hello {
        purpose: Purpose::Peer,
        cluster: ClusterId(0x1122_3344_5566_7788),
        node: NodeId(2),
        incarnation: Incarnation(0x0a0b_0c0d_0e0f_1011),
        ..Hello::client()
    };
    let unformatted = Hello { cluster: ClusterId(0), initial_members: members([0; 3]), ..formatted.clone() };
    let numbers = vec![0x0102, 0x0304, 0x0506];
    let life = Life { former: Incarnation(0), starts: 3, numbers, term: Term(7), durable: Index(4096) };
    let started_again = Hello { life, ..formatted.clone() };
    let refusal = Refusal {
        version_min: 1,
        version_max: 1,
        reason: Reason::WrongCluster,
        text: "this is node 0 of cluster 1122334455667788".to_owned(),
    };
    vec![
        (
            "hello_client",
            "A client, protocol version 1, that does not care which cluster it meets.",
            Sample::Hello(Hello::client()),
        ),
        (
            "hello_peer",
            "Node 2 of cluster 0x1122334455667788, incarnation 0x0a0b0c0d0e0f1011.",
            Sample::Hello(formatted.clone()),
        ),
        (
            "hello_peer_unformatted",
            "The same node before there is a cluster, with its list of initial members.",
            Sample::Hello(unformatted),
        ),
        (
            "hello_peer_started",
            "The node of hello_peer, which says that its disk has had three starts, and what it holds.",
            Sample::Hello(started_again),
        ),
        (
            "hello_reply",
            "The accepting side's own HELLO.",
            Sample::HelloReply(HelloReply::Accepted(Hello { purpose: Purpose::Client, ..formatted })),
        ),
        ("refusal", "Reason 15 (wrong cluster) and a text.", Sample::HelloReply(HelloReply::Refused(refusal))),
    ]
}

pub(super) fn requests() -> Vec<Described> {
    let header = RequestHeader { request: RequestId(1), deadline_ms: 5000, ..RequestHeader::default() };
    let all = RequestHeader {
        request: RequestId(0x0102_0304_0506_0708),
        session: SessionId(0x1112_1314_1516_1718),
        sequence: Sequence(0x2122_2324_2526_2728),
        deadline_ms: 0x3132_3334,
        explain: true,
        forward: false,
        read_mode: ReadMode::Local,
    };
    let view = ViewId { boot: 0xb007, revision: Index(42), serial: 3 };
    let scan = Scan { view: None, from: b"", to: b"", limit: 0, keys_only: false, count_only: false };
    let everything = Watch { from: b"", to: b"", start: Start::State, cluster: ClusterId(0), keys_only: true };
    let cluster = ClusterId(0x1122_3344_5566_7788);
    let resumed = Watch { from: b"a", to: b"b", start: Start::After(Index(42)), cluster, keys_only: false };
    let admit = MemberAction::Admit { is_to_vote: true, client_address: "h:7400", peer_address: "h:7401" };
    let request = |request| Sample::Request(header, request);
    let write = |command| request(Request::Write(command));
    let change_members = |action, is_rehearsal, node, disk| {
        let incarnation = Incarnation(disk);
        request(Request::ChangeMembers(MemberChange { action, is_rehearsal, node: NodeId(node), incarnation }))
    };
    vec![
        (
            "put",
            "Request 1, deadline 5,000 ms: put hello = raftkv.",
            write(Command::Put { key: b"hello", value: b"raftkv" }),
        ),
        ("update", "update hello = an empty value.", write(Command::Update { key: b"hello", value: b"" })),
        ("remove", "remove hello.", write(Command::Remove { key: b"hello" })),
        (
            "put_every_field",
            "put 00 ff = ff 00 with every header field set.",
            Sample::Request(all, Request::Write(Command::Put { key: &[0, 255], value: &[255, 0] })),
        ),
        (
            "increment_in_session",
            "Sequence 7 of session 42: increment hits by 1.",
            Sample::Request(
                RequestHeader { session: SessionId(42), sequence: Sequence(7), ..header },
                Request::Write(Command::Increment { key: b"hits", by: 1 }),
            ),
        ),
        ("open_session", "Open a session.", write(Command::OpenSession)),
        ("get", "get hello.", request(Request::Get { key: b"hello" })),
        ("get_end", "When does hello end by itself?", request(Request::GetEnd { key: b"hello" })),
        (
            "login",
            "As app, with the password secret.",
            request(Request::Login { user: "app", password: Password(b"secret") }),
        ),
        ("users", "The users.", request(Request::Users)),
        ("leases", "The leases with ids above 40.", request(Request::Leases { after: SessionId(40) })),
        (
            "watch",
            "The changes from a (included) to b (excluded) after revision 42 of cluster 0x1122334455667788.",
            request(Request::Watch(resumed)),
        ),
        ("watch_state", "All keys there are, then their changes, without values.", request(Request::Watch(everything))),
        ("unwatch", "End the watch that request 7 began.", request(Request::Unwatch(RequestId(7)))),
        (
            "get_every_field",
            "get hello with every header field set, local.",
            Sample::Request(all, Request::Get { key: b"hello" }),
        ),
        (
            "scan_first",
            "First page: from a (included) to b (excluded), server's page size.",
            request(Request::Scan(Scan { from: b"a", to: b"b", ..scan })),
        ),
        (
            "scan_next",
            "Next page on view (0xb007, 42, 3) from am to the end, at most 100 keys, without values.",
            request(Request::Scan(Scan { view: Some(view), from: b"am", limit: 100, keys_only: true, ..scan })),
        ),
        ("scan_count", "Count all keys.", request(Request::Scan(Scan { count_only: true, ..scan }))),
        ("close_view", "Close view (0xb007, 42, 3).", request(Request::CloseView(view))),
        ("status", "The asked node's status.", request(Request::Status)),
        ("snapshot_take", "Take a snapshot of the asked node's state.", request(Request::TakeSnapshot)),
        ("log_level_show", "The asked node's log filter.", request(Request::LogLevel(LogLevel::Show))),
        (
            "log_level_change",
            "From now on, its rooms raft and wal log at debug and at warn.",
            request(Request::LogLevel(LogLevel::Change("raft=debug,wal=warn"))),
        ),
        ("log_level_reset", "Back to what it was started with.", request(Request::LogLevel(LogLevel::Reset))),
        ("lead", "Member 2 is to lead.", request(Request::Lead(Some(NodeId(2))))),
        ("lead_any", "Whichever member suits best is to lead.", request(Request::Lead(None))),
        ("members", "The members as the asked node knows them.", request(Request::Members)),
        (
            "member_admit",
            "Node 3 with disk 0x33 becomes a member, and votes when it has caught up.",
            change_members(admit, false, 3, 0x33),
        ),
        (
            "member_remove",
            "Could node 1 with disk 0x11 be taken out?",
            change_members(MemberAction::Remove, true, 1, 0x11),
        ),
    ]
}

pub(super) fn replies() -> Vec<Described> {
    let item = |key, value, revision| Item { key, versioned: second_version(value, revision) };
    let page = ReplyBody::Page(Page {
        view: Some(ViewId { boot: 0xb007, revision: Index(42), serial: 3 }),
        count: 2,
        items: vec![item(b"a", b"1", 41), item(b"al", b"", 42)],
        resume: b"am",
    });
    let last_page = ReplyBody::Page(Page { view: None, count: 0, items: Vec::new(), resume: b"" });
    let hint = |node, address| Some(LeaderHint { node: NodeId(node), address });
    let updated = reply_of(Status::Ok, Reason::None, Effect::Applied, 43, ReplyBody::Empty);
    let redirect = reply_of(Status::Redirect, Reason::NotLeader, Effect::None, 0, ReplyBody::Empty);
    let decided = |results| ReplyBody::Decided(TransactionResult { held: true, results });
    let read = StepResult::Found { versioned: second_version(b"raftkv", 42), ends: Expiry::With(SessionId(9)) };
    let grants = vec![Grant { prefix: b"app/".into(), rights: Rights::READ }];
    let app = User { id: UserId(2), name: "app".into(), has_password: true, grants };
    let written = Change { key: b"a", what: Happened::Written(second_version(b"1", 42)) };
    let removed = Change { key: b"b", what: Happened::Removed(Index(43)) };
    vec![
        ("created", "Request 1 created a key at revision 42.", applied(Status::Created, 42, ReplyBody::Empty)),
        (
            "updated",
            "Request 1 replaced a value at revision 43; with leader hint and trailer.",
            Sample::Reply(Reply { leader: hint(0, "127.0.0.1:7400"), trailer: b"receipt", ..updated }),
        ),
        (
            "value",
            "The value raftkv: revision 42, created at 41, version 2; read at applied index 50.",
            found(50, ReplyBody::Value(second_version(b"raftkv", 42))),
        ),
        (
            "decided",
            "All conditions of a transaction held; its steps created a key, \
             and read raftkv, which ends with session 9.",
            applied(Status::Ok, 51, decided(Some(results(&[StepResult::Created, read])))),
        ),
        (
            "decided_again",
            "The same as an answer to a copy, when the results are not kept any more.",
            applied(Status::Ok, 51, decided(None)),
        ),
        (
            "key_end",
            "The key ends when log time is 1,700,000,000,000 ms, in 30 s.",
            found(50, ReplyBody::KeyEnd(KeyExpiry { ends: Expiry::At(LogTime(1_700_000_000_000)), left_ms: 30_000 })),
        ),
        (
            "leases",
            "At revision 50 lease 42 owns 2 keys; 7 of its 10 seconds are left.",
            found(
                50,
                ReplyBody::Leases(vec![OpenLease { id: SessionId(42), ttl_ms: 10_000, left_ms: 7_000, keys: 2 }]),
            ),
        ),
        (
            "users",
            "To user 2: it is app, has a password, and may read app/.",
            found(50, ReplyBody::Users(UserList { caller: UserId(2), users: vec![app] })),
        ),
        (
            "events",
            "Of the watch that request 7 began: a was written at 42, b removed at 43, \
             and there is nothing more up to 45.",
            events_of(45, Part::Changes, vec![written, removed]),
        ),
        (
            "events_first",
            "The first keys of the range, as of revision 50: what was known of it is void.",
            events_of(50, Part::First, vec![written]),
        ),
        (
            "not_found",
            "No such key, read at applied index 50.",
            failed(Status::NotFound, Reason::None, 50, ReplyBody::Empty),
        ),
        ("exists", "The key exists.", failed(Status::Exists, Reason::None, 44, ReplyBody::Empty)),
        ("redirect", "Ask node 2.", Sample::Reply(Reply { leader: hint(2, "127.0.0.1:7420"), ..redirect })),
        (
            "no_leader",
            "Not executed: no leader is known.",
            failed(Status::NotExecuted, Reason::NoLeader, 0, ReplyBody::Message("no leader: 1 of 3 nodes connected")),
        ),
        (
            "unknown",
            "The deadline passed; the outcome is unknown.",
            Sample::Reply(reply_of(Status::Unknown, Reason::Deadline, Effect::Unknown, 0, ReplyBody::Empty)),
        ),
        (
            "bad_request",
            "Malformed, with a sentence.",
            failed(Status::BadRequest, Reason::Malformed, 0, ReplyBody::Message("the bytes end inside `key`")),
        ),
        (
            "incremented",
            "The sum after an increment at revision 45 is -2.",
            applied(Status::Ok, 45, ReplyBody::Number(-2)),
        ),
        (
            "session",
            "Session 46 was opened: it lives 300,000 ms without use and has a window of 256.",
            applied(
                Status::Created,
                46,
                ReplyBody::Session(SessionTerms { id: SessionId(46), ttl_ms: 300_000, window: 256 }),
            ),
        ),
        (
            "refused",
            "The third operation of a batch found its key at revision 40, which it did not expect.",
            failed(
                Status::ConditionFailed,
                Reason::RevisionMismatch,
                47,
                ReplyBody::Refused(RefusedOperation { position: 2, revision: Index(40) }),
            ),
        ),
        (
            "session_expired",
            "The session is gone: this attempt was not applied.",
            failed(Status::NotExecuted, Reason::SessionExpired, 0, ReplyBody::Empty),
        ),
        (
            "fate_executed",
            "What was asked about was an increment, executed at revision 45, with the sum -2.",
            found(
                48,
                ReplyBody::Fate(Fate::Executed(Answer {
                    status: Status::Ok,
                    reason: Reason::None,
                    effect: Effect::Applied,
                    revision: Index(45),
                    detail: Detail::Number(-2),
                })),
            ),
        ),
        ("fate_never", "It was never executed and never will be.", found(48, ReplyBody::Fate(Fate::Never))),
        ("page", "Two keys of a view, and where the next page starts.", found(42, page)),
        ("page_last", "An empty last page.", found(42, last_page)),
        ("node_status", "A leader's status.", found(50, ReplyBody::Status(Box::new(node_status())))),
        (
            "node_status_with_causes",
            "The same with two notes and their causes.",
            found(50, ReplyBody::Status(Box::new(with_causes()))),
        ),
        (
            "snapshot",
            "Node 2 has taken a snapshot that ends at (4, 50), of 8,192 bytes.",
            found(
                50,
                ReplyBody::Snapshot(TakenSnapshot {
                    node: NodeId(2),
                    last: EntryId { term: Term(4), index: Index(50) },
                    bytes: 8192,
                }),
            ),
        ),
        (
            "members",
            "Node 0 votes and has all, node 1 will vote and has entries up to 40, node 2 waits to be admitted.",
            found(50, ReplyBody::Members(Box::new(known_members()))),
        ),
    ]
}

pub(super) fn known_members() -> Members {
    let [zero, one, two] = members([10, 11, 12]).try_into().expect("three");
    let state = |member, vote, matched| MemberState { member, vote, is_connected: true, matched: Some(Index(matched)) };
    Members {
        is_settled: true,
        commit: Index(50),
        members: vec![state(zero, Vote::Has, 50), state(one, Vote::Gets, 40)],
        waiting: vec![WaitingNode { member: two, has_data: false }],
    }
}

pub(super) fn node_status() -> NodeStatus {
    let member = |member: Member| MemberStatus {
        connected: member.id != NodeId(2),
        id: member.id,
        client_address: member.client_address,
        peer_address: member.peer_address,
    };
    let formats = [("protocol", 1), ("log", 1), ("meta", 1), ("snapshot", 1)];
    NodeStatus {
        id: NodeId(0),
        name: "zero".to_owned(),
        cluster: ClusterId(0x1122_3344_5566_7788),
        role: Role::Leader,
        term: Term(4),
        leader: Some(NodeId(0)),
        commit_index: Index(51),
        applied_index: Index(50),
        durable_index: Index(52),
        uptime_ms: 60_000,
        keys: 12,
        members: members([0; 3]).into_iter().map(member).collect(),
        notes: vec!["node 2 is not connected".to_owned()],
        counters: vec![("puts".to_owned(), 30), ("gets".to_owned(), 7)],
        build: Build {
            version: "0.1.0".to_owned(),
            commit: "0123456789ab".to_owned(),
            formats: formats.map(|(name, version)| (name.to_owned(), version)).to_vec(),
        },
        causes: Vec::new(),
    }
}

fn with_causes() -> NodeStatus {
    let notes = ["not connected: node 2", "refused node 2: its disk is new; replace it"];
    let causes = vec![
        (0, FindingCause::NotConnected(vec![NodeId(2)])),
        (1, FindingCause::Refuses(PeerRefusal { peer: NodeId(2), span: RefusalSpan::Indefinite, why_at: 16 })),
        (1, FindingCause::Advises { advice: Advice::ReplaceMember, at: 31 }),
    ];
    NodeStatus { notes: notes.map(str::to_owned).into(), causes, ..node_status() }
}

pub(super) fn peer_messages() -> Vec<Described> {
    let message = |message| {
        Sample::Envelope(Envelope {
            cluster: ClusterId(0x1122_3344_5566_7788),
            incarnation: Incarnation(0x0a0b_0c0d_0e0f_1011),
            from: NodeId(0),
            to: NodeId(1),
            term: Term(4),
            message,
        })
    };
    let last = EntryId { term: Term(3), index: Index(10) };
    let append = AppendEntries {
        round: Round(9),
        lease_span_us: 0,
        heartbeat: false,
        previous: last,
        previous_chain: Chain(0x0123_4567_89ab_cdef),
        commit: Index(10),
        digest: DigestCheck::Agreed { index: Index(8), digest: 0xd1 },
        entries: entries(),
    };
    let heartbeat = AppendEntries { heartbeat: true, entries: Vec::new(), digest: DigestCheck::None, ..append.clone() };
    let reply = AppendReply {
        round: Round(9),
        lease_span_us: 0,
        matched: Index(12),
        reject: None,
        attachment: Default::default(),
        queue_us: 15,
        sync_us: 220,
    };
    let hint = RejectHint { rejected: Index(10), hint: EntryId { term: Term(2), index: Index(7) } };
    let format = ClusterIdentity { cluster: ClusterId(0x1122_3344_5566_7788), members: members([0xa0, 0xa1, 0xa2]) };
    vec![
        (
            "pre_vote",
            "Would node 1 vote for node 0 in term 4? Its last entry is (term 3, index 10).",
            message(Message::PreVote { last }),
        ),
        ("pre_vote_reply", "Yes.", message(Message::PreVoteReply { granted: true })),
        ("request_vote", "Vote for node 0 in term 4.", message(Message::RequestVote { last, transfer: false })),
        ("request_vote_reply", "No.", message(Message::RequestVoteReply { granted: false })),
        (
            "append_entries",
            "Round 9: a no-op (4, 11) and a put (4, 12) behind (3, 10), whose chain is 0123456789abcdef.",
            message(Message::AppendEntries(append)),
        ),
        ("heartbeat", "Round 9, nothing else.", message(Message::AppendEntries(heartbeat))),
        ("append_reply", "Matched up to 12; 15 us queued, 220 us syncing.", message(Message::AppendReply(reply))),
        (
            "append_reply_reject",
            "(3, 10) does not fit; try (2, 7).",
            message(Message::AppendReply(AppendReply { matched: Index(0), reject: Some(hint), ..reply })),
        ),
        ("read_index", "Context 77.", message(Message::ReadIndex { context: 77 })),
        (
            "read_index_reply",
            "Context 77: read index 12.",
            message(Message::ReadIndexReply { context: 77, index: Some(Index(12)) }),
        ),
        (
            "read_index_reply_none",
            "Context 77: ask again.",
            message(Message::ReadIndexReply { context: 77, index: None }),
        ),
        (
            "install_snapshot",
            "Node 0 has a snapshot of 5 MiB that ends with (3, 10), whose chain is 0123456789abcdef.",
            message(Message::InstallSnapshot(SnapshotOffer {
                last,
                chain: Chain(0x0123_4567_89ab_cdef),
                bytes: 5 << 20,
            })),
        ),
        ("timeout_now", "Campaign now.", message(Message::TimeoutNow)),
        ("watched", "Clients watch at the sender.", message(Message::Watched)),
        (
            "forward",
            "Write 7, of user 2: open a session.",
            message(Message::Forward {
                number: 7,
                write: Write {
                    user: UserId(2),
                    body: vec![7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into(),
                    ..Write::default()
                },
            }),
        ),
        (
            "forward_native",
            "Write 7, of a native client that waits for 5 s more: offer a session.",
            message(Message::Forward {
                number: 7,
                write: Write {
                    body: vec![16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0].into(),
                    timeout_ms: 5_000,
                    ..Write::default()
                },
            }),
        ),
        (
            "forward_reply",
            "Write 7 brought the number 42.",
            message(Message::ForwardReply {
                number: 7,
                verdict: ForwardResult::One(StepResult::Number { sum: 42, created: true }),
            }),
        ),
        (
            "format",
            "The cluster's birth certificate: three members with their incarnations.",
            message(Message::Format(format)),
        ),
    ]
}

pub(super) fn transfers() -> Vec<Described> {
    let last = EntryId { term: Term(4), index: Index(50) };
    let fetch = |offset, bytes_max| {
        let chain = Chain(0x0123_4567_89ab_cdef);
        Sample::Transfer(Transfer::Fetch(Fetch { last, chain, offset, bytes_max }))
    };
    let chunk = |offset, bytes| {
        let hash = 0xfeed_face_cafe_beef;
        Sample::Transfer(Transfer::Chunk(Chunk { index: Index(50), offset, total: 8192, hash, bytes }))
    };
    let gone = Transfer::Gone(Gone { reason: GoneReason::NotHere, text: "the newest snapshot here ends at 60" });
    vec![
        ("fetch_nothing", "What file is the snapshot that ends at (4, 50), chain 0123456789abcdef?", fetch(0, 0)),
        ("chunk_empty", "One of 8,192 bytes, with hash feedfacecafebeef.", chunk(0, b"")),
        ("fetch", "At most 6 bytes from offset 4,096 on.", fetch(4096, 6)),
        ("chunk", "The bytes `raftkv`.", chunk(4096, b"raftkv")),
        ("gone", "Reason 1 (not here) and a text.", Sample::Transfer(gone)),
    ]
}

/// A no-op and a put that follow the entry with term 3 and index 10.
pub(super) fn entries() -> Vec<Entry> {
    let put = encoded_command(Command::Put { key: b"hello", value: b"raftkv" });
    let previous = EntryId { term: Term(3), index: Index(10) };
    chained(previous, Chain(0x0123_4567_89ab_cdef), vec![(1, Vec::new()), (0, put)])
}
