use std::path::Path;

use base::time::Span;
use front::etcd::TokenTtl;
use raftkv::net::port::Port;
use raftkv::runtime::Config;

use super::table::{Rule, TABLE, TITLES, rows};
use super::*;
use crate::{ServeArgs, load};

const PEER_URLS: &str =
    "--initial-advertise-peer-urls=https://localhost:2380 --listen-peer-urls=https://localhost:2380";

/// Loads a command line. Words such as `ETCD_NAME=a` are variables.
fn load_with(line: &str, settings: Settings) -> Result<Config, ConfigError> {
    let (variables, words): (Vec<&str>, Vec<&str>) =
        line.split_whitespace().partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().filter_map(|word| word.split_once('='));
    let flags = EtcdArgs {
        words: words.into_iter().map(Into::into).collect(),
        variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
        host: MemberHost::Here,
    };
    let mut args = ServeArgs::new(None, settings, Settings::keys(), Vec::new());
    args.etcd = Some(flags);
    load(args)
}

#[track_caller]
fn loaded(line: &str) -> Config {
    load_with(line, Settings::default()).expect("valid")
}

#[track_caller]
fn refused(line: &str) -> String {
    load_with(line, Settings::default()).expect_err(line).to_string()
}

/// Loads a file with these contents. Messages call it `f`.
fn in_file(bytes: impl AsRef<[u8]>, more: &str) -> Result<Config, String> {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    std::fs::write(&file, bytes).expect("a file");
    let loaded = load_with(&format!("--config-file {} {more}", file.display()), Settings::default());
    loaded.map_err(|error| error.to_string().replace(&format!("{}/", dir.path().display()), ""))
}

fn without_warnings(config: Config) -> String {
    format!(
        "{:?}",
        Config {
            warnings: Vec::new(),
            open_access: Vec::new(),
            settings: Vec::new(),
            fixed: BTreeMap::new(),
            ..config
        }
    )
}

#[test]
fn a_member_needs_no_initial_flags_and_unchanged_ones_may_have_another_scheme_c134() {
    let data = tempfile::tempdir().expect("a directory");
    let dir = data.path().join("member/raftkv");
    std::fs::create_dir_all(&dir).expect("a directory");
    let record = datadir::enrol::Enrolment {
        place: Some((protocol::ClusterId(7), protocol::NodeId(1))),
        members: vec![(protocol::NodeId(1), "updated:2380".to_owned())],
        advertised: Some("given:2380".to_owned()),
        ..Default::default()
    };
    engine::node::enrolment::write(&base::disk::Disk::real(), &dir, &record).expect("stored");
    let url_with = |flags: &str| {
        let words = format!("--data-dir={} --listen-peer-urls=https://localhost:2380 {flags}", data.path().display());
        let args = EtcdArgs::without_variables(words.split_whitespace().map(Into::into).collect());
        let member = member::read(&Given::read(&args).expect("valid")).expect("valid");
        assert_eq!(member.initial_cluster[0].peer_urls, member.peer_urls);
        member.peer_urls[0].text.clone()
    };
    assert_eq!(url_with(""), "https://updated:2380");
    let unchanged = "--initial-advertise-peer-urls=http://given:2380 --initial-cluster=default=http://given:2380";
    assert_eq!(url_with(unchanged), "https://updated:2380");
    assert_eq!(url_with("--initial-advertise-peer-urls=https://moved:2380"), "https://moved:2380");
}

