//! The Redis ports of real processes: forwarding, finding the leader, users, sockets and restarts.

use std::io::Write as _;
use std::net::Shutdown;
use std::time::Duration;

use protocol::users::Rights;
use support::resp::{Resp, assert_replies};
use testkit::wait_for;

use crate::harness::{Cluster, Setup, succeeded, wait_until};

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Flags with timeouts long enough that a busy machine causes neither failed commands nor elections.
pub const CALM: &[&str] = &["--redis-leader-wait", "30s", "--election-timeout", "3s", "--io-threads", "2"];

pub fn start(name: &str, size: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(name, size, Setup::with_flags(flags));
    (0..size).for_each(|node| start_node(&mut cluster, node));
    cluster.wait_caught_up();
    cluster
}

pub fn start_node(cluster: &mut Cluster, node: usize) {
    let port = cluster.ports.redis(node);
    let [plain, sharded] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
    cluster.start_node_with(node, &["--listen-redis", &plain, "--listen-redis-cluster", &sharded]);
    wait_for(TIMEOUT, "the Redis port", || Resp::try_connect(port).ok());
}

/// Transfers leadership to `node`.
pub fn lead(cluster: &Cluster, node: usize) {
    wait_for(TIMEOUT, "another leader", || {
        cluster.cli(&["member", "lead", &node.to_string()]);
        cluster.leader().filter(|leader| *leader == node)
    });
}

#[test]
fn both_ports_lead_to_the_leader_c69() {
    let cluster = start("redis-ways", 3, CALM);
    let leader = cluster.wait_for_leader();
    let [old, new] = [leader, (leader + 1) % 3].map(|node| cluster.ports.redis(node));
    let [mut plain, mut sharded, mut subscriber] = [new, new + 1, old].map(Resp::connect);
    plain.check("SET foo 1; INCR foo; GETSET foo 3; GET foo; ROLE", "+OK; :2; 2; 3; [slave...");
    plain.check("SENTINEL GET-MASTER-ADDR-BY-NAME raftkv", &format!("[127.0.0.1 {old}]"));
    let moved = format!("-MOVED 12182 127.0.0.1:{}", old + 1);
    sharded.check("GET foo; READONLY; GET foo; DEL foo", &format!("{moved}; +OK; 3; {moved}"));
    sharded.check("KV.SESSION OPEN; SET foo 3", ":...; +OK");
    sharded.check("DEL foo", &moved);
    sharded.check("CLUSTER SLOTS", &format!("[[:0 :16383 [127.0.0.1 :{} ...", old + 1));
    subscriber.check("SUBSCRIBE +switch-master; GET foo", "[subscribe +switch-master :1]; -ERR...");
    lead(&cluster, (leader + 1) % 3);
    let switch = format!("[message +switch-master raftkv 127.0.0.1 {old} 127.0.0.1 {new}]");
    assert_eq!(subscriber.reply().expect("a message"), switch);
    subscriber.check("UNSUBSCRIBE; INCR foo", "[unsubscribe +switch-master :0]; :4");
    sharded.check("INCR foo; CLUSTER NODES; CLUSTER SHARDS", ":5; ...myself,master...; [[slots [:0 :16383] nodes ...");
    assert_eq!(cluster.cli(&["get", "foo"]).stdout.trim_ascii(), b"5");
}

#[test]
fn each_node_returns_the_unix_time_that_was_set_and_no_key_after_it_c72() {
    let cluster = start("redis-deadlines", 3, CALM);
    let now_ms = || std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis();
    let mut nodes = [0, 1, 2].map(|node| Resp::connect(cluster.ports.redis(node)));
    for writer in 0..3 {
        let at = now_ms() + 3_600_000;
        nodes[writer].check(&format!("SET k v PXAT {at}"), "+OK");
        nodes.iter_mut().for_each(|reader| reader.check("PEXPIRETIME k", &format!(":{at}")));
    }
    let leader = &mut nodes[cluster.wait_for_leader()];
    for _ in 0..20 {
        leader.check("SET short v PX 5", "+OK");
        let overdue = now_ms() + 8;
        wait_until(TIMEOUT, "the deadline", || now_ms() >= overdue);
        leader.check("EXISTS short", ":0");
    }
}

#[test]
fn a_value_above_the_limit_gets_an_error_and_the_connection_stays_open_c74() {
    let cluster = start("redis-large", 1, CALM);
    let mut client = Resp::connect(cluster.ports.redis(0));
    client.check(&format!("SET k {}; SET k v; GET k", "x".repeat(8 << 20)), "-ERR...; +OK; v");
}

