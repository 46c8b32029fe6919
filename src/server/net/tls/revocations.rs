//! Certificate revocation lists.
//!
//! Signatures and dates of the lists are not checked: the operator supplies the file, as with `tls-ca`, and a list can never add trust.
//! This module checks a certificate against every list. webpki is not used, because it consults just the first list with the issuer's name,
//! and two CAs may share a name during a rotation.

use std::collections::BTreeSet;

use x509_parser::prelude::{CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate, X509Extension};

#[derive(Debug, PartialEq, Eq)]
pub struct Revocations {
    issuer: Vec<u8>,
    issuer_key: Option<Vec<u8>>,
    serials: BTreeSet<Vec<u8>>,
}

impl Revocations {
    /// Parses a DER revocation list. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Revocations> {
        let (_, list) = CertificateRevocationList::from_der(der).ok()?;
        Some(Revocations {
            issuer: list.issuer().as_raw().to_vec(),
            issuer_key: issuer_key(list.extensions()).map(<[u8]>::to_vec),
            serials: list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()).collect(),
        })
    }

    /// Returns true if this list replaces `old`. Lists without key identifiers may come from two different CAs with the same name.
    /// In that case, this list replaces `old` only if it contains every serial number in `old`.
    pub fn supersedes(&self, old: &Revocations) -> bool {
        (&self.issuer, &self.issuer_key) == (&old.issuer, &old.issuer_key)
            && (self.issuer_key.is_some() || self.serials.is_superset(&old.serials))
    }

    /// Returns true if the list revokes the certificate.
    pub fn contains(&self, certificate: &X509Certificate<'_>) -> bool {
        let keys = self.issuer_key.as_deref().zip(issuer_key(certificate.extensions()));
        self.issuer == certificate.issuer().as_raw()
            && keys.is_none_or(|(of_list, of_certificate)| of_list == of_certificate)
            && self.serials.contains(&certificate.serial.to_bytes_be())
    }
}

fn issuer_key<'a>(extensions: &'a [X509Extension<'a>]) -> Option<&'a [u8]> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(ca) => Some(ca.key_identifier.as_ref()?.0),
        _ => None,
    })
}
