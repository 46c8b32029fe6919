#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "configurations are files")]

use std::path::Path;

use clap::{Args, CommandFactory, Parser};

use super::*;
use raftkv::logging::Sink;

#[derive(Parser)]
struct Serve {
    #[command(flatten)]
    args: ServeArgs,
}

const THREE: &str = "0=127.0.0.1:7400/127.0.0.1:7401,1=127.0.0.1:7410/127.0.0.1:7411,2=127.0.0.1:7420/127.0.0.1:7421";

fn typed(flags: &[&str]) -> Result<Config, ConfigError> {
    let line = ["serve"].iter().chain(flags).copied();
    load(Serve::try_parse_from(line).expect("flags parse").args)
}

fn three(flags: &[&str]) -> Result<Config, ConfigError> {
    let common = ["--id", "1", "--data", "d", "--peers", THREE];
    typed(&[&common, flags].concat())
}

fn refused(result: Result<Config, ConfigError>) -> String {
    match result.expect_err("refused") {
        ConfigError::Refused(text) | ConfigError::TlsFiles(text) => text,
        other => panic!("not refused: {other}"),
    }
}

#[test]
fn every_setting_has_one_name_as_flag_variable_and_key() {
    let command = Settings::augment_args(clap::Command::new("serve"));
    for argument in command.get_arguments() {
        let key = argument.get_long().expect("long only");
        assert_eq!(argument.get_id().as_str().replace('_', "-"), key);
        let variable = format!("RAFTKV_{}", key.to_uppercase().replace('-', "_"));
        assert_eq!(argument.get_env().and_then(|name| name.to_str()), Some(variable.as_str()), "{key}");
        let error =
            source::parse(Path::new("f"), &format!("{key} = {{ wrong = 1 }}")).expect_err("a table is not allowed");
        assert_eq!(error, format!("f:1: {key}: a table is not allowed here"));
    }
    Serve::command().debug_assert();
}

#[test]
fn listen_addresses_default_to_the_own_entry() {
    let config = three(&[]).expect("valid");
    assert_eq!(config.listen_client.to_string(), "127.0.0.1:7410");
    assert_eq!(config.listen_peer.to_string(), "127.0.0.1:7411");
    assert_eq!(config.members.len(), 3);
    assert!(config.warnings.is_empty());
}

#[test]
fn one_set_of_settings_serves_the_initial_members_and_those_that_join() {
    let node = |id| {
        let addresses = ["--advertise-client", "127.0.0.1:74{id}0", "--advertise-peer", "127.0.0.1:74{id}1"];
        let more = ["--id", id, "--data", "d", "--peers", THREE, "--listen-etcd", "127.0.0.1:74{id}5"];
        typed(&[&addresses[..], &more].concat()).expect("valid")
    };
    let (initial, later) = (node("1"), node("4"));
    assert_eq!((initial.members.len(), initial.join.len()), (3, 0));
    assert_eq!(later.join, ["127.0.0.1:7401", "127.0.0.1:7411", "127.0.0.1:7421"]);
    assert_eq!(Peers(later.members), "4=127.0.0.1:7440/127.0.0.1:7441".parse().expect("peers"));
    assert_eq!(later.listen_etcd.expect("on").to_string(), "127.0.0.1:7445");
    let mistyped = refused(typed(&["--id", "4", "--data", "d", "--peers", THREE]));
    assert!(mistyped.contains("is not among the nodes") && mistyped.contains("--advertise-peer"), "{mistyped}");
}

#[test]
fn flags_win_over_the_file() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let file = directory.path().join("raftkv.toml");
    let text = "id = 1\ndata = \"d\"\nname = \"file\"\nheartbeat = 50\nelection-timeout = \"2s\"\nsegment-bytes = \"4MiB\"\n\
                peers = [\"1=127.0.0.1:1/127.0.0.1:2\"]\ninsecure = true\n";
    std::fs::write(&file, text).expect("write");
    let config = typed(&["--config", file.to_str().expect("UTF-8"), "--name", "flag"]).expect("valid");
    assert_eq!(config.name, "flag");
    assert_eq!(config.heartbeat, Span::millis(50));
    assert_eq!(config.election_timeout_min, Span::secs(2));
    assert_eq!(config.segment_bytes, 4 << 20);
}

