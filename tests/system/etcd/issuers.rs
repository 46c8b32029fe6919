//! The algorithms, versions and names that the CAs of companies issue, under etcd's flags (C-126).

use std::fs;
use std::process::Command;

use base::random::SplitMix64;
use raftkv::net::tls::{UserNames, usages_in_go, user_names};
use rcgen::{DnType, DnValue, GeneralSubtree, NameConstraints};
use serde_json::json;

use super::certificates::{admits, start_for_clients};
use super::deployed::{Deployed, plain, request};
use crate::harness::{raftkv, said};
use crate::tls::pki::{self, Identity};

fn on_curve(issuer: Option<&Identity>, bits: u32, more: &str) -> Identity {
    Identity::by_openssl(issuer, &format!("-newkey ec -pkeyopt ec_paramgen_curve:P-{bits} {more}"))
}

fn run(deployed: &Deployed, line: &str) -> (i32, String) {
    let mut command = Command::new(raftkv());
    command.env_clear().current_dir(&deployed.cluster.dir).args(line.split_whitespace());
    said(command.output().expect("it runs"))
}

/// Writes a key with raftkv's own command, which presents `own`.
fn put_as(deployed: &Deployed, ca: &Identity, own: &Identity) -> (i32, String) {
    own.install(&deployed.cluster.dir, "app", &ca.pem);
    let tls = "--tls-ca app.ca --tls-cert app.cert --tls-key app.key";
    run(deployed, &format!("--endpoints {} {tls} --timeout 60s increment k", deployed.cluster.ports.etcd(0)))
}

#[test]
fn every_curve_signs_with_every_hash_c126() {
    let ca = Identity::ca();
    let roots = || [256, 384, 521].map(|bits| on_curve(None, bits, &format!("{} -subj /CN={bits}", pki::IS_CA)));
    let trusted = roots();
    let deployed = start_for_clients("curves", &ca, &String::from_iter(trusted.iter().map(|root| &*root.pem)), "");
    for (roots, is_admitted) in [(trusted, true), (roots(), false)] {
        for (root, hash) in roots.iter().flat_map(|root| [256, 384, 512].map(|hash| (root, hash))) {
            let client = on_curve(Some(root), 256, &format!("-sha{hash} -subj /CN=app"));
            assert_eq!(admits(&deployed, &ca, &client), is_admitted, "SHA-{hash} by {}", root.pem);
        }
    }
}

#[test]
fn a_member_and_its_clients_can_have_keys_on_p521_c126() {
    let mut deployed = Deployed::prepare("p521", 1);
    let dir = deployed.cluster.dir.clone();
    let ca = on_curve(None, 521, &format!("{} -subj /CN=ca", pki::IS_CA));
    let issue = || on_curve(Some(&ca), 521, "-sha512 -subj /CN=own -addext subjectAltName=IP:127.0.0.1");
    issue().install(&dir, "own", &ca.pem);
    pki::openssl(&dir, "ec -in own.key -out sec1.key");
    let flags = format!("{} --cert-file=own.cert --trusted-ca-file=own.ca", deployed.flags(0, ["https", "http"]));
    deployed.start(0, &format!("{flags} --key-file=sec1.key"));
    deployed.wait_until_ready(0);
    let (code, text) = put_as(&deployed, &ca, &issue());
    assert_eq!(code, 0, "{text}");
    for version in ["1.2", "1.3"] {
        let line = format!(
            "--disable --fail --noproxy 127.0.0.1 --cacert app.ca --cert app.cert --key app.key --tls-max {version} \
             https://{}/version",
            deployed.cluster.ports.etcd(0)
        );
        let (code, text) =
            said(Command::new("curl").args(line.split(' ')).current_dir(&dir).output().expect("it runs"));
        assert_eq!(code, 0, "{version}: {text}");
    }
    let (_, text) = run(&deployed, &format!("config etcd {flags} --key-file=app.key"));
    assert!(text.contains("it is not the key of the first certificate"), "{text}");
}

#[test]
fn version_1_works_under_an_intermediate_but_is_none_c126() {
    let ca = Identity::ca();
    let deployed = start_for_clients("version-1", &ca, &ca.pem, "");
    let intermediate = |root: &Identity| root.issue(pki::ca_params("team"), |_| {});
    for (kind, issuer, is_admitted) in [
        ("intermediate", intermediate(&ca), true),
        ("foreign", intermediate(&Identity::ca()), false),
        ("client", ca.client(), false),
        ("version 1", ca.version_1("-days 1"), false),
    ] {
        assert_eq!(admits(&deployed, &ca, &issuer.version_1("-days 1")), is_admitted, "{kind}");
    }
}

