//! Tests of the Redis interface's contracts, in virtual time.

use base::account::Share;
use base::time::Span;
use engine::service::SizeLimits;
use front::Protocol;
use front::redis::Mode;
use protocol::forward::ForwardResult;
use protocol::reply::Reason;
use protocol::{Index, LogTime};
use support::cluster::MemoryCluster;
use support::resp::{assert_replies, encode, packet};
use support::rig::{Rig, WALL_CLOCK_MS, replies};

#[test]
fn a_read_sees_the_writes_before_it_and_none_after_c65() {
    let mut rig = Rig::new();
    rig.check(
        "SET x 1; GET x; DEL x; GET x; INCR x; PING; INCR x; NO; GET x",
        "+OK; 1; :1; nil; :1; +PONG; :2; -ERR...; 2",
    );
    rig.check_rule("C-65", "SET y 1; GET y", "+OK; 1");
    let counted: Vec<_> = (1..=100).map(|n| format!(":{n}")).collect();
    rig.check(&["INCR more-than-credits"; 100].join("; "), &counted.join("; "));
    rig.check(
        "CLIENT REPLY SKIP; INCR x; INCR x; CLIENT REPLY OFF; INCR x; GET x; CLIENT REPLY ON; GET x",
        ":4; +OK; 5",
    );
    assert_replies(&replies(rig.send(0, b"INCR x\r\n*x\r\n")).join("; "), ":6; -ERR Protocol error...");
}

#[test]
fn transactions_and_commands_between_writes_need_no_further_sync_c65() {
    for commands in [
        "MULTI; INCR a#; EXPIRE a# 60; EXEC",
        "MULTI; INCR n; PING; SET k v EX no; EXEC; MULTI; DEL n; DISCARD",
        "MULTI; INCR n; NONSENSE; EXEC; INCR n; EXEC",
        "INCR n; PING; ECHO #; UNWATCH",
        "SELECT 1; INCR n; SELECT 2; SET k# v",
        "SET k# v; GETEX k# EX 9; SET k# w GET; GETDEL k#",
        "SET k# v; GETEX k#; DEL k#",
        "INCR n; GET n; PING; INCR m",
    ] {
        // A read would wait if it were the last command in the read buffer, so all must fit into it.
        let commands = Vec::from_iter((0..150).map(|n| commands.replace('#', &n.to_string()))).join("; ");
        let (mut together, mut apart) = (Rig::with_credits(4_096), Rig::new());
        let expected = Vec::from_iter(commands.split("; ").map(|one| apart.ask(0, one)));
        assert_eq!(together.ask(0, &commands), expected.join("; "));
        assert_eq!(together.syncs, 1, "{commands:.60}");
    }
}

#[test]
fn a_command_waits_if_it_depends_on_the_results_of_earlier_writes_c65() {
    let mut rig = Rig::new();
    rig.check("INCR n; WATCH n; MULTI; INCR n; EXEC", ":1; +OK; +OK; +QUEUED; [:2]");
    rig.check("INCR n; MULTI; GET n; EXEC; INCR n", ":3; +OK; +QUEUED; [3]; :4");
    rig.check("MULTI; INCR n; SELECT 1; EXEC; INCR n; SELECT 0", "...[:5 +OK]; :1; +OK");
    rig.check("HELLO 3; GETDEL none; RESET; GETDEL none", "{...}; _; +RESET; nil");
    rig.check("INCR n; CLIENT REPLY SKIP; PING; INCR n; PING", ":6; :7; +PONG");
    rig.check("INCR n; PING; QUIT", ":8; +PONG; +OK");

    let mut rig = Rig::new();
    rig.result = Some(ForwardResult::Unknown(Reason::LeaderChanged));
    rig.check("INCR n; MULTI; WAITAOF 1 0 0; EXEC", "-ERR outcome unknown...; +OK; +QUEUED; [[:0 :0]]");
    // The open transaction shows that the pipeline goes on (C-68).
    Rig::refusing(Reason::NoLeader).check("INCR n; MULTI", "-ERR unavailable...; +OK");
}

