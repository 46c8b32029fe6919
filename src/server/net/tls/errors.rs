//! Explains TLS failures for operators.

use std::io;
use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error, InvalidMessage, OtherError};

use super::certificate::date;

/// Explains why a connection failed. The word "it" in a message means the other side. Each cause has a fixed text, so that repeats can be counted.
pub fn explain(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(error)) => format!("its certificate {}", describe_certificate_error(error)),
        Some(Error::NoCertificatesPresented) => "it presented no certificate".to_owned(),
        Some(Error::AlertReceived(alert)) => format!("it refuses this node with the TLS alert {alert:?}"),
        Some(Error::PeerIncompatible(what)) => {
            format!("it shares no TLS version or algorithm with this port ({what:?})")
        }
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "it does not speak TLS; under etcd's flags, its peer URL must have the scheme of its listener (`etcdctl \
             member update`), and otherwise all nodes need `tls = accept` before one has `prefer`"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

/// For a certificate that was refused for its dates, returns the nearest time that lies within them.
pub(super) fn valid_at(error: &Error) -> Option<UnixTime> {
    match error {
        Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => Some(*not_before),
        Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => Some(*not_after),
        _ => None,
    }
}

/// Returns an error for which rustls has no variant. `why` completes the sentence "the certificate ...".
pub(super) fn refusal(why: &'static str) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(io::Error::other(why))))
}

/// Returns the words that complete the sentence "the certificate ...".
pub fn describe_certificate_error(error: &CertificateError) -> String {
    use CertificateError::*;
    match error {
        ExpiredContext { not_after, .. } => format!("or its issuer expired on {}", date(not_after.as_secs() as i64)),
        NotValidYetContext { not_before, .. } => {
            format!("or its issuer is not valid before {}; check the clocks", date(not_before.as_secs() as i64))
        }
        Revoked => "is revoked".to_owned(),
        UnknownIssuer => "is not from a trusted CA, or its intermediates are missing".to_owned(),
        BadSignature => {
            "has a signature that does not verify: another CA of the same name, or a wrong or weak key".to_owned()
        }
        NotValidForName => "lacks the cluster's name (tls-cluster-name)".to_owned(),
        ApplicationVerificationFailure => "has none of the allowed common names or host names".to_owned(),
        NotValidForNameContext { .. } => {
            "does not cover the host of a peer URL; a client certificate is no node's".to_owned()
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "has the wrong extended key usage, or its issuer has: nodes need serverAuth; clients, and nodes that dial under etcd's flags, need clientAuth".to_owned()
        }
        UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "is signed with an unsupported algorithm; use SHA-256, SHA-384 or SHA-512 with ECDSA or RSA, or Ed25519".to_owned()
        }
        BadEncoding => "is malformed".to_owned(),
        Other(OtherError(why)) if why.is::<io::Error>() => why.to_string(),
        Other(cause) => format!("cannot be used ({cause}); it must be X.509 version 3, and not a CA certificate"),
        other => format!("cannot be used: {other}"),
    }
}