#[test]
fn a_wildcard_listener_replaces_a_default_advertised_url_c120() {
    let advertised = |line: &str| {
        let args = EtcdArgs::without_variables(line.split_whitespace().map(Into::into).collect());
        let member = member::read(&Given::read(&args).expect(line)).expect(line);
        [member.peer_urls, member.client_urls].map(|urls| urls[0].text.clone())
    };
    let for_peers = "--name=a --listen-peer-urls=http://0.0.0.0:7 --initial-cluster=b=http://127.0.0.3:7,a=";
    for (listed, url) in [
        ("http://127.0.0.2:7", "http://127.0.0.2:7"),
        ("http://127.0.0.2:7 --initial-cluster-state=existing", "http://127.0.0.2:7"),
        ("http://127.0.0.2:8", member::PEER_URL),
        ("http://192.0.2.1:7 --initial-cluster-state=existing", member::PEER_URL),
        ("http://127.0.0.2:7 --listen-peer-urls=http://127.0.0.1:7", member::PEER_URL),
        ("http://127.0.0.2:7 --initial-advertise-peer-urls=http://127.0.0.4:8", "http://127.0.0.4:8"),
    ] {
        assert_eq!(advertised(&format!("{for_peers}{listed}"))[0], url, "{listed}");
    }
    let for_clients = "--listen-client-urls=http://0.0.0.0:9 --advertise-client-urls=http://localhost:2379 \
                       --initial-advertise-peer-urls=";
    for (more, url) in [
        ("http://192.0.2.1:7", "http://192.0.2.1:9"),
        ("http://[2001:db8::1]:7", "http://[2001:db8::1]:9"),
        ("http://0.0.0.0:7", member::CLIENT_URL),
        ("http://localhost:7", member::CLIENT_URL),
        ("http://192.0.2.1:7 --listen-client-urls=http://127.0.0.1:2379", member::CLIENT_URL),
        ("http://192.0.2.1:7 --advertise-client-urls=http://localhost:9", "http://localhost:9"),
    ] {
        assert_eq!(advertised(&format!("{for_clients}{more}"))[1], url, "{more}");
    }
}

#[test]
fn an_ipv4_address_may_have_brackets() {
    let line = "--listen-client-urls=http://[127.0.0.2]:7 --advertise-client-urls=http://[127.0.0.2]:7 \
                --listen-metrics-urls=http://[127.0.0.2]:8 --listen-peer-urls=http://[127.0.0.2]:9 \
                --initial-advertise-peer-urls=http://[127.0.0.2]:9 --initial-cluster=default=http://[127.0.0.2]:9";
    assert_eq!(without_warnings(loaded(line)), without_warnings(loaded(&line.replace(['[', ']'], ""))));
}

#[test]
fn without_flags_the_node_is_etcds_default_member() {
    let config = loaded("");
    assert_eq!((config.name.as_str(), config.data.as_path()), ("default", Path::new("default.etcd/member/raftkv")));
    assert_eq!(config.listen_etcd.expect("on").name(), "http://localhost:2379");
    assert_eq!(config.listen_peer.name(), "localhost:2380");
    assert!(config.listen_client.0.is_empty() && config.listen_admin.is_none() && config.tls.is_none());
    assert_eq!((config.replace_lost_after, config.warnings), (Some(Span::secs(60)), Vec::new()));
    let member = config.etcd.expect("under etcd's flags");
    assert_eq!(member.initial_cluster[0].peer_urls, member.peer_urls);
}

#[test]
fn flags_variables_and_files_give_the_same_settings_c120() {
    let flags = "--name=b -data-dir /d --heartbeat-interval 0xfa -election-timeout=5000 --force-new-cluster \
                 --initial-cluster=b=http://127.0.0.2:2,a=http://127.0.0.1:2,b=http://127.0.0.3:2 \
                 --initial-advertise-peer-urls http://127.0.0.2:2,http://127.0.0.3:2 --initial-cluster-state existing \
                 --experimental-watch-progress-notify-interval 1m30s --pre-vote --snapshot-count 5 --";
    let variables = "ETCD_NAME='b' ETCD_DATA_DIR=\"/d\" ETCD_HEARTBEAT_INTERVAL=250 ETCD_ELECTION_TIMEOUT=5000 \
                     ETCD_FORCE_NEW_CLUSTER=True ETCD_INITIAL_CLUSTER_STATE=existing ETCD_PROXY=off ETCD_WAL_DIR= \
                     ETCD_INITIAL_CLUSTER=b=http://127.0.0.2:2,a=http://127.0.0.1:2,b=http://127.0.0.3:2 \
                     ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.2:2,http://127.0.0.3:2 \
                     ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL=90s";
    let file = "# A member\n---\nName: 'b'\ndata-dir: /d\nheartbeat-interval: 250\nelection-timeout: \"5000\"\n\
                force-new-cluster: yes\nproxy: off\nwal-dir:\nca-file: ~\ninitial-cluster-state: existing\n\
                initial-cluster: >\n  b=http://127.0.0.2:2,\n  a=http://127.0.0.1:2,\n  b=http://127.0.0.3:2\n\
                initial-advertise-peer-urls: [http://127.0.0.2:2, http://127.0.0.3:2]\n\
                watch-progress-notify-interval: 90000000000\nsocket-options: {reuse-port: true}\n\
                client-transport-security: &tls\n  auto-tls: false\npeer-transport-security:\n  <<: *tls\n";
    let config = loaded(flags);
    assert_eq!((config.heartbeat, config.etcd_progress_interval), (Span::millis(250), Span::secs(90)));
    let member = config.etcd.clone().expect("under etcd's flags");
    let listed: Vec<_> = member.initial_cluster.iter().map(|one| (one.name.as_str(), one.peer_urls.len())).collect();
    assert_eq!((listed, member.is_existing, member.forces_new_cluster), (vec![("a", 1), ("b", 2)], true, true));
    let wanted = without_warnings(config);
    assert_eq!(without_warnings(loaded(variables)), wanted);
    let utf16: Vec<u8> = format!("\u{feff}{file}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [file.into(), file.replace('\n', "\r\n").into(), format!("\u{feff}{file}").into(), utf16] {
        assert_eq!(in_file(&bytes, "--name other ETCD_DISCOVERY=x").map(without_warnings).as_ref(), Ok(&wanted));
    }
}