#[test]
fn replies_that_wait_for_a_write_are_charged_and_bounded_c65() {
    let mut cluster = MemoryCluster::new(1);
    let socket = cluster.connect(0, Protocol::Redis(Mode::Plain));
    let account = cluster.nodes[0].replica.published().clients.clone();
    let echo = encode(&[b"ECHO", &[b'v'; 10_000]]);
    cluster.nodes[0].is_disk_stalled = true;
    cluster.send(socket, &[packet(&["INCR n"]), echo.repeat(1_000)].concat());
    cluster.pass(Span::millis(50));
    assert!(cluster.receive(socket).is_empty());
    assert!((1 << 19..3 << 20).contains(&account.used_of(Share::Replies)), "{}", account.used_of(Share::Replies));
    cluster.nodes[0].is_disk_stalled = false;
    cluster.pass(Span::secs(3));
    let replies = replies(&cluster.receive(socket));
    assert_eq!((&*replies[0], replies.len()), (":1", 1_001));
    assert!(account.used_of(Share::Replies) < 1 << 16);
}

#[test]
fn writes_that_return_large_values_wait_for_memory_c180() {
    let mut cluster = MemoryCluster::new(1);
    let socket = cluster.connect(0, Protocol::Redis(Mode::Plain));
    cluster.send(socket, &encode(&[b"SET", b"k", &[b'v'; 500_000]]));
    cluster.pass(Span::millis(50));
    let logged = |cluster: &MemoryCluster| cluster.nodes[0].replica.published().last_index().0;
    let before = logged(&cluster);
    cluster.nodes[0].is_disk_stalled = true;
    cluster.send(socket, &packet(&["GETEX k EX 100"; 200]));
    cluster.pass(Span::millis(50));
    let returned_bytes = (logged(&cluster) - before) * 500_000;
    assert!((1..support::cluster::CLIENT_BYTES).contains(&returned_bytes), "{returned_bytes}");
}

#[test]
fn each_packet_needs_its_own_read_permit_c65() {
    let mut rig = Rig::new();
    rig.check("GET x", "nil");
    rig.refusal = Some(Reason::NoLeader);
    rig.check_rule("C-65", "GET x; PING; DBSIZE", "-ERR unavailable...; +PONG; -ERR unavailable...");
}

#[test]
fn conditions_and_sums_are_evaluated_at_apply_c66() {
    let mut rig = Rig::new();
    rig.refusal = Some(Reason::NoLeader);
    rig.check("SET k a XX; SETNX k a; SETNX k b; SET k c NX GET; APPEND k b; GETSET k 9", "nil; :1; :0; a; :2; ab");
    rig.check(
        "INCR k; INCRBYFLOAT k 0.25; DECR k; SET k 1 IFEQ 2; SET k 1 IFEQ 10.25",
        ":10; 10.25; -ERR...; nil; +OK",
    );
    rig.check("MSETNX a 1 k 2; MSETNX a 1 b 2; RENAME a k; RENAME a k; DEL a b b", ":0; :1; +OK; -ERR no such key; :1");
    rig.check("DELIFEQ k 2; DELEX k IFNE 1; INCRBY k 9223372036854775807; GETDEL k", ":0; :0; -ERR...overflow; 1");
    assert_eq!(rig.store.keys(), 0);
}

#[test]
fn a_transaction_is_one_entry_and_a_refusal_is_a_result_c66() {
    let mut rig = Rig::new();
    let commands = "MULTI; SET k x; SET k 0 NX; INCR k; SET k 1 EX no; PING; MGET k j; EXEC";
    rig.check(commands, "...+QUEUED; [+OK nil -ERR...range -ERR...range +PONG [x nil]]");
    rig.check(&format!("MULTI; {}EXEC", "INCR n; ".repeat(10_000)), "... :9999 :10000]");
    rig.check("MULTI; DEL k; GET; DEL k; EXEC; MULTI; DEL k; DISCARD; GET k", "...-EXECABORT...+OK; x");
    assert_eq!(rig.store.applied(), Index(2));
}

#[test]
fn watch_compares_revisions_c66() {
    let mut rig = Rig::new();
    for (meanwhile, expected) in [("SET k v", "nil"), ("SET k v PX 5", "nil"), ("SETNX k w", "[:1]")] {
        rig.check("WATCH j k", "+OK");
        rig.ask(1, meanwhile);
        rig.check_rule("C-66", "MULTI; INCR n; EXEC", &format!("+OK; +QUEUED; {expected}"));
    }
    rig.check("WATCH k", "+OK");
    rig.log_time = LogTime(5);
    rig.check("MULTI; SELECT 1; EXEC; GET n", "+OK; +QUEUED; nil; 1");
}

