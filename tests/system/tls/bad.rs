//! Certificates that must be refused. Each differs from a good one in one respect.

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, date_time_ymd};

use super::pki::{IS_CA, Identity, NAMES, P256, ca_params, node_params, params};

/// Serial numbers that the test's CA must revoke.
pub const REVOKED: [u64; 2] = [0x81, 7];

/// Returns certificates that every port must refuse.
pub fn anywhere(ca: &Identity) -> Vec<(&'static str, Identity)> {
    let node = |change: fn(&mut CertificateParams)| ca.issue(node_params(), change);
    let intermediate = |change: fn(&mut CertificateParams)| ca.issue(ca_params("between"), change);
    let expire = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    vec![
        ("of another authority", Identity::self_signed(ca_params("other")).node()),
        ("of another authority with the same name", Identity::ca().node()),
        ("self-signed", Identity::self_signed(node_params())),
        ("expired", node(expire)),
        ("not valid yet", node(|params| params.not_before = date_time_ymd(4000, 1, 1))),
        ("revoked", node(|params| params.serial_number = Some(REVOKED[0].into()))),
        ("for another usage", node(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning])),
        ("without its key", Identity { key: ca.node().key, ..ca.node() }),
        ("of an expired intermediate", intermediate(expire).node()),
        ("of a revoked intermediate", intermediate(|params| params.serial_number = Some(REVOKED[1].into())).node()),
        ("without its intermediate", Identity { is_root: true, ..intermediate(|_| {}) }.node()),
        ("issued by a client", ca.client().node()),
        ("signed with SHA-1", below_rsa(ca, 2048, "sha1")),
        ("signed with a weak key", below_rsa(ca, 1024, "sha256")),
    ]
}

/// Returns certificates that the client port accepts and the peer port must refuse.
pub fn for_peers(ca: &Identity) -> Vec<(&'static str, Identity)> {
    vec![
        ("a client's", ca.client()),
        ("of another cluster", ca.issue(params("node", &["other.raftkv", "127.0.0.1"]), |_| {})),
        ("with the cluster as its common name", ca.issue(params("raftkv", &[]), |_| {})),
    ]
}

/// A node's certificate from an RSA intermediate.
pub fn below_rsa(ca: &Identity, bits: u32, digest: &str) -> Identity {
    let intermediate = Identity::by_openssl(Some(ca), &format!("-newkey rsa:{bits} -subj /CN=between {IS_CA}"));
    Identity::by_openssl(
        Some(&intermediate),
        &format!("{P256} -{digest} -subj /CN=node -addext subjectAltName={NAMES}"),
    )
}