#[test]
fn the_times_of_pings_are_those_of_etcd_c252() {
    let seconds = |config: Config| {
        let keepalive = config.etcd_access.keepalive;
        [keepalive.interval, keepalive.timeout].map(|time| time.as_millis() / 1_000)
    };
    for (flags, expected) in [
        ("", [7_200, 20]),
        ("--grpc-keepalive-interval 1m ETCD_GRPC_KEEPALIVE_TIMEOUT=5s", [60, 5]),
        ("--grpc-keepalive-interval 10s --grpc-keepalive-min-time 5s", [10, 20]),
        ("--grpc-keepalive-interval 10s --grpc-keepalive-timeout 0", [7_200, 20]),
        ("--grpc-keepalive-interval=-1s", [7_200, 20]),
    ] {
        assert_eq!(seconds(loaded(flags)), expected, "{flags}");
    }
    assert_eq!(in_file("grpc-keepalive-interval: 30000000000", "").map(seconds), Ok([30, 20]));
}

#[test]
fn what_is_ignored_is_named_once_and_without_its_value_c120() {
    let config =
        loaded("ETCD_ROOT_PASSWORD=secret --feature-gates=A=true --experimental-new 7 --discovery-password secret");
    assert_eq!(
        config.warnings,
        ["raftkv ignores --discovery-password, --experimental-new, ETCD_ROOT_PASSWORD, --feature-gates"]
    );
    assert_eq!(loaded("--initial-cluster a=http://localhost:1,b=http://localhost:2380").warnings, [""; 0]);
    let config = in_file("name: a", "--name b ETCD_DATA_DIR=d").expect("valid");
    assert_eq!(config.warnings, ["raftkv ignores --name, ETCD_DATA_DIR"]);
}

#[test]
fn periodic_compaction_sets_the_age_of_the_history_c120() {
    let default = loaded("").history_min_age;
    for (line, age) in [
        ("ETCD_AUTO_COMPACTION_RETENTION=8", Span::secs(8 * 3600)),
        ("--auto-compaction-mode periodic --auto-compaction-retention 5m", Span::secs(300)),
        ("--auto-compaction-retention 0", default),
    ] {
        let config = loaded(line);
        assert_eq!(config.history_retention, (age != default).then_some(Retention::Age(age)), "{line}");
        assert_eq!((config.history_min_age, config.warnings), (age, Vec::new()), "{line}");
    }
    let by_count = loaded("--auto-compaction-mode revision --auto-compaction-retention 1000");
    assert_eq!(by_count.history_min_age, default);
    assert_eq!((by_count.history_retention, by_count.warnings), (Some(Retention::Revisions(1000)), Vec::new()));
    assert_eq!(loaded("--auto-compaction-mode revision --auto-compaction-retention 0").history_retention, None);
    let mismatched = loaded("--auto-compaction-mode revision --auto-compaction-retention 1h");
    assert_eq!(mismatched.warnings, ["raftkv ignores --auto-compaction-retention"]);
    assert!(refused("--auto-compaction-mode daily").contains("neither `periodic` nor `revision`"));
}

#[test]
fn obsolete_flags_are_ignored_switches_as_in_etcd_c120() {
    assert_eq!(loaded("-vv --peer-election-timeout=5").warnings, ["raftkv ignores --peer-election-timeout, --vv"]);
    assert!(refused("--config etcd.yml").contains("`etcd.yml` is not a flag"));
}

