//! Step-by-step tests of the client's state machine without sessions, sockets or a real clock. The main concern is the distinction
//! between "not applied" and "outcome unknown".

use std::collections::VecDeque;

use protocol::RequestId;
use protocol::reply::{Effect, Reason, Status};
use raftkv_client::Cause;
use raftkv_client::internal::machine::{
    Action, ConnectionId, EndpointId, Failure, Input, Kind, OperationResult, Settings, Span, Time, Token,
};

use crate::rig::{MS, Rig, Sent, answered, connect, failure, send};

/// Refuses every connection until the operation fails.
fn fail_unreachable(rig: &mut Rig, actions: Vec<Action>) -> Failure {
    rig.run_to_failure(actions, |_| false, |_, sent| panic!("no connection is open: {sent:?}"))
}

/// Opens every connection, and returns the first attempt at the third endpoint. The other nodes cannot forward.
fn redirect_until_third(rig: &mut Rig, actions: Vec<Action>) -> Sent {
    let mut actions = VecDeque::from(actions);
    for _ in 0..10 {
        let caused = match actions.pop_front() {
            None => rig.wait(),
            Some(Action::Connect(connection)) => rig.step(Input::Connected(connection)),
            Some(attempt @ Action::Send { connection, .. }) if connection.endpoint == EndpointId(2) => {
                return send(&[attempt]);
            }
            Some(other) => rig.redirect(send(&[other]), "inside:9"),
        };
        actions.extend(caused);
    }
    panic!("the third endpoint was not asked: {actions:?}");
}

#[test]
fn a_write_goes_to_the_first_endpoint_and_completes_with_its_reply() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    assert_eq!(sent.connection.endpoint, EndpointId(0));
    assert!(answered(&rig.reply(sent, Status::Created, Reason::None)));
    assert_eq!(rig.machine.pending(), 0);
}

#[test]
fn a_redirect_is_followed_to_the_leader_also_to_a_new_address() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let connection = connect(&rig.redirect(sent, "d:9"));
    assert_eq!(rig.machine.address(connection.endpoint), "d:9");
    let sent = send(&rig.step(Input::Connected(connection)));
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    // The next operation goes to the leader at once.
    let again = send(&rig.submit(2, Kind::Write)).connection;
    assert_eq!(rig.machine.address(again.endpoint), "d:9");
}

#[test]
fn a_redirect_is_the_result_when_redirects_are_off() {
    let mut rig = Rig::with(|settings| Settings { follow_redirects: false, ..settings });
    let sent = rig.sent(Kind::Write);
    assert!(answered(&rig.redirect(sent, "b:1")));
}

/// Through a port mapping or a tunnel, the leader's advertised address is unreachable.
#[test]
fn a_leader_whose_address_cannot_be_reached_is_found_among_the_endpoints() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let inside = connect(&rig.redirect(sent, "inside:9"));
    assert_eq!(rig.machine.address(inside.endpoint), "inside:9");
    let second = connect(&rig.close(inside, RequestId(0)));
    assert_eq!(second.endpoint, EndpointId(1), "the one that named it has nothing new to say");
    let sent = send(&rig.step(Input::Connected(second)));
    // The second endpoint is a follower too. The client moves on to the third without waiting for the internal address again.
    let actions = rig.redirect(sent, "inside:9");
    let third = connect(&actions[..1]);
    assert_eq!(third.endpoint, EndpointId(2));
    let sent = redirect_until_third(&mut rig, actions);
    let end = rig.reply(sent, Status::Created, Reason::None);
    assert!(matches!(end[..], [Action::Done { end: OperationResult::Answered { attempts: 5, .. }, .. }]), "{end:?}");
    // The client remembers the leader's endpoint, even after late redirects from followers.
    assert_eq!(send(&rig.submit(2, Kind::Write)).connection, third);
}

