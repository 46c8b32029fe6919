//! Writes go through a follower while the leader is out of reach.

use std::collections::VecDeque;

use protocol::RequestId;
use protocol::reply::{Reason, Status};
use raftkv_client::internal::machine::{Action, ConnectionId, Input, Kind, Settings};

use crate::rig::{MS, Rig, Sent, answered, connect, send};

const LEADER: &str = "leader:1";

fn asks_to_forward(actions: &[Action]) -> bool {
    matches!(actions, [.., Action::Send { forward: true, .. }])
}

fn open(rig: &mut Rig, connection: ConnectionId) -> Vec<Action> {
    rig.step(Input::Connected(connection))
}

fn succeed(rig: &mut Rig, actions: &[Action]) -> Sent {
    let sent = send(&actions[actions.len() - 1..]);
    assert!(answered(&rig.reply(sent, Status::Ok, Reason::None)));
    sent
}

/// Returns a client behind one address, whose first write has just been sent to be forwarded, and the connection to the
/// leader that hangs.
fn behind_one_address() -> (Rig, Vec<Action>, ConnectionId) {
    let mut rig = Rig::with(|settings| Settings { endpoints: vec!["balancer:1".to_owned()], ..settings });
    let balancer = connect(&rig.submit(1, Kind::Write));
    let first = send(&open(&mut rig, balancer));
    let hanging = connect(&rig.redirect(first, LEADER));
    let second = rig.wait();
    assert!(!asks_to_forward(&second), "the redirect is the first choice");
    let third = rig.redirect(send(&second), LEADER);
    assert!(asks_to_forward(&third), "{third:?}");
    (rig, third, hanging)
}

#[test]
fn one_redirect_serves_the_writes_of_a_second_and_then_finds_the_leader_again_c391() {
    let (mut rig, actions, hanging) = behind_one_address();
    let follower = succeed(&mut rig, &actions).connection;
    rig.close(hanging, RequestId(0));
    rig.now.0 += 900 * MS;
    let actions = rig.submit(2, Kind::Write);
    assert!(asks_to_forward(&actions));
    succeed(&mut rig, &actions);

    rig.now.0 += 100 * MS;
    let sent = send(&rig.submit(3, Kind::Write));
    let actions = rig.redirect(sent, LEADER);
    assert!(asks_to_forward(&actions), "no write waits for the leader again: {actions:?}");
    assert_eq!(succeed(&mut rig, &actions).connection, follower);
    let leader = connect(&actions[..1]);
    open(&mut rig, leader);

    rig.now.0 += 1_000 * MS;
    let sent = send(&rig.submit(4, Kind::Write));
    let actions = rig.redirect(sent, LEADER);
    assert!(!asks_to_forward(&actions));
    assert_eq!(send(&actions).connection, leader);
}

#[test]
fn a_follower_that_cannot_forward_is_asked_again_only_after_a_pause_c391() {
    let (mut rig, mut actions, _) = behind_one_address();
    let mut attempts = 0;
    while !actions.is_empty() {
        attempts += 1;
        assert!(attempts < 5);
        actions = rig.redirect(send(&actions), LEADER);
    }
}

#[test]
fn a_leader_that_is_among_the_endpoints_under_another_address_is_found_c391() {
    let mut rig = Rig::new();
    let mut actions = VecDeque::from(rig.submit(1, Kind::Write));
    let mut executed_at = Vec::new();
    while executed_at.len() < 4 {
        let action = actions.pop_front().expect("no write waits");
        actions.extend(match action {
            Action::Connect(connection) if connection.endpoint.0 < 3 => open(&mut rig, connection),
            Action::Connect(connection) => rig.close(connection, RequestId(0)),
            Action::Send { connection, forward, .. } if forward || connection.endpoint.0 == 2 => {
                executed_at.push((connection.endpoint.0, forward));
                rig.reply(send(&[action]), Status::Ok, Reason::None)
            }
            Action::Send { .. } => rig.redirect(send(&[action]), LEADER),
            _ => {
                rig.now.0 += 1_000 * MS;
                rig.submit(1, Kind::Write)
            }
        });
    }
    assert_eq!(executed_at, [(0, true), (1, true), (2, true), (2, false)]);
}

#[test]
fn a_client_behind_one_address_leaves_a_node_that_has_no_leader_c391() {
    let (mut rig, mut actions, hanging) = behind_one_address();
    rig.close(hanging, RequestId(0));
    let first = send(&actions).connection;
    let began = rig.now;
    let mut at_first = None;
    let second = loop {
        actions = match actions[..] {
            [] => rig.wait(),
            [Action::Disconnect(closed), ..] => {
                at_first = Some(closed);
                actions[1..].to_vec()
            }
            [Action::Connect(connection)] if connection.endpoint == first.endpoint => break connection,
            [Action::Connect(connection)] => rig.close(connection, RequestId(0)),
            _ => rig.reply(send(&actions), Status::NotExecuted, Reason::NoLeader),
        };
    };
    assert!(at_first == Some(first) && rig.now.0 - began.0 < 1_000 * MS);
    let actions = open(&mut rig, second);
    assert_eq!(succeed(&mut rig, &actions).connection, second);
}
