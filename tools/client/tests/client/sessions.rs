//! Step-by-step tests of the client's state machine with sessions. Every retry of a write uses the same number, and the reported
//! outcome is either definite or "unknown", never a guess.

use protocol::command::Command;
use protocol::reply::{Effect, Reason, SessionTerms, Status};
use protocol::{ClusterId, RequestId, Sequence, SessionId};
use raftkv_client::Cause;
use raftkv_client::internal::machine::{Action, Input, Kind, Number, OperationResult, Own, SessionName, Settings};

use crate::rig::{MS, Rig, Sent, answered, connect, failure, send};

const WINDOW: u32 = 4;

impl Rig {
    /// Creates a rig with sessions and two endpoints, which is connected to the first and has written nothing.
    fn connected() -> Rig {
        let endpoints = vec!["a:1".to_owned(), "b:1".to_owned()];
        let mut rig = Rig::with(|settings| Settings { endpoints, sessions: true, ..settings });
        let sent = rig.sent(Kind::Read);
        assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
        rig
    }

    /// Creates a rig with session 40 open and its first write sent.
    fn open() -> (Rig, Sent) {
        let mut rig = Rig::connected();
        let asked = own(&rig.submit(1, Kind::Write), Own::OpenSession);
        let sent = one(&rig.opened(asked, 40));
        assert_eq!(sent.number, number(40, 1));
        (rig, sent)
    }

    fn opened(&mut self, asked: Sent, id: u64) -> Vec<Action> {
        let terms = SessionTerms { id: SessionId(id), ttl_ms: 300_000, window: WINDOW };
        self.reply_with(asked, Status::Created, Reason::None, None, Some(terms))
    }

    /// Closes the connection after `sent` has left, opens the next one, and returns the retry.
    fn reconnect(&mut self, sent: Sent) -> Sent {
        let mut actions = self.close(sent.connection, sent.request);
        if actions.is_empty() {
            actions = self.wait();
        }
        send(&self.step(Input::Connected(connect(&actions))))
    }

    /// Advances the clock until the machine sends an internal request, ignoring retries of writes.
    fn wait_for_own(&mut self) -> Vec<Action> {
        loop {
            let actions = self.wait();
            match actions.as_slice() {
                [Action::Connect(connection)] => drop(self.step(Input::Connected(*connection))),
                [Action::SendOwn { .. }] => return actions,
                _ => {}
            }
        }
    }
}

fn name(session: u64) -> SessionName {
    SessionName { cluster: ClusterId(0), id: SessionId(session) }
}

fn number(session: u64, sequence: u64) -> Option<Number> {
    Some(Number { cluster: ClusterId(0), session: SessionId(session), sequence: Sequence(sequence) })
}

fn sends(actions: &[Action]) -> Vec<Sent> {
    let sent = |action: &Action| match *action {
        Action::Send { connection, request, number, .. } => Some(Sent { connection, request, number }),
        _ => None,
    };
    actions.iter().filter_map(sent).collect()
}

fn one(actions: &[Action]) -> Sent {
    match sends(actions).as_slice() {
        [sent] => *sent,
        _ => panic!("not one send: {actions:?}"),
    }
}

fn own(actions: &[Action], expected: Own) -> Sent {
    match actions {
        [Action::SendOwn { connection, request, own, .. }] if *own == expected => {
            Sent { connection: *connection, request: *request, number: None }
        }
        other => panic!("no {expected:?}: {other:?}"),
    }
}

#[test]
fn the_first_write_opens_a_session_and_the_others_are_numbered_in_it() {
    let mut rig = Rig::connected();
    let asked = own(&rig.submit(1, Kind::Write), Own::OpenSession);
    assert_eq!(rig.submit(2, Kind::Write), [], "it waits for the same session");
    let both = sends(&rig.opened(asked, 40));
    assert_eq!(both.iter().map(|sent| sent.number).collect::<Vec<_>>(), [number(40, 1), number(40, 2)]);
    assert_eq!(one(&rig.submit(3, Kind::Read)).number, None, "reads need no number");
    assert_eq!(one(&rig.submit(4, Kind::Write)).number, number(40, 3));
    assert!(answered(&rig.reply(both[1], Status::Created, Reason::None)));
}