/// Parses and validates `text` as a configuration file named `f`.
fn in_file(text: &str) -> Result<Config, String> {
    check(&source::parse(Path::new("f"), text)?).map_err(|error| error.to_string())
}

#[test]
fn an_unknown_key_is_an_error_that_names_the_nearest() {
    for (key, nearest) in [
        ("hartbeat", "heartbeat"),
        ("election_timeout", "election-timeout"),
        ("Data", "data"),
        ("listen_clients", "listen-client"),
        ("segment-size", "segment-bytes"),
        ("RAFTKV_HEARTBEAT", "heartbeat"),
    ] {
        let error = in_file(&format!("id = 0\n\n{key} = 50")).expect_err("unknown");
        assert_eq!(error, format!("f:3: there is no setting `{key}`; did you mean `{nearest}`?"));
    }
    let error = in_file("[storage]\nx = 1").expect_err("unknown");
    assert_eq!(error, "f:1: there is no setting `storage`; `raftkv config template` lists them all");
}

#[test]
fn an_error_names_the_file_the_line_and_the_valid_values() {
    let error = |text: &str| in_file(text).expect_err("refused");
    assert_eq!(error("id = 0\nheartbeat = \"fast\""), "f:2: heartbeat: `fast` is not a time; write 250ms, 2s or 5m");
    assert_eq!(error("credits = -1"), "f:1: credits: -1 is out of bounds; it must be from 16 to 1048576 requests");
    assert_eq!(error("io-threads = 70000"), "f:1: io-threads: 70000 is out of bounds; it must be from 1 to 48 threads");
    assert_eq!(error("id = 9999999999"), "f:1: id: 9999999999 is out of bounds; it must be from 0 to 1023");
    assert_eq!(error("heartbeat = -1"), "f:1: heartbeat: -1 is out of bounds; it must be from 1ms to 600s");
    assert_eq!(
        error("pool-bytes = \"99999999999GiB\""),
        "f:1: pool-bytes: 99999999999GiB is out of bounds; it must be from 8MiB to 64GiB"
    );
    assert_eq!(error("credits = \"many\""), "f:1: credits: `many` is not a whole number");
    assert_eq!(error("insecure = \"perhaps\""), "f:1: insecure: `perhaps` is not true or false");
    assert_eq!(
        error("heartbeat = 1.5"),
        "f:1: heartbeat: `1.5` is not a time; write 250ms, 2s or 5m: a fraction needs a unit"
    );
    for text in ["heartbeat = [50]", "data = [\"d\"]", "log = [\"info\", \"raft=debug\"]", "peers = [[\"0=a:1/a:2\"]]"]
    {
        assert!(error(text).ends_with("a list is not allowed here; write one value"), "{text}");
    }
    assert!(error("id = 0\nid = 1").starts_with("f:2: this is not TOML: duplicate key `id`"));
    for line in ["name\u{a0}= 1", "name = “a”", "RAFTKV_DATA=d", "{\"id\": 0}", "name: a", "```", "log = info"] {
        let why = error(&format!("id = 0\n{line}\n"));
        assert!(why.starts_with("f:2: this is not TOML: ") && why.ends_with("`log = \"info\"`"), "{why}");
    }
    assert!(error("id = ").starts_with("f:1: this is not TOML: "));
    let node = "id = 0\ndata = \"d\"\n";
    assert_eq!(error(&format!("{node}io-threads = 99")), "io-threads (f:3) is 99; it must be from 1 to 48 threads");
    assert_eq!(
        error(&format!("{node}value-bytes-max = \"2MiB\"")),
        "value-bytes-max (f:3) is 2MiB; it must be from 1B to 1MiB"
    );
    assert_eq!(error(&format!("{node}heartbeat = 0")), "heartbeat (f:3) is 0ms; it must be from 1ms to 600s");
}

