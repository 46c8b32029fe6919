//! Forwarded writes and programs between replicas (C-66, C-69).

use protocol::forward::{ForwardResult, Write};
use protocol::password::PasswordHash;
use protocol::program::{Instruction, Op, ProgramBuilder, Property, When};
use protocol::transaction::StepResult;
use protocol::users::{UserAction, UserChange};

use super::*;

fn program(op: Op<'_>) -> Write {
    let (mut builder, mut body) = (ProgramBuilder::default(), Vec::new());
    builder.push(Instruction { key: b"k", op, when: When::Always, reports: true });
    Command::Program(builder.program().expect("one instruction")).encode(&mut body);
    Write { body: body.into(), ..Write::default() }
}

impl Rig {
    fn relay(&mut self, node: usize, op: Op<'_>) {
        self.relay_write(node, program(op));
    }

    fn relay_write(&mut self, node: usize, write: Write) {
        let deadline = self.now + TIMEOUT;
        let request = Request::Relay {
            reply_to: reply_to(0),
            body_checksum: Entry::checksum(Credential::split(&write.body).1),
            write,
            deadline,
            waits_for_apply: false,
        };
        self.replicas[node].step(self.now, Input::Request(request));
    }

    fn settled(&mut self) -> Vec<Completion> {
        self.settle();
        self.take_done()
    }
}

fn relayed(result: StepResult<'static>) -> Completion {
    Completion::Relayed { reply_to: reply_to(0), result: ForwardResult::One(result) }
}

#[test]
fn small_entries_that_copy_large_values_are_applied_in_bounded_batches_c66() {
    // Also when the entries that have to wait are no longer in the tail of the log.
    for tail_bytes_max in [1 << 20, 0] {
        let mut rig = Rig::unformed_with(1, |settings| {
            settings.tuning.uncommitted_bytes_max = 4 << 20;
            settings.tuning.tail_bytes_max = tail_bytes_max;
        });
        rig.lead();
        rig.relay(0, Op::Set(&vec![7; 1_000_000], 0));
        assert_eq!(rig.settled(), [relayed(StepResult::Created)]);
        (0..30).for_each(|_| rig.relay(0, Op::Append(b"v", u64::MAX)));
        let (replica, mut effects, mut answered) = (&mut rig.replicas[0], Effects::default(), Vec::new());
        replica.effects(rig.now, &mut effects);
        let sequence = effects.append.take().expect("one group").sequence;
        replica.step(rig.now, Input::Persisted { sequence, queue_us: 0, sync_us: 0 });
        while answered.len() < 30 {
            replica.effects(rig.now, &mut effects);
            assert!((1..=9).contains(&effects.completions.len()), "{}", effects.completions.len());
            assert!(replica.store().bytes() < 3 * crate::limits::APPLIED_BYTES_MAX);
            answered.extend(effects.completions.drain(..).map(|(_, completion)| completion));
            assert!(effects.more || answered.len() == 30, "a batch follows while entries remain");
        }
        assert!(
            answered
                .into_iter()
                .eq((1_000_001..=1_000_030).map(|sum| relayed(StepResult::Number { sum, created: false })))
        );
    }
}

#[test]
fn a_leader_accepts_only_programs_and_only_for_its_term_c69() {
    let mut rig = Rig::led(3);
    let (term, mut effects) = (rig.replicas[0].published().term(), Effects::default());
    for (term, write, reason) in [
        (protocol::Term(term.0 - 1), program(Op::Add(1)), Reason::NotLeader),
        (term, Write::default(), Reason::UnknownKind),
    ] {
        let envelope = rig.replicas[1].local.formation.envelope(NodeId(0), Message::Forward { number: 7, write });
        rig.replicas[0].step(rig.now, Input::Peer(Envelope { term, ..envelope }));
        rig.replicas[0].effects(rig.now, &mut effects);
        assert_eq!(
            envelopes(&effects).next().expect("a reply").message,
            Message::ForwardReply { number: 7, verdict: ForwardResult::NotExecuted(reason) }
        );
        assert!(effects.append.is_none());
    }
}

/// Proposes a change of the user `app` at node 0.
fn change_app(rig: &mut Rig, action: UserAction<'_>) {
    rig.propose(0, 1, &Command::ChangeUsers(UserChange { name: "app", action }), TIMEOUT);
}