#[test]
fn what_cannot_be_honoured_is_refused_by_name_with_a_remedy_c120() {
    let https = "--listen-client-urls=https://localhost:1 --advertise-client-urls=https://localhost:1";
    let with_key = format!("{https} --cert-file=c --key-file=k");
    for (line, why) in [
        ("--nmae=secret", "--nmae is not among the flags of etcd 3.4 to 3.6; did you mean `name`?"),
        ("--name", "--name needs a value"),
        ("--client-cert-auth false", "`false` is not a flag; join it"),
        ("grpc-proxy start", "raftkv has no `etcd grpc-proxy`"),
        ("--name=a ETCD_NAME=b", "--name and ETCD_NAME differ"),
        ("ETCD_DISCOVERY_SRV=example.org", "ETCD_DISCOVERY_SRV cannot be honoured: raftkv has no discovery"),
        ("--wal-dir /w", "--wal-dir cannot be honoured"),
        ("--data-dir /d --wal-dir /d/../w", "--wal-dir cannot be honoured"),
        (&format!("{https} --auto-tls"), "--auto-tls cannot be honoured"),
        ("--auth-token=jwt,pub-key=secret", "cannot verify the JWTs of another issuer"),
        ("--auth-token=secret", "--auth-token: it must begin with `simple` or `jwt`"),
        ("--experimental-enable-v2v3=/v2", "only the v3 API"),
        ("--proxy=readonly", "--proxy cannot be honoured"),
        ("--tls-max-version=TLS1.2", "--tls-max-version cannot be honoured"),
        ("--listen-peer-urls unix://a:1", "--listen-peer-urls: `unix://a:1` is a Unix socket"),
        ("--listen-peer-urls localhost:1", "is not a URL"),
        ("--listen-peer-urls http://localhost", "is not host:port"),
        ("--listen-peer-urls https://localhost:1", "give all its peer URLs one scheme"),
        ("--listen-client-urls http://localhost:1", "needs --advertise-client-urls"),
        ("--initial-cluster a=http://a:1,b=http://a:1", "http://a:1 is listed twice"),
        (
            "--listen-client-http-urls http://0.0.0.0:2379",
            "--listen-client-http-urls http://0.0.0.0:2379 both use port",
        ),
        ("--listen-metrics-urls http://localhost:2380", "--listen-peer-urls localhost:2380 and --listen-metrics-urls"),
        ("--advertise-client-urls http://:1", "--advertise-client-urls: `http://:1` has no valid host"),
        (&format!("--name {}", "n".repeat(1024)), "may have 1024 bytes together"),
        ("--initial-cluster-state old", "neither `new` nor `existing`"),
        ("ETCD_ELECTION_TIMEOUT=200", "ETCD_ELECTION_TIMEOUT 200ms is less than three times --heartbeat-interval"),
        ("--quota-backend-bytes 8GB", "--quota-backend-bytes: `8GB` is not an integer"),
        ("--cipher-suites TLS_RSA_WITH_AES_128_CBC_SHA", "raftkv has none of these"),
        ("--cipher-suites ROT13", "`ROT13` is not a cipher suite"),
        (https, "a client URL with https needs --cert-file"),
        (&with_key, "--cert-file c: cannot read it"),
        (&format!("{with_key} --client-cert-auth"), "--client-cert-auth needs --trusted-ca-file"),
        (&format!("{with_key} --client-cert-allowed-hostname a"), "needs --trusted-ca-file"),
    ] {
        let said = refused(line);
        assert!(said.contains(why) && !said.contains("secret"), "{line}: {said}");
    }
    loaded(
        "--enable-v2=false --auto-tls=0 --proxy off --tls-max-version TLS1.3 --discovery= --discovery-fallback proxy",
    );
}

#[test]
fn two_listeners_on_one_port_exit_like_any_port_that_is_taken() {
    let error = load_with("--listen-metrics-urls http://localhost:2380", Settings::default()).expect_err("a conflict");
    assert_eq!(error.exit_code(), 73, "{error}");
}

#[test]
fn discovery_flags_are_ignored_once_the_directory_has_data_c120() {
    let data = tempfile::tempdir().expect("a directory");
    let line = format!("--data-dir={} --discovery-srv=example.org", data.path().display());
    std::fs::create_dir(data.path().join("member")).expect("a directory");
    assert!(refused(&line).contains("raftkv has no discovery"));
    std::fs::create_dir(data.path().join("member/raftkv")).expect("a directory");
    assert_eq!(loaded(&line).warnings, ["raftkv ignores --discovery-srv"]);
}