#[test]
fn a_lost_reply_is_asked_for_again_under_the_same_number() {
    let (mut rig, sent) = Rig::open();
    let again = rig.reconnect(sent);
    assert_eq!(again.number, sent.number);
    assert_ne!(again.connection.endpoint, sent.connection.endpoint);
    assert!(answered(&rig.reply(again, Status::Created, Reason::None)));
    assert_eq!(rig.machine.pending(), 0);
}

#[test]
fn a_redirect_an_unknown_outcome_and_a_silent_node_keep_the_number() {
    let (mut rig, sent) = Rig::open();
    let connection = connect(&rig.redirect(sent, "b:1"));
    let redirected = one(&rig.step(Input::Connected(connection)));
    assert_eq!(redirected.number, sent.number);
    assert_eq!(rig.reply(redirected, Status::Unknown, Reason::Deadline), [], "after a pause");
    let repeated = one(&rig.wait());
    assert_eq!(repeated.number, sent.number);
    // No reply arrives: the client tries another node, at growing intervals.
    let before = rig.now;
    let elsewhere = one(&rig.wait());
    assert_eq!(elsewhere.number, sent.number);
    assert_ne!(elsewhere.connection.endpoint, repeated.connection.endpoint);
    assert!(rig.now.0 - before.0 >= 2000 * MS, "patience grows with each attempt");
    // The first reply completes the write, and the later one is ignored.
    assert!(answered(&rig.reply(elsewhere, Status::Created, Reason::None)));
    assert_eq!(rig.reply(repeated, Status::Created, Reason::None), []);
}

/// Lets a write time out at its silent leader, and returns its attempt at the follower.
fn at_the_follower(rig: &mut Rig) -> Sent {
    let follower = connect(&rig.wait());
    one(&rig.step(Input::Connected(follower)))
}

#[test]
fn a_write_waits_for_the_successor_of_a_silent_leader_at_a_follower_c360() {
    let (mut rig, sent) = Rig::open();
    let began = rig.now;
    let first = at_the_follower(&mut rig);
    // The follower does not forward to a leader that has fallen silent.
    let mut asked = one(&rig.redirect(first, "a:1"));
    assert_eq!(asked.connection, first.connection);
    while rig.now.0 - began.0 < 1300 * MS {
        assert_eq!(rig.redirect(asked, "a:1"), [], "the election is not over");
        asked = one(&rig.wait());
        assert_ne!(asked.connection, sent.connection);
    }
    assert!(answered(&rig.reply(asked, Status::Ok, Reason::None)) && rig.now.0 - began.0 <= 1400 * MS);
}

/// The leader of a pair steps down when its follower hangs, and then leads alone.
#[test]
fn a_write_that_was_turned_away_waits_only_the_first_timeout_at_a_silent_node_c360() {
    let (mut rig, sent) = Rig::open();
    assert_eq!(rig.reply(sent, Status::Unknown, Reason::LeaderChanged), []);
    let repeated = one(&rig.wait());
    assert_eq!(rig.reply(repeated, Status::NotExecuted, Reason::NoLeader), []);
    let silent = at_the_follower(&mut rig);
    let began = rig.now;
    let back = one(&rig.wait());
    assert_ne!(silent.connection, back.connection);
    assert_eq!((back.connection, rig.now.0 - began.0), (sent.connection, 1000 * MS));
}

#[test]
fn a_silent_leader_is_reached_over_a_new_connection_c360() {
    let (mut rig, sent) = Rig::open();
    let began = rig.now;
    let asked = at_the_follower(&mut rig);
    let mut actions = rig.redirect(asked, "a:1");
    let fresh = loop {
        actions = match actions[..] {
            [] | [Action::Disconnect(_)] => rig.wait(),
            [.., Action::Connect(connection)] => break connection,
            _ => rig.redirect(one(&actions), "a:1"),
        };
    };
    assert_eq!((fresh.endpoint, (rig.now.0 - began.0) / (250 * MS)), (sent.connection.endpoint, 8), "after 2 s");
    let again = one(&rig.step(Input::Connected(fresh)));
    assert_eq!((again.connection, again.number), (fresh, sent.number));
}