#[test]
fn pipelined_writes_keep_their_order_while_the_leader_changes_c65() {
    let cluster = start("redis-order", 3, CALM);
    let (mut client, mut last, mut unknown) = (Resp::connect(cluster.ports.redis(0)), 0, 0);
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| [1, 2, 0, 1, 0].into_iter().for_each(|node| lead(&cluster, node)));
        client.send(&["INCR n"; 100]).expect("it is open");
        while !changes.is_finished() || last == 0 {
            client.send(&["INCR n"]).expect("it is open");
            match client.reply().expect("a reply") {
                reply if reply.starts_with("-ERR outcome unknown") => unknown += 1,
                reply => {
                    let sum: u64 = reply[1..].parse().expect(&reply);
                    assert!(sum > last && sum <= last + 1 + unknown, "{sum} after {last} and {unknown} unknown");
                    (last, unknown) = (sum, unknown - (sum - last - 1));
                }
            }
        }
    });
}

#[test]
fn forwarded_results_with_large_values_reach_a_follower_c69() {
    let cluster = start("redis-verdicts", 3, CALM);
    let (port, value) = (cluster.ports.redis((cluster.wait_for_leader() + 1) % 3), "v".repeat(1 << 20));
    let mut clients = [port; 12].map(Resp::connect);
    clients[0].check(&format!("SET big {value}"), "+OK");
    clients.iter_mut().for_each(|client| client.send(&["GETEX big PERSIST"; 8]).expect("it is open"));
    for client in &mut clients {
        for _ in 0..8 {
            let reply = client.reply().expect("a reply");
            assert!(reply == value, "{reply:.200}");
        }
    }
}

/// Returns a formed three-node cluster in which only node 0 runs, with a short `redis-leader-wait`.
fn leaderless(name: &str) -> Cluster {
    let mut cluster = start(name, 3, CALM);
    cluster.kill_all();
    cluster.set_flags(&["--redis-leader-wait", "100ms"]);
    start_node(&mut cluster, 0);
    cluster
}

#[test]
fn commands_wait_for_a_leader_and_then_return_loading_c68() {
    let mut cluster = leaderless("redis-leaderless");
    let mut hasty = Resp::connect(cluster.ports.redis(0));
    hasty.check("GET n; PING", "-ERR unavailable...; +PONG");
    // This command fills a read buffer exactly, so only the next read reveals that the pipeline has ended.
    hasty.check(&format!("ECHO {}", "v".repeat(16_360)), "v...");
    hasty.check("INCR n", "-LOADING...");
    hasty.check("GET n", "-LOADING...");
    hasty.check("INCR n; GET n; PING", "-ERR unavailable...; -ERR unavailable...; +PONG");
    let mut hasty = Resp::connect(cluster.ports.redis(0));
    // A pipeline that spans many read buffers.
    hasty.send(&["INCR n"; 3_000]).expect("it is open");
    (0..3_000).for_each(|_| assert_replies(&hasty.reply().expect("a reply"), "-ERR unavailable..."));
    cluster.kill(0);
    cluster.set_flags(CALM);
    start_node(&mut cluster, 0);
    let mut waiting = Resp::connect(cluster.ports.redis(0));
    waiting.send(&["PING", "INCR n", "INCR n", "GET n"]).expect("it is open");
    assert_eq!(waiting.reply().expect("a reply"), "+PONG");
    start_node(&mut cluster, 1);
    assert_eq!([(); 3].map(|()| waiting.reply().expect("a reply")), [":1", ":2", "2"]);
}

#[test]
fn a_pipeline_that_has_given_up_is_served_once_there_is_a_leader_c68() {
    let mut cluster = leaderless("redis-endless");
    let mut client = Resp::connect(cluster.ports.redis(0));
    // Each write ends in the middle of a command, so the pipeline never ends.
    let mut ask = |bytes: &[u8]| {
        client.0.get_mut().write_all(bytes).expect("it is open");
        client.reply().expect("a reply")
    };
    assert_replies(&ask(b"DEL n\r\nD"), "-ERR unavailable...");
    start_node(&mut cluster, 1);
    wait_until(TIMEOUT, "a write", || ask(b"EL n\r\nD") == ":0");
}

