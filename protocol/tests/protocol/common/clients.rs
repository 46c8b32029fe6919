//! Strategies for the frames that clients exchange with nodes.

use raftkv_protocol::cause::{Advice, FindingCause, PeerRefusal, RefusalSpan};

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
    pub(super) fn request_header()(request: u64, session: u64, sequence: u64, deadline_ms: u32, explain: bool, forward: bool, local: bool) -> RequestHeader {
        RequestHeader {
            request: RequestId(request),
            session: SessionId(session),
            sequence: Sequence(sequence),
            deadline_ms,
            explain,
            forward,
            read_mode: if local { ReadMode::Local } else { ReadMode::Linearizable },
        }
    }
}

pub(super) fn key() -> impl Strategy<Value = &'static [u8]> {
    vec(any::<u8>(), 0..20).prop_map(|key| &*key.leak())
}

pub(super) fn value() -> impl Strategy<Value = &'static [u8]> {
    vec(any::<u8>(), 0..60).prop_map(|value| &*value.leak())
}

pub(super) fn text(pattern: &'static str) -> impl Strategy<Value = &'static str> {
    pattern.prop_map(|text| &*text.leak())
}

pub(super) fn index() -> impl Strategy<Value = Index> {
    any::<u64>().prop_map(Index)
}

pub(super) fn request(kind: Kind) -> BoxedStrategy<Request<'static>> {
    match kind {
        Kind::Write => command().prop_map(Request::Write).boxed(),
        Kind::Get => key().prop_map(|key| Request::Get { key }).boxed(),
        Kind::GetEnd => key().prop_map(|key| Request::GetEnd { key }).boxed(),
        Kind::Login => (text(".{0,9}"), key().prop_map(Password))
            .prop_map(|(user, password)| Request::Login { user, password })
            .boxed(),
        Kind::Users => Just(Request::Users).boxed(),
        Kind::Leases => any::<u64>().prop_map(|after| Request::Leases { after: SessionId(after) }).boxed(),
        Kind::Watch => {
            prop_oneof![watch().prop_map(Request::Watch), watch().prop_map(Request::WatchWithPrevious)].boxed()
        }
        Kind::Unwatch => any::<u64>().prop_map(RequestId).prop_map(Request::Unwatch).boxed(),
        Kind::Scan => prop_oneof![
            scan().prop_map(Request::Scan),
            scan().prop_map(Request::ScanWithExpiry),
            (scan(), any::<bool>()).prop_map(|(scan, with_expiry)| Request::ScanToLimit { scan, with_expiry }),
            (scan(), index(), any::<bool>()).prop_map(|(scan, revision, with_expiry)| {
                Request::ScanAt { scan: Scan { view: None, ..scan }, revision, with_expiry }
            }),
            (key(), index()).prop_map(|(key, revision)| Request::Versions { key, revision }),
            Just(Request::History),
            Just(Request::Roles),
            text(".{0,40}").prop_map(|query| Request::Diagnostics { query }),
            transaction().prop_map(Request::ReadTransaction),
        ]
        .boxed(),
        Kind::CloseView => view().prop_map(Request::CloseView).boxed(),
        Kind::Status => Just(Request::Status).boxed(),
        Kind::SnapshotTake => Just(Request::TakeSnapshot).boxed(),
        Kind::Lead => option::of((0..u32::MAX).prop_map(NodeId)).prop_map(Request::Lead).boxed(),
        Kind::Members => Just(Request::Members).boxed(),
        Kind::MemberChange => member_change().prop_map(Request::ChangeMembers).boxed(),
        Kind::LogLevel => {
            let change = text(".{0,40}").prop_map(LogLevel::Change);
            prop_oneof![Just(LogLevel::Show), change, Just(LogLevel::Reset)].prop_map(Request::LogLevel).boxed()
        }
        other => panic!("{other} is not a request"),
    }
}

