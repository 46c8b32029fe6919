//! Tests of the Redis commands on a whole database, in virtual time.

use base::time::Span;
use engine::limits::VIEW_IDLE_MS;
use engine::replica::Input;
use front::Protocol;
use front::redis::Mode;
use protocol::forward::ForwardResult;
use protocol::reply::Reason;
use support::cluster::{MemoryCluster, Socket};
use support::resp::{assert_replies, packet};
use support::rig::{Rig, replies};

const REDIS: Protocol = Protocol::Redis(Mode::Plain);
/// This many thousands of keys take three steps of a walk.
const THOUSANDS: usize = 40;

fn ask(cluster: &mut MemoryCluster, socket: Socket, commands: &[&str]) -> String {
    cluster.send(socket, &packet(commands));
    cluster.settle();
    replies(&cluster.receive(socket)).join("; ")
}

/// Connects to a node, and writes thousands of keys into a database.
fn fill(cluster: &mut MemoryCluster, node: usize, database: u8, thousands: usize) -> Socket {
    let socket = cluster.connect(node, REDIS);
    assert_eq!(ask(cluster, socket, &[&format!("SELECT {database}")]), "+OK");
    for thousand in 0..thousands {
        let pairs: String = (0..1_000).map(|n| format!(" k{thousand}.{n} v")).collect();
        assert_eq!(ask(cluster, socket, &[&format!("MSET{pairs}")]), "+OK");
    }
    socket
}

/// Sends a command on each socket, and calls `meanwhile` before each iteration until all are answered.
fn ask_during(
    cluster: &mut MemoryCluster,
    sockets: &[Socket],
    command: &str,
    mut meanwhile: impl FnMut(&mut MemoryCluster),
) -> Vec<String> {
    sockets.iter().for_each(|socket| cluster.send(*socket, &packet(&[command])));
    let mut answers = Vec::new();
    for _ in 0..2_000 {
        meanwhile(cluster);
        cluster.run_once();
        answers.extend(sockets.iter().flat_map(|socket| replies(&cluster.receive(*socket))));
        if answers.len() == sockets.len() {
            cluster.settle();
            return answers;
        }
    }
    panic!("{command} has only these replies: {answers:?}");
}

/// Moves a key between the two ends of the database at each call.
fn renamer(socket: Socket) -> impl FnMut(&mut MemoryCluster) {
    let mut commands = ["RENAME a z", "RENAME z a"].into_iter().cycle();
    move |cluster| cluster.send(socket, &packet(&[commands.next().expect("a cycle")]))
}

fn open_views(cluster: &MemoryCluster, node: usize) -> usize {
    cluster.nodes[node].replica.store().views().open
}

#[test]
fn keys_and_dbsize_read_one_revision_c70() {
    let mut cluster = MemoryCluster::new(3);
    // Neither database can be counted from the other.
    let writers = [0, 1].map(|database| fill(&mut cluster, 0, database, THOUSANDS));
    for (database, writer) in (0..).zip(writers) {
        ask(&mut cluster, writer, &["SET a job"]);
        let mut rename = renamer(writer);
        let readers = [0, 0, 0, 2].map(|node| fill(&mut cluster, node, database, 0));
        for reader in readers {
            let listed = ask_during(&mut cluster, &[reader], "KEYS ?", &mut rename);
            assert!(listed == ["[a]"] || listed == ["[z]"], "C-70: {listed:?}");
        }
        assert_eq!(ask_during(&mut cluster, &readers, "DBSIZE", &mut rename), [":40001"; 4]);
    }
    assert_eq!([0, 2].map(|node| open_views(&cluster, node)), [0, 0]);
}