#[test]
fn a_transaction_beyond_its_bounds_writes_nothing_c66() {
    let mut rig = Rig::new();
    rig.check(&format!("SET big {}", "v".repeat(600_000)), "+OK");
    rig.check("MULTI; SET k v; RENAME big b; GET b; GET b; EXEC", "...-ERR...not executed, split it");
    rig.check(&format!("MULTI; SET k v; {}EXEC", "APPEND big v; ".repeat(14)), "...-ERR...not executed, split it");
    rig.check(&format!("MULTI; {}EXEC", "INCR k; ".repeat(16_385)), "...-EXECABORT...");
    rig.check(&format!("MGET{}; EXISTS k b; STRLEN big", " big".repeat(30)), "-ERR the reply...; :0; :600000");
}

#[test]
fn each_write_gets_its_own_error_and_the_connection_stays_c67() {
    let mut rig = Rig::new();
    rig.result = Some(ForwardResult::Unknown(Reason::LeaderChanged));
    rig.check_rule(
        "C-67",
        &format!("{}PING", "INCR n; ".repeat(8)),
        &format!("{}+PONG", "-ERR outcome unknown...; ".repeat(8)),
    );
    assert!(!rig.is_closed);
}

#[test]
fn wait_follows_the_earlier_writes_and_counts_the_followers_of_a_majority_c254() {
    for (size, followers) in [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)] {
        let mut cluster = MemoryCluster::new(size);
        let socket = cluster.connect(size as usize - 1, Protocol::Redis(Mode::Plain));
        cluster.nodes.iter_mut().for_each(|node| node.is_disk_stalled = true);
        cluster.send(socket, &packet(&["SET k v", "WAIT 0 1", "WAIT 9 0", "WAITAOF 0 9 0"]));
        cluster.pass(Span::millis(50));
        assert!(cluster.receive(socket).is_empty());
        cluster.nodes.iter_mut().for_each(|node| node.is_disk_stalled = false);
        cluster.pass(Span::millis(50));
        let replies = String::from_utf8(cluster.receive(socket)).expect("text");
        assert_eq!(replies, format!("+OK\r\n:{followers}\r\n:{followers}\r\n*2\r\n:1\r\n:{followers}\r\n"));
    }
}

#[test]
fn wait_confirms_no_write_whose_outcome_is_unknown_c254() {
    let mut cluster = MemoryCluster::new(3);
    let socket = cluster.connect(0, Protocol::Redis(Mode::Plain));
    for (is_stalled, start, end) in
        [(true, "-ERR outcome unknown", ":0\r\n*2\r\n:0\r\n:0\r\n"), (false, "+OK", ":1\r\n*2\r\n:1\r\n:1\r\n")]
    {
        cluster.nodes[1..].iter_mut().for_each(|node| node.is_disk_stalled = is_stalled);
        cluster.pass(Span::secs(if is_stalled { 0 } else { 5 }));
        cluster.send(socket, &packet(&["SET k v", "WAIT 1 0", "WAITAOF 1 1 0"]));
        cluster.pass(Span::secs(10));
        let replies = String::from_utf8(cluster.receive(socket)).expect("text");
        assert!(replies.starts_with(start) && replies.ends_with(end), "{replies}");
    }
}

#[test]
fn wait_checks_its_arguments_and_can_be_in_a_transaction_c254() {
    let mut rig = Rig::new();
    rig.check(
        "WAIT x 0; WAIT 1 x; WAIT 1 -1",
        "-ERR value is not...; -ERR timeout is not...; -ERR timeout is negative",
    );
    rig.check("WAITAOF 2 0 0; WAITAOF 0 -1 0; WAITAOF 0 0 -1", "-ERR...0 and 1; -ERR...positive; -ERR...negative");
    rig.check("MULTI; SET k v; WAIT 1 0; EXEC", "...+QUEUED; [+OK :0]");
}

