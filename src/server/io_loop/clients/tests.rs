//! An io loop that is turned by hand, with clients on loopback and nobody behind it.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::kv::Store;
use engine::replica::{History, Published, Request};
use mio::Events;
use protocol::command::Command;
use protocol::format::Hello;
use protocol::request::{Request as Wire, RequestHeader};
use protocol::watch::{self, Watch};
use protocol::{Index, NodeId, RequestId};

use super::*;
use crate::logging;
use crate::net::accept::Listeners;
use crate::net::listen::ListenAt;
use crate::net::port::Port;
use crate::server::io_loop::IoThreads;
use crate::server::process::Process;
use crate::server::raft_loop::IoLink;
use crate::server::settings::Config;
use crate::server::threads::Place;
use crate::system;

struct Rig {
    io: IoLoop,
    events: Events,
    store: Store,
    /// What the raft thread would hold.
    _links: Vec<IoLink>,
    address: std::net::SocketAddr,
}

impl Rig {
    fn new() -> Rig {
        let published = Arc::new(Published::new(system::now()));
        let process = Arc::new(Process::new(
            settings(),
            engine::disk::Disk::real(),
            crate::server::build("test"),
            system::now(),
            published,
            1_000,
        ));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a listener");
        let address = listener.local_addr().expect("an address");
        let listeners = Listeners::new(Port::Clients, vec![mio::net::TcpListener::from_std(listener)]);
        let (raft, bulk) = (Place::in_poll().expect("a poll"), Place::in_poll().expect("a poll"));
        let mut store = Store::new();
        store.record();
        let threads = IoThreads::new(vec![store.reader()], listeners, &raft, &bulk, &process);
        let IoThreads { links, mut loops, .. } = threads.expect("a poll");
        Rig { io: loops.remove(0), events: Events::with_capacity(16), store, _links: links, address }
    }

    /// A client whose HELLO was answered.
    fn client(&mut self) -> (TcpStream, Key) {
        let before: Vec<Key> = self.io.clients.iter_mut().map(|(key, _)| key).collect();
        let mut stream = TcpStream::connect(self.address).expect("a listener");
        let mut hello = Vec::new();
        Hello::client().encode(&mut hello);
        stream.write_all(&hello).expect("a socket");
        let deadline = Instant::now() + Duration::from_secs(10);
        loop {
            self.io.turn(&mut self.events);
            let new =
                self.io.clients.iter_mut().find(|(key, client)| client.stage == Stage::Open && !before.contains(key));
            if let Some((key, _)) = new {
                return (stream, key);
            }
            assert!(Instant::now() < deadline, "nobody answers a HELLO");
        }
    }

    /// The loop's only watching client, with so many live watches of all keys. Its socket does not block.
    fn watcher(&mut self, watches: u64) -> (TcpStream, Key) {
        let (stream, key) = self.client();
        stream.set_nonblocking(true).expect("a socket");
        let IoLoop { clients, table, reader, due, .. } = &mut self.io;
        let mut batch = Vec::new();
        for request in 1..=watches {
            let mut bytes = Vec::new();
            let header = RequestHeader { request: RequestId(request), ..RequestHeader::default() };
            Wire::Watch(Watch::default()).encode(&header, &mut bytes);
            let (frame, _) = protocol::split(&bytes, bytes.len()).expect("a frame").expect("all of it");
            table.take(system::now(), &frame, &mut clients[key].asks_as(key), reader, &mut batch);
        }
        table.end_turn(&mut batch);
        let Some(Request::Read { token, .. }) = batch.pop() else { panic!("watches need a permission") };
        table.complete(Completion::Read { token, result: Ok(Index(0)) }, due);
        self.io.write_answers();
        self.io.table.complete(Completion::History(Box::new(History::after(Index(0)))), &mut self.io.due);
        self.io.write_answers();
        (stream, key)
    }

    /// Applies a write of so many bytes, and gives the loop one turn's time for its output.
    fn change(&mut self, revision: u64, bytes: usize) {
        self.store.apply(Index(revision), &Command::Update { key: b"key", value: &vec![7; bytes] });
        self.store.publish(Index(revision));
        self.io.backlog.take_changes(Arc::new(self.store.take_changes()), &mut self.io.table);
        self.io.flush_clients(system::now());
        self.io.send_backlog(system::now());
    }

    /// Reads until each watch was told each revision up to `last`, once and in order. Returns how many frames had changes.
    fn read_changes(&mut self, (stream, key): &mut (TcpStream, Key), watches: usize, last: u64) -> usize {
        let (mut input, mut told, mut frames) = (Vec::new(), vec![0; watches], 0);
        let deadline = Instant::now() + Duration::from_secs(60);
        while told.iter().any(|revision| *revision < last) {
            assert!(Instant::now() < deadline, "told up to {told:?}");
            self.io.flush_client(system::now(), *key);
            self.io.send_backlog(system::now());
            stream.read_to_end(&mut input).expect_err("the connection stays open");
            let mut at = 0;
            while let Some((frame, length)) = protocol::split(&input[at..], 1 << 24).expect("a sound frame") {
                at += length;
                let Ok(events) = watch::Events::decode(&frame) else { continue }; // the greeting
                frames += usize::from(!events.changes.is_empty());
                let told = &mut told[events.request.0 as usize - 1];
                for change in events.changes {
                    *told += 1;
                    assert_eq!(change.what.revision(), Index(*told));
                }
            }
            input.drain(..at);
        }
        frames
    }

