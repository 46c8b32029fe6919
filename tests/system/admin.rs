//! The admin port of real servers: the contents of its pages, and that bad requests do not affect other clients.

use std::collections::BTreeSet;
use std::io::{BufRead as _, Read as _, Write as _};
use std::net::TcpStream;
use std::os::fd::{AsRawFd as _, FromRawFd as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use testkit::wait_for;

use crate::harness::raw::{self, connect};
use crate::harness::{Cluster, Killed, Setup, assert_refused, said, wait_until};

const LONG: Duration = Duration::from_secs(30);
const MONITORING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/monitoring");
const ALERT_TESTS: [&str; 2] = ["alerts.test.yml", "alerts.days.test.yml"];

/// Sends the request and reads until the server closes the connection.
fn exchange(cluster: &Cluster, node: usize, request: &[u8]) -> String {
    let answer = raw::exchange(connect(&cluster.ports.admin(node)), request);
    String::from_utf8(answer).expect("answers are text")
}

/// Fetches a page, and returns its status line and body.
fn get(cluster: &Cluster, node: usize, path: &str) -> (String, String) {
    let request = format!("GET {path} HTTP/1.1\r\nHost: raftkv\r\nConnection: close\r\n\r\n");
    let answer = exchange(cluster, node, request.as_bytes());
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head and a body");
    (head.lines().next().expect("a first line").to_owned(), body.to_owned())
}

fn metrics(cluster: &Cluster, node: usize) -> String {
    get(cluster, node, "/metrics").1
}

fn status_of(cluster: &Cluster, request: &[u8]) -> String {
    let answer = exchange(cluster, 0, request);
    answer.split(' ').nth(1).unwrap_or_default().to_owned()
}

/// Returns the value of a Prometheus sample. `name` includes the labels.
fn sample(page: &str, name: &str) -> Option<f64> {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(value.parse().expect("a number"))
}

#[test]
fn a_leader_uses_its_read_lease_but_not_after_a_pause_c14() {
    let mut cluster = Cluster::prepare("read-lease", 3, Setup::with_flags(&["--reads", "lease"]));
    cluster.start_all();
    assert!(cluster.cli(&["put", "k", "old"]).status.success());
    let (leader, mut reader) = wait_for(LONG, "a read by lease", || {
        let leader = cluster.leader()?;
        let mut reader = cluster.client_at(leader, LONG);
        (0..100).for_each(|_| drop(reader.get(b"k").expect("an answer")));
        let leased = sample(&metrics(&cluster, leader), "raftkv_reads_by_lease_total");
        (leased > Some(0.0)).then_some((leader, reader))
    });
    reader.get(b"k").expect("an answer");
    cluster.signal(leader, libc::SIGSTOP);
    let others = [1, 2].map(|step| cluster.ports.client((leader + step) % 3));
    let is_written = |at: &String| cluster.cli_at(at, &["update", "k", "new", "--no-redirect"]).status.success();
    wait_until(LONG, "another leader takes a write", || others.iter().any(is_written));
    cluster.signal(leader, libc::SIGCONT);
    assert_eq!(reader.get(b"k").expect("an answer").expect("the key").value, b"new");
}

/// A paused virtual machine omits the pause from all its clocks, so no default may rest on them.
#[test]
fn a_leader_confirms_every_read_with_a_majority_unless_told_otherwise_c14() {
    for flags in [&[][..], &["--reads", "auto"]] {
        let cluster = Cluster::start_with("read-round", 3, Setup::with_flags(flags));
        let mut reader = cluster.client_at(cluster.wait_for_leader(), LONG);
        (0..200).for_each(|_| drop(reader.get(b"k").expect("an answer")));
        for node in 0..3 {
            assert_eq!(sample(&metrics(&cluster, node), "raftkv_reads_by_lease_total"), Some(0.0), "{flags:?}");
        }
    }
}

#[test]
fn the_pages_report_a_healthy_cluster() {
    let cluster = Cluster::start("admin", 3);
    let leader = cluster.wait_for_leader();
    let mut client = cluster.client(LONG);
    for number in 0..50 {
        client.update(b"k", &[number]).expect("it is written");
    }
    for node in 0..3 {
        assert_eq!(get(&cluster, node, "/livez"), ("HTTP/1.1 200 OK".to_owned(), "ok\n".to_owned()));
        wait_until(LONG, "ready", || get(&cluster, node, "/readyz").1 == "ok\n");
    }
    let stages = [
        "decode_seconds",
        "batch_queue_seconds",
        "propose_seconds",
        "wal_queue_seconds",
        "wal_sync_seconds",
        "replicate_seconds",
        "peer_queue_seconds",
        "peer_sync_seconds",
        "quorum_seconds",
        "apply_seconds",
        "reply_seconds",
    ];
    let peers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    wait_for(LONG, "every stage of a write was measured on the leader, and for each follower", || {
        let page = metrics(&cluster, leader);
        let is_measured = |name: String| sample(&page, &name) > Some(0.0);
        let is_done = |stage: &&str| match stage.starts_with("peer_") || **stage == *"replicate_seconds" {
            true => peers.iter().all(|peer| is_measured(format!("raftkv_{stage}_count{{peer=\"{peer}\"}}"))),
            false => is_measured(format!("raftkv_{stage}_count")),
        };
        stages.iter().all(is_done).then_some(())
    });
    let page = metrics(&cluster, leader);
    assert_eq!(sample(&page, "raftkv_is_leader"), Some(1.0));
    let build = page.lines().find(|line| line.starts_with("raftkv_build_info{")).expect("it names its build");
    for label in ["{version=\"", ",commit=\"", ",protocol=\"1\"", ",log=\"1\"", ",meta=\"2\"", ",snapshot=\"7\""] {
        assert!(build.contains(label), "{build}");
    }
    assert_eq!(sample(&page, "raftkv_ready"), Some(1.0));
    assert_eq!(sample(&page, "raftkv_keys"), Some(1.0));
    assert!(sample(&page, "raftkv_requests_total") >= Some(50.0));
    assert!(sample(&page, "raftkv_bytes_written_per_byte_appended") > Some(0.5), "{page}");
    let follower = (0..3).find(|node| *node != leader).expect("three nodes");
    let connected = format!("raftkv_peer_connected{{peer=\"{follower}\"}}");
    let lag = format!("raftkv_peer_lag_entries{{peer=\"{follower}\"}}");
    assert_eq!(sample(&page, &connected), Some(1.0));
    wait_until(LONG, "the follower has it all", || sample(&metrics(&cluster, leader), &lag) == Some(0.0));
    assert_eq!(sample(&metrics(&cluster, follower), &lag), None, "only a leader knows");

    // `/status` is what the command line shows for one node.
    cluster.wait_caught_up();
    let (_, body) = get(&cluster, 1, "/status");
    let page: serde_json::Value = serde_json::from_str(&body).expect("one object");
    let shown = cluster.status_of(1).expect("node 1 answers");
    let keys = |object: &serde_json::Value| -> BTreeSet<String> {
        object.as_object().expect("an object").keys().cloned().collect()
    };
    assert_eq!(keys(&page), keys(&shown));
    assert_eq!(keys(&page["counters"]), keys(&shown["counters"]));
    assert_eq!(page["schema"], 1, "its number rises only when a field leaves or changes its meaning");
    assert_eq!(page["formats"]["snapshot"], 7);
    for key in ["schema", "id", "role", "address", "cluster", "leader", "connected", "name", "version", "commit"] {
        assert_eq!(page[key], shown[key], "{key}");
    }
}

/// Without a majority, a node is live but not ready, and reports why. It becomes ready again when the majority returns.
#[test]
fn readyz_follows_the_leader() {
    let mut cluster = Cluster::start("admin-ready", 3);
    wait_until(LONG, "ready", || get(&cluster, 0, "/readyz").1 == "ok\n");
    let wait_for_tolerance = |cluster: &Cluster, failures: f64| {
        let shown = || ["raftkv_voters", "raftkv_failures_tolerated"].map(|name| sample(&metrics(cluster, 0), name));
        wait_until(LONG, "the tolerated failures", || shown() == [Some(3.0), Some(failures)]);
    };
    wait_for_tolerance(&cluster, 1.0);
    cluster.kill(1);
    wait_for_tolerance(&cluster, 0.0);
    cluster.kill(2);
    wait_for_tolerance(&cluster, -1.0);
    let (first, why) = wait_for(LONG, "not ready", || {
        let (first, why) = get(&cluster, 0, "/readyz");
        (why != "ok\n").then_some((first, why))
    });
    assert_eq!((first.as_str(), why.as_str()), ("HTTP/1.1 503 Service Unavailable", "no leader is known\n"));
    assert_eq!(get(&cluster, 0, "/livez").1, "ok\n");
    let page = metrics(&cluster, 0);
    assert_eq!(sample(&page, "raftkv_ready"), Some(0.0));
    assert!(
        sample(&page, "raftkv_leader_changes_total") <= sample(&page, "raftkv_term"),
        "losing a leader is not a change"
    );
    cluster.start_all();
    wait_until(LONG, "ready again", || get(&cluster, 0, "/readyz").1 == "ok\n");
}

/// The store's first memory regions are used before they can be prefaulted. As the store grows, most later regions are prefaulted in time.
#[test]
fn a_growing_state_gets_prefaulted_memory() {
    let cluster = Cluster::start("admin-memory", 1);
    let leader = cluster.wait_for_leader();
    let spans = |when: &str| {
        let page = metrics(&cluster, leader);
        sample(&page, &format!("raftkv_spans_{when}_total")).expect("it is exported")
    };
    assert_eq!((spans("ready"), spans("late")), (0.0, 0.0), "a small state asks for nothing");
    wait_for(LONG, "spans that were ready", || {
        let load = "bench put -c 8 -d 8 --value-bytes 4096 --duration 1 --warm-up 0 --keep-keys";
        assert!(cluster.cli(&load.split(' ').collect::<Vec<_>>()).status.success());
        (spans("ready") >= 4.0 && spans("ready") > spans("late")).then_some(())
    });
    assert!(spans("late") >= 1.0, "nothing is touched before somebody asks");
}

/// The documentation of the metrics lists exactly the exported metrics, each with advice on what to do.
#[test]
fn every_metric_is_documented() {
    let cluster = Cluster::start("admin-docs", 3);
    let leader = cluster.wait_for_leader();
    let page = metrics(&cluster, leader);
    let exported: BTreeSet<&str> =
        page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()).collect();
    let text =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md")).expect("the page");
    let rows: Vec<Vec<&str>> = text
        .lines()
        .filter(|line| line.starts_with("| `raftkv_") || line.starts_with("| `process_"))
        .map(|line| line.split('|').map(str::trim).filter(|cell| !cell.is_empty()).collect())
        .collect();
    let documented: BTreeSet<&str> = rows.iter().map(|row| row[0].trim_matches('`')).collect();
    assert_eq!(documented, exported, "left: docs/reference/metrics.md, right: /metrics");
    assert!(rows.iter().all(|row| row.len() == 3), "name, meaning, what to do");
}