#[test]
fn one_wait_stands_for_a_packet_and_a_failed_watch_stops_its_transaction_c68() {
    let mut rig = Rig::new();
    rig.refusal = Some(Reason::NoLeader);
    rig.check("WATCH k; INCR k", "-ERR unavailable...; -ERR unavailable...");
    rig.refusal = None;
    rig.check("MULTI; INCR k; EXEC; MULTI; INCR k; EXEC", "+OK; +QUEUED; nil; +OK; +QUEUED; [:1]");
}

#[test]
fn loading_answers_only_a_command_that_is_alone_c68() {
    for reason in [Reason::NoLeader, Reason::Overload, Reason::Forming] {
        for pipeline in
            ["INCR n; INCR n", "SET a 1; SET b 1", "INCR n; GET n", "GET n; INCR n", "DEL n; MULTI; DEL n; EXEC"]
        {
            let replies = Rig::refusing(reason).ask(0, pipeline);
            assert!(
                replies.matches("-ERR unavailable").count() == 2 && !replies.contains("LOADING"),
                "C-68: {replies}"
            );
        }
        let mut rig = Rig::new();
        rig.refusal = Some(reason);
        rig.check("INCR n; GET n", ":1; -ERR unavailable...");

        let mut rig = Rig::new();
        rig.check("SELECT 1; PING", "+OK; +PONG");
        rig.check("SET k v", "+OK");
        rig.result = Some(ForwardResult::NotExecuted(reason));
        rig.check("FLUSHDB", "-LOADING...");
        rig.refusal = Some(reason);
        for alone in ["GET n", "INCR n", "MULTI; INCR n; INCR n; EXEC", "GET n"] {
            rig.check(alone, "...-LOADING...");
        }
    }
}

#[test]
fn a_pipeline_spans_packets_c68() {
    for command in ["GET n", "INCR n"] {
        let mut rig = Rig::refusing(Reason::NoLeader);
        for has_unread in [true, false] {
            rig.has_unread = has_unread;
            rig.check(command, "-ERR unavailable...");
        }
        let torn = [&encode(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>())[..], b"*"].concat();
        assert_replies(&replies(Rig::refusing(Reason::NoLeader).send(0, &torn)).join("; "), "-ERR unavailable...");
    }
}

#[test]
fn a_pipeline_waits_once_c68() {
    for first in ["GET n", "INCR n"] {
        let mut rig = Rig::refusing(Reason::NoLeader);
        rig.has_unread = true;
        rig.check(first, "-ERR unavailable...");
        // From now on, the cluster would serve any new request.
        (rig.refusal, rig.result) = (None, None);
        rig.check("GET n", "-ERR unavailable...");
        rig.has_unread = false;
        rig.check("INCR n", "-ERR unavailable...");
        rig.check("INCR n", ":1");
    }
}

/// A pause between two commands may fall inside a pipeline, because redis-py sends a pipeline in several writes of whole commands.
#[test]
fn a_client_may_stall_within_its_pipeline_c68() {
    for (executed, rest) in
        [("INCR n; INCR n", "INCR n"), ("INCR n; GET n", "GET n"), ("INCR n; MULTI", "INCR n; EXEC")]
    {
        let mut rig = Rig::new();
        rig.check(executed, ":1; ...");
        (rig.refusal, rig.result) = (Some(Reason::NoLeader), Some(ForwardResult::NotExecuted(Reason::NoLeader)));
        rig.check(rest, "...-ERR unavailable...");
    }
}

#[test]
fn databases_are_prefixes_c70() {
    let mut rig = Rig::new();
    rig.check("MSET k 0 @db16/k 0; SELECT 10; SET k 10; MULTI; SELECT 1; SET k 1; EXEC; GET k", "...[+OK +OK]; 1");
    assert_eq!(rig.store.get(b"@db1/k").map(|found| found.value), Some(&b"1"[..]), "C-70: database 1 must be a prefix");
    rig.fill("many", 20);
    rig.check("DBSIZE; KEYS *19999; SELECT 16", ":20001; [many19999]; -ERR...");
    assert_replies(&rig.ask(1, "DBSIZE; SCAN 0; FLUSHDB"), ":2; [0 [@db16/k k]]; -ERR...redis-flush-db0");
    rig.result = Some(ForwardResult::Unknown(Reason::Deadline));
    rig.check("FLUSHDB", "-ERR outcome unknown...");
    rig.result = None;
    rig.check("SET z 1; FLUSHDB; RANDOMKEY; SELECT 10; RANDOMKEY; RESET; GET k", "+OK; +OK; nil; +OK; k; +RESET; 0");
    assert_eq!(rig.store.keys(), 3);
}

