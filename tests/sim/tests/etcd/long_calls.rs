//! The fate of streams and waiting calls when their login changes, as `authentication.md` gives it.

use protocol::command::Command;
use protocol::users::{Rights, UserAction};
use support::grpc::Message;

use super::connection::{Connection, Received};
use super::logins::{IDLE, INVALID, change, logged_in, token_from};
use super::script::Player;
use super::servers::{Raftkv, Server as _};

type Client = Player<Raftkv>;
/// Begins a call, lets a change happen, and returns whether the call still serves its client.
type Probe = fn(&mut Client, Change) -> bool;
type Change = fn(&mut Client);

/// The columns of the table. The last two changes share one.
const CHANGES: [Change; 5] = [
    |client| drop(client.play("wait 20")),
    |client| drop(client.play("password app")),
    |client| change(client, "app", UserAction::Revoke(Rights::ALL, b"app/")),
    |client| change(client, "app", UserAction::SetPassword(None)),
    |client| change(client, "app", UserAction::Remove),
];

/// The rows of the table. The system tests have those of Snapshot and of the other ports.
const PROBES: [(&str, Probe); 7] = [
    ("Watch, Observe", watch),
    ("Watch, Observe", observe),
    ("a further watch on an open Watch stream", further_watch),
    ("LeaseKeepAlive", keep_alive),
    ("a waiting Lock or Campaign", |client, change| contend(client, change, "Lock/Lock")),
    ("a waiting Lock or Campaign", |client, change| contend(client, change, "Election/Campaign")),
    ("RangeStream", range_stream),
];

fn put(client: &mut Client, key: &str, value: &[u8]) {
    client.server.cluster.execute(&Command::Update { key: key.as_bytes(), value });
}

fn has_key(client: &Client, key: &str) -> bool {
    client.server.cluster.nodes[0].replica.store().get(key.as_bytes()).is_some()
}

fn receives_update(client: &mut Client, change: Change, request: &str) -> bool {
    put(client, "app/name/1", b"before");
    assert!(client.play(request)[0].starts_with("s: @"));
    change(client);
    put(client, "app/name/1", b"after");
    client.play("wait 1").concat().contains("after")
}

fn watch(client: &mut Client, change: Change) -> bool {
    receives_update(client, change, "s: (app) Watch/Watch create{key=\"app/name/1\"}")
}

fn observe(client: &mut Client, change: Change) -> bool {
    receives_update(client, change, "s: (app) Election/Observe name=\"app/name\"")
}

fn further_watch(client: &mut Client, change: Change) -> bool {
    client.play("s: (app) Watch/Watch create{key=\"app/first\"}");
    change(client);
    client.play("s: create{key=\"app/second\"}");
    put(client, "app/second", b"after");
    client.play("wait 1").concat().contains("after")
}

fn keep_alive(client: &mut Client, change: Change) -> bool {
    client.play("(app) Lease/LeaseGrant TTL=30 ID=1");
    client.play("(app) KV/Put key=\"app/lock\" lease=1");
    assert_eq!(client.play("s: (app) Lease/LeaseKeepAlive ID=1"), ["s: @2 ID=1 TTL=30"]);
    change(client);
    client.play("wait 5");
    let is_renewed = client.play("s: ID=1") == ["s: @2 ID=1 TTL=30"];
    client.play("wait 28");
    assert_eq!(has_key(client, "app/lock"), is_renewed);
    is_renewed
}

fn contend(client: &mut Client, change: Change, method: &str) -> bool {
    put(client, "app/name/holder", b"");
    client.play("(app) Lease/LeaseGrant TTL=600 ID=1");
    assert_eq!(client.play(&format!("s: (app) {method} name=\"app/name\" lease=1")), [""; 0]);
    change(client);
    client.server.cluster.execute(&Command::Remove { key: b"app/name/holder" });
    let replies = client.play("wait 1");
    assert!(!replies.is_empty(), "the call ends in either case");
    replies[0].contains("app/name/1")
}

fn range_stream(client: &mut Client, change: Change) -> bool {
    (0..4).for_each(|number| put(client, &format!("app/{number}"), &[0; 100_000]));
    let token = token_from(&mut client.server.cluster, 1);
    let socket = client.server.connect();
    let mut connection = Connection::with_window(16);
    let stream = connection.open("/etcdserverpb.KV/RangeStream", Some(("token", token.as_bytes())));
    connection.send(stream, &Message::default().with_bytes(1, b"app/").with_bytes(2, b"app0"));
    connection.close(stream);
    assert!(connection.exchange(&mut client.server, socket).is_empty());
    change(client);
    put(client, "app/3", b"after");
    connection.grant(stream, 1 << 20);
    let received = connection.exchange(&mut client.server, socket);
    let has_later_value = |(_, one): &(u32, Received)| match one {
        Received::Message(Message(bytes)) => bytes.windows(5).any(|word| word == b"after"),
        Received::Status(..) => false,
    };
    assert!(!received.iter().any(has_later_value));
    received.len() > 2 && matches!(received.last(), Some((_, Received::Status(0, _))))
}

#[test]
fn each_long_call_outlasts_the_changes_that_the_manual_says_c62_c92() {
    let page = include_str!("../../../../docs/reference/authentication.md");
    let mut wrong = Vec::new();
    for (call, probe) in PROBES {
        let cells = CHANGES.map(|change| if probe(&mut logged_in(IDLE), change) { "goes on" } else { "ends" });
        let row = format!("| {call} | {} |", cells[..4].join(" | "));
        if cells[3] != cells[4] || !page.contains(&row) {
            wrong.push(format!("{call}: {cells:?}"));
        }
    }
    assert_eq!(wrong, [""; 0]);
}

/// Counterexample: whoever has had a leaked password keeps its locks, or gets them later.
#[test]
fn a_new_password_ends_renewals_and_withdraws_waiting_contenders_c92() {
    let mut client = logged_in(None);
    put(&mut client, "app/name/holder", b"");
    client.play("(app) Lease/LeaseGrant TTL=600 ID=1");
    client.play("k: (app) Lease/LeaseKeepAlive ID=1 & l: (app) Lock/Lock name=\"app/name\" lease=1");
    assert!(has_key(&client, "app/name/1"));
    client.play("password app");
    assert_eq!(client.play("k: ID=1"), [format!("k: {INVALID}")]);
    client.server.cluster.execute(&Command::Remove { key: b"app/name/holder" });
    assert_eq!(client.play("wait 1"), [format!("l: {INVALID}")]);
    assert!(!has_key(&client, "app/name/1"));
}

#[test]
fn a_new_password_ends_no_renewals_while_authentication_is_off_c92() {
    let mut client = logged_in(None);
    change(&mut client, "default", UserAction::Grant(Rights::ALL, b""));
    assert!(keep_alive(&mut client, CHANGES[1]));
}