#[test]
fn a_long_election_timeout_is_warned_about() {
    assert!(three(&["--election-timeout", "30s"]).expect("allowed").warnings.is_empty());
    let warnings = three(&["--election-timeout", "31s"]).expect("allowed").warnings;
    assert!(warnings[0].contains("exceeds the longest request deadline (60s)"), "{warnings:?}");
    assert!(refused(three(&["--election-timeout", "11m"])).contains("from 1ms to 600s"));
}

#[test]
fn the_template_is_valid_and_shows_the_defaults() {
    let text = template::template();
    let config = in_file(&text.replace("#id = 0", "id = 1")).expect("valid as it is");
    assert_eq!(config.data, Path::new("/var/lib/raftkv/node-1"));
    assert_eq!(config.members.len(), 3);
    // Every setting is present and can be uncommented. Uncommenting a default changes nothing.
    let mut typed = source::parse(Path::new("f"), &text).expect("valid");
    for description in template::descriptions() {
        assert!(
            text.contains(&format!("\n#{} = ", description.key)) || text.contains(&format!("\n{} = ", description.key))
        );
        if let Some(default) = description.default_value() {
            typed.settings.read(&description.key, default).expect("a key").expect("a value");
        }
    }
    typed.settings.id = Some(value::Id::Number(1));
    let uncommented = check(&typed).expect("valid");
    assert!(config.differences(&uncommented).is_empty());
    // Only the record of what was given may differ.
    assert_eq!(format!("{:?}", Config { settings: config.settings.clone(), ..uncommented }), format!("{config:?}"));
    for line in text.lines().filter(|line| line.starts_with('#') && line.contains(" = ") && !line.starts_with("# ")) {
        source::parse(Path::new("f"), &line[1..]).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

#[test]
fn the_page_of_settings_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (begin, end) = ("<!-- settings -->\n", "<!-- end of settings -->");
    let (before, rest) = page.split_once(begin).expect("a mark");
    let (table, after) = rest.split_once(end).expect("a mark");
    let wanted = table_of_settings();
    if std::env::var_os("RAFTKV_BLESS").is_some() {
        std::fs::write(&path, format!("{before}{begin}{wanted}{end}{after}")).expect("written");
    } else {
        assert_eq!(table, wanted, "RAFTKV_BLESS=1 rewrites the page");
    }
}

#[test]
fn the_same_file_serves_all_nodes() {
    // 127.0.0.1 is local on every machine, and 192.0.2.0/24 on none.
    let list = "0=192.0.2.1:7400/192.0.2.1:7401,1=127.0.0.1:7410/127.0.0.1:7411,2=192.0.2.3:7420/192.0.2.3:7421";
    let config = in_file(&format!("peers = \"{list}\"\ndata = \"d/{{id}}\"\nlog-file = \"l-{{id}}\"")).expect("node 1");
    assert_eq!((config.id, config.data.as_path()), (NodeId(1), Path::new("d/1")));
    assert_eq!(config.logging.sinks, [Sink::file("l-1".into())]);
    let several = in_file(&format!("peers = \"{THREE}\"\ndata = \"d\"")).expect_err("which one?");
    assert!(several.contains("nodes 0, 1, 2 of peers (f:1) have addresses of this machine"), "{several}");
    let nobody = in_file("peers = \"0=192.0.2.1:1/192.0.2.1:2\"\ndata = \"d\"").expect_err("none");
    assert!(nobody.contains("none of peers (f:1) has an address of this machine"), "{nobody}");
}

#[test]
fn the_admin_port_is_the_client_port_plus_two_unless_taken() {
    let admin = |flags: &[&str]| three(flags).expect("valid").listen_admin.map(|admin| admin.at.to_string());
    assert_eq!(admin(&[]).as_deref(), Some("127.0.0.1:7412"));
    assert_eq!(admin(&["--listen-admin", "off"]), None);
    assert_eq!(admin(&["--listen-admin", "127.0.0.1:9"]).as_deref(), Some("127.0.0.1:9"));
    assert!(refused(three(&["--listen-admin", "0.0.0.0:9"])).contains("--insecure"));
    let dense = "0=127.0.0.1:1000/127.0.0.1:1001,1=127.0.0.1:1002/127.0.0.1:1003";
    let config = typed(&["--id", "0", "--data", "d", "--peers", dense]).expect("valid");
    assert!(config.listen_admin.is_none(), "1002 is node 1's");
}

#[test]
fn missing_essentials_are_usage_errors() {
    for flags in [&["--id", "0"][..], &["--data", "d"][..]] {
        assert_eq!(typed(flags).expect_err("incomplete").exit_code(), exit::USAGE);
    }
}

#[test]
fn refusals_name_the_setting() {
    assert!(refused(three(&["--heartbeat", "400"])).contains("three times"));
    assert!(refused(three(&["--heartbeat", "0"])).contains("--heartbeat"));
    assert!(refused(three(&["--listen-client", "0.0.0.0:7400"])).contains("--insecure"));
    assert!(refused(three(&["--advertise-peer", "127.0.0.1:9"])).contains("--advertise-peer"));
    assert!(refused(three(&["--io-threads", "0"])).contains("--io-threads"));
    assert!(refused(three(&["--segment-bytes", "1B"])).contains("--segment-bytes"));
    let small = refused(three(&["--segment-bytes", "1MiB"]));
    assert!(small.contains("largest entry; it must be at least 1092KiB"), "{small}");
    assert!(three(&["--segment-bytes", "1MiB", "--value-bytes-max", "4KiB"]).is_ok());
    assert!(refused(typed(&["--id", "3", "--data", "d", "--peers", THREE])).contains("--id 3"));
    let twice = "0=127.0.0.1:1/127.0.0.1:2,0=127.0.0.1:3/127.0.0.1:4";
    assert!(refused(typed(&["--id", "0", "--data", "d", "--peers", twice])).contains("twice"));
    let shared = "0=127.0.0.1:1/127.0.0.1:2,1=127.0.0.1:2/127.0.0.1:4";
    assert!(refused(typed(&["--id", "0", "--data", "d", "--peers", shared])).contains("127.0.0.1:2 twice"));
}

#[test]
fn insecure_allows_non_loopback_addresses() {
    let config = three(&["--listen-client", "0.0.0.0:7410", "--insecure"]).expect("allowed");
    assert_eq!(config.listen_client.to_string(), "0.0.0.0:7410");
    assert!(three(&["--listen-client", "0.0.0.0:7410", "--insecure=false"]).is_err());
}

#[test]
fn an_even_number_of_members_is_warned_about() {
    let two = "0=127.0.0.1:1/127.0.0.1:2,1=127.0.0.1:3/127.0.0.1:4";
    let config = typed(&["--id", "0", "--data", "d", "--peers", two]).expect("allowed");
    assert_eq!(config.warnings.len(), 1);
    let with_witness = typed(&["--id", "0", "--data", "d", "--peers", two, "--witness", "s3://example/pair"]);
    assert_eq!(with_witness.expect("allowed").warnings, [""; 0]);
}

#[test]
fn one_node_needs_no_peers() {
    let config = typed(&["--id", "2", "--data", "d"]).expect("valid");
    assert_eq!(config.members.len(), 1);
    assert_eq!(config.listen_client.to_string(), format!("127.0.0.1:{}", crate::limits::BASE_PORT + 20));
    assert_eq!(config.listen_peer.to_string(), format!("127.0.0.1:{}", crate::limits::BASE_PORT + 21));
}

/// An out-of-range error states the bounds, however large the value is and whichever source it came from.
#[test]
fn every_number_out_of_bounds_names_its_bounds() {
    let mut bounded = 0;
    for key in Settings::keys() {
        let Some(bounds) = Bounds::of(&key) else { continue };
        bounded += 1;
        for text in ["-1", "18446744073709551615", "99999999999999999999999999"] {
            let wanted = format!("it must be {bounds}");
            let id = if key == "id" { "" } else { "id = 0\n" };
            let error = in_file(&format!("{id}data = \"d\"\n{key} = \"{text}\""));
            let error = error.expect_err("out of bounds");
            assert!(error.contains(&wanted), "{key} = {text}: {error}");
            let flag = format!("--{key}={text}");
            let line = ["serve", "--id=0", "--data=d", &flag];
            let error = match Serve::try_parse_from(line.iter().filter(|word| key != "id" || **word != "--id=0")) {
                Err(error) => error.to_string(),
                Ok(serve) => refused(load(serve.args)),
            };
            assert!(error.contains(&wanted), "{flag}: {error}");
        }
    }
    assert!(bounded >= 11, "{bounded}");
}

/// Each way of writing three peers in a file yields three members, or an error that names the setting and the line.
#[test]
fn three_peers_in_a_file_are_three_members_or_refused() {
    let members =
        |peers: &str| in_file(&format!("id = 0\ndata = \"d\"\npeers = {peers}\n")).map(|config| config.members);
    let three = members(&format!("\"{THREE}\"")).expect("as the page writes it");
    assert_eq!(three.len(), 3);
    let entries: Vec<&str> = THREE.split(',').collect();
    for list in [
        format!("\"{}\"", entries.join(" ")),
        format!("\"{}\"", entries.join("; ")),
        format!("\"\"\"\n{}\n\"\"\"", entries.join("\n")),
        format!("[\"{}\"]", entries.join("\", \"")),
        format!("[\"{}\"]", entries.join(" ")),
        format!("\"{}\"", THREE.replace('=', "= ").replace('/', "/ ")),
    ] {
        assert_eq!(members(&list), Ok(three.clone()), "{list}");
    }
    for list in
        [THREE.replace(',', "|"), THREE.replace("1=", ""), THREE.replace(":7411", ""), THREE.replace("7411", "0")]
    {
        let error = members(&format!("\"{list}\"")).expect_err("refused");
        assert!(error.starts_with("f:3: peers: "), "{error}");
    }
    for (typed, wrong) in [("1=", "0="), ("127.0.0.1:7411", "127.0.0.1:7400"), ("127.0.0.1:7411", "0.0.0.0:7411")] {
        let error = members(&format!("\"{}\"", THREE.replace(typed, wrong))).expect_err("refused");
        assert!(error.starts_with("peers (f:3) "), "{error}");
    }
}

#[test]
fn a_wrong_address_is_refused_under_the_name_that_was_typed() {
    let node = "id = 0\ndata = \"d\"\n";
    for key in ["listen-client", "listen-peer", "listen-admin", "advertise-client", "advertise-peer"] {
        let error = in_file(&format!("{node}{key} = \"127.0.0.1\"")).expect_err("no port");
        assert!(error.starts_with(&format!("{key} (f:3): `127.0.0.1` is not host:port")), "{error}");
    }
    for key in ["advertise-client", "advertise-peer"] {
        let error = in_file(&format!("{node}{key} = \"[::]:7400\"")).expect_err("no address to connect to");
        assert!(error.starts_with(&format!("{key} (f:3) [::]:7400 is not an address to connect to")), "{error}");
    }
    let open = format!("{node}insecure = true\nlisten-client = \"0.0.0.0:7400\"");
    let config = in_file(&open).expect("a node that is alone may listen everywhere");
    assert_eq!(config.members[0].client_address, "127.0.0.1:7400");
    assert!(
        config.warnings[0].starts_with("listen-client (f:4) 0.0.0.0:7400 is not an address"),
        "{:?}",
        config.warnings
    );
}

#[test]
fn a_file_is_read_as_utf8_or_by_its_byte_order_mark() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let file = directory.path().join("raftkv.toml");
    let load = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("write");
        typed(&["--config", file.to_str().expect("UTF-8")])
    };
    let text = "id = 0\r\ndata = \"d\"\r\nname = \"Zoë\"\r\n";
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), format!("\u{feff}{text}").as_bytes(), &utf16] {
        assert_eq!(load(bytes).expect("valid").name, "Zoë");
    }
    let error = refused(load(b"id = 0\ndata = \"d\"\nname = \"Zo\xeb\"\n"));
    assert!(error.contains("raftkv.toml:3: the text is not valid UTF-8"), "{error}");
}