#[test]
fn a_file_that_cannot_be_read_is_refused_with_its_line() {
    let laughs: String = (1..30).map(|level| format!("k{level}: &a{level} [*a{0}, *a{0}]\n", level - 1)).collect();
    for (text, why) in [
        ("listen-client-urls: https://localhost:1\ncert-file: a", "cert-file (f:2) is misplaced"),
        ("name: 'a\ndata-dir: d\ncors: b\n", "f:1: this is not YAML"),
        ("cors: ['a',\ndata-dir: d\nname: b\n", "f:2: this is not YAML"),
        ("name: a\n---\nname: b", "f:3: the file has a second document"),
        ("name: a\n  b: c", "f:2: this is not YAML"),
        ("ETCD_NAME=a", "f:1: etcd's file has lines such as"),
        ("name: {a: b}", "f:1: `name` is not a section"),
        (
            "initial-advertise-peer-urls: https://localhost:1\nlisten-peer-urls: https://localhost:1\n\
             peer-transport-security:\n  auto-tls: true",
            "auto-tls (f:4) cannot be honoured",
        ),
        ("discovery-config:\n  endpoints: [a]", "endpoints (f:2) cannot be honoured"),
        ("ClientTLSInfo:\n  CRLFile: list.der", "clienttlsinfo (f:1) cannot be honoured"),
        ("HostWhitelist: {db.example: {}}", "hostwhitelist (f:1) cannot be honoured"),
        ("name: &a [*a]", "f:1:"),
        (&"[".repeat(100), "nested deeper"),
        (&format!("k0: &a0 ha\n{laughs}"), "more values than etcd has settings"),
        (&" ".repeat(2 << 20), "larger than 1 MiB"),
    ] {
        let said = in_file(text, "").expect_err(why);
        assert!(said.contains(why), "{why}: {said}");
    }
    assert_eq!(in_file("# nothing\n", "").expect("valid").name, "default");
}

#[test]
fn settings_that_ask_for_nothing_give_only_warnings_c120() {
    let file = "data-dir: /d\nwal-dir: /d/wal\nenable-v2: true\ndata_dir: e\nextra: {a: b}\nname: a\nname: a\n\
                peer-transport-security:\n  auto-tls: true\n  peer-client-cert-auth: true\n";
    let warnings = in_file(file, "").expect("valid").warnings;
    let ends = ["did you mean `data-dir`?", "has no such key", "in the section `peer-transport-security`", ":9)"];
    assert!(warnings.len() == 4 && warnings.iter().zip(ends).all(|(text, end)| text.ends_with(end)), "{warnings:?}");
    assert!(["enable-v2", "wal-dir", "auto-tls"].iter().all(|key| warnings[3].contains(key)), "{warnings:?}");
}

#[test]
fn a_misplaced_key_stops_the_start_c120() {
    let data = tempfile::tempdir().expect("a directory");
    let file = data.path().join("f");
    let read = |text: &str| {
        std::fs::write(&file, text).expect("a file");
        Given::read(&EtcdArgs::without_variables(vec!["--config-file".into(), file.clone().into()])).expect(text)
    };
    let data_dir = format!("data-dir: {}", data.path().display());
    let of_clients = "client-transport-security";
    let cases = [
        ("client-cert-auth: true".to_owned(), "client-cert-auth", "in the section `client-transport-security`"),
        ("peer-cert-allowed-cn: a".to_owned(), "peer-cert-allowed-cn", "`allowed-cn` in the section `peer-"),
        (format!("{of_clients}: {{force-new-cluster: true}}"), "force-new-cluster", "at the top level"),
        (format!("{of_clients}: {{peer-key-file: k}}"), "peer-key-file", "`key-file` in the section `peer-"),
        (format!("{of_clients}: {{client-cert-auth: true}}\n{of_clients}:"), "client-cert-auth", "only the last"),
    ];
    for (text, flag, place) in &cases {
        assert!(read(text).get(flag).is_none(), "{text}");
        let said = in_file(format!("{data_dir}\n{text}"), "").expect_err(text);
        assert!(said.contains("(f:2) is misplaced") && said.contains(place), "{text}: {said}");
    }
    assert!(read("cert-file: ''").refused.is_empty(), "an empty value asks for nothing");
    let placed = read(&format!("{of_clients}: {{client-cert-auth: true}}\npeer-transport-security: {{crl-file: l}}"));
    assert!(placed.get("client-cert-auth").and(placed.get("peer-crl-file")).is_some() && placed.refused.is_empty());

    let with_comma = format!("{data_dir}\n{of_clients}: {{allowed-cn: ['Acme, Inc.', b]}}");
    let names = |given: &Given| given.get("client-cert-allowed-cn").expect("a list").phrases();
    assert_eq!(names(&read(&with_comma)), ["Acme, Inc.", "b"]);
}

