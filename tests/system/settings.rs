//! Settings of real processes: environment variables as set by compose files, env files and shells, and listen addresses.

use std::net::{TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use testkit::{Ports, wait_for};

use crate::harness::{Killed, succeeded, wait_until};

const ALL: [&str; 4] = ["RAFTKV_HEARTBEAT", "RAFTKV_INSECURE", "RAFTKV_LOG", "RAFTKV_CREDITS"];

/// Runs the binary with only these `RAFTKV_` variables.
fn raftkv(line: &str, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(crate::harness::raftkv());
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("RAFTKV_")) {
        command.env_remove(name);
    }
    command.args(line.split(' ')).envs(variables.iter().copied()).output().expect("the binary runs")
}

fn shown(line: &str, variables: &[(&str, &str)]) -> String {
    succeeded(&raftkv(line, variables))
}

/// Asserts that a command exits with `code`, and returns its standard error.
fn refused(line: &str, variables: &[(&str, &str)], code: i32) -> String {
    let output = raftkv(line, variables);
    let words = String::from_utf8(output.stderr).expect("UTF-8");
    assert_eq!(output.status.code(), Some(code), "{variables:?}: {words}");
    words
}

#[test]
fn an_empty_variable_is_an_unset_one() {
    let unset = shown("config show --id 0 --data d", &[]);
    for name in ALL.into_iter().chain(["RAFTKV_LOG_PATTERN", "RAFTKV_LISTEN_CLIENT", "RAFTKV_CONFIG", "RAFTKV_TIMEOUT"])
    {
        for value in ["", "\"\"", "\r"] {
            assert_eq!(shown("config show --id 0 --data d", &[(name, value)]), unset, "{name}={value:?}");
        }
    }
    let alone = shown("config check --id 0 --data d", &[("RAFTKV_PEERS", "")]);
    assert!(alone.starts_with("warning: RAFTKV_PEERS is empty: this node forms a single-node cluster\n"), "{alone}");
    let words = refused("config check --id 0", &[("RAFTKV_DATA", "")], 2);
    assert!(words.contains("--data is missing: RAFTKV_DATA is set, but empty"), "{words}");
    // Empty client variables give the same error as unset variables, not "no endpoints".
    let words = refused("outcome 0/0", &[("RAFTKV_ENDPOINTS", ""), ("RAFTKV_TIMEOUT", "")], 2);
    assert!(words.contains("`0/0` is not SESSION/SEQUENCE"), "{words}");
}

#[test]
fn a_cluster_of_one_by_accident_is_warned_about() {
    for (name, value, warning) in [
        ("RAFTKV_PEER", "0=a:1/a:2", "warning: RAFTKV_PEER is not read; did you mean RAFTKV_PEERS?\n"),
        (
            "RAFTKV_PEERS",
            "0=127.0.0.1:1/127.0.0.1:2",
            "warning: RAFTKV_PEERS lists only this node: it forms a single-node cluster\n",
        ),
    ] {
        let check = shown("config check --id 0 --data d", &[(name, value)]);
        assert!(check.starts_with(warning), "{check}");
    }
    // As Kubernetes sets them for a service of this name.
    let service = [("RAFTKV_PORT", "tcp://10.0.0.1:7400"), ("RAFTKV_SERVICE_HOST", "10.0.0.1")];
    assert!(shown("config check --id 0 --data d", &service).starts_with("all is well"));
}

#[test]
fn a_file_of_variables_may_leave_quotes_and_line_ends() {
    let variables = [
        ("RAFTKV_DATA", "\"kv\"\r"),
        ("RAFTKV_ID", "'1'"),
        ("RAFTKV_NAME", "\"paris 1\"\r"),
        ("RAFTKV_HEARTBEAT", "\"50 ms\""),
        ("RAFTKV_INSECURE", "yes\r"),
        ("RAFTKV_LOG_SINKS", "\"console,level=warn\"\r"),
        ("RAFTKV_PEERS", "\"0=127.0.0.1:1/127.0.0.1:2 1=127.0.0.1:3/127.0.0.1:4\"\r"),
    ];
    let shown = shown("config show", &variables);
    let peers = "peers = \"0=127.0.0.1:1/127.0.0.1:2,1=127.0.0.1:3/127.0.0.1:4\"";
    let sinks = "log-sinks = \"console,level=warn\"";
    for line in
        ["data = \"kv\"", "id = 1", "name = \"paris 1\"", "heartbeat = \"50ms\"", "insecure = true", peers, sinks]
    {
        assert!(shown.lines().any(|shown| shown == line), "{line}: {shown}");
    }
}

