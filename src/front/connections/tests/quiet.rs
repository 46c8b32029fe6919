//! Tests of connections that send nothing: which of them stay, which make way, and which get pings.

use base::account::BYTES_MIN;

use super::*;

const REDIS: Protocol = Protocol::Redis(redis::Mode::Plain);
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0\0\0\0\0\0\0\0\0";
const PING_ANSWER: &[u8] = b"\0\0\x08\x06\x01\0\0\0\0\0\0\0\0\0\0\0\0";
/// A call that stays open, because its body does not arrive.
const OPEN_CALL: &[u8] = b"POST /version HTTP/1.1\r\nContent-Length: 1\r\n\r\n";

impl Rig {
    fn with_timeouts() -> Rig {
        Rig::with(Settings { input_timeout: Span::secs(30), login_timeout: Span::secs(5), ..unlimited(16) }, 1 << 24)
    }

    /// Returns a rig that pings after 10 s and then waits for 3 s, and its HTTP/2 client.
    fn with_pings() -> (Rig, ConnectionId) {
        let keepalive = etcd::Keepalive { interval: Span::secs(10), timeout: Span::secs(3) };
        let access = etcd::Access { keepalive, ..Default::default() };
        let etcd = Arc::new(etcd::Shared::new(etcd::Settings { access, ..Default::default() }));
        let mut rig = Rig::with(Settings { etcd, ..unlimited(16) }, 1 << 24);
        let id = rig.begin(Protocol::Etcd, GREETING);
        rig.host.socket(id).output.clear();
        (rig, id)
    }

    fn begin(&mut self, protocol: Protocol, bytes: &[u8]) -> ConnectionId {
        let id = self.connect(protocol);
        self.send(id, bytes);
        self.turn();
        id
    }

    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.host.now += Span::secs(1);
            self.turn();
            self.turn();
        }
    }

    fn is_closed(&self, id: ConnectionId) -> bool {
        let socket = &self.host.sockets[id.slot as usize];
        socket.is_closed || socket.id != id
    }

    /// The positions of the closed connections among `ids`.
    fn closed(&self, ids: &[ConnectionId]) -> Vec<usize> {
        (0..ids.len()).filter(|position| self.is_closed(ids[*position])).collect()
    }
}

#[test]
fn no_timeout_closes_a_connection_that_has_begun_no_request_c250() {
    for needs_login in [false, true] {
        let mut rig = Rig::with_timeouts();
        if needs_login {
            rig.restrict();
        }
        let silent = [(Protocol::Etcd, &b""[..]), (Protocol::Etcd, GREETING), (Protocol::EtcdHttp, b""), (REDIS, b"")];
        let silent = silent.map(|(protocol, bytes)| rig.begin(protocol, bytes));
        let unfinished = [
            (Protocol::Etcd, &b"P"[..]),
            (Protocol::Etcd, PREFACE),
            (Protocol::Etcd, b"POST /v3/kv/put HT"),
            (REDIS, b"*1\r\n"),
            (Protocol::Native, b""),
            (Protocol::EtcdPages, b""),
        ];
        let unfinished = unfinished.map(|(protocol, bytes)| rig.begin(protocol, bytes));
        rig.pass(31);
        assert_eq!(rig.closed(&unfinished), [0, 1, 2, 3, 4, 5]);
        rig.pass(600);
        assert!(rig.closed(&silent).is_empty());
    }
}

#[test]
fn the_time_for_a_login_begins_with_the_first_request_c250() {
    let mut rig = Rig::with_timeouts();
    rig.restrict();
    let ids = [rig.begin(REDIS, b""), rig.begin(Protocol::Etcd, b"")];
    rig.pass(60);
    rig.send(ids[0], b"PING\r\n");
    rig.send(ids[1], b"GET /version HTTP/1.1\r\n\r\n");
    rig.pass(5);
    assert!(rig.closed(&ids).is_empty());
    rig.pass(1);
    assert_eq!(rig.closed(&ids), [0, 1]);
}

#[test]
fn beyond_the_cap_the_oldest_connections_without_a_call_are_closed_c250() {
    let mut rig = Rig::with_timeouts();
    let mut ids = vec![rig.begin(Protocol::Etcd, OPEN_CALL), rig.begin(REDIS, b"PING\r\n")];
    ids.extend((0..limits::UNAUTHENTICATED_CONNECTIONS_MAX).map(|_| rig.begin(REDIS, b"")));
    rig.pass(2);
    assert!(rig.closed(&ids).is_empty(), "the cap applies only if a login is needed");
    rig.restrict();
    rig.pass(1);
    assert_eq!(rig.closed(&ids), [1, 2]);
}

#[test]
fn the_cap_holds_against_connections_that_all_have_calls_c250() {
    let mut rig = Rig::with_timeouts();
    rig.restrict();
    let cap = limits::UNAUTHENTICATED_CONNECTIONS_MAX;
    let ids: Vec<_> = (0..cap + 2).map(|_| rig.begin(Protocol::Etcd, OPEN_CALL)).collect();
    rig.pass(1);
    assert_eq!(rig.closed(&ids), [cap, cap + 1]);
}