#[test]
fn a_value_in_brackets_or_quotes_may_continue_without_indentation() {
    for (text, one_line) in [
        ("log-outputs: [\n  \"a.log\",\n  \"b.log\"\n]", "log-outputs: [a.log, b.log]"),
        ("log-outputs: [\r\na.log, # first\r\n\r\nb.log\r\n]", "log-outputs: [a.log, b.log]"),
        ("initial-cluster-token: 'a\n b\nc'", "initial-cluster-token: a b c"),
        ("initial-cluster-token: \"a\\\nb\"", "initial-cluster-token: ab"),
        ("peer-transport-security:\n  allowed-cn: [\n    'a'\n  ]\n  auto-tls: false", ""),
    ] {
        let [config, wanted] = [text, one_line].map(|text| in_file(format!("{text}\nname: n\n"), "").expect(text));
        assert_eq!(without_warnings(config), without_warnings(wanted), "{text}");
    }
}

#[test]
fn the_last_value_of_a_repeated_key_holds() {
    let config = in_file("name: a\ndata-dir: d\nname: b\n", "").expect("valid");
    assert_eq!(config.name, "b");
    let [warning] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
    assert!(warning.starts_with("raftkv ignores name (") && warning.ends_with("/f:1)"), "{warning}");
}

#[test]
fn a_comment_after_a_variable_names_no_directory() {
    for variable in ["ETCD_DATA_DIR", "ETCD_NAME", "ETCD_MAX_TXN_OPS"] {
        let mut args = ServeArgs::new(None, Settings::default(), Settings::keys(), Vec::new());
        let variables = vec![(variable.into(), "5 # fast".into())];
        args.etcd = Some(EtcdArgs { variables, ..EtcdArgs::default() });
        let said = load(args).expect_err(variable).to_string();
        assert!(said.starts_with(variable) && said.contains("seems to end with a comment"), "{said}");
    }
}

#[test]
fn an_empty_value_restricts_where_it_does_in_etcd_c125() {
    let for_peers = format!("{PEER_URLS} --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=a");
    let for_clients = "--listen-client-urls=https://localhost:1 --advertise-client-urls=https://localhost:1 \
                       --cert-file=c --key-file=k --trusted-ca-file=a";
    for (line, why) in [
        ("--auth-token=", "--auth-token: with an empty value"),
        ("--auth-token=jwt,pub-key=k,priv-key=", "the JWTs of another issuer"),
        (&format!("{for_peers} --peer-cert-allowed-cn="), "--peer-cert-allowed-cn: with an empty list"),
        (&format!("{for_peers} ETCD_PEER_CERT_ALLOWED_HOSTNAME=,"), "with an empty list"),
        (&format!("{for_clients} --client-cert-allowed-hostname="), "with an empty list"),
    ] {
        assert!(refused(line).contains(why), "{line}: {}", refused(line));
    }
    loaded("ETCD_AUTH_TOKEN= --peer-cert-allowed-cn= --cipher-suites= --trusted-ca-file=");
    assert!(in_file("auth-token: ''", "").is_err_and(|why| why.starts_with("auth-token (f:1): with an empty value")));
    for file in ["auth-token:", "auth-token: ~", "host-whitelist: ''", "peer-transport-security: {allowed-cn: []}"] {
        let config = in_file(file, "").expect(file);
        assert_eq!((config.etcd_access, config.warnings), (Access::default(), Vec::new()), "{file}");
    }
}