#[test]
fn a_listing_is_not_older_than_the_read_before_it_c65() {
    let mut cluster = MemoryCluster::new(1);
    // The last step of the first listing is short, so the commands after it run in the same iteration.
    let writer = fill(&mut cluster, 0, 0, 33);
    let reader = cluster.connect(0, REDIS);
    cluster.send(reader, &packet(&["KEYS ?", "GET n", "KEYS n*"]));
    for count in 1..20 {
        cluster.send(writer, &packet(&[&format!("MSET n {count} n{count} v")]));
        cluster.run_once();
    }
    let replies = replies(&cluster.receive(reader));
    assert!(replies[2].contains(&format!("n{}", replies[1])), "C-65: {replies:?}");
}

#[test]
fn many_listings_take_turns_with_few_views_and_a_closed_connection_keeps_none_c70() {
    let mut cluster = MemoryCluster::new(1);
    let writer = fill(&mut cluster, 0, 0, THOUSANDS);
    ask(&mut cluster, writer, &["SET a job"]);
    let mut rename = renamer(writer);
    let readers = [0; 20].map(|node| cluster.connect(node, REDIS));
    let mut most_views = 0;
    let listed = ask_during(&mut cluster, &readers, "KEYS ?", |cluster| {
        rename(cluster);
        most_views = most_views.max(open_views(cluster, 0));
    });
    assert!(listed.iter().all(|keys| keys == "[a]" || keys == "[z]"), "{listed:?}");
    assert_eq!(most_views, 2);

    // The node notices the loss of the client when it sends the reply to PING.
    cluster.socket(readers[0]).output_max = 0;
    cluster.send(readers[0], &packet(&["PING", "KEYS ?"]));
    while open_views(&cluster, 0) == 0 {
        rename(&mut cluster);
        cluster.run_once();
    }
    cluster.socket(readers[0]).is_shut_down = true;
    cluster.notify(readers[0], true);
    cluster.settle();
    assert_eq!(open_views(&cluster, 0), 0);
}

#[test]
fn a_listing_waits_for_a_view_and_fails_alone_if_none_comes_c70() {
    let mut cluster = MemoryCluster::new(1);
    let writer = fill(&mut cluster, 0, 0, THOUSANDS);
    ask(&mut cluster, writer, &["SET a job"]);
    let mut rename = renamer(writer);
    let reader = cluster.connect(0, REDIS);
    for _ in 0..kv::limits::VIEWS_MAX {
        let open = engine::replica::Request::OpenView { io_loop: 0, token: u64::MAX };
        cluster.nodes[0].replica.step(cluster.now, Input::Request(open));
    }
    let mut run = |cluster: &mut MemoryCluster, step: Span| {
        cluster.send(reader, &packet(&["KEYS ?", "GET k0.0"]));
        let mut answers = Vec::new();
        while answers.len() < 2 {
            rename(cluster);
            cluster.now += step;
            cluster.nodes[0].replica.step(cluster.now, Input::Tick);
            cluster.run_once();
            answers.extend(replies(&cluster.receive(reader)));
        }
        answers.join("; ")
    };
    let start = cluster.now;
    assert_replies(&run(&mut cluster, Span::millis(100)), "-...; v");
    // The other views expire while the next listing waits.
    cluster.now = start + Span::millis(VIEW_IDLE_MS - 500);
    assert_replies(&run(&mut cluster, Span::millis(10)), "[...; v");
}

#[test]
fn a_listing_that_loses_its_view_begins_again_a_few_times_c70() {
    let mut cluster = MemoryCluster::new(1);
    let writer = fill(&mut cluster, 0, 0, THOUSANDS);
    ask(&mut cluster, writer, &["SET a job"]);
    let mut rename = renamer(writer);
    let reader = cluster.connect(0, REDIS);
    for (losses, expected) in [(2, "[?]"), (3, "-LOADING...")] {
        let mut left = losses;
        let listed = ask_during(&mut cluster, &[reader], "KEYS ?", |cluster| {
            rename(cluster);
            if left > 0 && open_views(cluster, 0) > 0 {
                left -= 1;
                cluster.now += Span::millis(VIEW_IDLE_MS);
                cluster.nodes[0].replica.step(cluster.now, Input::Tick);
                assert_eq!(open_views(cluster, 0), 0);
            }
        });
        assert_replies(&listed[0].replace("[a]", "[?]").replace("[z]", "[?]"), expected);
        assert_eq!(left, 0);
    }
}

