//! TLS files and settings in the forms that users have them.

use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use raftkv::net::tls::{Contents, Files, KeyPair, NodeRule, UserNames, Validity, user_names};
use rcgen::{GeneralSubtree, NameConstraints, date_time_ymd};

use super::pki::{Identity, ca_params, load, load_as, node_params, params};
use super::{cli, counter, file_flags, get, prepare, secure, start, status, until};
use crate::harness::{Cluster, LONG, raftkv, said};

const DAY: i64 = 86_400;

/// Runs `config check` for node 0, which opens no port. Returns the exit code and output.
fn check(cluster: &Cluster, flags: &str) -> (i32, String) {
    let mut command = Command::new(raftkv());
    command.args(["config", "check", "--id=0", "--data=data"]).args(file_flags(cluster, "0"));
    let output = command.args(flags.split_whitespace()).current_dir(&cluster.dir).output().expect("it runs");
    said(output)
}

#[test]
fn files_work_as_editors_and_tools_leave_them() {
    let ca = Identity::ca();
    let node = ca.node();
    let changes: [fn(&str) -> String; 5] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")),
        |text| text.replace('\n', "\r"),
        |text| text.lines().map(|line| format!("    {line} \n")).collect(),
        |text| format!("Bag Attributes\n    friendlyName: Zürich\n{}", text.trim_end()),
        |text| text.trim_end().repeat(2),
    ];
    for change in changes {
        load([&node.pem, &node.key, &ca.pem].map(|text| change(text)), None).expect("it loads");
    }
    let both = format!("{}{}", node.key, node.pem);
    load([&both, &both, &ca.pem], None).expect("key and certificate in one file");
}

#[test]
fn a_wrong_file_is_named_with_the_cause_and_never_quoted() {
    let ca = Identity::ca();
    let node = ca.node();
    let cases: [(usize, Vec<u8>, &str, &str); 9] = [
        (0, node.pem.encode_utf16().flat_map(u16::to_le_bytes).collect(), "tls-cert", "UTF-16"),
        (0, node.chain()[0].to_vec(), "tls-cert", "DER"),
        (0, node.key.clone().into(), "tls-cert", "no certificate"),
        (1, node.key[..120].into(), "tls-key", "cut off"),
        (1, node.key.replace("PRIVATE", "ENCRYPTED PRIVATE").into(), "tls-key", "passphrase"),
        (1, ca.key.clone().into(), "tls-key", "not the key"),
        (2, Vec::new(), "tls-ca", "no certificate"),
        (2, ca.pem.repeat(33).into(), "tls-ca", "more than 32"),
        (2, Identity::ca().pem.into(), "tls-cert", "another CA"),
    ];
    for (position, bytes, key, words) in cases {
        let mut contents = [&node.pem, &node.key, &ca.pem].map(String::as_bytes);
        contents[position] = &bytes;
        let error = load(contents, None).err().expect(words);
        assert!(error.key == key && error.why.contains(words), "{words}: {error}");
        assert!(node.key.lines().all(|line| !error.why.contains(line)), "{error}");
    }
}

#[test]
fn a_wildcard_is_not_the_cluster_s_name_c57() {
    let ca = Identity::ca();
    for (name, is_node) in [("KV.example.test", true), ("*.example.test", false)] {
        let node = ca.issue(params("node", &[name]), |_| {});
        assert_eq!(load_as("kv.example.test", [&node.pem, &node.key, &ca.pem], None).is_ok(), is_node, "{name}");
    }
}

#[test]
fn config_check_reads_the_files_and_knows_which_ports_they_guard() {
    let cluster = prepare("tls-check", 1, &Identity::ca(), &[]);
    for (flags, code, words) in [
        ("", 0, "tls      require, valid until 4096-01-01"),
        ("--tls-cluster-name=other", 78, "lacks `other` (tls-cluster-name)"),
        ("--tls-cluster-name=a/b", 78, "is not a DNS name"),
        ("--tls-crl=missing", 78, "--tls-crl missing: cannot read it"),
        ("--tls-client-ca=.", 78, "not a regular file"),
        ("--listen-client=127.0.0.2:7400", 0, "does not name 127.0.0.2"),
        ("--listen-client=0.0.0.0:7400 --listen-peer=0.0.0.0:7401 --listen-admin=0.0.0.0:7402", 0, "all is well"),
        ("--listen-client=0.0.0.0:7400 --listen-peer=0.0.0.0:7401 --tls-client-certs=optional", 0, "all is well"),
        ("--listen-peer=0.0.0.0:7401 --tls=prefer", 78, "plain connections are accepted"),
        ("--listen-peer=0.0.0.0:7401 --tls=prefer --insecure", 0, "all is well"),
        ("--listen-client=0.0.0.0:7400 --tls=off", 78, "nothing is encrypted"),
        ("--listen-probes=0.0.0.0:7409 --tls=off", 0, "probes   0.0.0.0:7409"),
    ] {
        let said = check(&cluster, flags);
        assert!(said.0 == code && said.1.contains(words), "{flags}: {said:?}");
    }
}