#[test]
fn a_data_path_is_normalised_unless_the_literal_path_is_in_use() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let kv = directory.path().join("kv");
    let kv = kv.to_str().expect("UTF-8");
    let with_line_end = format!("{kv}\r");
    let load = || typed(&["--id", "0", "--data", &with_line_end]).expect("valid");
    assert_eq!(load().data, Path::new(kv));
    std::fs::create_dir(&with_line_end).expect("a directory");
    assert_eq!(load().data, Path::new(kv), "it holds no data");
    std::fs::write(Path::new(&with_line_end).join("meta-a"), "").expect("a file");
    let config = load();
    assert_eq!(config.data, Path::new(&with_line_end));
    assert!(config.warnings[0].starts_with("--data is taken literally"), "{:?}", config.warnings);
    let error = refused(typed(&["--id", "0", "--data", "$NAME/kv"]));
    assert!(error.starts_with("--data: `$NAME/kv` contains $NAME"), "{error}");
}

#[test]
fn an_empty_pattern_is_refused() {
    let error = in_file("id = 0\ndata = \"d\"\nlog-pattern = \"\"").expect_err("empty lines");
    assert!(error.starts_with("log-pattern (f:3) is empty"), "{error}");
}

/// The node's name does not resolve at first, as in a new pod. Each reason for waiting is reported once, and the node starts as soon
/// as its name resolves.
#[test]
fn a_node_waits_until_its_own_name_has_an_address() {
    let known = three(&[]).expect("valid");
    let mut unknown = known.clone();
    unknown.listen_client.0[0].addresses = Err("kv-0:7400 has no address".to_owned());
    let mut loads =
        [Err(ConfigError::NotYet("which node?".to_owned())), Ok(unknown.clone()), Ok(unknown), Ok(known)].into_iter();
    let (mut reported, mut rests) = (Vec::new(), 0);
    let config =
        when_names_are_known(|| loads.next().expect("known now"), |why| reported.push(why.to_owned()), || rests += 1);
    assert_eq!(reported, ["which node?", "kv-0:7400 has no address"]);
    assert_eq!(rests, 3);
    assert!(config.expect("known").warnings[0].contains("kv-0:7400 has no address"), "for the server log");
    let refused =
        when_names_are_known(|| Err(ConfigError::Refused("no".to_owned())), |_| {}, || panic!("it does not wait"));
    assert_eq!(refused.expect_err("at once").exit_code(), exit::REFUSED);
    assert_eq!(ConfigError::NotYet(String::new()).exit_code(), 75);
}

