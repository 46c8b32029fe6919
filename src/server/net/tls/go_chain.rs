//! Verifies a chain by the rules of Go's `crypto/x509`, so that etcd's flags admit the same certificates (C-126).
//!
//! webpki cannot be configured to do this. It refuses forms that Go takes: version 1, the mark of a CA, which OpenSSL's
//! default settings add, and the usage "any". It also ignores an issuer's key usage, and nearly all of a trusted
//! certificate. It only checks the name constraints here.
//!
//! Two rules are wider than Go's, so that the members of a running cluster are not cut off from each other. Both apply
//! only to server certificates: the dates of the trusted CA do not count, and a trusted certificate that is self-signed
//! stands for its renewals.

use std::slice;
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{KeyUsage, ParsedExtension, X509Certificate, X509Extension, X509Version};

use super::chain::{TrustedCa, Usage, verify_by_webpki};
use super::errors::refusal;
use super::{certificate, signature};

/// Go's limit. The other side chooses the intermediates, and could make a search through them take very long.
const SIGNATURE_CHECKS_MAX: usize = 100;

/// The certificates from the presented one upwards. Each has signed the one before it.
type Path<'a> = [&'a X509Certificate<'a>];

/// The search for a path to a trusted CA.
struct Search<'a> {
    ca_certs: &'a [TrustedCa],
    intermediates: &'a [X509Certificate<'a>],
    usage: Usage,
    now: UnixTime,
    signature_checks: usize,
}

/// Checks that `own` is valid for `usage` at `now`, and that it is one of `ca_certs` or has a path to one.
pub fn verify(
    ca_certs: &[TrustedCa],
    usage: Usage,
    own: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), CertificateError> {
    let is_trusted_itself = ca_certs.iter().any(|ca| ca.certificate == *own);
    let own = certificate::parse(own).ok_or(CertificateError::BadEncoding)?;
    // Unreadable names must not pass for no names, with which a caller may claim any host.
    own.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    check_dates(&own, now)?;
    check_extensions(&own, usage, is_understood)?;
    if is_trusted_itself {
        return Ok(());
    }
    let intermediates: Vec<_> = intermediates.iter().filter_map(|der| certificate::parse(der)).collect();
    Search { ca_certs, intermediates: &intermediates, usage, now, signature_checks: 0 }.complete(&[&own])
}

/// Checks that the client certificates which `ca` has signed can be valid at `now`.
pub fn check_issuer_of_clients(ca: &TrustedCa, now: UnixTime) -> Result<(), CertificateError> {
    let issuer = certificate::parse(&ca.certificate).ok_or(CertificateError::BadEncoding)?;
    check_extensions(&issuer, Usage::Client, |extension| is_understood(extension) || only_locates(extension))?;
    // Only the length of the path counts.
    check_issuer(&[&issuer], &issuer, issuer.is_ca() || is_version_1(&issuer))?;
    check_dates(&issuer, now)
}

impl<'a> Search<'a> {
    /// Tries each certificate that is named as the issuer of the last one in `path`. If all fail, returns the error of
    /// the one that came closest.
    fn complete(&mut self, path: &Path<'a>) -> Result<(), CertificateError> {
        let name = path[path.len() - 1].issuer().as_raw();
        let mut errors = Vec::new();
        for ca in self.ca_certs {
            let Some(issuer) = certificate::parse(&ca.certificate) else { continue };
            if issuer.subject().as_raw() == name {
                let Err(error) = self.end_at(path, ca, &issuer) else { return Ok(()) };
                errors.push(error);
            }
        }
        for issuer in self.intermediates {
            let is_in_path = path.iter().any(|earlier| earlier.as_raw() == issuer.as_raw());
            if issuer.subject().as_raw() == name && !is_in_path {
                let Err(error) = self.go_through(path, issuer) else { return Ok(()) };
                errors.push(error);
            }
        }
        Err(errors.into_iter().max_by_key(closeness).unwrap_or(CertificateError::UnknownIssuer))
    }

    fn go_through(&mut self, path: &Path<'a>, issuer: &'a X509Certificate<'a>) -> Result<(), CertificateError> {
        self.check_signature(path, issuer)?;
        self.complete(&[path, &[issuer]].concat())?;
        check_issuer(path, issuer, issuer.is_ca())?;
        check_extensions(issuer, self.usage, is_understood)?;
        if issuer.extensions().iter().any(requires_policy) {
            return Err(refusal("has an intermediate that requires a policy, which is not supported"));
        }
        check_dates(issuer, self.now)
    }

    /// Checks the last step of a path. `issuer` is the certificate of `ca`.
    fn end_at(
        &mut self,
        path: &Path<'_>,
        ca: &TrustedCa,
        issuer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        self.check_signature(path, issuer)?;
        check_extensions(issuer, self.usage, |extension| is_understood(extension) || only_locates(extension))?;
        if self.usage == Usage::Server && matches!(path, [own] if is_renewal(own, issuer)) {
            return Ok(());
        }
        check_issuer(path, issuer, issuer.is_ca() || is_version_1(issuer))?;
        if self.usage == Usage::Client {
            check_dates(issuer, self.now)?;
        }
        self.check_name_constraints(path, ca)
    }

    fn check_signature(&mut self, path: &Path<'_>, issuer: &X509Certificate<'_>) -> Result<(), CertificateError> {
        self.signature_checks += 1;
        if self.signature_checks > SIGNATURE_CHECKS_MAX {
            return Err(CertificateError::UnknownIssuer);
        }
        signature::check(path[path.len() - 1].as_raw(), issuer)
    }

