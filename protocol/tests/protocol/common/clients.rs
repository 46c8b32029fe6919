//! Strategies for the frames that clients exchange with nodes.

use super::*;

prop_compose! {
    pub(super) fn member()(id: u32, incarnation: u64, client_address in ".{0,24}", peer_address in ".{0,24}") -> Member {
        Member { id: NodeId(id), incarnation: Incarnation(incarnation), client_address, peer_address }
    }
}

prop_compose! {
    pub(super) fn life()(former: u64, starts: u64, numbers in vec(any::<u64>(), 0..17), term: u64, durable: u64) -> Life {
        Life { former: Incarnation(former), starts, numbers, term: Term(term), durable: Index(durable) }
    }
}

prop_compose! {
    pub(super) fn hello()(
        versions: (u16, u16),
        feature_level: u32,
        purpose in prop::sample::select(vec![Purpose::Client, Purpose::Peer, Purpose::Snapshot]),
        cluster: u64,
        node: u32,
        incarnation: u64,
        initial_members in vec(member(), 0..4),
        life in life(),
    ) -> Hello {
        Hello {
            version_min: versions.0,
            version_max: versions.1,
            feature_level,
            purpose,
            cluster: ClusterId(cluster),
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            initial_members,
            life: if purpose == Purpose::Client { Life::default() } else { life },
        }
    }
}

prop_compose! {
    pub(super) fn refusal()(version_min: u16, version_max: u16, reason in reason(), text in ".{0,80}") -> Refusal {
        Refusal { version_min, version_max, reason, text }
    }
}

pub(super) fn reason() -> impl Strategy<Value = Reason> {
    prop::sample::select(Reason::ALL.to_vec())
}

prop_compose! {
    pub(super) fn view()(boot: u64, revision: u64, serial: u64) -> ViewId {
        ViewId { boot, revision: Index(revision), serial }
    }
}

prop_compose! {
    pub(super) fn request_header()(request: u64, session: u64, sequence: u64, deadline_ms: u32, explain: bool, local: bool) -> RequestHeader {
        RequestHeader {
            request: RequestId(request),
            session: SessionId(session),
            sequence: Sequence(sequence),
            deadline_ms,
            explain,
            read_mode: if local { ReadMode::Local } else { ReadMode::Linearizable },
        }
    }
}

pub(super) fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..20)
}

pub(super) fn value() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..60)
}

pub(super) fn request(kind: Kind) -> BoxedStrategy<OwnedRequest> {
    match kind {
        Kind::Write => prop_oneof![
            (key(), value()).prop_map(|(key, value)| OwnedRequest::Put(key, value)),
            (key(), value()).prop_map(|(key, value)| OwnedRequest::Update(key, value)),
            key().prop_map(OwnedRequest::Remove),
            (key(), any::<u64>(), value()).prop_map(|(key, at, value)| OwnedRequest::CompareAndSet(key, at, value)),
            (key(), any::<i64>()).prop_map(|(key, by)| OwnedRequest::Increment(key, by)),
            vec(operation(), 1..6).prop_map(batch),
            Just(OwnedRequest::OpenSession),
            Just(OwnedRequest::CloseSession),
            Just(OwnedRequest::KeepAlive),
            any::<(u64, u64)>().prop_map(|(session, sequence)| OwnedRequest::QueryOutcome(session, sequence)),
            transaction().prop_map(OwnedRequest::Command),
            any::<u64>().prop_map(|ttl_ms| OwnedRequest::Command(encoded_command(Command::OpenLease { ttl_ms }))),
            (1_u64.., any::<u64>()).prop_map(|(name, ttl_ms)| OwnedRequest::Command(encoded_command(
                Command::OpenNamedLease { name, ttl_ms }
            ))),
            history_action().prop_map(|action| OwnedRequest::Command(encoded_command(Command::History(action)))),
            vec(any::<u64>(), 1..4).prop_map(|leases| {
                let mut encoded = Vec::new();
                let leases: Vec<SessionId> = leases.into_iter().map(SessionId).collect();
                Command::encode_keep_leases(&leases, &mut encoded);
                OwnedRequest::Command(encoded)
            }),
        ]
        .boxed(),
        Kind::Get => key().prop_map(OwnedRequest::Get).boxed(),
        Kind::GetEnd => key().prop_map(OwnedRequest::GetEnd).boxed(),
        Kind::Login => (".{0,9}", key()).prop_map(|(user, password)| OwnedRequest::Login(user, password)).boxed(),
        Kind::Users => Just(OwnedRequest::Users).boxed(),
        Kind::Leases => any::<u64>().prop_map(OwnedRequest::Leases).boxed(),
        Kind::Watch => (key(), key(), start(), any::<(u64, bool, bool)>())
            .prop_map(|(from, to, start, (cluster, keys_only, with_previous))| {
                let watch = if with_previous { OwnedRequest::WatchWithPrevious } else { OwnedRequest::Watch };
                watch(from, to, start, cluster, keys_only)
            })
            .boxed(),
        Kind::Unwatch => any::<u64>().prop_map(OwnedRequest::Unwatch).boxed(),
        Kind::Scan => prop_oneof![
            scan(option::of(view())),
            scan(option::of(view())).prop_map(|scan| OwnedRequest::ScanWithExpiry(scan.into())),
            (scan(Just(None)), any::<(u64, bool)>()).prop_map(|(scan, (revision, with_expiry))| {
                OwnedRequest::ScanAt(scan.into(), revision, with_expiry)
            }),
            (key(), any::<u64>()).prop_map(|(key, revision)| OwnedRequest::Versions(key, revision)),
            Just(OwnedRequest::History),
            Just(OwnedRequest::Roles),
            ".{0,40}".prop_map(OwnedRequest::Diagnostics),
            transaction().prop_map(OwnedRequest::ReadTransaction),
        ]
        .boxed(),
        Kind::CloseView => view().prop_map(OwnedRequest::CloseView).boxed(),
        Kind::Status => Just(OwnedRequest::Status).boxed(),
        Kind::SnapshotTake => Just(OwnedRequest::TakeSnapshot).boxed(),
        Kind::Lead => prop::option::of(0..u32::MAX).prop_map(OwnedRequest::Lead).boxed(),
        Kind::Members => Just(OwnedRequest::Members).boxed(),
        Kind::MemberChange => (0..4_u8, any::<(bool, bool, u32, u64)>(), ".{0,24}", ".{0,24}")
            .prop_map(|(action, (is_rehearsal, is_to_vote, node, disk), client, peer)| {
                let addresses = if action == 0 || action == 3 { [client, peer] } else { Default::default() };
                OwnedRequest::ChangeMembers(action, is_rehearsal, is_to_vote && action == 0, node, disk, addresses)
            })
            .boxed(),
        Kind::LogLevel => prop_oneof![
            Just(OwnedRequest::ShowLogLevel),
            ".{0,40}".prop_map(OwnedRequest::ChangeLogLevel),
            Just(OwnedRequest::ResetLogLevel),
        ]
        .boxed(),
        other => panic!("{other} is not a request"),
    }
}