#[test]
fn a_newcomer_without_memory_displaces_the_oldest_silent_connection_and_no_other_c250() {
    let mut rig = Rig::with_timeouts();
    rig.front.service().published().clients.set_limit(BYTES_MIN);
    let arrive = |rig: &mut Rig, bytes: &[u8]| {
        let id = rig.host.connect().id;
        let accepted = Accepted { id, protocol: REDIS, caller: Caller::default(), needs_restricted_default: false };
        rig.front.make_way_for(&accepted, 0, &mut rig.host);
        let fits = rig.front.admit(rig.host.now, accepted, 0);
        rig.send(id, bytes);
        rig.turn();
        fits.then_some(id)
    };
    let mut ids = vec![rig.client(), rig.begin(Protocol::Etcd, OPEN_CALL), rig.begin(REDIS, b"PING\r\n")];
    ids.extend([rig.begin(Protocol::Etcd, GREETING), rig.begin(REDIS, b"")]);
    while !rig.is_closed(ids[3]) {
        ids.push(arrive(&mut rig, b"PING\r\n").expect("it fits, or displaces another"));
    }
    assert_eq!(rig.closed(&ids), [3]);
    ids.extend(std::iter::from_fn(|| arrive(&mut rig, b"PING\r\n")));
    assert_eq!(rig.closed(&ids), [3, 4]);
}

#[test]
fn silent_connections_leave_memory_for_the_watches_of_other_clients_c250() {
    let mut rig = Rig::with_timeouts();
    rig.front.service().published().clients.set_limit(BYTES_MIN);
    let is_short = |rig: &Rig| rig.front.service().ledger.is_short(base::account::Share::Connections);
    let mut ids = Vec::new();
    while !is_short(&rig) {
        ids.push(rig.begin(REDIS, b""));
    }
    assert_eq!(rig.closed(&ids), [0_usize; 0]);
    rig.pass(60);
    assert!(!is_short(&rig));
    assert_eq!(rig.closed(&ids), [0]);
}

#[test]
fn a_quiet_client_gets_pings_and_is_closed_once_it_stops_answering_c252() {
    let (mut rig, id) = Rig::with_pings();
    let others = [rig.begin(REDIS, b""), rig.begin(Protocol::Etcd, b""), rig.client()];
    for _ in 0..3 {
        rig.pass(9);
        assert!(rig.host.socket(id).output.is_empty());
        rig.pass(1);
        assert_eq!(std::mem::take(&mut rig.host.socket(id).output), PING);
        rig.send(id, PING_ANSWER);
        rig.turn();
    }
    rig.pass(13);
    assert!(!rig.is_closed(id));
    rig.pass(1);
    assert!(rig.is_closed(id) && rig.host.socket(id).output.ends_with(b"(--grpc-keepalive-timeout)"));
    assert!(others.into_iter().all(|other| !rig.is_closed(other) && rig.host.socket(other).output.is_empty()));
}

#[test]
fn a_client_that_acknowledges_nothing_is_closed_although_its_ping_has_not_left_c252() {
    // A lost host has bytes in flight. A host without a route and a frozen client with a full socket have none.
    for (output_max, in_flight) in [(0, 1), (usize::MAX, 1), (0, 0), (usize::MAX, 0)] {
        let (mut rig, id) = Rig::with_pings();
        rig.host.socket(id).output_max = output_max;
        rig.host.socket(id).in_flight = in_flight;
        rig.pass(10);
        rig.host.socket(id).queued.output = rig.host.socket(id).output.len();
        rig.pass(2);
        assert!(!rig.is_closed(id));
        rig.pass(3);
        assert!(rig.is_closed(id), "{output_max}, {in_flight}");
    }
}

/// Returns a rig whose client has acknowledged one more byte at the last sweep, and whose ping is still in the node.
fn with_slow_reader() -> (Rig, ConnectionId) {
    let (mut rig, id) = Rig::with_pings();
    rig.pass(10);
    assert_eq!(rig.host.socket(id).output, PING);
    for left in (1..PING.len() - 1).rev() {
        rig.host.socket(id).queued.output = left;
        // The reader opens its window only now and then.
        rig.pass(if left > 1 { 13 } else { 1 });
        assert!(!rig.is_closed(id));
    }
    (rig, id)
}

#[test]
fn a_slow_reader_is_closed_after_the_interval_and_the_timeout_without_progress_c252() {
    let (mut rig, id) = with_slow_reader();
    rig.pass(12);
    assert!(!rig.is_closed(id));
    rig.pass(1);
    assert!(rig.is_closed(id));
}

#[test]
fn only_input_answers_a_ping_that_has_left_c252() {
    let (mut rig, id) = with_slow_reader();
    rig.pass(11);
    rig.host.socket(id).queued.output = 0;
    for in_flight in [3, 2, 1] {
        rig.host.socket(id).in_flight = in_flight;
        rig.pass(1);
    }
    assert!(!rig.is_closed(id));
    rig.host.socket(id).in_flight = 0;
    rig.pass(1);
    assert!(rig.is_closed(id));
}

#[test]
#[cfg_attr(feature = "global-memory", ignore = "needs the limit of the pool")]
fn the_timeout_of_a_ping_runs_only_while_the_node_reads_c252() {
    let (mut rig, id) = Rig::with_pings();
    rig.pass(11);
    rig.host.now += Span::secs(60);
    rig.turn();
    assert!(!rig.is_closed(id), "the node itself was frozen");

    rig.front.rest();
    let mut others = rig.pool.buffers();
    let taken: Vec<_> = std::iter::from_fn(|| others.take(1)).collect();
    rig.send(id, PING_ANSWER);
    rig.pass(60);
    assert!(!rig.is_closed(id) && !rig.host.socket(id).input.is_empty(), "the answer waits for a read buffer");
    taken.into_iter().for_each(|buffer| others.give(buffer));
}