#[test]
fn scripts_are_known_by_their_normalised_text_c71() {
    let mut rig = Rig::new();
    let text = "--\tunlock\nif\tredis.call('GET',KEYS[1])==ARGV[1]\tthen\r\nreturn\tredis.call(\"Del\",KEYS[1]);end\treturn\t0";
    let sha = rig.ask(1, &format!("SCRIPT LOAD {text}"));
    rig.check(&format!("SET k me; EVAL {text} 1 k you; EVALSHA {sha} 1 k me; GET k"), "+OK; :0; :1; nil");
    for other in [text.replace("==", "~="), format!("--[[]]error()\n{text}"), text.replace("GET", "G\tET")] {
        rig.check_rule("C-71", &format!("EVAL {other} 1 k me"), "-ERR...DELEX...transactions...");
    }
    rig.check("MULTI; SET k 1; EVAL unknown 1 k; EXEC; GET k", "...-EXECABORT...; nil");
    rig.check(&format!("SCRIPT FLUSH; SCRIPT EXISTS {sha}; EVALSHA {sha} 1 k me"), "+OK; [:0]; -NOSCRIPT...");
}

#[test]
fn wall_clock_times_become_relative_c72() {
    let (mut rig, at) = (Rig::new(), WALL_CLOCK_MS / 1000 + 60);
    rig.check_rule("C-72", &format!("SET k 1 EXAT {at}; PTTL k; EXPIRETIME k"), &format!("+OK; :60000; :{at}"));
    rig.check(
        "EXPIRE k 9 NX; EXPIRE k 9 GT; EXPIRE k 9 XX LT; INCR k; SET k 5 KEEPTTL; TTL k",
        ":0; :0; :1; :2; +OK; :9",
    );
    rig.log_time = LogTime(9_000);
    rig.check("INCR k; TTL k; GETEX k EX 5; PERSIST k; PERSIST k; EXPIREAT k 1; TTL k", ":1; :-1; 1; :1; :0; :1; :-2");
}

#[test]
fn a_cursor_serves_every_connection_and_stays_in_its_range_c73() {
    let mut rig = Rig::new();
    rig.fill("a/", 17);
    rig.fill("b/", 1);
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    for who in [0, 1].repeat(5) {
        let (next, page) = rig.scan(who, &format!("{cursor} MATCH b/* COUNT 100"));
        rig.check(&format!("DEL {}", page[0]), ":1");
        keys.extend(page);
        cursor = next;
    }
    assert_eq!((&*cursor, keys), ("0", (0..1000).map(|n| format!("b/{n:05}")).collect()));
    let (foreign, _) = rig.scan(0, "0 MATCH a/*");
    assert_eq!(
        rig.scan(1, &format!("{foreign} MATCH b/* COUNT 1")).1,
        ["b/00001"],
        "C-73: the scan must stay in its range"
    );
    rig.check("SCAN 999999", "-ERR invalid cursor...");
}

