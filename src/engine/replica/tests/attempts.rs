//! Native writes that a follower forwards (C-391), and the places that leases leave to sessions (C-392).

use kv::Fate;
use kv::limits::{LEASE_PLACES_MAX, SESSION_TTL_MS};
use protocol::command::{Leases, Operation};
use protocol::forward::ForwardResult;
use protocol::password::PasswordHash;
use protocol::transaction::{Action, Step, TransactionBuilder};
use protocol::users::{Rights, UserAction, UserChange};

use super::*;

const UPDATE: Command<'static> = Command::Update { key: b"k", value: b"v" };
const LEASE: Command<'static> = Command::OpenLease { ttl_ms: 3_600_000 };
const REDIRECT: WriteResult = WriteResult::NotExecuted { reason: Reason::NotLeader, leader: Some(NodeId(0)) };
const LEADER_CHANGED: WriteResult = WriteResult::Unknown { reason: Reason::LeaderChanged };

/// A cluster whose clients ask for their writes to be forwarded.
fn forwarding() -> Rig {
    Rig { may_forward: true, ..Rig::led(3) }
}

fn result(done: &[Completion]) -> WriteResult {
    let [Completion::Write { result, .. }] = done else { panic!("not one result: {done:?}") };
    *result
}

#[test]
fn a_follower_gives_the_results_that_the_leader_would_give_c391() {
    let mut transaction = TransactionBuilder::default();
    transaction.then(Step::new(Action::Get { key: b"k" }));
    transaction.then(Step::change(Operation::Remove { key: b"k" }));
    let lease = nth_write(1).0.to_le_bytes();
    let commands = [
        LEASE,
        Command::OpenSession,
        Command::OfferSession,
        UPDATE,
        Command::Put { key: b"k", value: b"" },
        Command::CompareAndSet { key: b"k", expected: Index(1), value: b"" },
        Command::Increment { key: b"n", by: -7 },
        Command::Transaction(transaction.transaction()),
        Command::QueryOutcome { session: SessionId(nth_write(2).0), sequence: Sequence(1) },
        Command::QueryOutcome { session: SessionId(1), sequence: Sequence(1) },
        Command::KeepAlive,
        Command::KeepLeases(Leases::one(&lease)),
        Command::CloseLease { lease: SessionId(nth_write(1).0) },
    ];
    let [at_leader, at_follower] = [0, 1].map(|node| {
        let mut rig = forwarding();
        commands.map(|command| rig.command(node, 1, &command))
    });
    assert_eq!(at_follower, at_leader);
    assert!(matches!(at_follower[7][..], [Completion::TransactionResult { .. }]), "{:?}", at_follower[7]);
    assert!(matches!(result(&at_follower[8]), WriteResult::Fate(Fate::Never, _)));
}

#[test]
fn a_follower_redirects_unless_its_leader_was_heard_lately_c391() {
    let mut rig = forwarding();
    rig.cut.insert(0);
    rig.wait(Span::millis(250));
    assert_eq!(result(&rig.command(2, 1, &UPDATE)), REDIRECT);
}

#[test]
fn a_write_whose_result_is_lost_has_an_unknown_outcome_and_is_not_resent_c391() {
    let lose_connection = |rig: &mut Rig| {
        rig.disconnect([0, 1]);
        rig.settle();
    };
    let lose_leader = |rig: &mut Rig| rig.wait(Span::secs(4));
    let losses: [fn(&mut Rig); 2] = [lose_connection, lose_leader];
    for lose in losses {
        let mut rig = forwarding();
        rig.cut.insert(0);
        assert_eq!(rig.command(1, 1, &UPDATE), []);
        lose(&mut rig);
        assert_eq!(result(&rig.take_done()), LEADER_CHANGED);
        rig.wait(Span::secs(10));
        assert_eq!(rig.replicas[1].store().keys(), 0);
    }
}

#[test]
fn each_write_is_answered_by_its_own_deadline_and_renewals_pass_a_full_window_c391() {
    let mut rig = forwarding();
    rig.command(0, 1, &LEASE);
    rig.cut_links.push([0, 1]);
    let large = Command::Update { key: b"k", value: &vec![0; 1 << 20] };
    rig.propose(1, 1, &large, TIMEOUT);
    rig.propose(1, 2, &large, Span::millis(100));
    rig.propose(1, 3, &large, Span::millis(50));
    rig.settle();
    rig.cut_links.clear();
    let lease = nth_write(1).0.to_le_bytes();
    let renewal = rig.command(1, 4, &Command::KeepLeases(Leases::one(&lease)));
    assert!(matches!(result(&renewal), WriteResult::Done(Outcome::SessionKept, _)));
    rig.wait(Span::millis(100));
    let unsent = write(3, WriteResult::NotExecuted { reason: Reason::Overload, leader: None }, true);
    assert_eq!(rig.take_done(), [unsent, write(2, WriteResult::Unknown { reason: Reason::Deadline }, true)]);
}