#[test]
fn writes_at_a_silent_leader_get_an_error_each_and_are_not_repeated_c67() {
    let mut cluster = start("redis-unknown", 3, CALM);
    let leader = cluster.wait_for_leader();
    let mut client = Resp::connect(cluster.ports.redis((leader + 1) % 3));
    client.check("INCR n", ":1");
    // A new leader's log would show what became of the writes.
    cluster.kill((leader + 2) % 3);
    cluster.signal(leader, libc::SIGSTOP);
    wait_for(TIMEOUT, "all threads stop", || {
        let mut threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(leader))).ok()?.flatten();
        threads
            .all(|thread| std::fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T ")))
            .then_some(())
    });
    client.check(&["INCR n"; 8].join("; "), &["-ERR outcome unknown..."; 8].join("; "));
    cluster.kill(leader);
    start_node(&mut cluster, (leader + 2) % 3);
    cluster.wait_for_leader();
    client.check("INCR n", ":2");
}

#[test]
fn a_forwarded_write_has_its_users_permissions_c69() {
    let cluster = start("redis-users", 3, CALM);
    let port = cluster.ports.redis((cluster.wait_for_leader() + 1) % 3);
    Resp::connect(port).check("HELLO 2 AUTH default any; SET secret s", "[server...; +OK");
    let mut admin = cluster.client(TIMEOUT);
    admin.admin().add_user("app", Some(b"app-password")).expect("added");
    admin.admin().add_user("root", Some(b"root-password")).expect("added");
    let both = Rights::READ.with(Rights::WRITE);
    for (user, rights, prefix) in [("app", both, "app/"), ("app", Rights::WRITE, "drop/"), ("root", Rights::ALL, "")] {
        admin.admin().grant(user, rights, prefix.as_bytes()).expect("granted");
    }
    admin.admin().set_password("default", Some(b"default-password")).expect("restricted");
    let mut app = Resp::connect(port);
    app.check("AUTH app wrong; GET secret; INFO; HELLO 3", "-WRONGPASS...; -NOAUTH...; -NOAUTH...; -NOAUTH...");
    let mut app = Resp::connect(port);
    app.check("HELLO 3 AUTH app app-password; MSET app/k v drop/k v; SCAN 0 MATCH app/*", "{...}; +OK; [0 [app/k]]");
    // C-75: a write to a denied key never shares a revision with the writes next to it.
    app.check(
        "SET app/a 1; SET drop/a 1; SET secret x; SET app/b 2; MGET app/a app/b",
        "+OK; +OK; -NOPERM...; +OK; [1 2]",
    );
    let reads = [
        "MGET app/k secret",
        "SCAN 0",
        "DBSIZE",
        "KV.RANGE app/ z",
        "WATCH secret",
        "GETDEL drop/k",
        "DELIFEQ drop/k v",
    ];
    for denied in reads.into_iter().chain(["DEL app/k secret", "RENAME drop/k app/k", "RENAME app/k secret"]) {
        app.check(denied, "-NOPERM...");
    }
    app.check(
        "MULTI; DEL app/k; GET secret; EXEC; GET app/k; RESET; GET app/k",
        "...-NOPERM...; v; +RESET; -NOAUTH...",
    );
    Resp::connect(port).check("AUTH default-password; GET secret", "+OK; s");
}

/// The replies are those of Redis 7.0.
#[test]
fn a_password_alone_fails_while_default_has_none_c74() {
    const REFUSED: &str = "-ERR AUTH <password> called without any password configured for the default user. \
                           Are you sure your configuration is correct?";
    let cluster = start("redis-no-password", 3, CALM);
    let port = cluster.ports.redis((cluster.wait_for_leader() + 1) % 3);
    let mut client = Resp::connect(port);
    assert_eq!(client.ask("AUTH any"), REFUSED);
    client.check("SET k v; AUTH any; GET k", "+OK; -ERR AUTH <password>...; v");
    client.check("AUTH default any; HELLO 2 AUTH default any; AUTH nobody any", "+OK; [server...; -WRONGPASS...");

    let mut admin = cluster.client(TIMEOUT);
    admin.admin().add_user("root", Some(b"root-password")).expect("added");
    admin.admin().grant("root", Rights::ALL, b"").expect("granted");
    admin.admin().set_password("default", Some(b"default-password")).expect("restricted");
    client.check("AUTH any; AUTH default-password; GET k", "-WRONGPASS...; +OK; v");

    // A refusal leaves the connection's user as it was, also if `default` is restricted in the other way.
    let as_root = |line: &[&str]| {
        let mut command = cluster.client_command(&[&["--user", "root", "user"], line].concat());
        succeeded(&command.env("RAFTKV_PASSWORD", "root-password").output().expect("it runs"))
    };
    as_root(&["password", "default", "--no-password"]);
    as_root(&["revoke", "default", "read,write", ""]);
    Resp::connect(port).check("AUTH default-password; GET k", "-ERR AUTH <password>...; -NO...");
    client.check("AUTH root root-password; AUTH default-password; GET k", "+OK; -ERR AUTH <password>...; v");
}