#[test]
fn other_endpoints_are_tried_while_the_leaders_address_drops_packets() {
    let mut rig = Rig::new();
    let (sent, start) = (rig.sent(Kind::Write), rig.now);
    let inside = connect(&rig.redirect(sent, "inside:9"));
    let second = connect(&rig.wait());
    assert_eq!((second.endpoint, rig.now), (EndpointId(1), Time(start.0 + 250 * MS)));
    let sent = send(&rig.step(Input::Connected(second)));
    let actions = rig.redirect(sent, "inside:9");
    let third = connect(&actions[..1]);
    assert_eq!(third.endpoint, EndpointId(2));
    // The slow connection opens after all and is used from the next redirect on.
    assert_eq!(rig.step(Input::Connected(inside)), []);
    assert_eq!(rig.step(Input::Connected(third)), []);
    let sent = send(&rig.redirect(send(&actions[1..]), "inside:9"));
    assert_eq!(sent.connection, inside);
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
}

/// Every node may advertise localhost:7400, but from the client that address reaches only one of them.
#[test]
fn a_leader_whose_address_leads_to_another_node_is_found_among_the_endpoints() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let inside = connect(&rig.redirect(sent, "inside:9"));
    let actions = rig.step(Input::Connected(inside));
    let sent = redirect_until_third(&mut rig, actions);
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
}

/// The leader's process has restarted. No other node leads, and followers still report the old leader.
#[test]
fn a_leader_that_could_not_be_reached_is_tried_again() {
    let mut rig = Rig::with(|settings| Settings { endpoints: vec!["a:1".to_owned()], ..settings });
    let mut sent = rig.sent(Kind::Write);
    let down = connect(&rig.redirect(sent, "b:1"));
    sent = send(&rig.close(down, RequestId(0)));
    for _ in 0..10 {
        let actions = rig.redirect(sent, "b:1");
        if let [Action::Connect(again)] = actions[..] {
            assert_eq!(again.endpoint, down.endpoint);
            assert_eq!(rig.step(Input::Connected(again)), []);
            sent = send(&rig.wait());
            assert_eq!(rig.redirect(sent, "b:1"), []);
            assert_eq!(send(&rig.wait()).connection, again);
            return;
        }
        sent = send(&if actions.is_empty() { rig.wait() } else { actions });
    }
    panic!("the leader was not tried again");
}

#[test]
fn a_leader_that_cannot_be_reached_is_named_in_the_end() {
    let mut rig = Rig::with(|settings| Settings { endpoints: vec!["a:1".to_owned()], ..settings });
    let actions = rig.submit(1, Kind::Write);
    let is_follower = |connection: ConnectionId| connection.endpoint == EndpointId(0);
    let end = rig.run_to_failure(actions, is_follower, |rig, actions| rig.redirect(send(actions), "inside:9"));
    assert_eq!((end.status, end.reason), (Status::NotExecuted, Reason::NotLeader));
    assert_eq!(end.leader.map(|leader| rig.machine.address(leader)), Some("inside:9"));
    assert!(end.attempts < 100, "{} attempts in five seconds", end.attempts);
}

#[test]
fn a_slow_leader_is_not_blamed_for_the_redirect_that_led_to_it() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let leader = connect(&rig.redirect(sent, "b:1"));
    send(&rig.step(Input::Connected(leader)));
    let end = failure(&rig.wait());
    assert_eq!((end.status, end.reason, end.endpoint), (Status::Unknown, Reason::None, Some(leader.endpoint)));
}

#[test]
fn nodes_that_point_at_each_other_are_asked_ever_more_slowly_until_the_deadline() {
    let mut rig = Rig::new();
    let mut redirects = 0;
    let name_the_other = |rig: &mut Rig, actions: &[Action]| {
        let sent = send(actions);
        let other = if rig.machine.address(sent.connection.endpoint) == "a:1" { "b:1" } else { "a:1" };
        redirects += 1;
        rig.redirect(sent, other)
    };
    let actions = rig.submit(1, Kind::Write);
    let end = rig.run_to_failure(actions, |_| true, name_the_other);
    assert_eq!((end.status, end.effect), (Status::NotExecuted, Effect::None));
    assert!(redirects < 200, "{redirects} redirects in five seconds");
}