pub(super) fn scan(view: impl Strategy<Value = Option<ViewId>>) -> impl Strategy<Value = OwnedRequest> {
    (view, key(), key(), any::<(u32, bool, bool)>()).prop_map(|(view, from, to, (limit, keys_only, count_only))| {
        OwnedRequest::Scan { view, from, to, limit, keys_only, count_only }
    })
}

type OwnedOperation = (u8, Vec<u8>, u64, Vec<u8>);

pub(super) fn operation() -> impl Strategy<Value = OwnedOperation> {
    (0..5_u8, key(), any::<u64>(), value())
}

pub(super) fn batch(operations: Vec<OwnedOperation>) -> OwnedRequest {
    let mut builder = BatchBuilder::default();
    for (kind, key, number, value) in &operations {
        let pushed = builder.push(match kind {
            0 => Operation::Put { key, value },
            1 => Operation::Update { key, value },
            2 => Operation::Remove { key },
            3 => Operation::CompareAndSet { key, expected: Index(*number), value },
            _ => Operation::Increment { key, by: number.cast_signed() },
        });
        assert!(pushed);
    }
    OwnedRequest::Batch(builder)
}

prop_compose! {
    pub(super) fn refused()(position: u32, revision: u64) -> RefusedOperation {
        RefusedOperation { position, revision: Index(revision) }
    }
}

pub(super) fn detail() -> impl Strategy<Value = Detail> {
    prop_oneof![
        Just(Detail::Nothing),
        any::<i64>().prop_map(Detail::Number),
        refused().prop_map(Detail::Refused),
        any::<bool>().prop_map(Detail::Held),
    ]
}

prop_compose! {
    pub(super) fn answer()(
        status in prop::sample::select(Status::ALL.to_vec()),
        reason in reason(),
        effect in prop::sample::select(vec![Effect::None, Effect::Applied, Effect::Unknown]),
        revision: u64,
        detail in detail(),
    ) -> Answer {
        Answer { status, reason, effect, revision: Index(revision), detail }
    }
}

pub(super) fn fate() -> impl Strategy<Value = Fate> {
    prop_oneof![
        3 => answer().prop_map(Fate::Executed),
        1 => prop::sample::select(vec![Fate::Never, Fate::Forgotten, Fate::SessionExpired]),
    ]
}

prop_compose! {
    pub(super) fn versioned()(value in value(), revision: u64, create_revision: u64, version: u64) -> OwnedVersioned {
        OwnedVersioned { value, revision, create_revision, version }
    }
}