#[test]
fn each_alert_has_a_test_and_all_series_of_alerts_and_plots_exist() {
    let read = |name| std::fs::read_to_string(format!("{MONITORING}/{name}")).expect("a file");
    let [alerts, plots] = ["alerts.yml", "grafana.json"].map(read);
    let tests = ALERT_TESTS.map(read).concat();
    for alert in alerts.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(tests.contains(&format!("alertname=\"{alert}\"")), "{alert} has no test");
    }
    let cluster = Cluster::start_with("admin-series", 3, Setup::with_flags(&["--archives=offsite"]));
    let (leader, both) = (cluster.wait_for_leader(), alerts + &plots);
    let words = both.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let named: BTreeSet<&str> =
        words.filter(|word| word.starts_with("raftkv_") || word.starts_with("process_")).collect();
    let page = wait_for(LONG, "the followers' lag", || {
        Some(metrics(&cluster, leader)).filter(|page| page.contains("lag_entries{"))
    });
    let exported: BTreeSet<&str> = page.lines().filter_map(|line| line.split([' ', '{']).next()).collect();
    assert!(named.len() > 20 && named.is_subset(&exported), "{:?}", named.difference(&exported));
}

#[test]
fn promtool_finds_nothing_wrong() {
    if !testkit::is_installed_for("alerts and metrics", "promtool") {
        return;
    }
    let tested = Command::new("promtool").args(["test", "rules"]).args(ALERT_TESTS).current_dir(MONITORING).output();
    assert!(tested.as_ref().is_ok_and(|tested| tested.status.success()), "{tested:?}");
    let cluster = Cluster::start("admin-promtool", 3);
    let leader = cluster.wait_for_leader();
    assert!(cluster.cli(&["update", "k", "v"]).status.success());
    let page = metrics(&cluster, leader);
    let mut check = Command::new("promtool");
    check.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = check.spawn().expect("promtool starts");
    child.stdin.take().expect("piped").write_all(page.as_bytes()).expect("promtool reads");
    let (code, said) = said(child.wait_with_output().expect("promtool ends"));
    assert!(code == 0 && said.trim().is_empty(), "{said}");
}

