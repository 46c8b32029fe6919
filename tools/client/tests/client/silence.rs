//! A node's silence counts across operations, and ends its connection unless the node answers a probe.

use protocol::reply::{Reason, Status};
use raftkv_client::internal::machine::{Action, Input, Kind, Settings, Time, Token};

use crate::rig::{MS, Rig, Sent, answered, connect, failure, send};

/// Returns a rig that is connected to its first endpoint.
fn connected() -> Rig {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Read);
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    rig
}

fn submit(rig: &mut Rig, kind: Kind, timeout_ms: u64) -> Vec<Action> {
    let deadline = Time(rig.now.0 + timeout_ms * MS);
    rig.step(Input::Submit { token: Token(1), kind, deadline, only: None })
}

/// Lets an operation reach its deadline, and returns its only attempt.
fn unanswered(rig: &mut Rig, kind: Kind, timeout_ms: u64) -> Sent {
    let sent = send(&submit(rig, kind, timeout_ms));
    let actions = rig.wait();
    assert_eq!((actions.len(), failure(&actions).attempts), (1, 1));
    sent
}

#[test]
fn the_attempt_after_a_short_call_inherits_its_timer_c360() {
    let mut rig = connected();
    let began = rig.now;
    let hung = unanswered(&mut rig, Kind::Read, 800).connection;
    assert_eq!(send(&submit(&mut rig, Kind::Read, 800)).connection, hung);
    let other = connect(&rig.wait());
    assert!(other.endpoint != hung.endpoint && rig.now.0 - began.0 == 1000 * MS);
    let again = send(&rig.step(Input::Connected(other)));
    assert!(answered(&rig.reply(again, Status::Ok, Reason::None)));
}

#[test]
fn writes_without_a_session_leave_a_silent_node_and_are_not_repeated_c360() {
    let mut rig = connected();
    let hung = [(); 4].map(|()| unanswered(&mut rig, Kind::Write, 300))[0].connection;
    assert_ne!(connect(&submit(&mut rig, Kind::Write, 300)).endpoint, hung.endpoint);
}

#[test]
fn a_node_whose_replies_are_only_late_is_kept_c360() {
    let mut rig = connected();
    for _ in 0..1000 {
        let sent = unanswered(&mut rig, Kind::Read, 1);
        rig.now.0 += 5 * MS;
        assert_eq!(rig.reply(sent, Status::Ok, Reason::None), []);
    }
}

#[test]
fn a_node_whose_late_replies_say_that_it_has_no_leader_is_left_c360() {
    let mut rig = connected();
    let sent = unanswered(&mut rig, Kind::Read, 800);
    assert_eq!(rig.reply(sent, Status::NotExecuted, Reason::NoLeader), []);
    send(&submit(&mut rig, Kind::Read, 800));
    assert_ne!(connect(&rig.wait()).endpoint, sent.connection.endpoint);
}

#[test]
fn a_request_that_may_wait_is_silence_only_after_its_deadline_c360() {
    let mut rig = connected();
    let waited = unanswered(&mut rig, Kind::Repeatable, 60_000);
    let deadline = rig.now;
    assert_eq!(send(&submit(&mut rig, Kind::Repeatable, 500)).connection, waited.connection);
    failure(&rig.wait());
    rig.now = Time(deadline.0 + 1000 * MS);
    assert_eq!(rig.step(Input::Tick), []);
    assert_ne!(connect(&submit(&mut rig, Kind::Read, 500)).endpoint, waited.connection.endpoint);
}

/// Lets reads time out at the only endpoint until its connection is closed, and returns how long that has taken.
fn ms_until_disconnected(rig: &mut Rig) -> u64 {
    let mut actions = submit(rig, Kind::Read, 60_000);
    if actions.is_empty() {
        actions = rig.wait();
    }
    let connection = connect(&actions);
    rig.step(Input::Connected(connection));
    let began = rig.now;
    while !rig.wait().contains(&Action::Disconnect(connection)) {}
    (rig.now.0 - began.0) / MS
}

/// A large frame on a slow link looks like silence, and must get through in the end.
#[test]
fn the_only_node_is_dialled_again_and_each_time_gets_longer_c360() {
    let mut rig = Rig::with(|settings| Settings { endpoints: vec!["a:1".to_owned()], ..settings });
    assert_eq!([(); 3].map(|()| ms_until_disconnected(&mut rig)), [2000, 3000, 5000]);
}

#[test]
fn a_write_that_cannot_be_repeated_keeps_its_silent_connection_until_its_deadline_c360() {
    let mut rig = connected();
    let began = rig.now;
    let hung = send(&submit(&mut rig, Kind::Write, 5000)).connection;
    send(&submit(&mut rig, Kind::Read, 5000));
    let other = connect(&rig.wait());
    let read = send(&rig.step(Input::Connected(other)));
    assert!(answered(&rig.reply(read, Status::Ok, Reason::None)));
    assert!(rig.wait().contains(&Action::Disconnect(hung)) && rig.now.0 - began.0 == 5000 * MS);
}

#[test]
fn a_slow_leader_that_answers_its_probe_keeps_its_connection_and_gets_longer_attempts_c360() {
    let mut rig = connected();
    rig.machine.submit_urgent(rig.now, Token(2), Time(rig.now.0 + 60_000 * MS), None);
    let first = send(&rig.step(Input::Tick));
    // A renewal alone would close its connection at once.
    send(&submit(&mut rig, Kind::Repeatable, 900));
    rig.now.0 += 1000 * MS;
    let actions = rig.step(Input::Tick);
    let [Action::Done { .. }, Action::Connect(follower)] = actions[..] else { panic!("{actions:?}") };
    let (connection, request) = rig.machine.next_probe().expect("the node is silent");
    assert_eq!((connection, rig.machine.next_probe()), (first.connection, None));
    assert_eq!(rig.reply(Sent { request, ..first }, Status::Ok, Reason::None), []);
    let asked = send(&rig.step(Input::Connected(follower)));
    let second = send(&rig.redirect(asked, "a:1"));
    assert_eq!(second.connection, first.connection);
    rig.now.0 += 1900 * MS;
    assert_eq!(rig.step(Input::Tick), []);
    assert!(answered(&rig.reply(second, Status::Ok, Reason::None)));
}

/// A driver need not send probes. Only a new connection then shows that the node answers, and may lead again.
#[test]
fn a_silent_connection_is_not_kept_for_a_write_that_has_ended_c360() {
    let mut rig = connected();
    let began = rig.now;
    let write = send(&submit(&mut rig, Kind::Write, 60_000));
    send(&submit(&mut rig, Kind::Read, 5000));
    let other = connect(&rig.wait());
    let read = send(&rig.step(Input::Connected(other)));
    assert!(answered(&rig.reply(read, Status::Ok, Reason::None)));
    assert!(answered(&rig.reply(write, Status::Unknown, Reason::LeaderChanged)));
    assert_eq!((rig.wait(), rig.now.0 - began.0), (vec![Action::Disconnect(write.connection)], 2000 * MS));
}
