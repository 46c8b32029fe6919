//! The certificates of the member, and of every kind of client.

use std::fs;
use std::path::Path;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, DnValue, IsCa, SerialNumber, date_time_ymd};

use crate::tls::pki::{self, Identity};

/// A host from which no client calls.
pub const ELSEWHERE: &str = "127.0.0.9";
const REVOKED: u64 = 7;
const REVOKED_VERSION_1: u64 = 8;

pub struct Certificates {
    pub ca: Identity,
    member: Identity,
    /// The contents of the trusted file.
    trusted: String,
    /// The clients, by name. The first has no certificate.
    pub clients: Vec<(&'static str, Option<Identity>)>,
    /// The clients whose certificates have the names of users, and one whose certificate has no name.
    pub of_users: Vec<(&'static str, Option<Identity>)>,
}

/// The parameters of a certificate that every listener admits.
fn valid(name: &str) -> CertificateParams {
    let mut params = pki::params(name, &["127.0.0.1", "app.example"]);
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    params
}

fn expired(mut params: CertificateParams) -> CertificateParams {
    params.not_after = date_time_ymd(2020, 1, 1);
    params
}

fn with_role(mut params: CertificateParams, is_ca: IsCa) -> CertificateParams {
    params.is_ca = is_ca;
    params
}

impl Certificates {
    pub fn issue() -> Certificates {
        let ca = Identity::ca();
        let issued_by = |issuer: &Identity| issuer.issue(valid("app"), |_| {});
        let changed = |change: fn(&mut CertificateParams)| ca.issue(valid("app"), change);
        let self_signed = |name| Identity::self_signed(with_role(valid(name), pki::ca_params(name).is_ca));
        let trusted_itself = self_signed("trusted itself");
        let expired_itself = Identity::self_signed(expired(valid("expired itself")));
        let expired_ca = Identity::self_signed(expired(pki::ca_params("expired")));
        let no_ca = Identity::self_signed(with_role(valid("no CA"), IsCa::ExplicitNoCa));
        let intermediate = ca.issue(pki::ca_params("intermediate"), |_| {});
        let version_1 = ca.version_1("-days 1");
        let clients = [
            ("valid", issued_by(&ca)),
            ("of-intermediate", issued_by(&intermediate)),
            ("other-names", ca.issue(pki::params("other", &["127.0.0.1"]), |_| {})),
            ("hostless", changed(|params| params.subject_alt_names.clear())),
            ("elsewhere", ca.issue(pki::params("app", &[ELSEWHERE]), |_| {})),
            ("foreign", issued_by(&Identity::ca())),
            ("revoked", changed(|params| params.serial_number = Some(SerialNumber::from(REVOKED)))),
            ("expired", ca.issue(expired(valid("app")), |_| {})),
            ("server-only", changed(|params| params.extended_key_usages = vec![ServerAuth])),
            ("client-only", changed(|params| params.extended_key_usages = vec![ClientAuth])),
            ("wrong-key", Identity { key: issued_by(&ca).key, ..issued_by(&ca) }),
            ("of-expired-ca", issued_by(&expired_ca)),
            ("of-no-ca", issued_by(&no_ca)),
            ("trusted-itself", trusted_itself.clone()),
            ("trusted-itself-wrong-key", Identity { key: ca.key.clone(), ..trusted_itself.clone() }),
            ("trusted-itself-expired", expired_itself.clone()),
            ("self-signed", self_signed("trusted itself")),
            ("version-1", version_1.clone()),
            ("version-1-wrong-key", Identity { key: ca.key.clone(), ..version_1 }),
            ("version-1-foreign", Identity::ca().version_1("-days 1")),
            ("version-1-revoked", ca.version_1(&format!("-days 1 -set_serial {REVOKED_VERSION_1}"))),
            ("version-1-expired", ca.version_1("-days -1")),
            ("version-1-of-no-ca", no_ca.version_1("-days 1")),
        ];
        let nameless = changed(|params| {
            params.distinguished_name.remove(DnType::CommonName);
            params.distinguished_name.push(DnType::OrganizationName, "example");
        });
        let of_users = [("root", ca.issue(valid("root"), |_| {})), ("user", issued_by(&ca)), ("nameless", nameless)];
        let present = |(name, identity)| (name, Some(identity));
        Certificates {
            member: issued_by(&ca),
            trusted: [&ca, &trusted_itself, &expired_itself, &expired_ca, &no_ca].map(|own| own.pem.as_str()).concat(),
            clients: [("none", None)].into_iter().chain(clients.map(present)).collect(),
            of_users: of_users.map(present).into(),
            ca,
        }
    }

    /// Writes the files that the flags name.
    pub fn install(&self, dir: &Path) {
        self.member.install(dir, "member", &self.trusted);
        // `cfssl gencrl` writes the issuer's name like this, whatever its encoding in the CA's certificate.
        let mut reencoded = pki::ca_params("");
        let name = DnValue::PrintableString("authority".try_into().expect("printable"));
        reencoded.distinguished_name.push(DnType::CommonName, name);
        let list = self.ca.renamed(reencoded).revoke(&[REVOKED, REVOKED_VERSION_1]);
        fs::write(dir.join("list.pem"), list).expect("a file");
        pki::openssl(dir, "crl -in list.pem -outform DER -out list.der");
        fs::write(dir.join("jwt.key"), "a secret").expect("a file");
    }
}