/// A cluster with the user `app`, who has the first of the two passwords.
fn with_app() -> (Rig, [PasswordHash; 2]) {
    let passwords = [1, 2].map(|salt| PasswordHash::with_bcrypt(b"secret", 4, [salt; 16]).expect("a hash"));
    let mut rig = Rig::led(3);
    change_app(&mut rig, UserAction::Add(Some(passwords[0].as_bytes())));
    rig.settled();
    (rig, passwords)
}

fn relay_as_app(rig: &mut Rig, node: usize, password: &PasswordHash) {
    let user = rig.replicas[0].local.store.users().named("app").expect("it was added").user.id;
    let body = [&Credential::of(password).prefix()[..], &program(Op::Set(b"value", 0)).body].concat();
    rig.relay_write(node, Write { user, body: body.into(), ..Write::default() });
}

/// Counterexample: the leader checks its applied users, which lack a change that is in its log.
#[test]
fn a_write_is_checked_against_the_password_that_precedes_it_in_the_log_c62() {
    for node in [0, 1] {
        let (mut rig, [old, new]) = with_app();
        rig.disk_held.extend([0, 1, 2]);
        change_app(&mut rig, UserAction::SetPassword(Some(new.as_bytes())));
        relay_as_app(&mut rig, node, &old);
        relay_as_app(&mut rig, node, &new);
        rig.pass_ms(20);
        rig.disk_held.clear();
        rig.pass_ms(200);
        let refused =
            Completion::Relayed { reply_to: reply_to(0), result: ForwardResult::NotExecuted(Reason::LoginFailed) };
        let mut done = rig.take_done();
        done.retain(|completion| matches!(completion, Completion::Relayed { .. }));
        assert_eq!(done, [refused, relayed(StepResult::Created)]);
    }
}

/// The raft thread decides whether to propose a group before it calls `effects`, so forwarded writes must already be counted (D-42).
#[test]
fn forwarded_writes_take_part_in_group_commit() {
    let mut rig = Rig::unformed_with(1, |_| {});
    rig.lead();
    rig.relay(0, Op::Add(1));
    rig.settle();
    rig.relay(0, Op::Add(1));
    rig.replicas[0].effects(rig.now, &mut Effects::default());
    rig.relay(0, Op::Add(1));
    assert!(!rig.replicas[0].propose_waiting(rig.now) && rig.replicas[0].has_waiting());
}

/// A follower sends more writes than its window holds once earlier ones have timed out there.
#[test]
fn a_leader_refuses_forwarded_writes_while_too_many_wait_c94() {
    let mut rig = Rig::led(3);
    let budgets = *rig.replicas[0].budgets();
    rig.replicas[0].set_budgets(base::limits::memory::Budgets { relayed: 1 << 20, ..budgets });
    let term = rig.replicas[0].published().term();
    let write = program(Op::Set(&vec![7; 1_000_000], 0));
    for number in 0..40 {
        let forward = Message::Forward { number, write: write.clone() };
        let envelope = rig.replicas[1].local.formation.envelope(NodeId(0), forward);
        rig.replicas[0].step(rig.now, Input::Peer(Envelope { term, ..envelope }));
    }
    assert!((14_000_000..16_000_000).contains(&rig.replicas[0].member().expect("formed").writes().waiting_bytes()));
    assert!(rig.replicas[0].excess_for_peers(0) >= 12_000_000, "what its own budget does not cover is charged");
    let mut effects = Effects::default();
    rig.replicas[0].effects(rig.now, &mut effects);
    let refusal = Message::ForwardReply { number: 39, verdict: ForwardResult::NotExecuted(Reason::Overload) };
    assert!(envelopes(&effects).any(|envelope| envelope.message == refusal));
}