#[test]
fn the_home_directory_is_the_user_s() {
    for data in ["~/kv", "$HOME/kv", "${HOME}/kv\r"] {
        let shown = shown("config show --id 0", &[("RAFTKV_DATA", data), ("HOME", "/home/ada")]);
        assert!(shown.contains("\ndata = \"/home/ada/kv\"\n"), "{data}: {shown}");
    }
    assert!(!Path::new("~").exists());
    let words = refused("config check --id 0", &[("RAFTKV_DATA", "~/kv"), ("HOME", "")], 78);
    assert!(words.contains("RAFTKV_DATA: `~/kv` begins with ~, and the variable HOME names no directory"), "{words}");
}

#[test]
fn a_wrong_value_is_refused_under_the_variable_s_name() {
    for name in ALL {
        let code = if name == "RAFTKV_LOG" { 78 } else { 2 };
        let words = refused("config check --id 0 --data d", &[(name, "many")], code);
        assert!(words.contains(&format!("{name}: `many` is not ")), "{words}");
    }
    let words = refused("config check --id 0 --data d", &[("RAFTKV_ADVERTISE_CLIENT", "127.0.0.1")], 78);
    assert!(words.contains("RAFTKV_ADVERTISE_CLIENT: `127.0.0.1` is not host:port"), "{words}");
    let words = refused("get k", &[("RAFTKV_ENDPOINTS", "127.0.0.1:1; kv")], 2);
    assert!(words.contains("RAFTKV_ENDPOINTS: `kv` is not host:port"), "{words}");
}

#[test]
fn a_long_timeout_in_a_variable_needs_a_unit() {
    let words = refused("get k", &[("RAFTKV_TIMEOUT", "500")], 2);
    assert!(words.contains("RAFTKV_TIMEOUT: `500` has no unit; write 500ms or 500s"), "{words}");
    // A node does not read it.
    shown("config check --id 0 --data d", &[("RAFTKV_TIMEOUT", "500")]);
    for timeout in ["--timeout=30", "--timeout=500", "--timeout=250ms"] {
        shown(&format!("{timeout} completion bash"), &[("RAFTKV_TIMEOUT", "60")]);
    }
}

/// `localhost` is 127.0.0.1 and, on most machines, `[::1]`; a client may ask for either.
#[test]
fn a_node_on_localhost_is_there_at_each_of_its_addresses() {
    let ports = Ports::take();
    let directory = tempfile::tempdir().expect("temporary directory");
    let [client, peer, admin] = [0, 1, 2].map(|kind| format!("localhost:{}", ports.base + kind));
    let mut command = Command::new(crate::harness::raftkv());
    command.args(["serve", "--id", "0", "--peers", &format!("0={client}/{peer}"), "--listen-admin", &admin, "--data"]);
    let command = command.arg(directory.path().join("data")).stderr(Stdio::null());
    let _node = Killed(command.spawn().expect("the server starts"));
    for name in [client, peer, admin] {
        for address in name.to_socket_addrs().expect("localhost has an address") {
            if TcpListener::bind((address.ip(), 0)).is_err() {
                continue; // the name has an address that this machine lacks
            }
            wait_for(Duration::from_secs(30), &format!("{name} at {address}"), || TcpStream::connect(address).ok());
        }
    }
}

/// Whether a node with these flags dumps its core when it aborts.
fn dumps_core(flags: &[&str]) -> bool {
    use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
    use std::os::unix::process::ExitStatusExt as _;

    let cluster = crate::harness::Cluster::prepare("core-dumps", 1, crate::harness::Setup::default());
    let mut node =
        cluster.command(0).args(flags).current_dir(&cluster.dir).stderr(Stdio::null()).spawn().expect("it runs");
    let (pid, maximum) = (Pid::from_child(&node), getrlimit(Resource::Core).maximum);
    prlimit(Some(pid), Resource::Core, Rlimit { current: maximum, maximum }).expect("a child of this process");
    wait_until(Duration::from_secs(60), "it listens", || crate::harness::listens(&cluster.ports.client(0)));
    kill_process(pid, Signal::ABORT).expect("a child of this process");
    node.wait().expect("it ends").core_dumped()
}

#[test]
fn core_dumps_can_be_forbidden() {
    if !dumps_core(&[]) {
        return testkit::skip("core dumps", "this system writes none");
    }
    assert!(!dumps_core(&["--core-dumps=false"]));
}

