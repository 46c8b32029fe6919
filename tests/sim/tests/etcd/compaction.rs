//! Compactions beside clients that are behind, and after the store has compacted itself.

use base::time::Span;
use engine::replica::Retention;
use protocol::Index;
use protocol::command::Command;
use protocol::history::{EVERYTHING, HistoryAction};
use support::cluster::MemoryCluster;
use support::grpc::Message;

use super::connection::{Connection, Received};
use super::script::Player;
use super::servers::{Raftkv, Server};

const VALUE_BYTES: usize = 40_000;

/// A client that has sent a request about all keys, and reads nothing beyond the first hundred bytes of the replies.
struct SlowCall {
    socket: usize,
    connection: Connection,
    stream: u32,
}

impl SlowCall {
    fn begin(server: &mut Raftkv, method: &str, request: impl FnOnce(Message) -> Message) -> SlowCall {
        let (socket, mut connection) = (server.connect(), Connection::with_window(100));
        let stream = connection.open(&format!("/etcdserverpb.{method}"), None);
        connection.send(stream, &request(Message::default().with_bytes(1, "k").with_bytes(2, "l")));
        if method.starts_with("KV") {
            connection.close(stream);
        }
        connection.exchange(server, socket);
        SlowCall { socket, connection, stream }
    }

    /// Reads the rest, and returns the messages in the field `field` of all replies.
    fn read(mut self, server: &mut Raftkv, field: u64) -> Vec<Message> {
        self.connection.grant(self.stream, 1 << 30);
        let messages = |(_, received)| match received {
            Received::Message(reply) => reply.all(field).collect(),
            Received::Status(0, _) => Vec::new(),
            Received::Status(_, text) => panic!("{text}"),
        };
        self.connection.exchange(server, self.socket).into_iter().flat_map(messages).collect()
    }
}

fn put_all(server: &mut Raftkv, byte: u8) {
    for key in [b"k1", b"k2", b"k3"] {
        server.cluster.execute(&Command::Update { key, value: &[byte; VALUE_BYTES] });
    }
}

fn held_bytes(server: &mut Raftkv) -> u64 {
    server.wait(2);
    server.cluster.nodes[0].replica.published().memory.ledger().held
}

fn first_byte(pair: &Message) -> u8 {
    pair.nested(5).0[0]
}

#[test]
fn watches_and_replies_that_are_behind_outlast_a_compaction_c97() {
    let mut server = Raftkv::new();
    put_all(&mut server, 1);
    let watch = SlowCall::begin(&mut server, "Watch/Watch", |range| {
        Message::default().with_bytes(1, range.with_number(6, 1).0)
    });
    let list = SlowCall::begin(&mut server, "KV/Range", |range| range);
    put_all(&mut server, 2);
    let removal = SlowCall::begin(&mut server, "KV/DeleteRange", |range| range.with_number(3, 1));
    server.cluster.execute(&Command::History(HistoryAction::Compact(EVERYTHING)));
    assert!(held_bytes(&mut server) > 6 * VALUE_BYTES as u64, "C-97: nothing is held");

    assert_eq!(list.read(&mut server, 2).iter().map(first_byte).collect::<Vec<_>>(), [1; 3]);
    assert_eq!(removal.read(&mut server, 3).iter().map(first_byte).collect::<Vec<_>>(), [2; 3]);
    let previous = watch.read(&mut server, 11).into_iter().map(|event| first_byte(&event.nested(3)));
    assert_eq!(previous.collect::<Vec<_>>(), [1, 1, 1, 2, 2, 2], "C-97");
    assert_eq!(held_bytes(&mut server), 0, "a watch with nothing to send holds nothing");
}

#[test]
fn a_compaction_is_immediate_for_new_requests_although_its_changes_are_held_c97() {
    let mut client = Player::new(Raftkv::new());
    put_all(&mut client.server, 1);
    let _list = SlowCall::begin(&mut client.server, "KV/Range", |range| range);
    put_all(&mut client.server, 2);
    client.play("KV/Range key=\"none\"");
    assert_eq!(client.play("KV/Compact revision=7"), ["@7"]);
    assert!(held_bytes(&mut client.server) > 0);
    assert!(client.play("KV/Range key=\"k1\" revision=4")[0].ends_with("has been compacted"));
    let replies = client.play("w: Watch/Watch create{key=\"k1\" start_revision=4}").concat();
    assert!(replies.contains("compact_revision=7") && !replies.contains("events"), "{replies}");
}

#[test]
fn a_compaction_that_a_trim_has_overtaken_succeeds_and_logs_nothing_c98() {
    let mut client = Player::new(Raftkv::new());
    put_all(&mut client.server, 1);
    client.play("KV/Range key=\"none\"");
    let applied = |client: &Player<Raftkv>| client.server.cluster.nodes[0].replica.store().applied();
    let last = applied(&client);
    client.server.cluster.execute(&Command::History(HistoryAction::Trim(last)));
    assert_eq!([client.play("KV/Compact revision=2"), client.play("KV/Compact revision=4")], [["@4"]; 2], "C-98");
    assert_eq!(applied(&client), Index(last.0 + 1));
    client.play("KV/Put key=\"k\"");
    assert_eq!(client.play("KV/Compact revision=5"), ["@5"]);
    assert!(client.play("KV/Compact revision=4")[0].ends_with("has been compacted"));
}