fn command() -> impl Strategy<Value = Command<'static>> {
    prop_oneof![
        (key(), value()).prop_map(|(key, value)| Command::Put { key, value }),
        (key(), value()).prop_map(|(key, value)| Command::Update { key, value }),
        key().prop_map(|key| Command::Remove { key }),
        (key(), index(), value()).prop_map(|(key, expected, value)| Command::CompareAndSet { key, expected, value }),
        (key(), any::<i64>()).prop_map(|(key, by)| Command::Increment { key, by }),
        vec(operation(), 1..6).prop_map(|operations| Command::Batch(batch(&operations))),
        Just(Command::OpenSession),
        Just(Command::CloseSession),
        Just(Command::KeepAlive),
        (any::<u64>().prop_map(SessionId), any::<u64>().prop_map(Sequence))
            .prop_map(|(session, sequence)| Command::QueryOutcome { session, sequence }),
        transaction().prop_map(Command::Transaction),
        any::<u64>().prop_map(|ttl_ms| Command::OpenLease { ttl_ms }),
        (1_u64.., any::<u64>()).prop_map(|(name, ttl_ms)| Command::OpenNamedLease { name, ttl_ms }),
        history_action().prop_map(Command::History),
        vec(any::<u64>().prop_map(SessionId), 1..4).prop_map(|leases| {
            let encoded = leak(Vec::new());
            Command::encode_keep_leases(&leases, encoded);
            Command::decode(encoded).expect("it is a command")
        }),
    ]
}

pub(super) fn operation() -> impl Strategy<Value = Operation<'static>> {
    prop_oneof![
        (key(), value()).prop_map(|(key, value)| Operation::Put { key, value }),
        (key(), value()).prop_map(|(key, value)| Operation::Update { key, value }),
        key().prop_map(|key| Operation::Remove { key }),
        (key(), index(), value()).prop_map(|(key, expected, value)| Operation::CompareAndSet { key, expected, value }),
        (key(), any::<i64>()).prop_map(|(key, by)| Operation::Increment { key, by }),
    ]
}

prop_compose! {
    fn watch()(from in key(), to in key(), start in start(), cluster: u64, keys_only: bool) -> Watch<'static> {
        Watch { from, to, start, cluster: ClusterId(cluster), keys_only }
    }
}

prop_compose! {
    fn scan()(
        view in option::of(view()),
        from in key(),
        to in key(),
        limit: u32,
        keys_only: bool,
        count_only: bool,
    ) -> Scan<'static> {
        Scan { view, from, to, limit, keys_only, count_only }
    }
}

prop_compose! {
    fn member_change()(
        action in 0..4,
        is_rehearsal: bool,
        is_to_vote: bool,
        node: u32,
        disk: u64,
        client_address in text(".{0,24}"),
        peer_address in text(".{0,24}"),
    ) -> MemberChange<'static> {
        let action = match action {
            0 => MemberAction::Admit { is_to_vote, client_address, peer_address },
            1 => MemberAction::Remove,
            2 => MemberAction::Promote,
            _ => MemberAction::Move { client_address, peer_address },
        };
        MemberChange { action, is_rehearsal, node: NodeId(node), incarnation: Incarnation(disk) }
    }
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
    pub(super) fn versioned()(
        value in value(),
        revision in index(),
        create_revision in index(),
        version: u64,
    ) -> Versioned<'static> {
        Versioned { value, revision, create_revision, version }
    }
}