prop_compose! {
    pub(super) fn node_status()(
        ids: (u32, u64, u64, Option<u32>),
        name in ".{0,10}",
        role in prop::sample::select(vec![Role::Follower, Role::Candidate, Role::Leader, Role::Learner]),
        numbers: [u64; 5],
        members in vec((member(), any::<bool>()), 0..4),
        notes in vec(".{0,30}", 0..3),
        counters in vec((".{0,12}", any::<u64>()), 0..4),
        build in (".{1,8}", ".{0,8}", vec((".{0,8}", any::<u32>()), 0..4)),
    ) -> NodeStatus {
        let member = |(member, connected): (Member, bool)| MemberStatus {
            id: member.id,
            client_address: member.client_address,
            peer_address: member.peer_address,
            connected,
        };
        NodeStatus {
            id: NodeId(ids.0),
            name,
            cluster: ClusterId(ids.1),
            role,
            term: Term(ids.2),
            leader: ids.3.map(NodeId),
            commit_index: Index(numbers[0]),
            applied_index: Index(numbers[1]),
            durable_index: Index(numbers[2]),
            uptime_ms: numbers[3],
            keys: numbers[4],
            members: members.into_iter().map(member).collect(),
            notes,
            counters,
            build: Build { version: build.0, commit: build.1, formats: build.2 },
        }
    }
}

prop_compose! {
    pub(super) fn known_members()(
        is_settled: bool,
        commit: u64,
        members in vec((member(), 0..3_usize, any::<bool>(), option::of(any::<u64>())), 0..4),
        waiting in vec((member(), any::<bool>()), 0..3),
    ) -> Members {
        let state = |(member, vote, is_connected, matched): (Member, usize, bool, Option<u64>)| MemberState {
            member,
            vote: [Vote::Has, Vote::Gets, Vote::Lacks][vote],
            is_connected,
            matched: matched.map(Index),
        };
        let waiting = waiting.into_iter().map(|(member, has_data)| WaitingNode { member, has_data });
        let members = members.into_iter().map(state).collect();
        Members { is_settled, commit: Index(commit), members, waiting: waiting.collect() }
    }
}

pub(super) fn body() -> impl Strategy<Value = OwnedBody> {
    prop_oneof![
        Just(OwnedBody::Empty),
        ".{0,60}".prop_map(OwnedBody::Message),
        versioned().prop_map(OwnedBody::Value),
        (option::of(view()), any::<u64>(), vec((key(), versioned()), 0..5), key())
            .prop_map(|(view, count, items, resume)| OwnedBody::Page { view, count, items, resume }),
        node_status().prop_map(|status| OwnedBody::Status(Box::new(status))),
        any::<i64>().prop_map(OwnedBody::Number),
        any::<(u64, u64, u32)>().prop_map(|(id, ttl_ms, window)| {
            OwnedBody::Session(SessionTerms { id: SessionId(id), ttl_ms, window })
        }),
        refused().prop_map(OwnedBody::Refused),
        fate().prop_map(OwnedBody::Fate),
        known_members().prop_map(|members| OwnedBody::Members(Box::new(members))),
        (any::<bool>(), option::of(vec((0..13_u8, any::<u64>(), versioned()), 0..5))).prop_map(|(held, results)| {
            OwnedBody::TransactionResult(held, results.map(|results| encoded_results(&results)))
        }),
        any::<(u64, u64)>()
            .prop_map(|(time, left_ms)| OwnedBody::KeyExpiry(KeyExpiry { ends: Expiry::At(LogTime(time)), left_ms })),
        (any::<(u32, u32, bool)>(), "[a-z]{1,9}", any::<Vec<u8>>()).prop_map(
            |((caller, id, has_password), name, prefix)| {
                let user =
                    User { id: UserId(id), name, has_password, grants: vec![Grant { prefix, rights: Rights::READ }] };
                OwnedBody::Users(UserList { caller: UserId(caller), users: vec![user] })
            }
        ),
        proptest::collection::vec(any::<[u64; 4]>(), 0..4).prop_map(|leases| {
            let lease = |[id, ttl_ms, left_ms, keys]: [u64; 4]| OpenLease { id: SessionId(id), ttl_ms, left_ms, keys };
            OwnedBody::Leases(leases.into_iter().map(lease).collect())
        }),
        (any::<(u64, u64)>(), vec(version(1..5), 0..5))
            .prop_map(|((compacted, resume), changes)| OwnedBody::Versions(compacted, resume, changes)),
        history_status().prop_map(OwnedBody::History),
        "[a-z]{1,9}".prop_map(|name| OwnedBody::Roles(vec![raftkv_protocol::roles::Role::new(&name)])),
        (any::<u32>(), entry_id(), any::<u64>()).prop_map(|(node, last, bytes)| OwnedBody::Snapshot(TakenSnapshot {
            node: NodeId(node),
            last,
            bytes
        })),
    ]
}

prop_compose! {
    pub(super) fn reply()(
        request: u64,
        status in prop::sample::select(Status::ALL.to_vec()),
        reason in reason(),
        effect in prop::sample::select(vec![Effect::None, Effect::Applied, Effect::Unknown]),
        revision: u64,
        leader in option::of((any::<u32>(), ".{0,24}")),
        body in body(),
        trailer in key(),
    ) -> OwnedReply {
        let leader = leader.map(|(node, address)| (NodeId(node), address));
        let header = ReplyHeader { request: RequestId(request), status, reason, effect, revision: Index(revision) };
        OwnedReply { header, leader, body, trailer }
    }
}

prop_compose! {
    pub(super) fn entry_id()(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: Index(index) }
    }
}
