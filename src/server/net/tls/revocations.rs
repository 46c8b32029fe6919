//! Certificate revocation lists.
//!
//! A list applies to the certificates that name the same issuer, and to those that its signing key has signed. Some
//! tools encode or order the issuer's name differently than the certificates do. A list need not be signed correctly or
//! be up to date: the operator supplies the file, as with `tls-ca`, and a list can never add trust.
//!
//! This module checks a certificate against every list. webpki is not used, because it consults just the first list with the issuer's name,
//! and two CAs may share a name during a rotation.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{Context, SHA256};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate, X509Extension};

use super::signature::is_signed_by;

/// The part of an issuer's name that reports show.
const NAME_CHARS_MAX: usize = 128;
/// The part of an issuer's key id that they show, to tell apart two CAs with one name.
const KEY_ID_BYTES: usize = 4;

#[derive(Debug, PartialEq, Eq)]
pub struct Revocations {
    der: Vec<u8>,
    issuer: Vec<u8>,
    /// The issuer as people read it.
    issuer_name: String,
    issuer_key: Option<Vec<u8>>,
    serials: BTreeSet<Vec<u8>>,
}

impl Revocations {
    /// Parses a DER revocation list. Returns `None` if it is malformed.
    pub fn parse(der: &[u8]) -> Option<Revocations> {
        let (_, list) = CertificateRevocationList::from_der(der).ok()?;
        Some(Revocations {
            der: der.to_vec(),
            issuer: list.issuer().as_raw().to_vec(),
            issuer_name: list.issuer().to_string().chars().take(NAME_CHARS_MAX).collect(),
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

    pub fn serials(&self) -> impl Iterator<Item = &[u8]> {
        self.serials.iter().map(Vec::as_slice)
    }

    /// Returns true if the list has the certificate's serial number, whoever has issued it.
    pub fn has_serial_of(&self, certificate: &X509Certificate<'_>) -> bool {
        self.serials.contains(&certificate.serial.to_bytes_be())
    }

    /// Returns true if the list revokes a certificate of `chain`. `cas` must include their issuers.
    pub fn revokes_any(&self, chain: &[X509Certificate<'_>], cas: &[X509Certificate<'_>]) -> bool {
        let listed: Vec<_> = chain.iter().filter(|link| self.has_serial_of(link)).collect();
        if listed.is_empty() {
            return false;
        }
        // The list may have megabytes and the other side chooses the chain, so each key is tried on the list only once.
        let mut signers = cas.iter().filter(|ca| is_signed_by(&self.der, ca));
        listed.iter().any(|link| self.names(link.issuer().as_raw(), issuer_key(link.extensions())))
            || signers.any(|ca| listed.iter().any(|link| is_signed_by(link.as_raw(), ca)))
    }

    /// Returns true if the list applies to the certificates that `ca` issues.
    pub fn fits(&self, ca: &X509Certificate<'_>) -> bool {
        let key = ca.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
            _ => None,
        });
        self.names(ca.subject().as_raw(), key) || is_signed_by(&self.der, ca)
    }

    /// Returns true if the list's issuer has this name, and this key identifier if both are known.
    fn names(&self, name: &[u8], key: Option<&[u8]>) -> bool {
        self.issuer == name && self.issuer_key.as_deref().zip(key).is_none_or(|(own, other)| own == other)
    }
}

/// Counts and hashes the serial numbers of each CA, so that nodes can be compared (C-282). The result does not depend
/// on how the numbers are spread over lists, or on when a list was issued.
pub fn summarise<'a>(lists: impl Iterator<Item = &'a Revocations>) -> Vec<health::Revoked> {
    let mut by_ca = BTreeMap::<String, BTreeSet<&[u8]>>::new();
    for list in lists.filter(|list| !list.serials.is_empty()) {
        let key = hex::encode_upper(Vec::from_iter(list.issuer_key.iter().flatten().take(KEY_ID_BYTES).copied()));
        let ca = if key.is_empty() { list.issuer_name.clone() } else { format!("{} (key {key})", list.issuer_name) };
        by_ca.entry(ca).or_default().extend(list.serials.iter().map(Vec::as_slice));
    }
    let summary = |(ca, serials): (String, BTreeSet<&[u8]>)| {
        let mut hash = Context::new(&SHA256);
        for serial in &serials {
            hash.update(&(serial.len() as u64).to_be_bytes());
            hash.update(serial);
        }
        let digest = hash.finish().as_ref()[..6].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte));
        health::Revoked { ca, count: serials.len() as u64, digest }
    };
    by_ca.into_iter().map(summary).collect()
}

fn issuer_key<'a>(extensions: &'a [X509Extension<'a>]) -> Option<&'a [u8]> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(ca) => Some(ca.key_identifier.as_ref()?.0),
        _ => None,
    })
}
