//! Fields of a certificate. Nothing here verifies one.

use engine::limits::tls::EXPIRY_WARNING_S;
use jiff::Timestamp;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

/// When a certificate is valid, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first second.
    pub begins: i64,
    /// The last second.
    pub ends: i64,
}

impl Validity {
    pub(super) fn of(der: &[u8]) -> Option<Validity> {
        let validity = parse(der)?.tbs_certificate.validity;
        Some(Validity { begins: validity.not_before.timestamp(), ends: validity.not_after.timestamp() })
    }

    /// The end, for people.
    pub fn end(&self) -> String {
        date(self.ends)
    }

    /// A warning in the last 14 days. For a short-lived certificate, in its last quarter: tools renew those after two thirds.
    pub fn warning(&self, now: i64) -> Option<String> {
        let ahead = EXPIRY_WARNING_S.min((self.ends - self.begins) / 4);
        let verb = if now > self.ends { "expired" } else { "expires" };
        (now >= self.ends - ahead)
            .then(|| format!("the TLS certificate or its issuer {verb} on {}: renew it", self.end()))
    }
}

/// Seconds since the Unix epoch, for people.
pub fn date(seconds: i64) -> String {
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Whether `wanted` is among the DNS names. A wildcard does not count: it was issued for something else (C-57).
pub fn has_dns_name(der: &[u8], wanted: &str) -> bool {
    let is_wanted =
        |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(name) if name.eq_ignore_ascii_case(wanted));
    parse(der).is_some_and(|certificate| alternative_names(&certificate).iter().any(is_wanted))
}

/// The common name, then the DNS, URI and email alternative names.
pub fn names(der: &[u8]) -> Vec<String> {
    let Some(certificate) = parse(der) else { return Vec::new() };
    let common = certificate.subject().iter_common_name().filter_map(|name| Some((0, name.as_str().ok()?)));
    let alternative = alternative_names(&certificate).iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((1, *name)),
        GeneralName::URI(name) => Some((2, *name)),
        GeneralName::RFC822Name(name) => Some((3, *name)),
        _ => None,
    });
    let mut names: Vec<(u8, &str)> = common.chain(alternative).collect();
    names.sort_by_key(|(rank, _)| *rank);
    names.into_iter().map(|(_, name)| name.to_owned()).collect()
}

/// None: it is malformed.
pub fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    certificate.subject_alternative_name().ok().flatten().map_or(&[], |names| &names.value.general_names)
}
