//! Generates certificates and revocation lists. All new keys are P-256.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use protocol::reply::Effect;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, KeyPair, KeyUsagePurpose};
use rcgen::{CertificateRevocationListParams, PublicKeyData as _, RevokedCertParams, SerialNumber};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo};

use super::identity::{CaName, Serial};
use super::signer::Signer;
use crate::output::report::Report;

/// A new certificate and its key, in PEM.
pub(crate) struct Issued {
    pub(super) certificate: String,
    pub(super) key: String,
    /// The expiry date, in UTC.
    pub(super) expires: String,
}

/// The kind of subject that a certificate is issued for.
#[derive(Clone, Copy)]
pub(crate) enum Holder<'a> {
    /// A user. The certificate has no subject alternative names, so it cannot pass as a node's certificate, whatever the user is called.
    User,
    /// A node, with its host names and the cluster name.
    Node(&'a [String]),
}

/// A CA with its signing key.
pub(crate) struct Ca {
    key: KeyPair,
    pub(super) name: CaName,
    pub(super) serial: Serial,
    /// The CA's expiry time, since the Unix epoch.
    not_after_epoch: Duration,
    /// The CA's certificate has no key usage, or one that includes `cRLSign`.
    may_sign_lists: bool,
}

const DAY: Duration = Duration::from_secs(86_400);
/// Certificates are backdated by this much, for machines whose clocks are slow.
const BACKDATED: Duration = Duration::from_secs(3600);

/// Creates a CA that cannot sign intermediate CAs.
pub(crate) fn ca(days: u32) -> Result<Issued, Report> {
    let key = new_key()?;
    // During a rotation two CAs are trusted at once, so each needs a distinct name.
    let mark = hex::encode(Vec::from_iter(key.public_key_raw().iter().rev().take(4).copied()));
    let mut params = params(&format!("raftkv authority {mark}"), &[], now() + DAY * days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(failed)?.pem();
    Ok(Issued { certificate, key: key.serialize_pem(), expires: params.not_after.date().to_string() })
}

impl Ca {
    /// Parses a CA from PEM. If there are several certificates, the one that matches the key is used.
    pub(super) fn parse(certificates: &[u8], key: &[u8]) -> Result<Self, &'static str> {
        let unusable = "ca.key is not an unencrypted PKCS #8 key in PEM, of the type P-256, P-384, Ed25519 or RSA; \
                        `openssl pkey` converts another format, and `openssl x509` signs with another type";
        let key = KeyPair::from_pem(&String::from_utf8_lossy(key)).map_err(|_| unusable)?;
        for pem in x509_parser::pem::Pem::iter_from_buffer(certificates) {
            let damaged = "ca.crt is damaged";
            let pem = pem.map_err(|_| damaged)?;
            let certificate = pem.parse_x509().map_err(|_| damaged)?;
            if *certificate.public_key().subject_public_key.data != *key.public_key_raw() {
                continue;
            }
            let not_after_epoch =
                Duration::from_secs(certificate.validity().not_after.timestamp().try_into().unwrap_or(0));
            if !certificate.is_ca() {
                return Err("ca.crt is not a CA certificate");
            }
            if not_after_epoch <= now() {
                return Err("ca.crt has expired");
            }
            let usage = certificate.key_usage().map_err(|_| damaged)?;
            let may_sign_lists = usage.is_none_or(|usage| usage.value.crl_sign());
            let serial = Serial::of(certificate.raw_serial());
            return Ok(Self { key, name: CaName::of_ca(&certificate), serial, not_after_epoch, may_sign_lists });
        }
        Err("ca.key does not match any certificate in ca.crt")
    }

    /// Issues a certificate with the common name `name`. The certificate expires no later than the CA.
    pub(crate) fn issue(&self, name: &str, holder: Holder<'_>, days: u32) -> Result<Issued, Report> {
        let (names, usages) = match holder {
            Holder::User => (&[][..], vec![ClientAuth]),
            Holder::Node(names) => (names, vec![ServerAuth, ClientAuth]),
        };
        let mut params = params(name, names, self.not_after_epoch.min(now() + DAY * days))?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let certificate = self.signer().sign_certificate(&params, &key).map_err(failed)?;
        Ok(Issued { certificate, key: key.serialize_pem(), expires: params.not_after.date().to_string() })
    }

    /// Returns a revocation list in PEM. It lasts as long as the CA: nodes ignore its dates, but a proxy that has an
    /// outdated list refuses every certificate.
    pub(super) fn sign_list(&self, revoked: &[(Serial, Duration)], number: u64) -> Result<String, Report> {
        let refuse = |why: &str| Report::local(format!("the CA cannot sign a revocation list: {why}"), Effect::None);
        if !self.may_sign_lists {
            return Err(refuse("the key usage of ca.crt lacks cRLSign"));
        }
        let epoch = rcgen::date_time_ymd(1970, 1, 1);
        let entry = |(serial, time): &(Serial, Duration)| RevokedCertParams {
            serial_number: SerialNumber::from_slice(&serial.0),
            revocation_time: epoch + *time,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: epoch + now().saturating_sub(BACKDATED),
            next_update: epoch + self.not_after_epoch,
            crl_number: number.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: self.signer().key_id(),
        };
        self.signer().sign_list(&list).map_err(|error| refuse(&error.to_string()))
    }

    /// Returns whether a list is this CA's. As for a node, it must have the CA's name or the CA's signature.
    pub(super) fn owns(&self, list: &CertificateRevocationList<'_>) -> bool {
        let has_name = CaName::of_issuer(list.issuer(), list.extensions()).matches(&self.name);
        let key = self.key.subject_public_key_info();
        has_name || SubjectPublicKeyInfo::from_der(&key).is_ok_and(|(_, key)| list.verify_signature(&key).is_ok())
    }

    fn signer(&self) -> Signer<'_> {
        Signer { name: &self.name, key: &self.key }
    }
}