#[test]
fn dates_refuse_a_certificate_only_if_it_is_used_and_time_cannot_help() {
    let ca = Identity::ca();
    let cluster = prepare("tls-dates", 1, &ca, &[]);
    ca.node().install(&cluster.dir, "server", "");
    let for_clients = "--tls-server-cert=server.cert --tls-server-key=server.key";
    let with_peers = format!("{for_clients} --peers=0=127.0.0.1:1/127.0.0.1:2,1=127.0.0.1:3/127.0.0.1:4");
    for (years, flags, code, words) in [
        ([4000, 4001], "", 75, "is not valid before 4000-01-01"),
        ([2001, 2002], "", 78, "expired on 2002-01-01"),
        ([2001, 2002], &with_peers, 78, "expired on 2002-01-01"),
        ([2001, 2002], for_clients, 0, "expired on 2002-01-01 00:00 UTC: renew it"),
    ] {
        let [from, until] = years.map(|year| date_time_ymd(year, 1, 1));
        let node = ca.issue(node_params(), |params| (params.not_before, params.not_after) = (from, until));
        node.install(&cluster.dir, 0, &ca.pem);
        let said = check(&cluster, flags);
        assert!(said.0 == code && said.1.contains(words), "{years:?} {flags}: {said:?}");
    }
}

#[test]
fn a_start_with_an_expired_certificate_is_retried_by_the_supervisor() {
    let ca = Identity::ca();
    let mut cluster = prepare("tls-expired-start", 1, &ca, &[]);
    let [from, until] = [2001, 2002].map(|year| date_time_ymd(year, 1, 1));
    let expired = ca.issue(node_params(), |params| (params.not_before, params.not_after) = (from, until));
    expired.install(&cluster.dir, 0, &ca.pem);
    cluster.start_node(0);
    assert_eq!(cluster.wait_exit(0, LONG), Some(75), "{}", cluster.log(0));
    assert!(cluster.log(0).contains("expired on 2002-01-01 00:00 UTC. Renew it"));
}

#[test]
fn an_expired_certificate_that_stays_does_not_prevent_the_renewal_of_another_c58() {
    let ca = Identity::ca();
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).expect("a file");
        dir.path().join(name)
    };
    let pair = |name: &str, own: &Identity| KeyPair {
        cert: write(&format!("{name}.cert"), &own.pem),
        key: write(&format!("{name}.key"), &own.key),
    };
    let read = |node: &Identity| {
        let node = Some((pair("node", node), write("ca", &ca.pem)));
        let server = Some(pair("server", &ca.node()));
        Contents::read(&Files { node, server, ..Files::default() }).expect("readable files")
    };
    let end = date_time_ymd(2002, 1, 1);
    let [expired, other] = [(); 2].map(|()| ca.issue(node_params(), |params| params.not_after = end));
    let rule = NodeRule::Host { own: "127.0.0.1".to_owned() };
    let valid_at = read(&expired).check(&rule).err().and_then(|error| error.valid_at).expect("it has expired");
    let old = read(&expired).check_at(&rule, valid_at).expect("it was valid");

    let renewed = read(&expired).check_after(&old, &rule).expect("only the certificate for clients is new");
    assert_eq!(renewed.validity.not_after, end.unix_timestamp(), "the warning stays");
    assert!(read(&other).check_after(&renewed, &rule).is_err_and(|error| error.why.contains("expired")));
}

/// Under etcd's flags, a CA issues certificates for dialling only within its dates.
#[test]
fn a_ca_outside_its_dates_is_not_called_untrusted() {
    for (years, words) in [([4000, 4001], None), ([2001, 2002], Some("or its issuer expired on 2002-01-01"))] {
        let mut of_ca = ca_params("authority");
        [of_ca.not_before, of_ca.not_after] = years.map(|year| date_time_ymd(year, 1, 1));
        let ca = Identity::self_signed(of_ca);
        let node = ca.node();
        let dir = tempfile::tempdir().expect("a directory");
        let [cert, key, ca] = [("cert", &node.pem), ("key", &node.key), ("ca", &ca.pem)].map(|(name, text)| {
            std::fs::write(dir.path().join(name), text).expect("a file");
            dir.path().join(name)
        });
        let files = Files { node: Some((KeyPair { cert, key }, ca)), ..Files::default() };
        let rule = NodeRule::Host { own: "127.0.0.1".to_owned() };
        let material = Contents::read(&files).and_then(|contents| contents.check(&rule)).expect("usable files");
        let warning = material.warnings.first().map(|warning| &warning.why);
        assert_eq!(warning.is_some(), words.is_some(), "{warning:?}");
        assert!(warning.zip(words).is_none_or(|(warning, words)| warning.contains(words)), "{warning:?}");
    }
}