#[test]
fn at_its_deadline_a_write_is_unknown_and_reports_its_number() {
    let (mut rig, sent) = Rig::open();
    let end = loop {
        let actions = rig.wait();
        if actions.iter().any(|action| matches!(action, Action::Done { .. })) {
            break failure(&actions);
        }
    };
    assert_eq!((end.status, end.effect, end.number), (Status::Unknown, Effect::Unknown, sent.number));
    assert_eq!(rig.machine.close_session(), None, "somebody may want to ask");
}

/// After the session expires, a write restarts if no attempt can have been executed. Otherwise its outcome is unknown.
#[test]
fn an_expired_session_restarts_only_a_write_that_was_never_executed() {
    for reason in [Reason::SessionExpired, Reason::Forgotten] {
        let (mut rig, sent) = Rig::open();
        let asked = own(&rig.reply(sent, Status::NotExecuted, reason), Own::OpenSession);
        let anew = one(&rig.opened(asked, 50));
        assert_eq!(anew.number, number(50, 1));
        assert!(answered(&rig.reply(anew, Status::Created, Reason::None)));

        let (mut rig, sent) = Rig::open();
        let again = rig.reconnect(sent);
        let end = failure(&rig.reply(again, Status::NotExecuted, reason));
        assert_eq!((end.status, end.effect, end.cause), (Status::Unknown, Effect::Unknown, Cause::Answered));
        assert_eq!((end.reason, end.number), (reason, sent.number));
        // The next write opens a new session.
        own(&rig.submit(2, Kind::Write), Own::OpenSession);
    }
}

#[test]
fn an_unsent_attempt_does_not_make_a_write_uncertain() {
    let (mut rig, sent) = Rig::open();
    let again = rig.reconnect(Sent { request: RequestId(sent.request.0 - 1), ..sent });
    assert_eq!(again.number, sent.number);
    own(&rig.reply(again, Status::NotExecuted, Reason::SessionExpired), Own::OpenSession);
}

#[test]
fn reason_never_settles_an_uncertain_write_and_other_refusals_do_not() {
    let (mut rig, sent) = Rig::open();
    let again = rig.reconnect(sent);
    let end = failure(&rig.reply(again, Status::NotExecuted, Reason::Deadline));
    assert_eq!((end.status, end.effect), (Status::Unknown, Effect::Unknown));

    // Another node may have lower limits or an older version, and then refuses the write before checking the session.
    for (status, reason) in [
        (Status::TooLarge, Reason::ValueTooLarge),
        (Status::BadRequest, Reason::UnknownKind),
        (Status::Internal, Reason::None),
    ] {
        let (mut rig, sent) = Rig::open();
        let again = rig.reconnect(sent);
        let end = failure(&rig.reply(again, status, reason));
        assert_eq!((end.status, end.effect, end.reason), (Status::Unknown, Effect::Unknown, reason));
        let (mut rig, sent) = Rig::open();
        assert!(answered(&rig.reply(sent, status, reason)), "the only attempt: certain");
    }

    let (mut rig, sent) = Rig::open();
    let again = rig.reconnect(sent);
    assert!(answered(&rig.reply(again, Status::NotExecuted, Reason::Never)), "somebody asked, and it never was");
}

#[test]
fn a_full_window_waits_for_its_oldest_write() {
    let (mut rig, first) = Rig::open();
    let others: Vec<Sent> = (2..=u64::from(WINDOW)).map(|token| one(&rig.submit(token, Kind::Write))).collect();
    assert_eq!(rig.submit(8, Kind::Write), []);
    let last = others[others.len() - 1];
    let actions = rig.reply(last, Status::Created, Reason::None);
    assert!(answered(&actions), "the oldest has not ended");
    let actions = rig.reply(first, Status::Created, Reason::None);
    assert_eq!(one(&actions).number, number(40, u64::from(WINDOW) + 1));
}