#[test]
fn only_etcds_own_spellings_turn_the_check_of_a_source_off_c127() {
    let restrictions = |line: &str| {
        let args = EtcdArgs::without_variables(line.split_whitespace().map(Into::into).collect());
        let given = Given::read(&args).expect(line);
        let translation = translate(&given).expect(line);
        translation.own.restrictions
    };
    assert_eq!(restrictions("--peer-skip-client-san-verification").checked_sources, [Port::Metrics]);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("f");
    for (text, checked) in [
        ("peer-transport-security: {skip-client-san-verification: true}", &[Port::Metrics][..]),
        ("experimental-peer-skip-client-san-verification: true", &[Port::Metrics][..]),
        ("client-transport-security: {skip-client-san-verification: true}", &[Port::Peers][..]),
        ("peer-skip-client-san-verification: true", &[Port::Peers, Port::Metrics][..]),
    ] {
        std::fs::write(&file, text).expect("a file");
        assert_eq!(restrictions(&format!("--config-file {}", file.display())).checked_sources, checked, "{text}");
    }
    let urls = "--initial-advertise-peer-urls=http://127.0.0.1:1,http://192.0.2.1:1";
    let gated = restrictions(&format!("{urls} --feature-gates=A=false,SetMemberLocalAddr=true"));
    assert_eq!((restrictions(urls).own_source, gated.own_source), (None, Some([192, 0, 2, 1].into())));
}

#[test]
fn tokens_get_the_lifetime_of_their_type_c125() {
    for (line, ttl) in [
        ("--auth-token simple --auth-token-ttl 0", None),
        ("--auth-token-ttl 60", Some(TokenTtl::Idle(60_000))),
        ("--auth-token jwt,priv-key=k --auth-token-ttl 60", Some(TokenTtl::Absolute(300_000))),
        ("--auth-token jwt,priv-key=k,ttl=2h", Some(TokenTtl::Absolute(7_200_000))),
    ] {
        assert_eq!(loaded(line).etcd_access.token_ttl, ttl, "{line}");
    }
}

#[test]
fn limits_hold_as_far_as_formats_and_memory_allow() {
    let config = loaded("--max-txn-ops 1000 --max-request-bytes 4096 --quota-backend-bytes 2097152");
    let limits = (config.etcd_operations_max, config.etcd_request_bytes_max, config.state_bytes_max);
    assert_eq!(config.state_bytes_range, 0..=2 << 20, "below the quota, the limit follows the memory");
    assert_eq!((limits, config.warnings), ((1000, 4096, 2 << 20), Vec::new()));
    let config = loaded("--max-txn-ops 20000 --max-request-bytes 33554432 --quota-backend-bytes 0x4000000000000");
    assert_eq!((config.etcd_operations_max, config.etcd_request_bytes_max), (16_384, 10 << 20));
    assert_eq!(config.state_bytes_max, loaded("--quota-backend-bytes 0").state_bytes_max);
    assert_eq!(config.state_bytes_range, 0..=base::limits::STATE_BYTES.max);
    for (warning, flag) in config.warnings.iter().zip(["--max-txn-ops is", "--max-request-bytes is", "--quota"]) {
        assert!(warning.starts_with(flag), "{warning}");
    }
    assert_eq!(config.warnings.len(), 2 + usize::from(config.memory.is_some()));
}

#[test]
fn raftkvs_variables_hold_unless_they_would_make_another_node() {
    let settings = Settings {
        log: Some("raft=debug".to_owned()),
        listen_admin: Some(Listen::At("127.0.0.1:7402".to_owned())),
        data: Some("elsewhere".into()),
        tls_cert: Some("client.crt".into()),
        ..Settings::default()
    };
    let config = load_with("--log-level warn --data-dir d", settings).expect("valid");
    assert!(config.logging.filter.to_string().contains("raft=debug") && config.listen_admin.is_some());
    assert_eq!(config.data, Path::new("d/member/raftkv"));
    assert_eq!(config.warnings, ["raftkv ignores RAFTKV_DATA, RAFTKV_TLS_CERT"]);
}

#[test]
fn an_http_url_opens_only_its_own_listener_c121() {
    let open = "--listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://localhost:2379";
    assert!(loaded(open).warnings[0].contains("0.0.0.0:2379 is open to other machines"));
    assert_eq!(loaded(open).listen_etcd.expect("on").to_string(), "[::]:2379", "as in Go");
    let admin = Settings { listen_admin: Some(Listen::At("0.0.0.0:7402".to_owned())), ..Settings::default() };
    assert!(load_with(open, admin).is_err_and(|why| why.to_string().starts_with("RAFTKV_LISTEN_ADMIN")));
    let unused = loaded("--trusted-ca-file ca --client-cert-auth").warnings;
    assert_eq!(unused, ["no client URL has https, so these protect nothing: --trusted-ca-file, --client-cert-auth"]);
    assert_eq!(loaded("--trusted-ca-file ca --client-cert-auth").open_access, unused, "C-281");
    assert!(matches!(&loaded(open).open_access[..], [text] if text.starts_with("a port is open to other machines")));
    assert_eq!(loaded("--max-txn-ops 100000000").open_access, [""; 0]);
}

