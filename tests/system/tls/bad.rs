//! Certificates that must be refused. Each differs from a good one in one respect.

use rcgen::{date_time_ymd, CertificateParams, ExtendedKeyUsagePurpose};

use super::pki::{of_authority, of_node, params, Holder, IS_AUTHORITY, NAMES, P256};

/// Serial numbers that the test's CA must revoke.
pub const REVOKED: [u64; 2] = [0x81, 7];

/// Returns certificates that every port must refuse.
pub fn anywhere(authority: &Holder) -> Vec<(&'static str, Holder)> {
    let node = |change: fn(&mut CertificateParams)| authority.issue(of_node(), change);
    let between = |change: fn(&mut CertificateParams)| authority.issue(of_authority("between"), change);
    let expire = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    vec![
        ("of another authority", Holder::self_signed(of_authority("other")).node()),
        ("of another authority with the same name", Holder::authority().node()),
        ("self-signed", Holder::self_signed(of_node())),
        ("expired", node(expire)),
        ("not valid yet", node(|params| params.not_before = date_time_ymd(4000, 1, 1))),
        ("revoked", node(|params| params.serial_number = Some(REVOKED[0].into()))),
        ("for another usage", node(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning])),
        ("without its key", Holder { key: authority.node().key, ..authority.node() }),
        ("of an expired intermediate", between(expire).node()),
        ("of a revoked intermediate", between(|params| params.serial_number = Some(REVOKED[1].into())).node()),
        ("without its intermediate", Holder { is_root: true, ..between(|_| {}) }.node()),
        ("issued by a client", authority.client().node()),
        ("signed with SHA-1", below_rsa(authority, 2048, "sha1")),
        ("signed with a weak key", below_rsa(authority, 1024, "sha256")),
    ]
}

/// Returns certificates that the client port accepts and the peer port must refuse.
pub fn for_peers(authority: &Holder) -> Vec<(&'static str, Holder)> {
    vec![
        ("a client's", authority.client()),
        ("of another cluster", authority.issue(params("node", &["other.raftkv", "127.0.0.1"]), |_| {})),
        ("with the cluster as its common name", authority.issue(params("raftkv", &[]), |_| {})),
    ]
}

/// A node's certificate from an RSA intermediate.
pub fn below_rsa(authority: &Holder, bits: u32, digest: &str) -> Holder {
    let between = Holder::by_openssl(Some(authority), &format!("-newkey rsa:{bits} -subj /CN=between {IS_AUTHORITY}"));
    Holder::by_openssl(Some(&between), &format!("{P256} -{digest} -subj /CN=node -addext subjectAltName={NAMES}"))
}
