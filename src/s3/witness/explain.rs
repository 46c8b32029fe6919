//! The messages for requests that have failed. Each names the request, the cause and the remedy.

use std::io::ErrorKind;

use super::{ATTEMPT_TIME, Store};
use crate::Error;
use crate::error::{Kind, quoted};
use crate::place::Call;
use crate::replies::Refusal;

impl Store {
    pub(super) fn shown(&self) -> String {
        format!("the bucket `{}` at {}", self.witness.bucket, self.witness.endpoint)
    }

    pub(super) fn failed(&self, call: Call<'_>, kind: Kind, brief: &str, why: &str) -> Error {
        let object = format!("s3://{}/{}{}", self.witness.bucket, self.place.prefix, call.name.unwrap_or_default());
        Error::new(kind, brief, &format!("{} of {object} at {} failed: {why}", call.method, self.witness.endpoint))
    }

    pub(super) fn refused(&self, call: Call<'_>, refusal: &Refusal) -> Error {
        let brief = format!("{} {}", refusal.status, refusal.code);
        let words = match refusal.message.trim().trim_end_matches('.') {
            "" => brief.clone(),
            message => format!("{brief} ({})", quoted(message)),
        };
        let why = format!("{}; {}", quoted(&words), self.remedy(refusal));
        self.failed(call, Kind::Status(refusal.status), &brief, &why)
    }

    fn remedy(&self, refusal: &Refusal) -> String {
        let own = &self.witness.region;
        let is_misdirected = matches!(refusal.status, 300..=400);
        if let Some(region) = refusal.region.as_ref().filter(|region| is_misdirected && *region != own) {
            return format!("the bucket is in the region {region:.40}, not {own}, so set the witness with that region");
        }
        let remedy = match (refusal.status, refusal.code.as_str()) {
            (_, "NoSuchBucket") => "create the bucket, or correct its name or the endpoint",
            (_, "InvalidAccessKeyId") => "the store does not know the node's key, so check its id and the endpoint",
            (_, "SignatureDoesNotMatch") => "check the node's secret key",
            (_, "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired") => "give the node a new session token",
            (_, "RequestTimeTooSkewed") => "set the clock of the node's machine",
            (300..=399, _) | (_, "AuthorizationHeaderMalformed" | "InvalidRegion") => {
                return format!("check the endpoint, and that the bucket is in the region {own}");
            }
            (401 | 403, _) => "the node's key needs s3:PutObject and s3:GetObject on the prefix, and s3:ListBucket",
            (409, _) => "another request for this object was in progress, so try again",
            (501, _) => "the store must support PUT with `If-None-Match: *`",
            (507, _) => "free some space in the store",
            (408 | 429 | 500.., _) | (_, "RequestTimeout") => "the store is busy or down, so try again",
            (_, "") => "check that the endpoint is the S3 port of the store, and whether it needs https://",
            _ => "check the bucket's settings",
        };
        remedy.to_owned()
    }

    pub(super) fn unanswered(&self, call: Call<'_>, error: &ureq::Error) -> Error {
        const REACH: &str = "check the endpoint, and that the node's machine reaches it";
        let (kind, brief, remedy) = match error {
            ureq::Error::Timeout(ureq::Timeout::Resolve) | ureq::Error::HostNotFound => unresolved(),
            ureq::Error::Timeout(_) => {
                let brief = format!("no answer within {} s", ATTEMPT_TIME.as_secs());
                return self.failed(call, Kind::Unanswered, &brief, &format!("{brief}; {REACH}"));
            }
            ureq::Error::BodyExceedsLimit(_) => {
                (Kind::Other, "reply too large", "check the endpoint, and that only raftkv writes under the prefix")
            }
            ureq::Error::ConnectProxyFailed(_) => (Kind::Unanswered, "proxy failed", "check HTTPS_PROXY and NO_PROXY"),
            ureq::Error::Protocol(_) => (Kind::Unanswered, "invalid reply", "check the endpoint's port and scheme"),
            ureq::Error::Rustls(_) | ureq::Error::Tls(_) => of_tls(error),
            ureq::Error::Io(cause) => match cause.kind() {
                ErrorKind::InvalidData => of_tls(error),
                ErrorKind::ConnectionRefused => (Kind::Unanswered, "connection refused", REACH),
                ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => (Kind::Unanswered, "no route", REACH),
                ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
                    (Kind::Unanswered, super::CLOSED, REACH)
                }
                // The standard library has no kind for this.
                _ if cause.to_string().contains("lookup address") => unresolved(),
                _ => (Kind::Unanswered, "connection failed", REACH),
            },
            _ => (Kind::Unanswered, "connection failed", REACH),
        };
        let cause = error.to_string();
        self.failed(call, kind, brief, &format!("{}; {remedy}", quoted(cause.trim_start_matches("io: "))))
    }
}

fn unresolved() -> (Kind, &'static str, &'static str) {
    (Kind::Unanswered, "host not found", "check the endpoint's name, and the name servers of the node's machine")
}

fn of_tls(error: &ureq::Error) -> (Kind, &'static str, &'static str) {
    let text = error.to_string();
    if text.contains("UnsupportedCertVersion") {
        (
            Kind::Other,
            "invalid certificate",
            "it has X.509 version 1. Issue the store's certificate again, with a subjectAltName",
        )
    } else if text.contains("certificate") {
        let remedy = "the certificate must be for the endpoint's host. Unless it is from a CA of the system, it or \
                      its CA must be in the file that AWS_CA_BUNDLE names for the node's process";
        (Kind::Other, "invalid certificate", remedy)
    } else {
        (Kind::Other, "TLS failed", "check the endpoint's port, and whether it needs http://")
    }
}