/// Whatever the deadline, the error reports the last reply from a node, because no retry starts too close to the deadline to be answered.
#[test]
fn an_operation_that_is_refused_until_its_deadline_ends_with_the_last_answer() {
    for (kind, timeout) in (300..340).flat_map(|ms| [(Kind::Write, ms), (Kind::Read, ms)]) {
        let mut rig = Rig::with(|settings| Settings { endpoints: vec!["a:1".to_owned()], ..settings });
        let deadline = Time(rig.now.0 + timeout * MS);
        let opened = connect(&rig.step(Input::Submit { token: Token(1), kind, deadline, only: None }));
        let mut actions = rig.step(Input::Connected(opened));
        while !actions.iter().any(|action| matches!(action, Action::Done { .. })) {
            let sent = send(&actions);
            assert!(rig.now.0 + 50 * MS <= deadline.0 || rig.now.0 < 2 * MS, "an attempt has time for its answer");
            rig.now = Time(rig.now.0 + MS);
            actions = rig.reply(sent, Status::NotExecuted, Reason::NoLeader);
            if actions.is_empty() {
                actions = rig.wait();
            }
        }
        let failure = failure(&actions);
        assert_eq!((failure.reason, failure.cause), (Reason::NoLeader, Cause::Answered), "{timeout} ms");
        assert_eq!(rig.now, deadline);
    }
}

#[test]
fn a_possibly_executed_write_is_unknown_and_never_resent() {
    // The connection ends after the request was handed to the kernel.
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let end = failure(&rig.close(sent.connection, sent.request));
    assert_eq!((end.status, end.effect, end.cause), (Status::Unknown, Effect::Unknown, Cause::ConnectionLost));
    assert_eq!(rig.machine.pending(), 0);

    // The deadline passes.
    let mut rig = Rig::new();
    rig.sent(Kind::Write);
    let end = failure(&rig.wait());
    assert_eq!((end.status, end.effect, end.cause), (Status::Unknown, Effect::Unknown, Cause::Deadline));

    // The node reports an unknown outcome.
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    assert!(answered(&rig.reply(sent, Status::Unknown, Reason::LeaderChanged)));
}

#[test]
fn a_write_that_was_not_executed_is_retried_elsewhere() {
    // The connection closed before the whole frame was passed to the kernel.
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let before = RequestId(sent.request.0 - 1);
    let connection = connect(&rig.close(sent.connection, before));
    assert_ne!(connection.endpoint, sent.connection.endpoint);

    // A node without a leader.
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    assert_eq!(rig.reply(sent, Status::NotExecuted, Reason::NoLeader), []);
    let connection = connect(&rig.wait());
    let sent = send(&rig.step(Input::Connected(connection)));
    assert!(answered(&rig.reply(sent, Status::Created, Reason::None)));

    // No node is reachable before the deadline, so the write was not applied.
    let mut rig = Rig::new();
    let actions = rig.submit(1, Kind::Write);
    let end = fail_unreachable(&mut rig, actions);
    assert_eq!((end.status, end.effect), (Status::NotExecuted, Effect::None));
    assert_eq!(end.attempts, 0);
}

#[test]
fn a_permanent_refusal_is_not_retried() {
    for reason in [Reason::NoSpace, Reason::Unsupported, Reason::Deadline] {
        let mut rig = Rig::new();
        let sent = rig.sent(Kind::Write);
        assert!(answered(&rig.reply(sent, Status::NotExecuted, reason)), "{reason:?}");
    }
}

#[test]
fn reads_and_repeatable_writes_are_asked_again() {
    for kind in [Kind::Read, Kind::Repeatable] {
        let mut rig = Rig::new();
        let sent = rig.sent(kind);
        let connection = connect(&rig.close(sent.connection, sent.request));
        let sent = send(&rig.step(Input::Connected(connection)));
        assert_eq!(rig.reply(sent, Status::Unknown, Reason::LeaderChanged), []);
        let sent = send(&rig.wait());
        assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)), "{kind:?}");
    }
}

/// The first attempt of an update gets no reply, and no retry succeeds before the deadline. The update may have been executed.
#[test]
fn a_repeated_write_that_is_refused_in_the_end_stays_unknown() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Repeatable);
    let actions = rig.close(sent.connection, sent.request);
    let end = fail_unreachable(&mut rig, actions);
    assert_eq!((end.status, end.effect), (Status::Unknown, Effect::Unknown));
}