/// The followers' windows follow from their own memory, and would let the results take 32 MB each.
#[test]
fn forwarded_writes_wait_until_their_results_fit_into_the_leader_c27() {
    let mut rig = Rig::led(3);
    rig.relay(0, Op::Set(b"value", 0));
    rig.settled();
    // Each follower has a share of 5 MiB, which takes three of the largest results. The leader assumes those at first.
    rig.replicas[0].published().clients.set_limit(20 << 20);
    let before = rig.replicas[0].published().commit();
    let logged = |rig: &Rig| rig.replicas[0].raft().expect("a member").last().index.0 - before.0;
    rig.disk_held.extend([0, 1, 2]);
    (0..4).for_each(|_| rig.relay(1, Op::Get(Property::Value)));
    rig.relay(1, Op::Set(b"later", 0));
    rig.pass(Span::millis(5));
    rig.pass(Span::millis(5));
    assert_eq!(logged(&rig), 3);

    rig.replicas[0].set_unsent_results(|_| 5 << 20);
    rig.disk_held.clear();
    rig.pass(Span::millis(5));
    assert_eq!(rig.settled().len(), 3);
    assert_eq!(logged(&rig), 3, "the connection still holds the results, and no write passes the one that waits");
    rig.relay(2, Op::Get(Property::Value));
    assert_eq!(rig.settled().len(), 1, "the other follower does not wait");

    assert!(rig.replicas[0].set_unsent_results(|_| 0));
    assert_eq!(rig.settled().len(), 2);
    assert_eq!(logged(&rig), 6);
}

#[test]
fn a_forwarded_result_weighs_what_the_writes_before_it_can_leave_c27() {
    let value = [7; 20_000];
    for (earlier, admitted) in
        [(Op::Set(b"small", 0), 100), (Op::Set(&value, 0), 12), (Op::Append(&value, u64::MAX), 12)]
    {
        let mut rig = Rig::unformed_with(3, |settings| settings.tuning.uncommitted_bytes_max = 4 << 20);
        rig.lead();
        rig.relay(1, Op::Get(Property::Value));
        rig.settled();
        // Each follower has a share of 256 KiB.
        rig.replicas[0].published().clients.set_limit(1 << 20);
        let before = rig.replicas[0].published().commit();
        rig.disk_held.extend([0, 1, 2]);
        rig.relay(2, earlier);
        rig.pass(Span::millis(5));
        assert_eq!(rig.replicas[1].published().largest_entry() > 20_000, admitted < 100, "its io threads learn of it");
        (0..100).for_each(|_| rig.relay(1, Op::Get(Property::Value)));
        rig.pass(Span::millis(5));
        rig.pass(Span::millis(5));
        assert_eq!(rig.replicas[0].raft().expect("a member").last().index.0 - before.0, 1 + admitted);
    }
}

/// The write of a certificate for which node 1 finds no user.
fn anonymous(rig: &Rig, command: &[u8]) -> Write {
    let prefix = Credential::of_users(rig.replicas[1].store().users()).prefix();
    Write { body: [&prefix, command].concat().into(), ..Write::default() }
}

/// The writes that node 1 forwards in its next batch.
fn forwarded(rig: &mut Rig) -> Vec<Write> {
    let mut effects = Effects::default();
    rig.replicas[1].effects(rig.now, &mut effects);
    let write = |message| match message {
        PeerMessage::Envelope(Envelope { message: Message::Forward { write, .. }, .. }) => Some(write),
        _ => None,
    };
    effects.messages.into_iter().filter_map(write).collect()
}

/// Counterexample: the renewal waits behind the writes, and a tag takes the place of its sequence number.
#[test]
fn a_renewal_that_names_the_users_is_still_forwarded_as_a_renewal_c394() {
    let mut rig = Rig::led(3);
    let mut renewal = Vec::new();
    Command::encode_keep_leases(&[rig.open_lease(1)], &mut renewal);
    let write = Write { sequence: crate::replica::AWAITED_RENEWAL, ..anonymous(&rig, &renewal) };
    rig.relay_write(1, write.clone());
    assert_eq!(forwarded(&mut rig), [write]);
}

/// Version 0.10.0 refuses such a write whenever its users differ, even if anybody may make it.
#[test]
fn a_relayed_write_names_the_users_only_to_a_leader_of_level_12_c394() {
    for (feature_level, names_users) in [(11, false), (12, true)] {
        let mut rig = Rig::unformed(3);
        rig.lead_at_base_level();
        let hello = Hello { feature_level, ..rig.replicas[0].hello() };
        rig.replicas[1].step(rig.now, Input::Connected(hello));
        rig.wait(Span::millis(200));
        rig.relay_write(1, anonymous(&rig, &program(Op::Remove).body));
        let credential = Credential::split(&forwarded(&mut rig)[0].body).0;
        assert_eq!(credential != Credential::NONE, names_users);
    }
}