#[test]
fn a_flood_of_renewals_is_refused_and_delays_no_other_write_c391() {
    let mut rig = forwarding();
    rig.cut_links.push([0, 1]);
    let mut body = Vec::new();
    Command::encode_keep_leases(&[SessionId(1); 1_024], &mut body);
    let renewal = Command::decode(&body).expect("just encoded");
    (0..1_000).for_each(|_| rig.propose(1, 1, &renewal, TIMEOUT));
    rig.settle();
    let refused = write(1, WriteResult::NotExecuted { reason: Reason::Overload, leader: None }, true);
    assert!(rig.take_done().iter().filter(|done| **done == refused).count() > 700);
    rig.cut_links.clear();
    assert!(matches!(result(&rig.command(1, 2, &UPDATE)), WriteResult::Done(Outcome::Created, _)));
}

#[test]
fn the_leader_checks_the_password_of_a_forwarded_write_c391() {
    let [old, new] = [1, 2].map(|salt| PasswordHash::with_bcrypt(b"secret", 4, [salt; 16]).expect("a hash"));
    let mut rig = forwarding();
    rig.command(0, 1, &Command::ChangeUsers(UserChange { name: "app", action: UserAction::Add(Some(new.as_bytes())) }));
    rig.user = rig.replicas[0].store().users().named("app").expect("it was added").user.id;
    rig.credential = Credential::of(&old);
    let refused = WriteResult::NotExecuted { reason: Reason::LoginFailed, leader: None };
    assert_eq!(result(&rig.command(1, 1, &UPDATE)), refused);
    rig.credential = Credential::of(&new);
    assert!(matches!(result(&rig.command(1, 1, &UPDATE)), WriteResult::Done(Outcome::Created, _)));
}

#[test]
fn a_client_is_not_denied_because_its_follower_lacks_its_user_c394() {
    let mut rig = forwarding();
    let outdated = Credential::of_users(rig.replicas[1].store().users());
    let password = PasswordHash::with_bcrypt(b"secret", 4, [1; 16]).expect("a hash");
    let action = UserAction::Add(Some(password.as_bytes()));
    rig.command(0, 1, &Command::ChangeUsers(UserChange { name: "app", action }));
    rig.credential = outdated;
    assert!(matches!(result(&rig.command(1, 1, &UPDATE)), WriteResult::Done(Outcome::Created, _)), "anybody may");

    rig.credential = Credential::NONE;
    for (name, action) in
        [("app", UserAction::Grant(Rights::ALL, b"")), ("default", UserAction::Revoke(Rights::ALL, b""))]
    {
        rig.command(0, 1, &Command::ChangeUsers(UserChange { name, action }));
    }
    rig.credential = outdated;
    let try_again = WriteResult::NotExecuted { reason: Reason::Overload, leader: None };
    assert_eq!(result(&rig.command(1, 1, &UPDATE)), try_again);
    rig.credential = Credential::of_users(rig.replicas[0].store().users());
    assert_eq!(result(&rig.command(1, 1, &UPDATE)), WriteResult::Done(Outcome::Denied, Index(0)));
}