#[test]
fn writes_wait_for_a_session_and_report_why_none_opened() {
    let mut rig = Rig::connected();
    let refuse = |rig: &mut Rig, actions: &[Action]| {
        rig.reply(own(actions, Own::OpenSession), Status::NotExecuted, Reason::NoLeader)
    };
    let actions = rig.submit(1, Kind::Write);
    let end = rig.run_to_failure(actions, |_| true, refuse);
    assert_eq!((end.status, end.effect, end.reason), (Status::NotExecuted, Effect::None, Reason::NoLeader));
    assert_eq!(rig.machine.pending(), 0, "nothing is left behind");
}

#[test]
fn a_write_is_not_sent_without_the_session_that_a_node_has_refused() {
    let mut rig = Rig::connected();
    let asked = own(&rig.submit(1, Kind::Write), Own::OpenSession);
    let end = failure(&rig.reply(asked, Status::BadRequest, Reason::Malformed));
    assert_eq!((end.effect, end.reason), (Effect::None, Reason::Malformed));
    own(&rig.submit(2, Kind::Write), Own::OpenSession);
}

#[test]
fn a_session_is_kept_alive_while_it_is_waited_for_and_not_used() {
    let (mut rig, sent) = Rig::open();
    assert!(answered(&rig.reply(sent, Status::Created, Reason::None)));
    let kept = own(&rig.wait(), Own::KeepAlive(name(40)));
    assert!(rig.now.0 < 300_000 * MS, "in time");
    assert_eq!(rig.reply(kept, Status::Ok, Reason::None), []);
    assert_eq!(one(&rig.submit(2, Kind::Write)).number, number(40, 2));
    let kept = own(&rig.wait_for_own(), Own::KeepAlive(name(40)));
    assert_eq!(rig.reply(kept, Status::NotExecuted, Reason::SessionExpired), []);
    own(&rig.submit(3, Kind::Write), Own::OpenSession);
}

#[test]
fn a_session_is_closed_once_no_write_is_pending() {
    let (mut rig, sent) = Rig::open();
    assert_eq!(rig.machine.close_session(), None, "a write is under way");
    assert!(answered(&rig.reply(sent, Status::Created, Reason::None)));
    let (connection, request, SessionName { id: session, .. }) = rig.machine.close_session().expect("it is at rest");
    assert_eq!((connection, session), (sent.connection, SessionId(40)));
    assert!(request > sent.request);
    assert_eq!(rig.machine.close_session(), None, "once");
}

#[test]
fn a_single_write_is_retried_with_its_number_and_closes_no_session() {
    let mut rig = Rig::connected();
    rig.machine.expect_single_write(77);
    let asked = own(&rig.submit(1, Kind::Write), Own::OpenSession);
    assert_eq!(rig.machine.own_request(Own::OpenSession).0, Command::OfferSession);
    let id = SessionId::single(protocol::Index(40)).0;
    let first = one(&rig.opened(asked, id));
    let again = rig.reconnect(first);
    assert_eq!([first.number, again.number], [number(id, 77); 2]);
    assert!(answered(&rig.reply(again, Status::Ok, Reason::None)));
    assert_eq!(rig.machine.close_session(), None);
    own(&rig.submit(2, Kind::Write), Own::OpenSession);
    assert_eq!(rig.machine.own_request(Own::OpenSession).0, Command::OpenSession, "the number is used up");
}

#[test]
fn a_single_write_takes_an_ordinary_session_if_the_node_opens_one() {
    let mut rig = Rig::connected();
    rig.machine.expect_single_write(77);
    let offer = own(&rig.submit(1, Kind::Write), Own::OpenSession);
    assert_eq!(one(&rig.opened(offer, 40)).number, number(40, 1));
}

#[test]
fn a_denied_session_fails_its_writes_and_later_ones_ask_again() {
    let mut rig = Rig::connected();
    for token in 1..=2 {
        let asked = own(&rig.submit(token, Kind::Write), Own::OpenSession);
        let actions = rig.reply(asked, Status::BadRequest, Reason::Denied);
        let [Action::Done { end: OperationResult::Failed(failure), .. }] = actions[..] else { panic!("{actions:?}") };
        assert_eq!(
            (failure.status, failure.reason, failure.effect),
            (Status::BadRequest, Reason::Denied, Effect::None)
        );
    }
}