#[test]
fn the_warning_begins_14_days_ahead_or_in_a_short_life_s_last_quarter() {
    for (not_after, first) in [(90 * DAY, 76 * DAY), (DAY, DAY * 3 / 4)] {
        let validity = Validity { not_before: 0, not_after };
        assert_eq!(validity.warning(first - 1), None);
        assert!(validity.warning(first).is_some_and(|words| words.contains("expires on 1970-")));
        assert!(validity.warning(not_after + 1).is_some_and(|words| words.contains("expired on 1970-")));
    }
}

#[test]
fn status_reports_expiry_and_mismatched_files_c58() {
    let ca = Identity::ca();
    let cluster = prepare("tls-expiry", 1, &ca, &[]);
    let not_after = UNIX_EPOCH.elapsed().expect("a clock").as_secs() + 13 * DAY as u64;
    let soon = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(not_after);
    let ending = ca.issue(node_params(), |params| params.not_after = soon);
    ending.install(&cluster.dir, 0, &ca.pem);
    let (cluster, warning) = (start(cluster), format!("expires on {}", soon.date()));
    let notes = || status(&cluster, 0)["notes"].to_string();
    assert!(notes().contains(&warning) && check(&cluster, "").1.contains(&warning));
    let metrics = get(secure(&cluster.ports.admin(0), &ca, Some(&ending)), "/metrics").expect("a page");
    assert!(metrics.contains(&format!("\nraftkv_tls_expiry_timestamp_seconds {not_after}\n")), "{metrics}");

    let renewed = ca.node();
    Identity { key: ending.key, ..renewed.clone() }.install(&cluster.dir, 0, &ca.pem);
    until("the mismatch is noted", || notes().contains("it is not the key"));
    assert_eq!(counter(&cluster, 0, "tls_expiry"), not_after);
    let nameless = ca.issue(params("node", &["raftkv"]), |_| {});
    nameless.install(&cluster.dir, 0, &ca.pem);
    until("the missing host is noted", || notes().contains("no longer names 127.0.0.1"));
    assert_eq!(counter(&cluster, 0, "tls_expiry"), not_after);
    renewed.install(&cluster.dir, 0, &ca.pem);
    until("the files are loaded without a signal", || notes() == "[]");
    assert!(cli(&cluster, &["status"]).contains("4096-01-01"));
}

#[test]
fn an_expired_certificate_that_the_path_does_not_need_is_no_problem() {
    let ca = Identity::ca();
    let node = ca.node();
    let spare = Identity::ca().issue(ca_params("former"), |params| params.not_after = date_time_ymd(2001, 1, 1));
    let material = load([&(node.pem.clone() + &spare.pem), &node.key, &ca.pem], None).expect("it is good");
    assert_eq!(material.validity, node.material(&ca, None).validity);
}

#[test]
fn the_setting_chooses_which_names_identify_a_user() {
    let chain = Identity::ca().issue(params("app", &["root"]), |_| {}).chain();
    let names = [UserNames::All, UserNames::CommonName, UserNames::None].map(|which| user_names(&chain, &[], which));
    assert_eq!(names.map(|names| names.expect("a chain").join(" ")), ["app root", "app", ""]);
}

#[test]
fn a_confined_issuer_names_no_user_outside_its_domain() {
    let team = Identity::ca().issue(ca_params("team"), |params| {
        let permitted_subtrees = vec![GeneralSubtree::DnsName("team.example".to_owned())];
        params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
    });
    let names = |common_name| {
        let chain = team.issue(params(common_name, &["app.team.example"]), |_| {}).chain();
        let names = user_names(&chain, &[], UserNames::All).expect("a chain");
        assert_eq!(
            user_names(&chain[..1], &chain[1..2], UserNames::All).as_ref(),
            Some(&names),
            "the issuer is trusted directly"
        );
        names
    };
    for outside in ["admin", "admin.ops.example", "myteam.example", "root@x.team.example"] {
        assert_eq!(names(outside), ["app.team.example"]);
    }
    assert_eq!(names("Ci.Team.example"), ["Ci.Team.example", "app.team.example"]);
}