/// The curve is named, because rcgen's default is P-384, whose handshakes take several times the CPU time.
fn new_key() -> Result<KeyPair, Report> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn params(common_name: &str, names: &[String], not_after_epoch: Duration) -> Result<CertificateParams, Report> {
    let mut params = CertificateParams::new(names).map_err(failed)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    (params.not_before, params.not_after) = (epoch + now().saturating_sub(BACKDATED), epoch + not_after_epoch);
    Ok(params)
}

pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn failed(error: rcgen::Error) -> Report {
    Report::local(format!("the certificate cannot be created: {error}"), Effect::None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signer(certificate: &Issued, key: &Issued) -> Result<Ca, &'static str> {
        Ca::parse(certificate.certificate.as_bytes(), key.key.as_bytes())
    }

    #[test]
    fn a_user_with_the_cluster_s_name_is_no_node() {
        let root = ca(30).expect("made");
        let powers = |holder| {
            let issued = signer(&root, &root).expect("it signs").issue("raftkv", holder, 365).expect("issued");
            assert_eq!(issued.expires, root.expires, "it expires with its CA");
            let (_, pem) = x509_parser::pem::parse_x509_pem(issued.certificate.as_bytes()).expect("PEM");
            let parsed = pem.parse_x509().expect("a certificate");
            assert_eq!((parsed.subject().to_string().as_str(), parsed.is_ca()), ("CN=raftkv", false));
            let usage = parsed.extended_key_usage().expect("once").expect("there").value;
            (usage.client_auth, usage.server_auth, parsed.subject_alternative_name().expect("once").is_some())
        };
        let names = ["raftkv".to_owned()];
        assert_eq!((powers(Holder::User), powers(Holder::Node(&names))), ((true, false, false), (true, true, true)));
    }

    #[test]
    fn only_a_valid_ca_with_its_own_key_signs() {
        let [root, other, expired] = [30, 30, 0].map(|days| ca(days).expect("made"));
        let user = signer(&root, &root).expect("it signs").issue("app1", Holder::User, 1).expect("issued");
        assert_eq!(signer(&root, &other).err(), Some("ca.key does not match any certificate in ca.crt"));
        assert_eq!(signer(&expired, &expired).err(), Some("ca.crt has expired"));
        assert_eq!(signer(&user, &user).err(), Some("ca.crt is not a CA certificate"));
        assert!(Ca::parse((other.certificate + &root.certificate).as_bytes(), root.key.as_bytes()).is_ok());
    }
}