/// A client gives its lease up if the renewal is denied.
#[test]
fn a_renewal_is_not_denied_because_its_follower_lacks_its_user_c394() {
    let mut rig = forwarding();
    rig.command(0, 1, &LEASE);
    let lease = nth_write(1).0.to_le_bytes();
    let run = |rig: &mut Rig, node, credential, command: Command<'_>| {
        rig.credential = credential;
        rig.propose(node, 1, &command, TIMEOUT);
        rig.wait(Span::millis(200));
        result(&rig.take_done())
    };
    let change = |rig: &mut Rig, name, action: UserAction<'_>| {
        let changed = run(rig, 0, Credential::NONE, Command::ChangeUsers(UserChange { name, action }));
        assert!(matches!(changed, WriteResult::Done(Outcome::Created | Outcome::Updated, _)), "{changed:?}");
    };
    let renew = |rig: &mut Rig, credential| run(rig, 1, credential, Command::KeepLeases(Leases::one(&lease)));
    let outdated = Credential::of_users(rig.replicas[1].store().users());
    let password = PasswordHash::with_bcrypt(b"secret", 4, [1; 16]).expect("a hash");
    change(&mut rig, "app", UserAction::Add(Some(password.as_bytes())));
    change(&mut rig, "app", UserAction::Grant(Rights::ALL, b""));
    let kept = renew(&mut rig, outdated);
    assert!(matches!(kept, WriteResult::Done(Outcome::SessionKept, _)), "anybody may renew it: {kept:?}");

    change(&mut rig, "default", UserAction::Revoke(Rights::ALL, b""));
    assert_eq!(renew(&mut rig, outdated), WriteResult::NotExecuted { reason: Reason::Overload, leader: None });
    let current = Credential::of_users(rig.replicas[0].store().users());
    assert_eq!(renew(&mut rig, current), WriteResult::Done(Outcome::Denied, Index(0)));
}

#[test]
fn a_malformed_result_means_an_unknown_outcome_c391() {
    let bad_steps = [&[0; 9][..], &[0; 8], &[9, 1], &[0; 22], &[1, 0xff]].concat();
    for verdict in
        [ForwardResult::Stopped, ForwardResult::Whole(vec![9; 41].into()), ForwardResult::Whole(bad_steps.into())]
    {
        let mut rig = forwarding();
        rig.propose(1, 1, &UPDATE, TIMEOUT);
        let mut effects = Effects::default();
        rig.replicas[1].effects(rig.now, &mut effects);
        let Some(&Envelope { message: Message::Forward { number, .. }, .. }) = envelopes(&effects).last() else {
            panic!("the write is forwarded")
        };
        let reply = rig.replicas[0].local.formation.envelope(NodeId(1), Message::ForwardReply { number, verdict });
        rig.replicas[1].step(rig.now, Input::Peer(reply));
        rig.settle();
        assert_eq!(result(&rig.take_done()), WriteResult::Unknown { reason: Reason::Malformed });
    }
}

/// Proposes the command so many times at once, and returns how many of them have succeeded.
fn open_many(rig: &mut Rig, command: &Command<'_>, count: usize) -> usize {
    (0..count).for_each(|_| rig.propose(0, 1, command, TIMEOUT));
    rig.wait(Span::millis(100));
    let done = rig.take_done();
    assert_eq!(done.len(), count);
    let is_open = |done: &&Completion| {
        matches!(
            done,
            Completion::Write {
                result: WriteResult::Done(Outcome::SessionOpened | Outcome::LeaseOpened { .. }, _),
                ..
            }
        )
    };
    done.iter().filter(is_open).count()
}

fn warns(rig: &Rig) -> bool {
    rig.replicas[0].published().findings(rig.now).iter().any(|finding| finding.kind == health::Kind::LeaseLimit)
}

#[test]
fn a_burst_of_leases_leaves_the_places_for_sessions_free_c392() {
    let mut rig = Rig::led(1);
    assert_eq!(open_many(&mut rig, &LEASE, 11_000), 11_000);
    assert!(!warns(&rig));
    assert_eq!(open_many(&mut rig, &LEASE, 1_000), 1_000);
    assert!(warns(&rig));
    assert_eq!(open_many(&mut rig, &LEASE, 5_000), LEASE_PLACES_MAX - 12_000);

    let logged = rig.handed.len();
    let refused = WriteResult::NotExecuted { reason: Reason::TooManyLeases, leader: None };
    assert_eq!(result(&rig.command(0, 1, &LEASE)), refused);
    assert_eq!(rig.handed.len(), logged);
    assert_eq!(open_many(&mut rig, &Command::OpenSession, 3_000), 2_048);
}

#[test]
fn expired_sessions_keep_no_lease_from_opening_in_an_idle_cluster_c392() {
    let mut rig = Rig::led(1);
    assert_eq!(open_many(&mut rig, &Command::OpenSession, LEASE_PLACES_MAX), LEASE_PLACES_MAX);
    assert_eq!(open_many(&mut rig, &LEASE, 1), 0);
    rig.wait(Span::millis(SESSION_TTL_MS + 1_000));
    assert_eq!(open_many(&mut rig, &LEASE, 1), 1);
}