#[test]
fn a_waiting_node_outlasts_the_replacement_of_its_tls_files() {
    let mismatch = || Err(ConfigError::TlsFiles("not the key".to_owned()));
    let known = three(&[]).expect("valid");
    let mut loads = [Err(ConfigError::NotYet("not valid yet".to_owned())), mismatch(), Ok(known)].into_iter();
    let mut reported = Vec::new();
    when_names_are_known(|| loads.next().expect("valid now"), |why| reported.push(why.to_owned()), || {})
        .expect("it starts");
    assert_eq!(reported, ["not valid yet", "not the key"]);
    let refused = when_names_are_known(mismatch, |_| {}, || panic!("it does not begin to wait for such files"));
    assert_eq!(refused.expect_err("at once").exit_code(), exit::REFUSED);
}

/// Returns the tables in docs/reference/settings.md.
fn table_of_settings() -> String {
    let mut text = String::new();
    let mut group = String::new();
    let command = Settings::augment_args(clap::Command::new("serve"));
    for (description, argument) in template::descriptions().into_iter().zip(command.get_arguments()) {
        if description.group != group {
            group.clone_from(&description.group);
            text.push_str(&format!(
                "\n### {group}\n\n| key | value | default | SIGHUP | description |\n|---|---|---|---|---|\n"
            ));
        }
        let form = &argument.get_value_names().expect("every setting has a placeholder")[0];
        let reloads = if description.is_reloadable() { "reloads" } else { "restart" };
        let default = description.default.as_deref().unwrap_or("none");
        let template::Description { key, help, .. } = &description;
        text.push_str(&format!("| `{key}` | `{form}` | {default} | {reloads} | {help} |\n"));
    }
    text.push_str(&format!(
        "\nEvery key is also a flag and a variable: `heartbeat` is `--heartbeat` and `{}`.\n",
        source::variable("heartbeat")
    ));
    text
}