#[test]
fn a_denial_settles_earlier_attempts_only_for_a_numbered_write() {
    let (mut rig, lost) = Rig::open();
    let again = rig.reconnect(lost);
    assert!(answered(&rig.reply(again, Status::BadRequest, Reason::Denied)));
    let lost = one(&rig.submit(2, Kind::Repeatable));
    let again = rig.reconnect(lost);
    let actions = rig.reply(again, Status::BadRequest, Reason::Denied);
    let [Action::Done { end: OperationResult::Failed(failure), .. }] = actions[..] else { panic!("{actions:?}") };
    assert_eq!(failure.effect, Effect::Unknown);
}

fn cancel(rig: &mut Rig, cancelled: u64) -> Vec<Action> {
    rig.machine.cancel(rig.now, |token| token.0 == cancelled);
    std::iter::from_fn(|| rig.machine.next_action()).collect()
}

#[test]
fn the_timeout_of_a_cancelled_attempt_still_leaves_the_silent_node_c300() {
    let (mut rig, sent) = Rig::open();
    assert_eq!(cancel(&mut rig, 1), []);
    let actions = rig.wait();
    let failed = failure(&actions);
    assert_eq!((actions.len(), failed.effect, failed.number), (1, Effect::Unknown, sent.number));
    let connection = connect(&rig.submit(2, Kind::Write));
    assert_ne!(connection.endpoint, sent.connection.endpoint);
    assert_eq!(send(&rig.step(Input::Connected(connection))).number, number(40, 2));
}

#[test]
fn a_cancelled_write_follows_no_redirect_and_starts_in_no_new_session_c300() {
    for (status, reason) in [(Status::Redirect, Reason::NotLeader), (Status::NotExecuted, Reason::SessionExpired)] {
        let (mut rig, sent) = Rig::open();
        cancel(&mut rig, 1);
        let actions = rig.reply_with(sent, status, reason, Some("b:1"), None);
        assert_eq!((actions.len(), failure(&actions).effect, rig.machine.pending()), (1, Effect::None, 0));
    }
}

#[test]
fn a_write_that_is_cancelled_between_attempts_frees_its_place_in_the_window_c300() {
    let (mut rig, first) = Rig::open();
    assert_eq!(rig.reply(first, Status::Unknown, Reason::LeaderChanged), []);
    let others = Vec::from_iter((2..=u64::from(WINDOW) + 1).flat_map(|token| sends(&rig.submit(token, Kind::Write))));
    let actions = cancel(&mut rig, 1);
    assert_eq!(failure(&actions).effect, Effect::Unknown);
    // The fifth number would displace the first.
    let last = others.into_iter().map(|sent| rig.reply(sent, Status::Ok, Reason::None)).last().expect("three");
    let asked = own(&last[1..], Own::OpenSession);
    assert_eq!(one(&rig.opened(asked, 50)).number, number(50, 1));
}

/// Submits a write, and returns its attempt. If the write needs a new session, that gets this id.
fn write(rig: &mut Rig, session: u64) -> Sent {
    let actions = rig.submit(1, Kind::Write);
    match actions[..] {
        [Action::SendOwn { .. }] => one(&rig.opened(own(&actions, Own::OpenSession), session)),
        _ => one(&actions),
    }
}

/// Ends a write with an unknown outcome.
fn leave_unknown(rig: &mut Rig, sent: Sent) {
    assert_eq!(rig.reply(sent, Status::Unknown, Reason::LeaderChanged), []);
    let again = one(&rig.wait());
    assert_eq!(failure(&rig.reply(again, Status::NotExecuted, Reason::Deadline)).effect, Effect::Unknown);
}

#[test]
fn no_later_write_displaces_an_unknown_outcome_c361() {
    let (mut rig, first) = Rig::open();
    assert!(answered(&rig.reply(first, Status::Ok, Reason::None)));
    let second = write(&mut rig, 50);
    leave_unknown(&mut rig, second);
    for expected in [number(40, 3), number(40, 4), number(40, 5), number(50, 1)] {
        let sent = write(&mut rig, 50);
        assert_eq!(sent.number, expected);
        assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    }
    assert_eq!(rig.machine.close_session().map(|(.., session)| session), Some(name(50)));
    assert_eq!(rig.machine.close_session(), None, "the first session expires");
}