    fn check_name_constraints(&self, path: &Path<'_>, ca: &TrustedCa) -> Result<(), CertificateError> {
        let has_constraints = |issuer: &&X509Certificate<'_>| !matches!(issuer.name_constraints(), Ok(None));
        let is_constrained = ca.anchor.name_constraints.is_some() || path[1..].iter().any(has_constraints);
        // A certificate of version 1 has no names that constraints could exclude.
        if !is_constrained || is_version_1(path[0]) {
            return Ok(());
        }
        path[1..].iter().try_for_each(|issuer| check_dates(issuer, self.now))?;
        let chain: Vec<_> = path.iter().map(|link| CertificateDer::from(link.as_raw())).collect();
        verify_by_webpki(slice::from_ref(ca), self.usage, &chain[0], &chain[1..], self.now).map_err(|_| {
            refusal(
                "is outside an issuer's name constraints, or has a form that cannot be checked against them: CA:TRUE, \
                 the usage \"any\", critical policies, or a constrained URI or email address",
            )
        })
    }
}

/// Ranks the reasons for which a candidate is not the issuer. CAs often share a name, so a wrong key says little.
fn closeness(error: &CertificateError) -> u8 {
    match error {
        CertificateError::UnknownIssuer => 0,
        CertificateError::BadSignature | CertificateError::UnsupportedSignatureAlgorithmContext { .. } => 1,
        CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. } => 3,
        _ => 2,
    }
}

/// Returns true if `trusted` is its own issuer, and `own` has its subject and key.
fn is_renewal(own: &X509Certificate<'_>, trusted: &X509Certificate<'_>) -> bool {
    let subject = trusted.subject().as_raw();
    let has_same_key = own.public_key().raw == trusted.public_key().raw;
    trusted.issuer().as_raw() == subject && own.subject().as_raw() == subject && has_same_key
}

/// Returns true for a certificate of X.509 version 1, which has no extensions.
fn is_version_1(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1 && certificate.extensions().is_empty()
}

/// Checks that `issuer` may stand above `path`.
fn check_issuer(path: &Path<'_>, issuer: &X509Certificate<'_>, is_ca: bool) -> Result<(), CertificateError> {
    // As in Go, an empty list of usages restricts nothing.
    let may_sign = |uses: &KeyUsage| uses.flags == 0 || uses.key_cert_sign();
    let signs_certificates = issuer.key_usage().is_ok_and(|uses| uses.is_none_or(|uses| may_sign(uses.value)));
    if !(is_ca && signs_certificates) {
        return Err(refusal("has an issuer that is not a CA: it lacks CA:TRUE, or its key usage lacks keyCertSign"));
    }
    let limit = issuer.basic_constraints().ok().flatten().and_then(|basic| basic.value.path_len_constraint);
    if limit.is_some_and(|limit| path.len() - 1 > limit as usize) {
        return Err(refusal("has more intermediates than the path length of a CA allows"));
    }
    Ok(())
}

/// Checks the critical extensions and the extended key usage of any certificate in a path.
fn check_extensions(
    link: &X509Certificate<'_>,
    usage: Usage,
    may_be_critical: fn(&X509Extension<'_>) -> bool,
) -> Result<(), CertificateError> {
    if link.extensions().iter().any(|extension| extension.critical && !may_be_critical(extension)) {
        return Err(refusal("or its issuer has a critical extension that is not supported"));
    }
    let is_allowed = match link.extended_key_usage().map_err(|_| CertificateError::BadEncoding)? {
        None => true,
        Some(_) if link.extensions().iter().any(is_empty_list_of_usages) => true,
        Some(uses) if usage == Usage::Client => uses.value.any || uses.value.client_auth,
        Some(uses) => uses.value.any || uses.value.server_auth,
    };
    is_allowed.then_some(()).ok_or(CertificateError::InvalidPurpose)
}

fn is_empty_list_of_usages(extension: &X509Extension<'_>) -> bool {
    matches!((extension.parsed_extension(), extension.value), (ParsedExtension::ExtendedKeyUsage(_), [0x30, 0]))
}

/// Returns true for an extension that only helps to find a key or an issuer. Older versions of Go trust a CA
/// that marks it as critical, so refusing that CA would stop a member that has run with etcd.
fn only_locates(extension: &X509Extension<'_>) -> bool {
    matches!(
        extension.parsed_extension(),
        ParsedExtension::AuthorityInfoAccess(_)
            | ParsedExtension::AuthorityKeyIdentifier(_)
            | ParsedExtension::SubjectKeyIdentifier(_)
    )
}

fn is_understood(extension: &X509Extension<'_>) -> bool {
    matches!(
        extension.parsed_extension(),
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::PolicyMappings(_)
            | ParsedExtension::SubjectAlternativeName(_)
    )
}

/// Returns true for the only extension that makes policies count. Go does not apply that of a trusted CA.
fn requires_policy(extension: &X509Extension<'_>) -> bool {
    let ParsedExtension::PolicyConstraints(constraints) = extension.parsed_extension() else { return false };
    extension.critical && constraints.require_explicit_policy.is_some()
}

fn check_dates(link: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let time = |seconds: i64| UnixTime::since_unix_epoch(Duration::from_secs(seconds.max(0).cast_unsigned()));
    let not_before = time(link.validity().not_before.timestamp());
    let not_after = time(link.validity().not_after.timestamp());
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before });
    }
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after });
    }
    Ok(())
}