    fn in_flight(&mut self, key: Key) -> u32 {
        self.io.clients.get_mut(key).expect("a client").owed.replies()
    }
}

/// So many writes, in one write.
fn send(stream: &mut TcpStream, writes: u32) {
    let mut frames = Vec::new();
    for number in 1..=writes {
        let header = RequestHeader { request: RequestId(number.into()), ..RequestHeader::default() };
        Wire::Write(Command::Put { key: b"key", value: b"" }).encode(&header, &mut frames);
    }
    stream.write_all(&frames).expect("a socket");
}

/// Of a node that is alone; nothing of it but the bounds for clients is used.
fn settings() -> Config {
    let nowhere = ListenAt { name: "127.0.0.1:0".to_owned(), addresses: Ok(Vec::new()) };
    Config {
        id: NodeId(0),
        name: String::new(),
        data: "/nowhere".into(),
        members: Vec::new(),
        join: Vec::new(),
        memory: None,
        budgets: Default::default(),
        replace_lost_after: None,
        is_level_held: false,
        reads_by: engine::replica::ReadsBy::Round,
        listen_client: nowhere.clone(),
        listen_peer: nowhere,
        listen_admin: None,
        redis: Default::default(),
        listen_probes: None,
        is_insecure: false,
        tls: None,
        io_threads: 1,
        election_timeout_min: Span::millis(limits::ELECTION_TIMEOUT_MIN_MS),
        heartbeat: Span::millis(limits::HEARTBEAT_MS),
        logging: logging::Options::default(),
        segment_bytes: limits::SEGMENT_BYTES.default,
        is_direct_io: true,
        key_bytes_max: limits::KEY_BYTES_MAX,
        value_bytes_max: limits::VALUE_BYTES_MAX,
        credits: limits::CREDITS,
        clients_per_address: 0,
        may_dump_core: true,
        pool_bytes: limits::POOL_BYTES.default as usize,
        state_bytes_max: u64::MAX,
        snapshot_log_bytes: limits::SNAPSHOT_LOG_BYTES.default,
        snapshot_bytes_per_second: limits::SNAPSHOT_BYTES_PER_SECOND.default,
        warnings: Vec::new(),
    }
}

#[test]
fn a_deep_pipeline_leaves_the_others_their_turn() {
    let mut rig = Rig::new();
    let ((mut greedy, greedy_key), (mut modest, modest_key)) = (rig.client(), rig.client());
    let most = limits::CLIENT_FRAMES_PER_TURN;
    send(&mut greedy, 2 * most + 7);
    send(&mut modest, 1);
    let (mut taken, mut full_turns) = (0, 0);
    let deadline = Instant::now() + Duration::from_secs(10);
    while taken < 2 * most + 7 || rig.in_flight(modest_key) == 0 {
        rig.io.turn(&mut rig.events);
        let now = rig.in_flight(greedy_key);
        assert!(now - taken <= most, "{} requests in a turn", now - taken);
        full_turns += u32::from(now - taken == most);
        taken = now;
        assert!(Instant::now() < deadline, "{taken} requests were taken");
    }
    assert!(full_turns > 0, "it had more than a turn's worth");
    // What was left came without another event, and now the loop may sleep.
    assert!(rig.io.readable.is_empty());
}

#[test]
fn many_watches_are_told_over_several_turns_and_get_more_in_a_frame() {
    let mut rig = Rig::new();
    let mut watcher = rig.watcher(1_000);
    rig.change(1, 4_000);
    assert!(!rig.io.backlog.is_empty(), "4 MB are more than one turn's budget");
    rig.change(2, 4_000);
    let frames = rig.read_changes(&mut watcher, 1_000, 2);
    assert!(frames < 1_200, "most watches get both changes at once, but there are {frames} frames");
    assert!(rig.io.backlog.is_empty());
}

#[test]
fn c47_a_client_that_does_not_read_is_sent_nothing_and_misses_nothing() {
    let mut rig = Rig::new();
    let mut watcher = rig.watcher(4);
    // 40 MB for the four watches: more than sockets hold.
    for revision in 1..=100 {
        rig.change(revision, 100_000);
        let unsent = rig.io.clients[watcher.1].connection.outgoing.unsent();
        assert!(unsent < limits::CLIENT_OUT_BYTES_MAX + 101_000, "{unsent} bytes are kept for it");
    }
    assert!(rig.io.clients[watcher.1].owed.has_postponed());
    assert!(rig.io.backlog.is_empty(), "the loop may sleep meanwhile");
    rig.read_changes(&mut watcher, 4, 100);
}

#[cfg(debug_assertions)]
#[test]
fn sabotage_of_slow_watchers_is_noticed() {
    use engine::sabotage::{must_fail, Bug};
    must_fail(c47_a_client_that_does_not_read_is_sent_nothing_and_misses_nothing, Bug::UnreadWatchIsTold);
}