#[test]
fn refusals_have_the_words_that_clients_look_for_c74() {
    let mut rig = Rig::new();
    rig.check("HELLO 4; LPUSH k\r\n v; CLUSTER NODES", "-NOPROTO...; -ERR unknown command...; -ERR...support disabled");
    for promise in
        ["CLIENT TRACKING ON", "CLIENT MAINT_NOTIFICATIONS ON", "CONFIG SET notify-keyspace-events A", "SUBSCRIBE jobs"]
    {
        rig.check(promise, "-ERR ...");
    }
    rig.check("HELLO 3; GET k; CONFIG GET appendonly", "{server redis...proto :3...}; _; {appendonly yes}");
    assert!(
        rig.send(0, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1048577\r\n")
            .starts_with(b"-ERR an argument is longer than 1048576 bytes"),
        "C-74: the length must be refused at once"
    );
    assert!(rig.send(0, &[b'v'; 1_048_577]).is_empty());
    assert_eq!(rig.send(0, b"\r\nPING\r\n"), b"+PONG\r\n", "the connection stays");
    assert!(
        rig.send(0, b"*1\r\n$536870913\r\n").starts_with(b"-ERR Protocol error: invalid bulk length") && rig.is_closed
    );
    assert!(rig.send(1, b"POST / HTTP/1.1\r\n\r\nSET k v\r\n").is_empty() && rig.is_closed);
}

#[test]
fn the_operators_limits_hold_c74() {
    let mut rig = Rig::new();
    let (key, value) = (vec![b'k'; 4096], vec![b'v'; 1 << 20]);
    assert_eq!(rig.send(0, &encode(&[b"SET", &key, &value, b"NX", b"GET"])), b"$-1\r\n");
    assert!(rig.send(0, &encode(&[b"GETEX", &key, b"EX", b"5"])).starts_with(b"$1048576\r\n"));
    rig.set_sizes(SizeLimits { key_bytes_max: 2, value_bytes_max: 2, ..SizeLimits::DEFAULT });
    rig.check("SET k 12", "+OK");
    for beyond in ["SET k 123", "APPEND k 3", "INCR key", "RENAME k key", "SET  v", "RENAME k "] {
        rig.check(&format!("{beyond}; GET k"), "-ERR...; 12");
    }
    assert_eq!(rig.send(0, &encode(&[b"DEL", &key])), b":1\r\n");
}

#[test]
fn own_commands_show_revisions_and_execute_once() {
    let mut rig = Rig::new();
    rig.check(
        "KV.SESSION OPEN; KV.CAS a 0 x; KV.CAS a 0 y; KV.CAS a 2 z; KV.REV a; KV.REV b",
        ":1; :2; nil; :4; :4; :0",
    );
    for who in [0, 1] {
        assert_eq!(rig.ask(who, "KV.SESSION 1 1 INCR n; KV.SESSION 1 2 GETSET n 7"), ":1; 1");
    }
    rig.check("KV.RANGE a z LIMIT 1; KV.RANGE n ", "[n [[a z :4]]]; [nil [[n 7 :6]]]");
    rig.check(
        "KV.SESSION CLOSE 1; KV.SESSION 1 3 INCR n; KV.SESSION 0 1 INCR n",
        "+OK; -ERR session expired...; -ERR use...",
    );
}

#[test]
fn every_command_is_documented() {
    let words: Vec<_> = include_str!("../../../docs/clients/redis.md").split([' ', ',', '`', '\n', '(', ')']).collect();
    for name in Rig::new().ask(0, "COMMAND LIST").to_uppercase().trim_matches(['[', ']']).split([' ', '|']) {
        assert!(words.contains(&name), "{name}");
    }
}

#[test]
fn subcommands_are_listed_and_described() {
    let mut rig = Rig::new();
    rig.check("COMMAND LIST FILTERBY PATTERN config*", "[config config|get]");
    assert!(rig.ask(0, "COMMAND INFO CONFIG|GET").starts_with("[[config|get :-3 "));
    assert!(rig.ask(0, "COMMAND INFO config").contains("[[config|get :-3 "));
    rig.check("COMMAND INFO config|set", "[nil]");
}

#[test]
fn pipelined_sets_of_different_keys_share_an_entry_c75() {
    let many: String = (0..70).map(|n| format!("SET k{n} v; ")).collect();
    let large: String = (0..5).map(|n| format!("SET k{n} {}; ", "v".repeat(1_500))).collect();
    for (commands, entries) in [
        ("SET a 1; SETEX b 9 2; PSETEX c 5 3; set d 4 EX 7; MGET a b c d; PTTL a; PTTL b; PTTL c; PTTL d", 1),
        ("SET a 1; SET b 1; SET a 2; SET b 2; MGET a b", 2),
        ("SET a 1; SET x 1; GET b; SET b 1; SET y 1; SELECT 1; SET c 1; SET d 1; MGET a c d", 2),
        ("SET a 1; GET a; SET b 2; TTL b; EXISTS a c; INCR c; GET c; DEL d; GET a", 1),
        ("SET a 1; GET a; SET a 2; GET a; SET a 3; GET a", 3),
        ("INCR a; GET a; INCR b; GET b; SET c 1 NX; GET c", 2),
        ("SET a 1; GET a; KV.CAS a 1 x; KV.REV a; APPEND a y; GET a", 3),
        ("SET a 1; SET b 1 XX; DBSIZE", 2),
        ("SET a 1; SET b 1 GET; DBSIZE", 2),
        ("SET a 1; SET b 1 KEEPTTL; DBSIZE", 2),
        ("SET a 1; SET b 1 EXAT 1; DBSIZE", 1),
        ("SET a 1; SET b 1; SET c; SET d 1; SET e 1; SET f 1 EX 0; SET g 1; DBSIZE", 3),
        ("SET a 1; SET a 2; SET b 1; DBSIZE", 3),
        ("SET a 1; MULTI; SET b 1; SET c 1; DISCARD; DBSIZE", 1),
        ("CLIENT REPLY SKIP; SET a 1; SET b 1; SET c 1; DBSIZE", 2),
        (&format!("{many}DBSIZE"), 3),
        (&format!("{large}DBSIZE"), 3),
    ] {
        let (mut together, mut apart) = (Rig::new(), Rig::new());
        let expected: Vec<_> =
            commands.split("; ").map(|one| apart.ask(0, one)).filter(|reply| !reply.is_empty()).collect();
        assert_eq!(together.ask(0, commands), expected.join("; "));
        assert_eq!(together.store.applied(), Index(entries), "{commands}");
    }
}

#[test]
fn a_series_takes_whole_commands_and_each_gets_its_result_c75() {
    let sets = [b"a", b"b", b"c"].map(|key| encode(&[b"SET", key, b"v"]));
    let packet = sets.concat();
    for arrived in 1..=packet.len() {
        let (mut rig, whole) = (Rig::new(), arrived / sets[0].len());
        assert_eq!(replies(rig.send(0, &packet[..arrived])), vec!["+OK"; whole]);
        assert_eq!(rig.store.keys(), whole as u64);
    }
    let mut rig = Rig::new();
    rig.result = Some(ForwardResult::Unknown(Reason::LeaderChanged));
    let replies = replies(rig.send(0, &packet));
    assert!(replies.len() == 3 && replies.iter().all(|reply| reply.starts_with("-ERR outcome unknown")), "{replies:?}");
}

#[test]
fn reads_of_a_series_are_never_unknown_and_large_values_stay_out_c75() {
    let mut rig = Rig::new();
    rig.check(
        &format!("SET a {0}; SET b {0}; GET a; GET b; SET c 1", "v".repeat(600_000)),
        "+OK; +OK; v...; v...; +OK",
    );
    rig.check("SET c 1; GET a; GET b; SET d 1", "+OK; v...; v...; +OK");
    rig.check("SET a x; GET a; SET b y; GET b; SET c z", "+OK; x; +OK; y; +OK");
    rig.result = Some(ForwardResult::Unknown(Reason::LeaderChanged));
    rig.check("SET c 1; GET c; SET d 1", "-ERR outcome unknown...; -ERR unavailable...; -ERR outcome unknown...");
}

#[test]
fn a_read_waits_for_one_entry_that_removes_its_overdue_keys_c50() {
    let mut rig = Rig::new();
    rig.check("SET a 1 PX 5; SET b 1 PX 5; SET c 1 PX 5; SET d 1 PX 5; SET later 1 PX 6", "+OK...");
    rig.log_time = LogTime(5);
    rig.check_rule("C-50", "GET later; MGET a later b; EXISTS a b", "1; [nil 1 nil]; :0");
    assert_eq!(rig.store.applied(), Index(2), "other reads cost no entry");
    rig.check("WATCH c; MULTI; INCR n; EXEC", "+OK; +OK; +QUEUED; [:1]");
    rig.result = Some(ForwardResult::NotExecuted(Reason::NoSpace));
    rig.check("GET d", "1");
}

#[test]
fn a_connection_has_a_bounded_number_of_series_in_flight_c75() {
    let (mut rig, sets) = (Rig::with_credits(4_096), 40_000);
    let packet: Vec<u8> = (0..sets).flat_map(|n: usize| encode(&[b"SET", &n.to_le_bytes(), b"v"])).collect();
    assert_eq!(replies(rig.send(0, &packet)), vec!["+OK"; sets]);
    assert_eq!((rig.store.keys(), rig.most_in_flight), (sets as u64, front::redis::limits::SERIES_IN_FLIGHT_MAX));
}

#[test]
fn lists_of_clients_and_commands_take_their_filters() {
    let mut rig = Rig::new();
    rig.check("CLIENT LIST TYPE normal; CLIENT LIST TYPE odd; CLIENT LIST ID x", "id=...; -ERR...; -ERR...");
    assert_eq!(rig.ask(0, "CLIENT LIST ID 999999"), "");
    rig.check("COMMAND LIST FILTERBY PATTERN EVAL*; COMMAND LIST FILTERBY MODULE json", "[evalsha...eval]; []");
    rig.check("COMMAND INFO eval", "...movablekeys...");
    rig.check("INFO", "...arch_bits:64...loading:0...total_commands_processed:...used_cpu_user:...# Keyspace...");
}

/// An MSET of `count` values of 5 kB.
fn mset(count: usize) -> Vec<u8> {
    let words = Vec::from_iter((0..count).flat_map(|key| [format!("row:{key}").into_bytes(), vec![b'x'; 5_000]]));
    encode(&Vec::from_iter([&b"MSET"[..]].into_iter().chain(words.iter().map(Vec::as_slice))))
}

#[test]
fn a_call_may_have_the_size_of_an_extended_transaction_c260() {
    let mut cluster = MemoryCluster::new(3);
    let socket = cluster.connect(2, Protocol::Redis(Mode::Plain));
    for (count, expected) in
        [(300, "+OK"), (320, "-ERR...1584656 bytes; not executed...MULTI"), (400, "-ERR...split it...")]
    {
        cluster.send(socket, &mset(count));
        cluster.pass(Span::millis(100));
        assert_replies(&replies(&cluster.receive(socket)).join("; "), expected);
        assert!(cluster.nodes.iter().all(|node| node.replica.store().keys() == 300));
    }
}

#[test]
fn a_refusal_names_its_cause_and_is_recorded_without_the_clients_data_c312() {
    let mut cluster = MemoryCluster::new(1);
    let socket = cluster.connect(0, Protocol::Redis(Mode::Plain));
    let commands = [
        "HSET k f v",
        "hset k f v",
        "john.smith k",
        "json.set k",
        "EVAL return 0",
        "CLIENT TRACKING ON",
        "LATENCY LATEST",
        "GET",
    ];
    cluster.send(socket, &packet(&commands));
    cluster.pass(Span::millis(10));
    let replies = replies(&cluster.receive(socket));
    assert_replies(&replies[0], "-ERR unknown command 'HSET': raftkv stores only strings...");
    assert_replies(&replies[2], "-ERR unknown command 'john.smith', with args...");
    let recorded = cluster.logs.unsupported.recent(cluster.now);
    let recorded = Vec::from_iter(recorded.iter().map(|(subject, one)| (&subject[..subject.len().min(30)], one.count)));
    let subjects = ["an unknown command", "the Lua script with the SHA-1 ", "the command HSET", "the command JSON.SET"];
    assert_eq!(recorded, Vec::from_iter(subjects.into_iter().zip([1, 1, 2, 1])));
}

#[test]
fn monitoring_agents_get_what_they_ask_for() {
    let mut cluster = MemoryCluster::new(1);
    let socket = cluster.connect(0, Protocol::Redis(Mode::Plain));
    let ask = |cluster: &mut MemoryCluster, commands: &[&str]| {
        cluster.send(socket, &packet(commands));
        cluster.pass(Span::secs(1));
        replies(&cluster.receive(socket)).join("; ")
    };
    let info = ask(&mut cluster, &["INFO"]);
    assert!(info.contains("maxmemory:") && info.contains("# Keyspace") && !info.contains("db0"), "{info}");
    let settings = ask(&mut cluster, &["CONFIG GET slowlog-*", "SLOWLOG GET", "SLOWLOG GET -2"]);
    assert_replies(&settings, "[slowlog-log-slower-than ... slowlog-max-len 100]; []; -ERR count...");
    cluster.logs.slow.set_threshold(Some(Span::ZERO));
    ask(&mut cluster, &["SET first v"]);
    ask(&mut cluster, &["SET second v"]);
    assert_replies(&ask(&mut cluster, &["SLOWLOG LEN", "SLOWLOG GET 1"]), ":2; [[:... [set second] ...]]");
    assert!(ask(&mut cluster, &["INFO keyspace"]).contains("db0:keys=2,expires=0,avg_ttl=0"));
}
