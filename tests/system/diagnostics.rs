//! The commands and the HTTP routes that show what a cluster holds and does. `.ci/dashboard` tests the page itself in a browser.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use client::{Client, Settings};
use serde_json::{Value, json};
use testkit::wait_for;

use crate::harness::load::Load;
use crate::harness::raw::{connect, exchange};
use crate::harness::{Cluster, Killed, LONG, Setup, raftkv, text, wait_until};

/// Runs a command with `-o json`, and returns its exit code and its output, which is null after an error.
pub(crate) fn run(cluster: &Cluster, arguments: &[&str]) -> (i32, Value) {
    let output = cluster.cli(&[arguments, &["-o", "json"]].concat());
    (output.status.code().expect("it exits"), serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Repeats a command until its output satisfies `holds`.
pub(crate) fn until(cluster: &Cluster, arguments: &[&str], holds: impl Fn(&Value) -> bool) -> Value {
    wait_for(LONG, &arguments.join(" "), || Some(run(cluster, arguments).1).filter(&holds))
}

pub(crate) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Fetches a path from the admin port, and returns the status code and the whole response.
pub(crate) fn get(cluster: &Cluster, node: usize, path: &str, headers: &str) -> (u16, String) {
    let request = format!("GET {path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n");
    let response = text(&exchange(connect(&cluster.ports.admin(node)), request.as_bytes()));
    (response[9..12].parse().expect("a status code"), response)
}

pub(crate) fn report(cluster: &Cluster, node: usize, query: &str) -> Value {
    let (_, response) = get(cluster, node, &format!("/api/{query}"), "Host: localhost");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).unwrap_or_default()
}

fn spawn(program: &str, arguments: &[&str]) -> Killed {
    let mut command = Command::new(program);
    command.args(arguments).env("ETCDCTL_API", "3");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    Killed(command.spawn().expect("it runs"))
}

#[test]
fn usage_counts_keys_by_prefix_and_shows_them_as_text_c93() {
    let cluster = Cluster::start("usage", 1);
    let load = Load::start(&cluster, "/registry/pods", 64, 3_000);
    wait_until(LONG, "the keys are written", || load.is_finished());
    let written = load.acknowledged();
    cluster.ok(&["put", "/registry/secrets/large", &"v".repeat(100_000)]);
    cluster.ok(&["put", "text:\u{1b}[2J:key", "v"]);
    let (all, (code, usage)) = (cluster.status()[0]["keys"].clone(), run(&cluster, &["usage"]));
    assert_eq!((code, &usage["keys"], &usage["groups"][0]["prefix"]), (0, &all, &json!("/registry/")), "{usage}");
    assert_eq!(usage["groups"][0]["keys"], written + 1);
    assert_eq!(usage["largest"][0], json!({ "key": "/registry/secrets/large", "bytes": 100_023 }));
    for arguments in [&["usage", "/registry/"][..], &["usage", "--depth", "2"]] {
        let secrets = json!({ "prefix": "/registry/secrets/", "keys": 1, "bytes": 100_023 });
        assert!(list(&run(&cluster, arguments).1["groups"]).contains(&secrets), "{arguments:?}");
    }
    let table = cluster.ok(&["usage"]);
    assert!(!table.contains('\u{1b}') && table.lines().all(|line| line.len() <= 80), "{table}");
    assert_eq!(cluster.ok(&["usage", "absent"]), "there are no keys with the prefix `absent`\n");
}

#[test]
fn keys_are_listed_by_folder_and_without_values_c93() {
    let cluster = Cluster::start_with("folders", 1, Setup::with_flags(&["--dashboard-data"]));
    let keys = (0..1_100).map(|n| format!("/a/large/{n}")).chain((0..99).map(|n| format!("/a/m{n}")));
    let keys = keys.chain(["/a/z/1", "/a/z/2/3", "/a0", "b"].map(str::to_owned));
    cluster.import(keys.map(|key| (key, "canary".to_owned())));
    let root = report(&cluster, 0, "keys");
    assert_eq!([&root["folders"][0]["prefix"], &root["keys"][0]["key"], &root["keys"][1]["key"]], ["/a/", "/a0", "b"]);
    let first = report(&cluster, 0, "keys?prefix=/a/");
    assert!(first["folders"][0]["has_more"] == true && list(&first["keys"]).len() == 99, "{first}");
    let last = report(&cluster, 0, &format!("keys?prefix=/a/&from={}", first["next"].as_str().expect("a next page")));
    let folder = json!({ "prefix": "/a/z/", "keys": 2, "bytes": 26, "has_more": false });
    assert_eq!(last, json!({ "folders": [folder], "keys": [], "next": null }));
    assert!(!format!("{root}{first}").contains("canary"));
    assert_eq!(report(&cluster, 0, "key?key=b")["value"], "canary");
}

#[test]
fn the_parts_of_a_value_belong_to_one_version_c93() {
    let cluster = Cluster::start_with("value-parts", 1, Setup::with_flags(&["--dashboard-data"]));
    let write = |value: &str| run(&cluster, &["update", "k", value]).1["revision"].as_u64().expect("a revision");
    let query = |revision, offset: u64| format!("value?key=k&revision={revision}&form=stored&offset={offset}");
    let code = |query: &str| get(&cluster, 0, &format!("/api/{query}"), "Host: localhost").0;
    let forgotten = write("..abc");
    assert_eq!(report(&cluster, 0, &query(forgotten, 2))["b64"], "YWJj");
    assert_eq!(report(&cluster, 0, &query(forgotten, u64::MAX))["b64"], "");

    let kept = write("..def");
    cluster.ok(&["history", "on"]);
    write("..ghi");
    assert_eq!(report(&cluster, 0, &query(kept, 2))["b64"], "ZGVm");
    for revision in [0, forgotten, u64::MAX] {
        assert_eq!([code(&query(revision, 2)), code(&format!("changes?revision={revision}"))], [400; 2], "{revision}");
    }
    assert_eq!(code(&format!("value?key=k&revision={kept}&form=revealed")), 400);
    let beyond = report(&cluster, 0, &format!("changes?revision={}&skip={}", write("last"), u32::MAX));
    assert_eq!(beyond, json!({ "keys": [], "next": null }));
}

#[test]
fn a_node_does_not_decode_an_object_with_very_many_fields_c159() {
    let cluster = Cluster::start_with("many-fields", 1, Setup::with_flags(&["--dashboard-data"]));
    let object = |fields| json!({ "apiVersion": "v1", "list": vec![0; fields] }).to_string();
    cluster.import([("few".to_owned(), object(1)), ("many".to_owned(), object(100_000))].into_iter());
    assert_eq!(report(&cluster, 0, "key?key=few")["object"]["value"], "apiVersion: v1\nlist: 0");
    let many = report(&cluster, 0, "key?key=many");
    assert!(many["object"].is_null() && many["value"].is_string());
}

#[test]
fn clients_top_and_locks_cover_all_nodes_and_protocols_c93() {
    let mut cluster = Cluster::prepare("clients", 3, Setup::default());
    for node in 0..3 {
        let redis = format!("127.0.0.1:{}", cluster.ports.redis(node));
        cluster.start_node_with(node, &["--listen-etcd", &cluster.ports.etcd(node), "--listen-redis", &redis]);
    }
    let follower = (cluster.wait_for_leader() + 1) % 3;
    let mut redis = TcpStream::connect(("127.0.0.1", cluster.ports.redis(follower))).expect("it is open");
    let mut ask =
        |command: &str| redis.write_all(command.as_bytes()).and_then(|()| redis.read(&mut [0; 256])).expect("a reply");
    ask("NO-SUCH-COMMAND\r\n");
    let top = wait_for(LONG, "the hot key", || {
        std::thread::scope(|scope| {
            let top = scope.spawn(|| run(&cluster, &["top"]).1);
            while !top.is_finished() {
                ask("SET hot value\r\n");
            }
            Some(top.join().expect("it ran")).filter(|top| top["keys"][0]["key"] == "hot")
        })
    });
    assert!(
        top["keys"][0]["writes_per_second"].as_f64() > Some(0.0) && top["clients"][0]["protocol"] == "redis",
        "{top}"
    );
    let metrics = get(&cluster, follower, "/metrics", "Host: localhost").1;
    assert!(metrics.contains("raftkv_client_errors_total{protocol=\"redis\",error=\"invalid\"} 1\n"), "{metrics}");
    assert!(metrics.contains("raftkv_client_requests_total{protocol=\"redis\",kind=\"read\"} 0\n"), "{metrics}");
    assert!(!metrics.contains("raftkv_client_requests_total{protocol=\"redis\",kind=\"write\"} 0\n"), "{metrics}");

    // `cat` ends when its input is closed, which happens when the test ends.
    let lock = || spawn(raftkv(), &["--endpoints", &cluster.endpoints(), "lock", "list", "--", "cat"]);
    let _watch = spawn(raftkv(), &["--endpoints", &cluster.ports.client(follower), "watch", "other"]);
    let _contenders = [lock(), lock()];
    let locks = until(&cluster, &["lock", "list"], |locks| locks["locks"][0]["waiters"][0]["host"] == "127.0.0.1");
    let [holder, waiter] = [&locks["locks"][0]["holder"], &locks["locks"][0]["waiters"][0]];
    assert!(locks["locks"][0]["name"] == "list" && holder["token"].as_u64() < waiter["token"].as_u64(), "{locks}");
    let leases = run(&cluster, &["lease", "list"]).1;
    let lease = list(&leases["sessions"]).iter().find(|lease| lease["session"] == holder["lease"]).expect("its lease");
    assert_eq!(
        [&lease["user"], &lease["host"], &lease["first_keys"][0]],
        [&json!("default"), &json!("127.0.0.1"), &holder["key"]]
    );
    if testkit::is_installed_for("the lock of etcdctl", "etcdctl") {
        let _etcd = spawn("etcdctl", &["--endpoints", &cluster.ports.etcd(follower), "lock", "of-etcd"]);
        until(&cluster, &["lock", "list"], |locks| {
            locks["locks"][1]["name"] == "of-etcd" && locks["locks"][1]["holder"]["host"] == "127.0.0.1"
        });
    }

    let address = json!([redis.local_addr().expect("it is bound")]);
    let clients = until(&cluster, &["clients"], |clients| {
        list(&clients["clients"]).iter().any(|group| group["watches"].as_u64() > Some(0))
    });
    let group = list(&clients["clients"]).iter().find(|group| group["protocol"] == "redis").expect("it is listed");
    assert_eq!([&group["node"], &group["addresses"], &group["tls"]], [&json!(follower), &address, &json!(false)]);
    cluster.kill(follower);
    let (code, clients) = run(&cluster, &["clients"]);
    assert_eq!((code, &clients["missing"][0]["node"]), (9, &json!(follower)), "{clients}");
}

#[test]
fn a_follower_shows_all_nodes_while_one_hangs_or_is_down_c93() {
    let mut cluster = Cluster::start("overview", 3);
    let leader = cluster.wait_for_leader();
    let asked = (leader + 1) % 3;
    let overview = |cluster: &Cluster, what: &str, holds: &dyn Fn(&Value) -> bool| {
        wait_for(LONG, what, || Some(report(cluster, asked, "overview?seconds=900")).filter(holds))
    };
    cluster.ok(&["put", "k", "v"]);
    overview(&cluster, "all is well", &|all| all["problems"] == json!([]) && all["failures_tolerated"] == 1);
    overview(&cluster, "a sample of the write", &|all| {
        list(&all["nodes"])
            .iter()
            .flat_map(|node| list(&node["details"]["samples"]))
            .any(|sample| sample["write_us"]["p99"].as_u64() > Some(0))
    });
    cluster.signal(leader, libc::SIGSTOP);
    let has_won = |node: &Value| {
        let elected = format!("node {} leads in term {}", node["id"], node["term"]);
        node["role"] == "leader" && list(&node["details"]["events"]).iter().any(|event| event["text"] == elected)
    };
    overview(&cluster, "the election", &|all| {
        all["nodes"][leader]["role"] == "down" && list(&all["nodes"]).iter().any(has_won)
    });
    cluster.kill(leader);
    cluster.kill(3 - leader - asked);
    let all = overview(&cluster, "no majority", &|all| all["problems"][0]["kind"] == "no_leader");
    assert_eq!((list(&all["nodes"]).len(), &all["failures_tolerated"]), (3, &Value::Null));
}

#[test]
fn keys_and_clients_are_shown_only_to_those_who_may_see_them_c93() {
    let mut cluster = Cluster::start("reports", 1);
    cluster.ok(&["put", "app/own", "v"]);
    cluster.ok(&["put", "secret", "v"]);
    let lease = run(&cluster, &["lease", "open", "--ttl", "1h"]).1["session"].as_u64().expect("an id");
    cluster.ok(&["put", &format!("secret-lock/{lease:016x}"), "v", "--lease", &lease.to_string()]);
    let (code, page) = get(&cluster, 0, "/", "Host: localhost");
    assert!(code == 200 && page.contains("Content-Security-Policy: default-src 'none'; script-src 'sha256-"), "{code}");
    let private = ["clients", "top", "fitness", "usage", "keys", "key?key=secret", "leases", "locks"];
    let codes =
        |cluster: &Cluster, headers: &str| private.map(|query| get(cluster, 0, &format!("/api/{query}"), headers).0);
    assert_eq!((codes(&cluster, "Host: localhost"), codes(&cluster, "Host: site.example")), ([401; 8], [401; 8]));
    cluster.kill(0);
    cluster.set_flags(&["--dashboard-data"]);
    cluster.start_node(0);
    cluster.wait_caught_up();
    assert_eq!((codes(&cluster, "Host: localhost"), codes(&cluster, "Host: site.example")), ([200; 8], [401; 8]));
    for query in ["", "nothing", "node/clients", "usage?depth=17", "usage?depth=x", "usage?cursor=7"] {
        assert_eq!(get(&cluster, 0, &format!("/api/{query}"), "Host: localhost").0, 400, "{query}");
    }

    let password = cluster.dir.join("password").display().to_string();
    std::fs::write(&password, "a password").expect("a file");
    for (user, rights, prefix) in [("root", "admin", ""), ("app", "read", "app/")] {
        cluster.ok(&["user", "add", user, "--new-password-file", &password]);
        cluster.ok(&["user", "grant", user, rights, prefix]);
    }
    cluster.ok(&["--user", "root", "--password-file", &password, "user", "revoke", "default", "read,write,admin", ""]);
    assert_eq!(codes(&cluster, "Host: localhost"), [401; 8]);
    assert_eq!(["/", "/api/overview"].map(|path| get(&cluster, 0, path, "Host: localhost").0), [401; 2]);
    // This is `app:a password` in Base64.
    let app = "Host: site.example\r\nAuthorization: Basic YXBwOmEgcGFzc3dvcmQ=";
    assert_eq!(codes(&cluster, app), [403, 403, 403, 403, 403, 403, 200, 200]);
    for query in ["value?key=secret&revision=3&form=stored", "changes?revision=3", "changes?prefix=s&revision=3"] {
        assert_eq!(get(&cluster, 0, &format!("/api/{query}"), app).0, 403, "{query}");
    }
    for query in
        ["leases", "locks", "keys?prefix=app/", "keys?prefix=app/&from=s", "usage?prefix=app/", "overview?seconds=900"]
    {
        let (code, response) = get(&cluster, 0, &format!("/api/{query}"), app);
        assert!(code == 200 && !response.contains("secret"), "{response}");
    }
    let mut anonymous = Client::new(Settings::new(vec![cluster.endpoints()])).expect("a client");
    assert!(
        ["overview"].iter().chain(&private).all(|query| anonymous.diagnostics(&cluster.endpoints(), query).is_err())
    );
    cluster.client_flags = ["--user", "app", "--password-file", &password].map(str::to_owned).into();
    assert_eq!(["usage", "top", "clients", "doctor"].map(|command| run(&cluster, &[command]).0), [7; 4]);
    for command in ["top --slow", "clients close user=root", "clients limit user=root requests=1", "clients limit"] {
        assert_eq!(run(&cluster, &command.split(' ').collect::<Vec<_>>()).0, 7, "{command}");
    }
    assert_eq!(run(&cluster, &["usage", "app/"]).1["keys"], 1);
}

#[test]
fn a_login_opens_the_dashboard_while_default_has_all_permissions_c93() {
    let cluster = Cluster::start("dashboard-login", 1);
    cluster.ok(&["put", "canary/key", "canary"]);
    let password = cluster.dir.join("password").display().to_string();
    std::fs::write(&password, "a password").expect("a file");
    cluster.ok(&["user", "add", "app", "--new-password-file", &password]);
    // These are `app:a password`, `app:wrong` and `default:any` in Base64.
    let [right, wrong, of_default] = ["YXBwOmEgcGFzc3dvcmQ=", "YXBwOndyb25n", "ZGVmYXVsdDphbnk="]
        .map(|login| format!("\r\nAuthorization: Basic {login}"));
    let of_history = ["value?key=canary/key&revision=3&form=stored", "revisions", "changes?revision=3"];
    let others = ["key?key=canary/key", "keys", "usage", "top", "slow", "clients", "leases", "locks"];
    for query in of_history.into_iter().chain(others) {
        let path = format!("/api/{query}");
        for login in ["", &wrong, &of_default] {
            let (code, response) = get(&cluster, 0, &path, &format!("Host: 127.0.0.1{login}"));
            assert!(code == 401 && response.contains("WWW-Authenticate: Basic"), "{query}: {response}");
            assert!(response.contains("`raftkv user add NAME`") && !response.contains("canary"), "{response}");
        }
    }
    let (code, response) = get(&cluster, 0, "/api/key?key=canary/key", &format!("Host: site.example{right}"));
    assert!(code == 200 && response.contains(r#""value":"canary""#), "{response}");
    // A proxy passes on the password of its own login.
    for path in ["/", "/api/overview", "/metrics", "/status"] {
        let (code, response) = get(&cluster, 0, path, &format!("Host: 127.0.0.1{wrong}"));
        assert!(code == 200 && !response.contains("canary"), "{path}: {response}");
    }
}

#[test]
fn without_a_login_only_the_dashboard_needs_a_known_host_c93() {
    let flags = ["--dashboard-data", "--name=first", "--etcd-allowed-hosts=proxy.example"];
    let cluster = Cluster::start_with("dashboard-hosts", 1, Setup::with_flags(&flags));
    let code = |path, host: &str| get(&cluster, 0, path, &format!("Host: {host}")).0;
    let machine = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("it has a name");
    let dashboard = ["/", "/api/overview", "/api/keys"];
    for host in ["localhost:1", "192.0.2.1", "[::1]:1", "first", "Proxy.example:80", machine.trim()] {
        assert_eq!(dashboard.map(|path| code(path, host)), [200; 3], "{host}");
    }
    for host in ["site.example", "first.site.example", "localhost.site.example"] {
        assert_eq!(dashboard.map(|path| code(path, host)), [401; 3], "{host}");
        assert_eq!(["/metrics", "/status", "/livez"].map(|path| code(path, host)), [200; 3], "{host}");
    }
    assert!(get(&cluster, 0, "/", "Host: site.example").1.contains("`etcd-allowed-hosts`"));
}

#[test]
fn doctor_names_a_problem_with_its_remedy_and_exits_with_9() {
    let mut cluster = Cluster::start_founders("doctor", 3, 3);
    let of = |report: &Value, name: &str| {
        list(&report["checks"]).iter().filter(|check| check["name"] == name).cloned().collect::<Vec<_>>()
    };
    let checks =
        until(&cluster, &["doctor"], |report| of(report, "health").iter().any(|check| check["result"] == "ok"));
    for name in ["sync latency", "file system", "open files", "memory", "round trips", "clocks"] {
        assert_eq!(of(&checks, name).len(), 3, "{name}: {checks}");
    }
    cluster.kill(2);
    cluster.set_flags(&["--heartbeat", "77ms", "--state-bytes-max", "64TiB"]);
    cluster.start_node(2);
    let is_failed = |check: &Value| check["result"] != "ok" && check["remedy"].is_string();
    let checks = until(&cluster, &["doctor"], |report| {
        of(report, "memory").iter().any(|check| check["node"] == 2 && is_failed(check))
    });
    assert!(
        of(&checks, "settings").iter().any(|check| is_failed(check) && check.to_string().contains("77 ms on node 2")),
        "{checks}"
    );
    assert_eq!(run(&cluster, &["doctor"]).0, 9);

    let (code, checks) = run(&cluster, &["doctor", "--dir", "/dev/shm"]);
    assert!(code == 9 && of(&checks, "file system").iter().any(is_failed), "{checks}");
}

#[test]
fn doctor_says_that_an_undo_needs_history_and_passes_a_cluster_without_it() {
    let cluster = Cluster::start("doctor-history", 1);
    let history_check = || {
        let find = |report: &Value| list(&report["checks"]).iter().find(|check| check["name"] == "history").cloned();
        let report = until(&cluster, &["doctor"], |report| find(report).is_some());
        find(&report).expect("it was waited for")
    };
    let off = history_check();
    assert_eq!(off["result"], "ok");
    assert!(off["text"].to_string().contains("off, so `raftkv undo` needs a backup; `raftkv history on`"), "{off}");

    cluster.ok(&["history", "on"]);
    let on = history_check();
    assert_eq!(on["result"], "ok");
    assert!(on["text"].to_string().contains("on, so `raftkv undo` can go back"), "{on}");
}

#[test]
fn a_profile_gives_the_endpoints_and_flags_override_it() {
    let cluster = Cluster::start("profile", 1);
    let profiles = cluster.dir.join(".config/raftkv");
    std::fs::create_dir_all(&profiles).expect("a directory");
    let write = |name: &str, text: &str| std::fs::write(profiles.join(name), text).expect("a file");
    let command = |arguments: &[&str]| {
        let output =
            Command::new(raftkv()).args(arguments).env_clear().env("HOME", &cluster.dir).output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    write("default.toml", &format!("\u{feff}endpoints = [\"{}\"]\r\n", cluster.endpoints()));
    assert_eq!(command(&["put", "k", "by profile"]).0, Some(0));
    write("other.toml", &format!("endpoints = \"{}\"\ntls-ca = \"ca.crt\"", cluster.endpoints()));
    let (code, error) = command(&["get", "k", "--profile", "other"]);
    assert!(code == Some(2) && error.contains(".config/raftkv/ca.crt"), "{error}");
    write("other.toml", &format!("endpoints = \"{}\"", cluster.endpoints()));
    let mut locked = Command::new(raftkv());
    locked.env_clear().envs([
        ("RAFTKV_ENDPOINTS", "unix:elsewhere"),
        ("RAFTKV_USER", "elsewhere"),
        ("RAFTKV_PASSWORD", "a password"),
    ]);
    let locked = locked
        .env("HOME", &cluster.dir)
        .args(["--profile", "other", "lock", "name", "--", raftkv(), "get", "k"])
        .output()
        .expect("it runs");
    assert_eq!(locked.stdout, b"by profile", "neither command uses the variables of another cluster: {locked:?}");
    let nested = ["--endpoints", &cluster.endpoints(), "lock", "name", "--", raftkv(), "get", "k"];
    write("other.toml", "endpoints = \"unix:elsewhere\"");
    assert_eq!(command(&[&["--profile", "other"], &nested[..]].concat()), (Some(0), "by profile".to_owned()));
    write("default.toml", "# a comment\nendpoint = 1");
    let (code, error) = command(&["get", "k"]);
    assert!(code == Some(2) && error.contains("default.toml:2: there is no setting `endpoint`"), "{error}");
    assert_eq!(command(&["get", "k", "--endpoints", &cluster.endpoints()]), (Some(0), "by profile".to_owned()));
}

#[test]
fn the_samples_of_a_survivor_show_the_writes_of_a_dead_leader_c93() {
    let mut cluster = Cluster::start("survivor-samples", 3);
    let leader = cluster.wait_for_leader();
    let survivor = (leader + 1) % 3;
    let shows_load = |cluster: &Cluster| {
        let overview = report(cluster, survivor, "overview?seconds=900");
        list(&overview["nodes"][survivor]["details"]["samples"])
            .iter()
            .any(|sample| sample["applied"].as_f64() > Some(5.0))
    };
    let load = Load::paced(&cluster, "k", 4);
    wait_until(LONG, "a follower's sample has the writes", || shows_load(&cluster));
    load.finish();
    cluster.kill(leader);
    assert!(shows_load(&cluster));
}