#[test]
fn a_node_knows_whether_other_machines_can_connect_without_a_certificate() {
    for (flag, admits) in
        [("--listen-admin", false), ("--listen-client", true), ("--listen-etcd", true), ("--listen-redis", true)]
    {
        for host in ["0.0.0.0", "127.0.0.1"] {
            let config =
                typed(&["--id", "0", "--data", "d", "--insecure", flag, &format!("{host}:7409")]).expect("valid");
            assert_eq!(config.admits_any_host(), admits && host == "0.0.0.0", "{flag} {host}");
        }
    }
}

fn differences(old: &[&str], new: &[&str]) -> Vec<(String, bool)> {
    let [old, new] = [old, new].map(|flags| three(flags).expect("valid"));
    old.differences(&new).into_iter().map(|setting| (setting.key.clone(), setting.reloads)).collect()
}

#[test]
fn a_reload_finds_a_changed_setting_and_whether_it_reloads() {
    assert_eq!(differences(&[], &["--history-min-age=2h"]), [("history-min-age".to_owned(), true)]);
    assert_eq!(differences(&["--heartbeat=50ms"], &[]), [("heartbeat".to_owned(), false)]);
    assert_eq!(differences(&[], &["--log-file=f"]), [("log-file or log-sinks".to_owned(), false)]);
}