#[test]
fn invalid_requests_get_specific_http_statuses() {
    let cluster = Cluster::start("admin-refusals", 1);
    let noise: Vec<u8> = (0..4096_u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    for (what, request, expected) in [
        ("an unknown path", "GET /etc/passwd HTTP/1.0\r\n\r\n".as_bytes().to_vec(), "404"),
        ("a wrong method", b"DELETE /metrics HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(), "405"),
        ("a body", b"GET /status HTTP/1.1\r\nHost: h\r\nContent-Length: 9\r\n\r\nabcdefghi".to_vec(), "413"),
        ("a chunked body", b"GET /status HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec(), "413"),
        ("no host", b"GET /status HTTP/1.1\r\n\r\n".to_vec(), "400"),
        ("two hosts", b"GET /status HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n".to_vec(), "400"),
        (
            "two lengths",
            b"GET /status HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\nContent-Length: 9\r\n\r\n".to_vec(),
            "400",
        ),
        ("many headers", format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(500)).into_bytes(), "431"),
        ("a long header", format!("GET / HTTP/1.1\r\na: {}\r\n\r\n", "b".repeat(1 << 20)).into_bytes(), "431"),
        ("a long path", format!("GET /{} HTTP/1.1\r\n", "b".repeat(1 << 16)).into_bytes(), "431"),
        ("another version", b"GET / HTTP/3.0\r\nHost: h\r\n\r\n".to_vec(), "505"),
        ("a TLS hello", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc".to_vec(), "400"),
        ("our own protocol", b"\x40\x00\x00\x00RAFTKV\r\n".to_vec(), "400"),
        ("zeroes", vec![0; 4096], "400"),
        ("noise", noise, "400"),
    ] {
        assert_eq!(status_of(&cluster, &request), expected, "{what}");
    }
    let absolute = b"GET http://node-0:7402/livez HTTP/1.1\r\nHost: h\r\nConnection: x\r\nConnection: close\r\n\r\n";
    assert_eq!(status_of(&cluster, absolute), "200", "the absolute form, and the second Connection line is honoured");
    let head = exchange(&cluster, 0, b"HEAD /metrics HTTP/1.0\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.ends_with("\r\n\r\n"), "HEAD has no body: {head}");
    assert!(get(&cluster, 0, "/livez").1 == "ok\n", "the port still answers");
}

#[test]
fn requests_cut_anywhere_and_sent_together_are_answered_in_order() {
    let cluster = Cluster::start("admin-splits", 1);
    let one = "GET /livez HTTP/1.1\r\nHost: h\r\n\r\n";
    let last = "GET /nothing HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
    let pipeline = format!("{}{last}", one.repeat(20));
    let answer = exchange(&cluster, 0, pipeline.as_bytes());
    let lines: Vec<&str> = answer.lines().filter(|line| line.starts_with("HTTP/1.1")).collect();
    assert_eq!(lines.len(), 21);
    assert!(lines[..20].iter().all(|line| *line == "HTTP/1.1 200 OK"), "{lines:?}");
    assert_eq!(lines[20], "HTTP/1.1 404 Not Found");
    let mut stream = connect(&cluster.ports.admin(0));
    for byte in format!("{one}{last}").bytes() {
        stream.write_all(&[byte]).expect("the server reads");
    }
    let mut slow = String::new();
    stream.read_to_string(&mut slow).expect("answered and closed");
    assert!(slow.starts_with("HTTP/1.1 200 OK") && slow.contains("HTTP/1.1 404 Not Found"), "{slow}");
}

/// Incomplete request headers and excess connections do not affect other connections, and a new client is still served.
#[test]
fn slow_and_excess_connections_do_not_block_others() {
    let cluster = Cluster::start_with("admin-slow", 1, Setup::default().with_short_timeouts());
    let mut slow = connect(&cluster.ports.admin(0));
    slow.write_all(b"GET /metrics HTTP/1.1\r\nHost: h\r\n").expect("the server reads");
    let mut many: Vec<TcpStream> = (0..300).map(|_| connect(&cluster.ports.admin(0))).collect();
    for connection in &mut many {
        let _ = connection.write_all(b"GET /"); // most are closed by now
    }
    assert_eq!(get(&cluster, 0, "/livez").1, "ok\n");
    assert!(cluster.cli(&["put", "k", "v"]).status.success(), "clients are served");
    for connection in many.iter_mut().chain([&mut slow]) {
        let read = connection.read(&mut [0; 16]).map_err(|error| error.kind());
        assert!(matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "closed without an answer: {read:?}");
    }
    let page = metrics(&cluster, 0);
    assert!(sample(&page, "raftkv_admin_connections_closed_total") >= Some(300.0), "{page}");
}

/// A client that sends requests and never reads occupies one response buffer, and is disconnected.
#[test]
fn a_client_that_never_reads_is_disconnected() {
    let cluster = Cluster::start_with("admin-never-reads", 1, Setup::default().with_short_timeouts());
    let mut greedy = connect(&cluster.ports.admin(0));
    greedy.set_nonblocking(true).expect("a socket takes the mode");
    let request = b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n";
    let closed = || {
        let page = metrics(&cluster, 0);
        (sample(&page, "raftkv_admin_connections_closed_total") > Some(0.0)).then_some(())
    };
    let deadline = Instant::now() + LONG;
    while Instant::now() < deadline && greedy.write(request).is_ok() {}
    wait_for(LONG, "the connection is given up", closed);
}

#[test]
fn a_busy_admin_port_is_fatal_only_if_set_explicitly() {
    let mut cluster = Cluster::prepare("admin-taken", 1, Setup::default());
    let _taken = std::net::TcpListener::bind(cluster.ports.admin(0)).expect("a free port");
    cluster.start_all();
    cluster.wait_for_leader();
    cluster.kill(0);
    let mut command = cluster.command(0);
    let refused = command.args(["--listen-admin", &cluster.ports.admin(0)]).output().expect("the server runs");
    assert_refused(&refused, 73, "cannot listen for admin requests on");
}

/// The settings file is a pipe at first, so that the signal arrives while the node reads the old settings.
#[test]
fn hangup_during_the_start_reloads_afterwards() {
    let mut cluster = Cluster::prepare("admin-early-reload", 1, Setup::default());
    let file = cluster.dir.join("raftkv.toml");
    assert!(Command::new("mkfifo").arg(&file).status().expect("mkfifo runs").success());
    cluster.start_node_with(0, &["--config", file.to_str().expect("UTF-8")]);
    let open = || std::fs::File::options().write(true).custom_flags(libc::O_NONBLOCK).open(&file).ok();
    let mut pipe = wait_for(LONG, "the node opens its settings", open);
    pipe.write_all(b"value-bytes-max = 10\n").expect("the node reads");
    std::fs::remove_file(&file).expect("the pipe exists");
    std::fs::write(&file, "value-bytes-max = 100\n").expect("a file");
    cluster.signal(0, libc::SIGHUP);
    drop(pipe);
    cluster.wait_for_log(0, LONG, "SIGHUP: reloaded: value-bytes-max; needs a restart: nothing");
}

/// SIGHUP applies the reloadable settings and lists those that need a restart. An invalid file changes nothing.
#[test]
fn hangup_reloads_what_can_be_reloaded() {
    let mut cluster = Cluster::prepare("admin-reload", 1, Setup::default());
    let file = cluster.dir.join("raftkv.toml");
    let write = |text: &str| std::fs::write(&file, text).expect("a file");
    write("value-bytes-max = 10\n");
    cluster.set_flags(&["--config", file.to_str().expect("UTF-8")]);
    cluster.start_all();
    cluster.wait_for_leader();
    let put = |value: &str| cluster.cli(&["update", "k", value]).status.code();
    assert_eq!((put("short"), put("longer than ten")), (Some(0), Some(8)));
    let hang_up = |words: &str| {
        cluster.signal(0, libc::SIGHUP);
        cluster.wait_for_log(0, LONG, words);
    };
    write("value-bytes-max = 100\nheartbeat = \"50ms\"\n");
    // These signals have no effect.
    cluster.signal(0, libc::SIGUSR1);
    cluster.signal(0, libc::SIGUSR2);
    hang_up("SIGHUP: reloaded: value-bytes-max; needs a restart: heartbeat");
    assert_eq!(put("longer than ten"), Some(0));
    write("value-bytes-max = 100\nsnapshot-log-bytes = \"8MiB\"\nsnapshot-bytes-per-second = \"1MiB\"\n");
    hang_up("SIGHUP: reloaded: nothing; needs a restart: snapshot-log-bytes, snapshot-bytes-per-second");
    write("value-bytes-max = 5\nhartbeat = 1\n");
    hang_up("no settings were changed: ");
    hang_up("there is no setting `hartbeat`; did you mean `heartbeat`?");
    assert_eq!(put("longer than ten"), Some(0), "a wrong file changes nothing");
}

/// Without a terminal, `status --watch` prints consecutive blocks without colour.
#[test]
fn status_watch_prints_blocks_into_a_pipe() {
    let cluster = Cluster::start("watch", 1);
    let mut watch = Killed(watching(&cluster).stdout(Stdio::piped()).spawn().expect("it starts"));
    let lines = std::io::BufReader::new(watch.0.stdout.take().expect("piped")).lines();
    let seen: Vec<String> = lines.map(|line| line.expect("text")).take(7).collect();
    assert_eq!((seen[0].as_str(), seen[3].as_str(), seen[4].as_str()), ("all is well", "", "all is well"), "{seen:?}");
    assert!(seen[1].starts_with("id  role") && seen[5].starts_with("id  role"), "{seen:?}");
}

/// On a terminal, each update replaces the previous one, in colour, on the alternate screen.
#[test]
fn status_watch_redraws_on_a_screen_of_its_own() {
    let cluster = Cluster::start("watch-terminal", 1);
    for signal in [libc::SIGINT, libc::SIGTERM] {
        let (mut screen, terminal) = terminal();
        let mut child = watching(&cluster).env("TERM", "xterm").stdout(terminal).spawn().expect("it starts");
        let mut seen = read_until(&mut screen, |seen| seen.matches("all is well").count() >= 3);
        let pid = i32::try_from(child.id()).expect("a process id");
        // SAFETY: the child has not been waited for, so the id is its own.
        assert_eq!(unsafe { libc::kill(pid, signal) }, 0);
        assert_eq!(child.wait().expect("it ends").signal(), Some(signal), "as if nobody had caught it");
        seen += &read_until(&mut screen, |seen| seen.contains("\x1b[?1049l"));
        assert!(seen.starts_with("\x1b[?1049h\x1b[?25l\x1b[H\x1b[J\x1b[32mall is well\x1b[0m"), "{seen:?}");
        assert!(seen.matches("\x1b[H\x1b[J").count() >= 3, "{seen:?}");
        assert!(seen.ends_with("\x1b[?25h\x1b[?1049l"), "{seen:?}");
    }
}

#[test]
fn a_terminal_without_control_sequences_gets_plain_text() {
    let cluster = Cluster::start("watch-dumb", 1);
    let (mut screen, terminal) = terminal();
    let _watch = Killed(watching(&cluster).env("TERM", "dumb").stdout(terminal).spawn().expect("it starts"));
    let seen = read_until(&mut screen, |seen| seen.matches("all is well").count() >= 2);
    assert!(seen.starts_with("all is well") && !seen.contains('\x1b'), "{seen:?}");
}

/// Progress is redrawn in place, except on a terminal that does not support control sequences.
#[test]
fn progress_is_drawn_only_where_it_can_be_redrawn() {
    let cluster = Cluster::start("progress", 1);
    let keys = cluster.dir.join("keys.jsonl");
    std::fs::write(&keys, "{\"key\":\"a\",\"value\":\"1\"}\n").expect("a file");
    let keys = keys.to_str().expect("text");
    let bench = ["bench", "update", "--duration=1", "--warm-up=0", "--keys=100"];
    for line in [&["import", keys][..], &["export"], &["snapshot", "save", "-"], &bench] {
        for (term, is_drawn) in [("xterm", true), ("dumb", false)] {
            let (mut screen, terminal) = terminal();
            let mut command = cluster.client_command(line);
            let status = command.env("TERM", term).stdin(Stdio::null()).stdout(Stdio::null()).stderr(terminal).status();
            // The command holds the terminal open.
            drop(command);
            let mut seen = Vec::new();
            // Reading a terminal fails once its last writer has closed it.
            let _ = screen.read_to_end(&mut seen);
            let seen = String::from_utf8_lossy(&seen);
            assert!(status.expect("it runs").success(), "{line:?}: {seen}");
            assert_eq!(seen.contains('\x1b'), is_drawn, "{line:?} on {term}: {seen:?}");
        }
    }
}

/// Reads a terminal's output until `is_enough` accepts it.
fn read_until(screen: &mut std::fs::File, is_enough: impl Fn(&str) -> bool) -> String {
    let (mut seen, mut bytes) = (String::new(), [0; 4096]);
    while !is_enough(&seen) {
        let read = screen.read(&mut bytes).expect("the terminal is open");
        seen.push_str(&String::from_utf8_lossy(&bytes[..read]));
    }
    seen
}

fn watching(cluster: &Cluster) -> Command {
    let mut command = cluster.client_command(&["status", "--watch=50ms"]);
    command.env_remove("NO_COLOR").stdin(Stdio::null()).stderr(Stdio::null());
    command
}

/// Opens a pseudo-terminal. Returns the master, which the test reads, and the slave, which a process writes to.
pub(crate) fn terminal() -> (std::fs::File, std::fs::File) {
    // Not `openpty`: a node that another test starts meanwhile would inherit both ends, and keep the terminal open.
    let screen = std::fs::File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx");
    let screen = screen.expect("a terminal can be had");
    // SAFETY: both calls take an open descriptor and no pointer. The descriptor that the second returns is new, so it has one owner.
    unsafe {
        assert_eq!(libc::unlockpt(screen.as_raw_fd()), 0);
        let other = libc::ioctl(screen.as_raw_fd(), libc::TIOCGPTPEER, libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC);
        assert!(other >= 0, "the terminal has another end");
        (screen, std::fs::File::from_raw_fd(other))
    }
}