#[test]
fn long_pipelines_are_answered_and_their_writes_survive_a_restart() {
    let mut cluster = start("redis-sockets", 1, &[CALM, &["--redis-flush-db0", "--credits", "64"]].concat());
    let port = cluster.ports.redis(0);
    let (mut client, value) = (Resp::connect(port), "v".repeat(1 << 20));
    // More than the sockets hold in either direction, all sent before anything is read.
    let replies = client.pipeline(&[&*format!("GETSET big {value}"); 20]);
    assert!(replies[0] == "nil" && replies[1..].iter().all(|reply| *reply == value));
    client.check("FLUSHDB; SET once 1 EX 1000", "+OK; +OK");
    let once = format!("KV.SESSION {} 1 GETDEL once", &client.ask("KV.SESSION OPEN")[1..]);
    client.check(&once, "1");
    assert!(cluster.cli(&["snapshot", "take"]).status.success());
    client.send(&["INCR n"; 2_000]).expect("it is open");
    client.0.get_ref().shutdown(Shutdown::Write).expect("it is open");
    assert!(std::iter::from_fn(|| client.reply().ok()).eq((1..=2_000).map(|n| format!(":{n}"))));
    cluster.kill(0);
    start_node(&mut cluster, 0);
    Resp::connect(port).check(&format!("{once}; GET n; DBSIZE; QUIT"), "1; 2000; :1; +OK");
}

#[test]
fn at_the_quota_each_set_is_judged_alone_c75() {
    let cluster = start("redis-quota", 1, &[CALM, &["--state-bytes-max", "1048576"]].concat());
    let (mut client, value) = (Resp::connect(cluster.ports.redis(0)), "v".repeat(600_000));
    client.check("SET old 1", "+OK");
    assert!((0..10).any(|n| client.ask(&format!("SET big{n} {value}")).starts_with("-OOM")));
    client.check("SET old 2; SET new 2; MGET old new", "+OK; -OOM...; [2 nil]");
}

#[test]
fn doctor_the_log_and_a_metric_show_a_refused_command_c312() {
    let cluster = start("redis-refused", 1, CALM);
    let mut client = Resp::connect(cluster.ports.redis(0));
    client.check("LPUSH jobs one; LPUSH jobs two", "-ERR...has no lists...; -ERR...has no lists...");
    let report = cluster.cli(&["doctor", "-o", "json"]);
    let report = String::from_utf8_lossy(&report.stdout);
    assert!(report.contains("refused the command LPUSH 2 times") && report.contains("127.0.0.1:"), "{report}");
    cluster.wait_for_log(0, TIMEOUT, "refused the command LPUSH");
    assert_eq!(cluster.log(0).matches("LPUSH").count(), 1);
    assert_eq!(cluster.json(&["status"])["nodes"][0]["counters"]["unsupported_requests"], 2);
}

#[test]
fn only_an_administrator_sees_slow_requests() {
    let cluster = start("redis-slowlog", 1, &[CALM, &["--slow-request", "1ms"]].concat());
    let mut client = Resp::connect(cluster.ports.redis(0));
    wait_until(TIMEOUT, "a request is slow", || {
        client.check(&format!("MSET{}", " secret v".repeat(5_000)), "+OK");
        client.ask("SLOWLOG GET").contains("secret")
    });
    let mut admin = cluster.client(TIMEOUT);
    admin.admin().add_user("app", Some(b"password")).expect("it is added");
    admin.admin().grant("app", Rights::READ, b"app/").expect("it is granted");
    admin.admin().add_user("root", Some(b"root-password")).expect("it is added");
    admin.admin().grant("root", Rights::ALL, b"").expect("it is granted");
    // Until then, every user has the rights of `default`.
    admin.admin().set_password("default", Some(b"default-password")).expect("it is restricted");
    assert!(client.ask("AUTH root root-password") == "+OK" && client.ask("SLOWLOG GET -1").contains("secret"));
    client.check("AUTH app password; SLOWLOG GET; SLOWLOG LEN", "+OK; []; :0");
}