#[test]
fn the_witness_is_checked_with_the_settings_and_reloads() {
    let place = ["--witness=s3://b/p", "--witness-endpoint=http://127.0.0.1:1/", "--witness-region=r"];
    let witness = three(&place).expect("valid").witness.expect("it is named");
    assert_eq!(
        [witness.endpoint, witness.region, witness.bucket, witness.prefix],
        ["http://127.0.0.1:1", "r", "b", "p"]
    );
    assert_eq!(differences(&place[1..], &place), [("witness".to_owned(), true)]);

    let error = three(&["--witness=b/p"]).expect_err("it lacks the scheme").to_string();
    assert!(error.starts_with("--witness cannot be used: ") && error.contains("s3://BUCKET/PREFIX"), "{error}");
    let warnings = three(&place[2..]).expect("valid").warnings;
    assert!(warnings.contains(&"--witness-region has no effect without the setting `witness`".to_owned()));
}

#[test]
fn a_default_that_is_written_out_is_no_change() {
    let defaults = template::descriptions().into_iter().filter_map(|setting| {
        // `none` describes an empty list, and is no value.
        let value = setting.default_value().filter(|value| *value != "none")?;
        Some(format!("--{}={value}", setting.key))
    });
    let defaults: Vec<String> = defaults.collect();
    assert!(defaults.len() > 30, "{defaults:?}");
    assert_eq!(differences(&[], &Vec::from_iter(defaults.iter().map(String::as_str))), []);
    assert_eq!(differences(&["--election-timeout=2s"], &["--election-timeout=2000ms"]), []);
}

#[test]
fn a_value_that_only_follows_another_setting_is_no_change() {
    assert_eq!(differences(&[], &["--listen-etcd=127.0.0.1:7415"]), [("listen-etcd".to_owned(), false)]);
    assert_eq!(differences(&[], &["--history-bytes-max=64MiB"]), [("history-bytes-max".to_owned(), true)]);
}
