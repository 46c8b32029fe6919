//! A node's silence counts across operations whose deadlines are shorter than the timeout of an attempt.

use protocol::reply::{Reason, Status};
use raftkv_client::machine::{Action, Input, Kind, Time, Token};

use crate::rig::{answered, connect, failure, send, Rig, Sent, MS};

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