/// Reads what a watch has got. Returns the keys of its events, or `None` if it was ended.
fn watched_keys(watch: &mut SlowCall, server: &mut Raftkv) -> Option<Vec<Vec<u8>>> {
    watch.connection.grant(watch.stream, 1 << 20);
    let mut keys = Vec::new();
    for (_, received) in watch.connection.exchange(server, watch.socket) {
        match received {
            Received::Message(reply) if reply.number(4) == 0 => {
                keys.extend(reply.all(11).map(|event| event.nested(2).nested(1).0));
            }
            _ => return None,
        }
    }
    Some(keys)
}

/// A watch of a follower whose client has not read its first event.
fn blocked_watch() -> (Raftkv, SlowCall) {
    let mut server = Raftkv::at(1, MemoryCluster::new(3));
    let watch = SlowCall::begin(&mut server, "Watch/Watch", |range| Message::default().with_bytes(1, range.0));
    server.cluster.execute(&Command::Update { key: b"k1", value: &[1; 1_000] });
    server.wait(1);
    (server, watch)
}

#[test]
fn a_watch_that_resumes_while_history_is_off_ends_c91() {
    let (mut server, mut watch) = blocked_watch();
    for is_cut_off in [true, false] {
        server.cluster.nodes[1].is_cut_off = is_cut_off;
        (0..5).for_each(|_| server.wait(1));
    }
    server.cluster.execute(&Command::Update { key: b"k2", value: b"" });
    // Each node turns history on again at once, and then pauses.
    for _ in 0..4 {
        server.cluster.execute(&Command::History(HistoryAction::Off));
    }
    assert_eq!(server.cluster.nodes[1].replica.store().history_bounds(), None);
    assert_eq!(watched_keys(&mut watch, &mut server), None, "the second key is no longer known");
}

#[test]
fn a_watch_that_is_behind_ends_if_history_begins_anew_on_an_empty_store_c91() {
    let (mut server, mut watch) = blocked_watch();
    server.cluster.execute(&Command::Remove { key: b"k1" });
    for action in [HistoryAction::Off, HistoryAction::On] {
        server.cluster.execute(&Command::History(action));
    }
    server.cluster.execute(&Command::Update { key: b"k2", value: b"" });
    server.wait(1);
    assert_eq!(watched_keys(&mut watch, &mut server), None, "the removal is no longer known");
}

#[test]
fn auto_compaction_keeps_the_revisions_that_were_current_within_the_retention_c82() {
    let mut cluster = MemoryCluster::new(3);
    cluster.nodes[0].replica.set_history_retention(cluster.now, Some(Retention::Age(Span::secs(10))));
    let mut client = Player::new(Raftkv::at(1, cluster));
    let readable = |client: &mut Player<Raftkv>| {
        [2, 3, 4].map(|revision| client.play(&format!("KV/Range key=\"key\" revision={revision}"))[0].starts_with("@4"))
    };
    for step in ["KV/Put key=\"key\"", "KV/Put key=\"key\"", "wait 7", "KV/DeleteRange key=\"key\""] {
        client.play(step);
    }
    assert_eq!(readable(&mut client), [true; 3]);
    client.play("wait 5");
    assert_eq!(readable(&mut client), [false, true, true]);
    client.play("wait 7");
    assert_eq!(readable(&mut client), [false, false, true]);

    let cluster = &mut client.server.cluster;
    let applied = cluster.nodes[0].replica.store().applied();
    cluster.pass(Span::secs(15));
    assert_eq!(cluster.nodes[0].replica.store().applied(), applied, "an idle cluster needs no further entry");
    let findings = cluster.nodes[0].replica.published().findings(cluster.now);
    assert!(!format!("{findings:?}").contains("HistoryShort"), "the operator has chosen it: {findings:?}");
}

/// Sends a call to node 1, which then hears nothing until the key `k` is removed and the history is compacted. Returns
/// the reply, and the revision of the removal.
fn reply_before_removal(method: &str, request: &Message) -> (Message, u64) {
    let mut server = Raftkv::at(1, MemoryCluster::new(3));
    server.cluster.execute(&Command::Update { key: b"k", value: b"holder" });
    let (socket, mut connection) = (server.connect(), Connection::new());
    connection.exchange(&mut server, socket);
    let stream = connection.open(&format!("/etcdserverpb.{method}"), None);
    connection.send(stream, request);
    connection.close(stream);
    server.send(socket, &connection.take_output());
    server.cluster.run(1);
    server.cluster.nodes[1].is_cut_off = true;
    server.cluster.execute(&Command::Remove { key: b"k" });
    let removal = server.cluster.nodes[0].replica.store().applied().0;
    server.cluster.execute(&Command::History(HistoryAction::Compact(EVERYTHING)));
    server.cluster.nodes[1].is_cut_off = false;
    server.wait(1);
    match connection.exchange(&mut server, socket).remove(0) {
        (_, Received::Message(reply)) => (reply, removal),
        (_, Received::Status(_, text)) => panic!("{text}"),
    }
}

/// Counterexample: the header names the compaction, and a watch from there waits for the removal for ever.
#[test]
fn a_reply_names_a_revision_that_has_its_keys_although_a_compaction_is_applied_with_it_c91() {
    let new = Message::default;
    let is_missing = new().with_number(2, 1).with_bytes(3, "k").with_number(5, 0);
    let put = new().with_bytes(2, new().with_bytes(1, "k").with_bytes(2, "me"));
    let get = new().with_bytes(1, new().with_bytes(1, "k"));
    let request = new().with_bytes(1, is_missing).with_bytes(2, put).with_bytes(3, get);
    let (reply, removal) = reply_before_removal("KV/Txn", &request);
    let listing = reply.nested(3).nested(1);
    assert_eq!(listing.nested(2).nested(5).0, b"holder");
    assert!([reply, listing].iter().all(|reply| reply.nested(1).number(3) < removal));
}