/// If an earlier attempt has an unknown outcome, the write's outcome stays unknown even if the last attempt was not executed.
#[test]
fn a_refused_attempt_does_not_make_an_uncertain_write_certain() {
    let refusals = [(Status::NotExecuted, Reason::Deadline), (Status::Redirect, Reason::NotLeader)];
    for (status, reason) in refusals {
        let mut rig = Rig::with(|settings| Settings { follow_redirects: status != Status::Redirect, ..settings });
        let sent = rig.sent(Kind::Repeatable);
        let connection = connect(&rig.close(sent.connection, sent.request));
        let sent = send(&rig.step(Input::Connected(connection)));
        let end = failure(&rig.reply(sent, status, reason));
        assert_eq!((end.status, end.effect, end.attempts), (Status::Unknown, Effect::Unknown, 2), "{status:?}");
    }
}

#[test]
fn an_unanswered_read_is_retried_on_another_node() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Read);
    let connection = connect(&rig.wait());
    assert_ne!(connection.endpoint, sent.connection.endpoint);
    let again = send(&rig.step(Input::Connected(connection)));
    // The first node's late reply does not complete the operation.
    assert_eq!(rig.reply(sent, Status::NotFound, Reason::None), []);
    assert!(answered(&rig.reply(again, Status::Ok, Reason::None)));
}

#[test]
fn a_read_waits_behind_earlier_reads_only_while_they_are_answered() {
    let mut rig = Rig::new();
    let first = rig.sent(Kind::Read);
    let [second, third, _] = [2, 3, 4].map(|token| send(&rig.submit(token, Kind::Read)));
    for sent in [first, second, third] {
        rig.now.0 += 900 * MS;
        assert_eq!(rig.step(Input::Tick), []);
        assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    }
    // The node freezes.
    let last_reply = rig.now;
    assert_ne!(connect(&rig.wait()).endpoint, first.connection.endpoint);
    assert_eq!(rig.now.0 - last_reply.0, 1000 * MS);
}

#[test]
fn replies_to_later_reads_do_not_delay_the_retry_of_a_read() {
    let mut rig = Rig::new();
    let start = rig.now;
    let stuck = rig.sent(Kind::Read);
    let later = send(&rig.submit(2, Kind::Read));
    rig.now.0 += 900 * MS;
    assert!(answered(&rig.reply(later, Status::Ok, Reason::None)));
    assert_ne!(connect(&rig.wait()).endpoint, stuck.connection.endpoint);
    assert_eq!(rig.now.0 - start.0, 1000 * MS);
}

#[test]
fn a_cluster_that_is_slower_than_the_first_attempt_still_answers() {
    // With sessions, the first request opens the session.
    for (kind, sessions, expected) in [(Kind::Read, false, [1, 1, 1, 2, 4]), (Kind::Write, true, [1, 2, 4, 8, 16])] {
        let mut rig = Rig::with(|settings| Settings { endpoints: vec!["a:1".to_owned()], sessions, ..settings });
        let deadline = Time(rig.now.0 + 60_000 * MS);
        let connection = connect(&rig.step(Input::Submit { token: Token(1), kind, deadline, only: None }));
        rig.step(Input::Connected(connection));
        let seconds = expected.map(|_| {
            let before = rig.now;
            rig.wait();
            let (connection, request) = rig.machine.next_probe().expect("the node is silent");
            rig.reply(Sent { connection, request, number: None }, Status::Ok, Reason::None);
            (rig.now.0 - before.0) / (1000 * MS)
        });
        assert_eq!(seconds, expected, "{kind:?}");
    }
}

#[test]
fn late_doubled_and_invented_replies_are_ignored() {
    let mut rig = Rig::new();
    let sent = rig.sent(Kind::Write);
    let other_connection = ConnectionId { endpoint: EndpointId(2), life: 9 };
    assert_eq!(
        rig.reply(Sent { connection: other_connection, ..sent }, Status::Ok, Reason::None),
        [],
        "from another connection"
    );
    assert_eq!(rig.reply(Sent { request: RequestId(99), ..sent }, Status::Ok, Reason::None), [], "to another request");
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    assert_eq!(rig.reply(sent, Status::Ok, Reason::None), [], "a second time");
}

#[test]
fn an_operation_for_one_endpoint_alone_goes_nowhere_else() {
    let mut rig = Rig::new();
    let deadline = Time(rig.now.0 + 5000 * MS);
    let only = Some(EndpointId(1));
    let connection = connect(&rig.step(Input::Submit { token: Token(1), kind: Kind::Read, deadline, only }));
    assert_eq!(connection.endpoint, EndpointId(1));
    let end = failure(&rig.close(connection, RequestId(0)));
    assert_eq!((end.cause, end.endpoint), (Cause::Unreachable, only));
}