#[test]
fn refused_writes_put_no_number_beyond_the_reach_of_a_query_c361() {
    let (mut rig, first) = Rig::open();
    assert!(answered(&rig.reply(first, Status::Ok, Reason::None)));
    for expected in (2..=5).map(|sequence| number(40, sequence)).chain([number(50, 1)]) {
        let sent = write(&mut rig, 50);
        assert_eq!(sent.number, expected);
        assert!(answered(&rig.reply(sent, Status::NotExecuted, Reason::Frozen)));
    }
}

#[test]
fn a_spent_session_frees_its_place_in_a_full_table_for_its_successor_c361() {
    let (mut rig, first) = Rig::open();
    assert!(answered(&rig.reply(first, Status::Ok, Reason::None)));
    for _ in 0..WINDOW {
        let sent = write(&mut rig, 50);
        assert!(answered(&rig.reply(sent, Status::NotExecuted, Reason::Frozen)));
    }
    let asked = own(&rig.submit(2, Kind::Write), Own::OpenSession);
    assert_eq!(rig.machine.close_spent_session(), None, "no leader has answered");
    rig.reply(asked, Status::NotExecuted, Reason::Overload);
    let (connection, _, session) = rig.machine.close_spent_session().expect("the leader has no place");
    assert_eq!((connection, session), (asked.connection, name(40)));
}

#[test]
fn at_the_bound_on_sessions_writes_go_on_in_the_newest_until_an_older_one_expires_c361() {
    let mut rig = Rig::connected();
    let mut session = 0;
    for _ in 0..20 * WINDOW {
        let sent = write(&mut rig, session + 1);
        session = sent.number.expect("it has a session").session.0;
        leave_unknown(&mut rig, sent);
    }
    assert_eq!(session, 16);
    rig.now.0 += 300_000 * MS;
    let kept = own(&rig.step(Input::Tick), Own::KeepAlive(name(16)));
    assert_eq!(rig.reply(kept, Status::Ok, Reason::None), []);
    assert_eq!(write(&mut rig, 17).number, number(17, 1));
}

/// Such a leader steps down after an election timeout, which is also the timeout of a first attempt.
#[test]
fn a_write_gets_no_longer_attempt_at_a_leader_that_can_send_but_hears_nothing_c360() {
    for (step_down_ms, left_by_ms) in [(990, 2010), (1010, 1010)] {
        let (mut rig, first) = Rig::open();
        let began = rig.now;
        rig.now.0 += step_down_ms * MS;
        let mut actions = rig.step(Input::Tick);
        actions.extend(rig.reply(first, Status::Unknown, Reason::LeaderChanged));
        while !matches!(actions[..], [Action::Connect(_)]) {
            actions = rig.wait();
        }
        assert!(rig.now.0 - began.0 <= left_by_ms * MS, "{step_down_ms} ms");
        let follower = send(&rig.step(Input::Connected(connect(&actions))));
        let mut actions = rig.redirect(follower, "a:1");
        if actions.is_empty() {
            actions = rig.wait();
        }
        assert_eq!(send(&actions).connection, follower.connection, "{step_down_ms} ms");
    }
}

/// Counterexample: the step down counts as silence. The client then leaves a node that refuses each write at once, and
/// gives up an attempt there whose refusal is on its way.
#[test]
fn a_write_that_a_former_leader_refuses_keeps_its_definite_outcome_c360() {
    let (mut rig, first) = Rig::open();
    rig.now.0 += 999 * MS;
    rig.reply(first, Status::Unknown, Reason::LeaderChanged);
    one(&rig.submit(2, Kind::Write));
    rig.now.0 += 2 * MS;
    let retry = one(&rig.step(Input::Tick));
    assert_eq!((retry.number, retry.connection, rig.machine.next_probe()), (first.number, first.connection, None));
}