#[test]
fn log_flags_become_sinks() {
    let line = r#"--log-outputs stdout,stderr,e.log --log-format json --enable-log-rotation
                  --log-rotation-config-json {"maxsize":5,"maxage":1,"maxbackups":3,"compress":true}"#;
    let sinks = crate::LogSinks(loaded(line).logging.sinks);
    assert_eq!(sinks.to_string(), "console,json,file=e.log,json,rotate=5MiB,keep=3,gzip");
}

#[test]
fn no_flag_that_restricts_access_is_ignored_c120() {
    let flags = "auth-token auth-token-ttl bcrypt-cost cipher-suites client-cert-allowed-cn client-cert-allowed-hostname \
                 client-cert-auth client-crl-file enable-grpc-gateway host-whitelist listen-client-http-urls \
                 peer-cert-allowed-cn peer-cert-allowed-hostname peer-client-cert-auth peer-client-cert-file \
                 peer-crl-file peer-trusted-ca-file tls-min-version trusted-ca-file";
    for flag in flags.split(' ') {
        assert!(matches!(Rule::of(flag), Some(Rule::Honoured(..))), "{flag}");
    }
    let mut names: Vec<&str> = TABLE.iter().flat_map(|row| row.names()).collect();
    names.sort_unstable();
    assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
    assert!(TABLE.iter().all(|row| matches!(row.rule, Rule::Ignored(_)) || !row.names.contains('*')));
}

#[test]
fn the_table_knows_every_flag_of_the_installed_etcd() {
    let Ok(output) = std::process::Command::new("etcd").arg("--help").output() else {
        return testkit::skip("etcd", "etcd is not installed");
    };
    let help = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let flags: Vec<&str> = help.lines().filter_map(|line| line.strip_prefix("  --")?.split(' ').next()).collect();
    assert!(flags.len() > 50, "{help}");
    assert_eq!(flags.into_iter().filter(|flag| Rule::of(flag).is_none()).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn the_page_of_etcds_flags_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/etcd-flags.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (before, _) = page.split_once("<!-- generated -->\n").expect("a mark");
    let mut wanted = format!("{before}<!-- generated -->\n");
    for (title, column) in TITLES.into_iter().zip(["in raftkv", "remedy", "subject"]) {
        wanted.push_str(&format!("\n## {title}\n\n| flag | {column} |\n|---|---|\n"));
        wanted.extend(rows(title).map(|(flags, text)| format!("| {flags} | {text} |\n")));
    }
    if std::env::var_os("RAFTKV_BLESS").is_some() {
        std::fs::write(&path, &wanted).expect("written");
    } else {
        assert_eq!(page, wanted, "RAFTKV_BLESS=1 rewrites the page");
    }
}

#[test]
fn the_members_record_is_in_the_expanded_data_directory() {
    let args = EtcdArgs::without_variables(vec!["--data-dir='/nonexistent/x'".into()]);
    let given = Given::read(&args).expect("valid");
    assert_eq!(member::read(&given).expect("valid").data_dir, Path::new("/nonexistent/x"));
}

#[test]
fn a_log_directory_may_be_written_like_the_unexpanded_data_directory() {
    let words = vec!["--data-dir='/nonexistent/x'".into(), "--wal-dir='/nonexistent/x'".into()];
    let given = Given::read(&EtcdArgs::without_variables(words)).expect("valid");
    assert_eq!(member::read(&given).expect("valid").data_dir, Path::new("/nonexistent/x"));
}

#[test]
fn the_default_peer_url_is_on_loopback_only_with_its_listeners_c135() {
    for (flags, is_on_loopback) in [
        ("", true),
        ("--listen-peer-urls=http://0.0.0.0:2380", false),
        ("--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://127.0.0.1:2380", true),
        ("--listen-peer-urls=http://0.0.0.0:2380 --initial-advertise-peer-urls=http://0.0.0.0:2380", true),
        ("--initial-advertise-peer-urls=http://127.0.0.1:2380,http://192.0.2.1:2380", false),
    ] {
        assert_eq!(loaded(flags).etcd.expect("a member").formation().is_on_loopback, is_on_loopback, "{flags}");
    }
}