#[test]
fn dbsize_visits_no_key_of_the_only_large_database() {
    let iterations = |database, thousands| {
        let mut cluster = MemoryCluster::new(1);
        fill(&mut cluster, 0, 1 - database, 1);
        let socket = fill(&mut cluster, 0, database, thousands);
        let mut iterations = 0;
        let count = ask_during(&mut cluster, &[socket], "DBSIZE", |_| iterations += 1);
        assert_eq!(count, [format!(":{}", thousands * 1_000)]);
        iterations
    };
    for database in [0, 1] {
        assert_eq!(iterations(database, THOUSANDS), iterations(database, 0));
    }
}

#[test]
fn flushdb_is_one_entry_and_spares_the_other_databases_c70() {
    let mut rig = Rig::flushing_db0();
    let neighbours = "@db @db0/k @db1 @db1. @db10 @db100/k @db16/k @db2 @db90 \u{ff}";
    neighbours.split(' ').for_each(|key| rig.check(&format!("SET {key} v"), "+OK"));
    for database in 1..16 {
        rig.check(&format!("SELECT {database}; MSET  v k v"), "+OK; +OK");
    }
    rig.fill("many", 3);
    for (database, left) in [(15, 38), (1, 36), (0, 26)] {
        let before = rig.store.applied();
        rig.check(&format!("SELECT {database}; FLUSHDB; DBSIZE; KEYS *"), "+OK; +OK; :0; []");
        assert_eq!((rig.store.applied(), rig.store.keys()), (before.next(), left), "C-70: database {database}");
    }
    rig.check("SELECT 10; DBSIZE", "+OK; :2");
}

#[test]
fn flushdb_at_a_follower_leaves_no_half_of_a_write_c70() {
    let mut cluster = MemoryCluster::new(3);
    let writer = fill(&mut cluster, 0, 1, 10);
    let flusher = fill(&mut cluster, 1, 1, 0);
    let mut count = 0;
    let write = |cluster: &mut MemoryCluster| {
        count += 1;
        cluster.send(writer, &packet(&[&format!("MSET a{count} v z{count} v")]));
    };
    assert_eq!(ask_during(&mut cluster, &[flusher], "FLUSHDB", write), ["+OK"]);
    cluster.pass(Span::millis(100));
    let [first, last, old] = ["KEYS a*", "KEYS z*", "KEYS k*"].map(|keys| ask(&mut cluster, flusher, &[keys]));
    assert_eq!((first.replace('a', "z"), &*old), (last, "[]"));
}

#[test]
fn flushdb_removes_in_parts_what_the_leader_refuses_as_a_whole_c70() {
    let mut rig = Rig::flushing_db0();
    rig.range_refusal = Some(Reason::RemovalTooLarge);
    rig.fill("many", 20);
    rig.check("MSET @db10 v @ v; SELECT 1; SET k v; SELECT 2", "+OK; +OK; +OK; +OK");
    rig.fill(&"long".repeat(100), 5);
    rig.result = Some(ForwardResult::Unknown(Reason::Deadline));
    rig.check("FLUSHDB", "-ERR outcome unknown...");
    rig.result = Some(ForwardResult::NotExecuted(Reason::NoSpace));
    rig.check("FLUSHDB", "-OOM...not executed...");
    rig.result = None;
    rig.check("FLUSHDB; DBSIZE; SELECT 0; DBSIZE; FLUSHDB; DBSIZE", "+OK; :0; +OK; :20002; +OK; :0");
    assert_eq!(rig.store.keys(), 1);
}