fn cause() -> impl Strategy<Value = FindingCause> {
    let spans = vec![RefusalSpan::Indefinite, RefusalSpan::ForNow, RefusalSpan::ForSeconds];
    let refusal = (any::<u32>(), prop::sample::select(spans), any::<u32>())
        .prop_map(|(peer, span, why_at)| PeerRefusal { peer: NodeId(peer), span, why_at });
    let advice = vec![Advice::Recover, Advice::ReplaceMember, Advice::AddMember, Advice::AddMemberWithEtcdctl];
    prop_oneof![
        Just(FindingCause::PairWaits),
        vec(any::<u32>().prop_map(NodeId), 0..3).prop_map(FindingCause::NotConnected),
        refusal.clone().prop_map(FindingCause::Refuses),
        refusal.prop_map(FindingCause::RefusedBy),
        (prop::sample::select(advice), any::<u32>()).prop_map(|(advice, at)| FindingCause::Advises { advice, at }),
    ]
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
        causes in vec((any::<u32>(), cause()), 0..4),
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
            causes,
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

pub(super) fn body() -> impl Strategy<Value = ReplyBody<'static>> {
    let item = (key(), versioned()).prop_map(|(key, versioned)| Item { key, versioned });
    prop_oneof![
        Just(ReplyBody::Empty),
        text(".{0,60}").prop_map(ReplyBody::Message),
        versioned().prop_map(ReplyBody::Value),
        (option::of(view()), any::<u64>(), vec(item, 0..5), key())
            .prop_map(|(view, count, items, resume)| ReplyBody::Page(Page { view, count, items, resume })),
        node_status().prop_map(|status| ReplyBody::Status(Box::new(status))),
        any::<i64>().prop_map(ReplyBody::Number),
        any::<(u64, u64, u32)>().prop_map(|(id, ttl_ms, window)| {
            ReplyBody::Session(SessionTerms { id: SessionId(id), ttl_ms, window })
        }),
        refused().prop_map(ReplyBody::Refused),
        fate().prop_map(ReplyBody::Fate),
        known_members().prop_map(|members| ReplyBody::Members(Box::new(members))),
        (any::<bool>(), option::of(vec(step_result(), 0..5).prop_map(|steps| results(&steps))))
            .prop_map(|(held, results)| ReplyBody::Decided(TransactionResult { held, results })),
        any::<(u64, u64)>()
            .prop_map(|(time, left_ms)| ReplyBody::KeyEnd(KeyExpiry { ends: Expiry::At(LogTime(time)), left_ms })),
        (any::<(u32, u32, bool)>(), "[a-z]{1,9}", any::<Vec<u8>>()).prop_map(
            |((caller, id, has_password), name, prefix)| {
                let user =
                    User { id: UserId(id), name, has_password, grants: vec![Grant { prefix, rights: Rights::READ }] };
                ReplyBody::Users(UserList { caller: UserId(caller), users: vec![user] })
            }
        ),
        proptest::collection::vec(any::<[u64; 4]>(), 0..4).prop_map(|leases| {
            let lease = |[id, ttl_ms, left_ms, keys]: [u64; 4]| OpenLease { id: SessionId(id), ttl_ms, left_ms, keys };
            ReplyBody::Leases(leases.into_iter().map(lease).collect())
        }),
        (index(), index(), vec(version(), 0..5))
            .prop_map(|(compacted, resume, changes)| ReplyBody::Versions(Versions { compacted, resume, changes })),
        history_status().prop_map(ReplyBody::History),
        "[a-z]{1,9}".prop_map(|name| ReplyBody::Roles(vec![raftkv_protocol::roles::Role::new(&name)])),
        (any::<u32>(), entry_id(), any::<u64>()).prop_map(|(node, last, bytes)| ReplyBody::Snapshot(TakenSnapshot {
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
        leader in option::of((any::<u32>(), text(".{0,24}"))),
        body in body(),
        trailer in key(),
    ) -> Reply<'static> {
        let leader = leader.map(|(node, address)| LeaderHint { node: NodeId(node), address });
        let header = ReplyHeader { request: RequestId(request), status, reason, effect, revision: Index(revision) };
        Reply { header, leader, body, trailer }
    }
}

prop_compose! {
    pub(super) fn entry_id()(term: u64, index: u64) -> EntryId {
        EntryId { term: Term(term), index: Index(index) }
    }
}