#[test]
fn the_unreachable_timeout_fails_an_operation_before_its_deadline() {
    let mut rig = Rig::with(|settings| Settings { unreachable_patience: Some(Span(200 * MS)), ..settings });
    let start = rig.now;
    let actions = rig.submit(1, Kind::Write);
    let end = fail_unreachable(&mut rig, actions);
    assert_eq!((end.status, end.cause), (Status::NotExecuted, Cause::Unreachable));
    assert!(rig.now.0 - start.0 < 1000 * MS);
}

#[test]
fn a_connection_that_does_not_open_is_given_up() {
    let mut rig = Rig::new();
    let connection = connect(&rig.submit(1, Kind::Write));
    assert_ne!(connect(&rig.wait()).endpoint, connection.endpoint, "another one is tried meanwhile");
    let actions = [rig.wait(), rig.wait(), rig.wait()].concat();
    assert!(actions.contains(&Action::Disconnect(connection)), "{actions:?}");
}

/// A caller that is busy between two submissions does not poll its sockets. A reply may be waiting there unread, so no timeout may fire yet.
#[test]
fn timeouts_fire_only_after_the_sockets_were_polled() {
    let mut rig = Rig::with(|settings| Settings { unreachable_patience: Some(Span(200 * MS)), ..settings });
    let connection = connect(&rig.submit(1, Kind::Write));
    for token in 2..5 {
        rig.now = Time(rig.now.0 + 600 * MS);
        assert_eq!(rig.submit(token, Kind::Write), [], "no word about a connection that may be open");
    }
    let actions = rig.step(Input::Connected(connection));
    assert!(actions.iter().all(|action| matches!(action, Action::Send { .. })), "{actions:?}");
    assert_eq!(actions.len(), 4);
}

/// An outage while the client was idle does not count towards the unreachable timeout of its next operation.
#[test]
fn the_unreachable_timeout_restarts_after_an_idle_period() {
    let mut rig = Rig::with(|settings| Settings { unreachable_patience: Some(Span(200 * MS)), ..settings });
    let sent = rig.sent(Kind::Write);
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    rig.close(sent.connection, sent.request);
    rig.now = Time(rig.now.0 + 60_000 * MS);
    let connection = connect(&rig.submit(2, Kind::Write));
    let sent = send(&rig.step(Input::Connected(connection)));
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
}

#[test]
fn a_first_endpoint_that_hangs_costs_only_its_head_start() {
    let mut rig = Rig::new();
    let (began, first) = (rig.now, connect(&rig.submit(1, Kind::Write)));
    let second = connect(&rig.wait());
    assert_eq!((second.endpoint, rig.now.0 - began.0), (EndpointId(1), 250 * MS));
    assert_eq!(send(&rig.step(Input::Connected(second))).connection, second);
    assert_eq!(rig.step(Input::Connected(first)), [], "only greetings race");
}

#[test]
fn a_slow_first_endpoint_is_used_if_it_answers_first() {
    let mut rig = Rig::new();
    let first = connect(&rig.submit(1, Kind::Read));
    connect(&rig.wait());
    assert_eq!(send(&rig.step(Input::Connected(first))).connection, first);
}

/// Followers name a hung leader for a while. A connection that stayed open would take the next attempts too.
#[test]
fn a_silent_connection_with_several_renewals_is_closed() {
    let mut rig = Rig::new();
    let deadline = Time(rig.now.0 + 5000 * MS);
    rig.machine.submit_urgent(rig.now, Token(1), deadline, None);
    let hung = connect(&rig.step(Input::Tick));
    rig.step(Input::Connected(hung));
    rig.now.0 += 300 * MS;
    rig.machine.submit_urgent(rig.now, Token(2), deadline, None);
    rig.step(Input::Tick);
    let actions = rig.wait();
    assert_eq!(actions[0], Action::Disconnect(hung));
    let next = connect(&actions[1..]);
    let resent = rig.step(Input::Connected(next));
    assert!(next.endpoint != hung.endpoint && matches!(resent[..], [Action::Send { .. }, Action::Send { .. }]));
}