#[test]
fn the_common_name_is_the_user_whatever_its_encoding_and_the_name_constraints_c126() {
    let mut deployed = Deployed::prepare("common-names", 1);
    let ca = Identity::ca();
    ca.node().install(&deployed.cluster.dir, "own", &ca.pem);
    let open = deployed.cluster.ports.client(0);
    let listeners = format!("listen-client-urls=http://{open},");
    let flags = deployed.flags(0, ["https", "http"]).replace("listen-client-urls=", &listeners);
    let tls = "--cert-file=own.cert --key-file=own.key --trusted-ca-file=own.ca --client-cert-auth";
    deployed.start(0, &format!("{flags} {tls} --client-cert-allowed-cn=my_app,other --bcrypt-cost=4"));
    deployed.wait_until_ready(0);
    let call = |path: &str, body: serde_json::Value| {
        let reply = request(plain(&open).expect("it is open"), &format!("POST /v3/auth/{path}"), &body.to_string());
        assert!(reply.as_ref().is_ok_and(|reply| reply.starts_with("HTTP/1.1 200")), "{reply:?}");
    };
    for name in ["root", "my_app"] {
        call("user/add", json!({ "name": name, "password": "p" }));
        call("user/grant", json!({ "user": name, "role": "root" }));
    }
    call("enable", json!({}));

    let permitted_subtrees = vec![GeneralSubtree::DnsName("corp.example".to_owned())];
    let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
    let team = ca.issue(pki::ca_params("team"), |own| own.name_constraints = Some(constraints));
    for (name, is_user) in [
        (DnValue::from("my_app"), true),
        (DnValue::TeletexString("my_app".try_into().expect("ASCII")), true),
        (DnValue::BmpString("my_app".try_into().expect("ASCII")), true),
        (DnValue::from("other"), false),
    ] {
        let own = team.issue(pki::params("", &[]), |own| own.distinguished_name.push(DnType::CommonName, name.clone()));
        let (code, text) = put_as(&deployed, &ca, &own);
        assert_eq!(code == 0, is_user, "{name:?}: {text}");
        assert_eq!(user_names(&own.chain(), &[], UserNames::CommonName), Some(Vec::new()), "raftkv's own rule");
    }
}

#[test]
fn an_unusable_ca_is_named_at_the_start_and_by_config_etcd_c126() {
    let ca = Identity::ca();
    let of_p224 = on_curve(None, 224, &format!("{} -subj /CN=curve", pki::IS_CA));
    let of_rsa = |bits| Identity::by_openssl(None, &format!("-newkey rsa:{bits} {} -subj /CN=rsa", pki::IS_CA));
    let expired = ca.issue(pki::ca_params("old"), |own| own.not_after = rcgen::date_time_ymd(2020, 1, 1));
    let trusted = [ca.pem.clone(), of_p224.pem, of_rsa(1024).pem, of_rsa(2048).pem, expired.pem].concat();
    let deployed = start_for_clients("unusable", &ca, &trusted, "");
    let tls = "--cert-file=own.cert --key-file=own.key --trusted-ca-file=own.ca";
    let (_, shown) = run(&deployed, &format!("config etcd {} {tls}", deployed.flags(0, ["https", "http"])));
    for named in ["2 (CN=curve)", "3 (CN=rsa)", "5 (CN=old)"] {
        let words = format!("--trusted-ca-file own.ca: certificate {named} cannot be used as a CA");
        assert!(shown.contains(&words), "{shown}");
        deployed.wait_for_line(0, &words);
    }
    assert_eq!(shown.matches("cannot be used as a CA").count(), 3, "{shown}");
    assert!(admits(&deployed, &ca, &ca.client()));
}

/// Random bytes are no certificates, so this test mutates the corpus.
#[test]
fn mutated_chains_pass_the_fuzz_target() {
    let mut random = SplitMix64::new(testkit::seed());
    let mut accepted = 0;
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus/go_chain")).expect("a corpus") {
        let file = file.expect("a file");
        let seed = fs::read(file.path()).expect("an input");
        let is_valid = file.file_name().to_string_lossy().starts_with("valid-");
        assert_eq!(support::fuzz::go_chain(&seed, usages_in_go), is_valid, "{file:?}");
        for _ in 0..testkit::amount(150, 5_000) {
            let mut input = seed.clone();
            for _ in 0..=random.draw() % 3 {
                input[random.draw() as usize % seed.len()] ^= 1 << (random.draw() % 8);
            }
            let result = std::panic::catch_unwind(|| support::fuzz::go_chain(&input, usages_in_go));
            accepted += usize::from(result.unwrap_or_else(|_| panic!("go_chain fails on {input:?}")));
        }
    }
    assert!(accepted > 0, "some mutations reach the end of the verification");
}
