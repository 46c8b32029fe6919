//! Third-party TLS clients, and certificates shaped like those from third-party CAs.

use std::io::Write as _;
use std::process::{Command, Stdio};

use super::pki::{IS_CA, Identity, NAMES, P256, openssl};
use super::{cli, hello, prepare, read_frame, start};
use crate::harness::Cluster;

/// Whether a HELLO through `openssl s_client` is answered.
fn s_client(cluster: &Cluster, address: &str, flags: &str) -> bool {
    let common = "s_client -quiet -verify_return_error -verify_ip 127.0.0.1 -CAfile 0.ca -cert 0.cert -key 0.key";
    let mut command = Command::new("openssl");
    command.args(format!("{common} -connect {address} {flags}").split_whitespace()).current_dir(&cluster.dir);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().expect("openssl is installed");
    let sent = child.stdin.as_mut().expect("a pipe").write_all(&hello());
    let answer = sent.and_then(|()| read_frame(child.stdout.as_mut().expect("a pipe")));
    child.kill().and_then(|()| child.wait()).expect("it ends");
    answer.is_ok()
}

/// Fetches a page with curl and returns the status code, or 000 if there is no response.
fn curl(cluster: &Cluster, path: &str, flags: &str) -> String {
    let common = "--disable --silent --noproxy 127.0.0.1 --output page --write-out %{http_code} --cacert client.ca";
    let arguments = format!("{common} {flags} https://{}{path}", cluster.ports.admin(0));
    let output = Command::new("curl").args(arguments.split_whitespace()).current_dir(&cluster.dir).output();
    String::from_utf8(output.expect("curl is installed").stdout).expect("text")
}

#[test]
fn openssl_and_curl_connect_with_the_versions_and_groups_that_are_allowed_c56() {
    for (version, has_tls12) in [("1.3", false), ("1.2", true)] {
        let cluster = start(prepare("tls-tools", 1, &Identity::ca(), &["--tls-version-min", version]));
        for (flags, answered) in [
            ("-groups X25519", [true, true]),
            ("-groups P-384:P-256", [true, true]), // needs a HelloRetryRequest
            ("-groups P-384", [false, false]),
            ("-ciphersuites TLS_CHACHA20_POLY1305_SHA256 -max_send_frag 512 -record_padding 256", [true, true]),
            ("-tls1_2", [has_tls12, false]),
        ] {
            let ports = [cluster.ports.client(0), cluster.ports.peer(0)];
            assert_eq!(ports.map(|address| s_client(&cluster, &address, flags)), answered, "{version}: {flags}");
        }
        assert_eq!(curl(&cluster, "/metrics", "--cert client.cert --key client.key"), "200");
        assert_eq!(curl(&cluster, "/metrics", ""), "403");
        assert_eq!(curl(&cluster, "/livez", "--tls-max 1.2"), if has_tls12 { "200" } else { "000" });
    }
}

/// Asserts that two nodes with this certificate replicate a write, and that curl accepts them. `key_form` is an argument of `openssl pkey`.
fn assert_works(name: &str, node: &Identity, key_form: &str, ca: &str, client: &Identity) {
    let cluster = prepare(name, 2, &Identity::ca(), &[]);
    node.install(&cluster.dir, 0, ca);
    let node = Identity { key: openssl(&cluster.dir, &format!("pkey -in 0.key {key_form}")), ..node.clone() };
    (0..2).for_each(|id| node.install(&cluster.dir, id, ca));
    client.install(&cluster.dir, "client", ca);
    let cluster = start(cluster);
    cli(&cluster, &["put", "key", "value"]);
    assert_eq!(curl(&cluster, "/status", "--cert client.cert --key client.key"), "200");
}

fn ca(issuer: Option<&Identity>, key: &str, subject: &str) -> Identity {
    Identity::by_openssl(issuer, &format!("{key} -subj {subject} {IS_CA}"))
}

fn leaf(issuer: &Identity, arguments: &str, usages: &str) -> Identity {
    Identity::by_openssl(
        Some(issuer),
        &format!("{arguments} -addext subjectAltName={NAMES} -addext extendedKeyUsage={usages}"),
    )
}

/// The certificate has an RSA key in PKCS#1 format, an empty subject, a critical subjectAltName, and no extended key usage.
#[test]
fn certificates_shaped_like_cert_manager_s_work() {
    let root = ca(None, P256, "/CN=selfsigned-ca");
    let usage = "-addext keyUsage=critical,digitalSignature,keyEncipherment -addext basicConstraints=critical,CA:FALSE";
    let node = Identity::by_openssl(
        Some(&root),
        &format!("-newkey rsa:2048 -subj / -addext subjectAltName=critical,{NAMES} {usage}"),
    );
    assert_works("tls-cert-manager", &node, "-traditional", &root.pem, &node);
}

/// The certificate has a P-256 key in SEC1 format and a private extension. An intermediate CA issues it, and it is valid for one day.
#[test]
fn certificates_shaped_like_step_ca_s_work() {
    let root = ca(None, P256, "/O=step/CN=Root");
    let intermediate = ca(Some(&root), P256, "/O=step/CN=Intermediate");
    let arguments = format!("{P256} -days 1 -subj /CN=db1 -addext 1.3.6.1.4.1.37476.9000.64.1=DER:3003020101");
    let node = leaf(&intermediate, &arguments, "serverAuth,clientAuth");
    assert_works("tls-step", &node, "-traditional", &root.pem, &node);
}

/// The certificate has an RSA key in PKCS#8 format, no common name, and serverAuth as its only usage. Its CA has an RSA-3072 key.
#[test]
fn certificates_shaped_like_mkcert_s_work() {
    let root = ca(None, "-newkey rsa:3072", "/O=mkcert/OU=me@host/CN=mkcert");
    let node = leaf(&root, "-newkey rsa:2048 -subj /O=mkcert/OU=me@host", "serverAuth");
    assert_works("tls-mkcert", &node, "", &root.pem, &leaf(&root, "-newkey ed25519 -subj /O=mkcert", "clientAuth"));
}

/// `raftkv certificate` made P-384 keys up to version 0.7.0.
#[test]
fn certificates_with_keys_on_p384_work() {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-384 -sha384";
    let root = ca(None, key, "/CN=Root");
    let node = leaf(&root, &format!("{key} -subj /CN=db1"), "serverAuth,clientAuth");
    assert_works("tls-p384", &node, "", &root.pem, &node);
}

/// A chain that includes the root and has no final newline. The issuing intermediate is the trusted CA.
#[test]
fn certificates_shaped_like_vault_s_work() {
    let root = ca(None, "-newkey rsa:2048", "/CN=Root");
    let intermediate = ca(Some(&root), "-newkey rsa:2048", "/CN=Intermediate");
    let usage = "-addext keyUsage=critical,digitalSignature,keyEncipherment,keyAgreement";
    let mut node = leaf(&intermediate, &format!("-newkey rsa:2048 -subj /CN=db1 {usage}"), "serverAuth,clientAuth");
    node.pem += root.pem.trim_end();
    assert_works("tls-vault", &node, "-traditional", intermediate.pem.trim_end(), &node);
}