#[test]
fn direct_io_can_be_turned_off_and_on_and_the_node_says_which_it_uses() {
    let mut cluster = crate::harness::Cluster::prepare("direct-io", 1, crate::harness::Setup::default());
    let is_fit = [libc::EXT4_SUPER_MAGIC, libc::XFS_SUPER_MAGIC]
        .contains(&rustix::fs::statfs(&cluster.dir).expect("it exists").f_type);
    for (start, is_wanted) in [true, false, true].into_iter().enumerate() {
        cluster.set_flags(&[&format!("--direct-io={is_wanted}")]);
        cluster.start_node(0);
        cluster.wait_for_leader();
        assert!(cluster.cli(&["put", &format!("key-{start}"), "value"]).status.success());
        assert_eq!(cluster.cli(&["get", "key-0"]).stdout, b"value");
        let said = wait_for(Duration::from_secs(60), "it says how it writes", || {
            let log = cluster.log(0);
            log.lines().filter(|line| line.contains("the log is written")).nth(start).map(str::to_owned)
        });
        let is_direct = cluster.has_direct_file(0);
        assert_eq!(is_direct, is_wanted && is_fit);
        assert!(said.ends_with(if is_direct { "with direct I/O" } else { "through the page cache" }), "{said}");
        cluster.kill(0);
    }
}

/// The chart refuses a setting that is not in its list.
#[test]
fn the_helm_chart_lists_every_setting() {
    let template = shown("config template", &[]);
    let lines = template.lines().filter(|line| !line.starts_with("# "));
    let mut keys: Vec<&str> =
        lines.filter_map(|line| Some(line.trim_start_matches('#').split_once(" = ")?.0)).collect();
    keys.sort_unstable();
    keys.dedup();
    let listed: Vec<&str> = include_str!("../../packaging/helm/raftkv/files/settings.txt").lines().collect();
    assert_eq!(listed, keys, "update packaging/helm/raftkv/files/settings.txt");
}

#[test]
fn the_name_of_an_archive_in_a_list_keeps_its_spaces() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("raftkv.toml");
    std::fs::write(&file, "archives = ['/mnt/my archive', \"Bob's; too\", 'a,b']").expect("a file");
    let check = "config check --id 0 --data d";
    let names = r#"["/mnt/my archive","Bob's; too","a","b"]"#;
    for variable in [("RAFTKV_CONFIG", file.to_str().expect("text")), ("RAFTKV_ARCHIVES", names)] {
        let settings: serde_json::Value =
            serde_json::from_str(&shown("config show --id 0 --data d -o json", &[variable])).expect("JSON");
        assert_eq!(settings["archives"]["value"], names);
        assert!(!shown(check, &[variable]).contains("is read as"));
    }
    let said = shown(check, &[("RAFTKV_ARCHIVES", "/mnt/my archive")]);
    assert!(said.contains("warning: RAFTKV_ARCHIVES is read as 2 names"), "{said}");
    assert!(!shown(check, &[("RAFTKV_ARCHIVES", "main offsite /mnt/a, b")]).contains("is read as"));
}

#[test]
fn an_archive_that_is_named_like_a_list_is_shown_inside_a_list() {
    let settings = shown("config show --id 0 --data d -o json", &[("RAFTKV_ARCHIVES", r#"["[]"]"#)]);
    let settings: serde_json::Value = serde_json::from_str(&settings).expect("JSON");
    assert_eq!(settings["archives"]["value"], r#"["[]"]"#);
}

#[test]
fn a_mistyped_placeholder_for_the_id_gets_a_warning_and_keeps_its_path() {
    for (typed, path) in [("node-${id}", "node-$0"), ("node-{ID}", "node-{ID}"), ("node-{{id}}", "node-{0}")] {
        for (flags, key) in [("--data", "--data"), ("--data d --log-file", "--log-file")] {
            let said = shown(&format!("config check --id 0 {flags} {typed}"), &[]);
            assert!(said.contains(&format!("warning: {key} names `{path}`")), "{said}");
        }
    }
    assert!(!shown("config check --id 0 --data node-{id}", &[]).contains("--data names"));
}

#[test]
fn the_check_reads_the_key_of_the_witness() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let line = format!("config check --id 0 --data d --witness-credentials {}", file.path().display());
    std::fs::write(&file, b"# caf\xe9\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s\n").expect("it is written");
    let said = shown(&line, &[]);
    assert!(said.contains("witness-credentials") && said.contains("line 1") && !said.contains("all is well"), "{said}");
    std::fs::write(&file, "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=s\n").expect("it is written");
    assert!(shown(&line, &[]).contains("all is well"));
}
