//! Writes go through a follower while the leader is out of reach.

use protocol::RequestId;
use protocol::reply::{Reason, Status};
use raftkv_client::internal::machine::{Action, ConnectionId, Input, Kind, Settings};

use crate::rig::{MS, Rig, Sent, answered, connect, send};

const LEADER: &str = "leader:1";

fn asks_to_forward(actions: &[Action]) -> bool {
    matches!(actions, [.., Action::Send { forward: true, .. }])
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
    let first = rig.sent(Kind::Write);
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
    rig.step(Input::Connected(leader));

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
