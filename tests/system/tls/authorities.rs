//! `raftkv certificate` with its own CA, and with the CAs that other tools and earlier releases have made.

use std::fs;
use std::path::Path;

use super::pki::{IS_CA, Identity, P256, ca_params, openssl};
use super::revocation::{cluster_with_ca, identity, install_list, run, shell};
use super::{assert_alert, greet, secure};

const REPEATED_PART: &str = "-subj /DC=com/DC=example/CN=Issuing";

/// The command that makes a CA in `pki` with these arguments of `openssl req`.
fn new_ca(arguments: &str) -> String {
    format!("mkdir pki && openssl req -config /dev/null -x509 -noenc -keyout pki/ca.key -out pki/ca.crt {arguments}")
}

/// Returns what OpenSSL says about a certificate in `pki`, under the CA's list.
fn verify(dir: &Path, name: &str) -> String {
    shell(dir, &format!("openssl verify -crl_check -CAfile pki/ca.crt -CRLfile pki/revoked.crl pki/{name}.crt")).1
}

#[test]
fn every_new_key_has_the_curve_that_the_manual_names() {
    assert!(include_str!("../../../docs/operating/tls.md").contains("creates P-256 keys"));
    let dir = tempfile::tempdir().expect("a directory");
    for (words, name) in [("new-authority", "ca"), ("new db1 --node", "db1"), ("new app", "app")] {
        run(dir.path(), &format!("raftkv certificate {words}"));
        let text = openssl(dir.path(), &format!("x509 -in {name}.crt -noout -text"));
        assert!(text.contains("NIST CURVE: P-256"), "{text}");
    }
}

#[test]
fn openssl_accepts_the_certificates_and_lists_of_any_ca() {
    let without_key_id = "-addext subjectKeyIdentifier=none -addext authorityKeyIdentifier=none";
    for arguments in [
        format!("{} -subj /CN=ca", P256.replace("256", "384")),
        format!("{P256} {REPEATED_PART}"),
        format!("{P256} {REPEATED_PART} {without_key_id}"),
        "-newkey rsa:2048 -subj /OU=a/O=Example/OU=b/CN=ca".to_owned(),
        "-newkey ed25519 -multivalue-rdn -subj /O=Example/OU=a+CN=ca".to_owned(),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let dir = dir.path();
        run(dir, &new_ca(&format!("{arguments} {IS_CA}")));
        for words in ["new a", "new b", "new good --node", "revoke pki/a.crt", "revoke pki/b.crt"] {
            run(dir, &format!("raftkv certificate {words} --dir pki"));
        }
        for (name, expected) in [("a", "certificate revoked"), ("b", "certificate revoked"), ("good", ": OK")] {
            let output = verify(dir, name);
            assert!(output.contains(expected), "{arguments}: {output}");
        }
    }
}

#[test]
fn nodes_accept_the_certificates_and_lists_of_a_ca_whose_name_repeats_a_part() {
    let cluster = cluster_with_ca("tls-repeated-part", &new_ca(&format!("{P256} {REPEATED_PART} {IS_CA}")));
    run(&cluster.dir, "raftkv certificate new app2 --dir pki");
    let ca = identity(&cluster, "ca");
    let connect = |name| greet(secure(&cluster.ports.client(0), &ca, Some(&identity(&cluster, name))));
    for name in ["app1", "app2"] {
        connect(name).expect("admitted");
        install_list(&cluster, 0, &run(&cluster.dir, &format!("raftkv certificate revoke pki/{name}.crt --dir pki")));
        assert_alert(connect(name), "it is revoked");
    }
    connect("admin").expect("admitted");
}

/// Version 0.7.0 has written such lists for a CA whose name repeats a part.
#[test]
fn a_list_that_the_ca_has_signed_under_another_name_is_continued() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    run(dir, &new_ca(&format!("{P256} {REPEATED_PART} {IS_CA}")));
    let read = |file| fs::read_to_string(dir.join(file)).expect("a file");
    let ca = Identity { pem: read("pki/ca.crt"), key: read("pki/ca.key"), is_root: true };
    fs::write(dir.join("pki/revoked.crl"), ca.renamed(ca_params("Issuing")).revoke(&[0x1234])).expect("a file");

    run(dir, "raftkv certificate new app --dir pki && raftkv certificate revoke pki/app.crt --dir pki");
    assert!(verify(dir, "app").contains("certificate revoked"));
    assert!(openssl(dir, "crl -in pki/revoked.crl -noout -text").contains("Serial Number: 1234\n"));
}

#[test]
fn a_ca_that_may_not_sign_lists_writes_none() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    run(dir, &new_ca(&format!("{P256} -subj /CN=ca {}", IS_CA.replace(",cRLSign", ""))));
    run(dir, "raftkv certificate new app --dir pki");
    let (code, output) = shell(dir, "raftkv certificate revoke pki/app.crt --dir pki");
    assert!(code == 1 && output.contains("cannot sign a revocation list"), "{code}: {output}");
    assert!(!dir.join("pki/revoked.crl").exists());
}
