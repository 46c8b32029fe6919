//! Extracts fields from certificates, without verifying them.

use std::net::IpAddr;

use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{FromDer as _, GeneralName, GeneralSubtree, NameConstraints, X509Certificate};

use crate::limits::tls::EXPIRY_WARNING_S;

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The first valid second (`notBefore`).
    pub not_before: i64,
    /// The last valid second (`notAfter`).
    pub not_after: i64,
}

/// The names in a client's certificate that may identify a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UserNames {
    /// The common name, then the DNS, URI and email alternative names.
    #[default]
    All,
    /// Only the common name. If there are several, the last one counts, as in etcd.
    CommonName,
    /// The common name as Go decodes it, whatever the name constraints of the issuers (C-126).
    AsInEtcd,
    /// A certificate admits a client, but only a password identifies a user.
    None,
}

impl Validity {
    pub(super) fn of(der: &[u8]) -> Option<Validity> {
        let validity = parse(der)?.tbs_certificate.validity;
        Some(Validity { not_before: validity.not_before.timestamp(), not_after: validity.not_after.timestamp() })
    }

    /// Formats the expiry date for display.
    pub fn end(&self) -> String {
        date(self.not_after)
    }

    /// Returns the seconds before the expiry from which that is a problem: 14 days or a quarter of the lifetime, whichever is shorter.
    /// Renewal tools act when a third of the lifetime is left, so a short-lived certificate that is renewed on time is no problem.
    pub fn renewal_seconds(&self) -> i64 {
        EXPIRY_WARNING_S.min((self.not_after - self.not_before) / 4)
    }

    /// Returns a warning if the certificate expires soon.
    pub fn warning(&self, now: i64) -> Option<String> {
        (now >= self.not_after - self.renewal_seconds())
            .then(|| format!("the TLS certificate or its issuer {}: renew it", self.expiry(now)))
    }

    /// Returns "expires on" or "expired on", with the date.
    pub fn expiry(&self, now: i64) -> String {
        let verb = if now > self.not_after { "expired" } else { "expires" };
        format!("{verb} on {}", self.end())
    }
}

/// Formats seconds since the Unix epoch as a UTC date.
pub fn date(seconds: i64) -> String {
    Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX).strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Returns true if `wanted` is among the DNS names. Wildcards never match, because wildcard certificates are not issued to identify
/// nodes (C-57).
pub fn has_dns_name(der: &[u8], wanted: &str) -> bool {
    let is_wanted =
        |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(name) if name.eq_ignore_ascii_case(wanted));
    parse(der).is_some_and(|certificate| alternative_names(&certificate).iter().any(is_wanted))
}

/// Returns true if raftkv's own client accepts the certificate for `host`.
pub fn is_valid_for_own_client(der: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(certificate) = der.try_into() else { return false };
    let Ok(name) = without_zone(host).try_into() else { return false };
    rustls::client::verify_server_name(&certificate, &name).is_ok()
}

/// Returns true if an alternative name covers `host`, as etcd and its clients check it (C-126).
pub fn covers(der: &[u8], host: &str) -> bool {
    let Some(certificate) = parse(der) else { return false };
    let ip = without_zone(host).parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    alternative_names(&certificate).iter().any(|name| match (name, ip) {
        (GeneralName::DNSName(pattern), None) => stands_for(pattern, host),
        (GeneralName::IPAddress(bytes), Some(ip)) => ip_of(bytes).is_some_and(|own| own.to_canonical() == ip),
        _ => false,
    })
}

/// Returns true if a certificate's DNS name is `host`, or a wildcard for its first label. Unlike in webpki, one label
/// may follow the wildcard, as in `*.etcd` for the pods of a service, and `host` may itself be a wildcard.
fn stands_for(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let Some(domain) = pattern.strip_prefix("*.") else {
        return !relative.is_empty() && (pattern.eq_ignore_ascii_case(relative) || pattern.eq_ignore_ascii_case(host));
    };
    relative.split_once('.').is_some_and(|(label, rest)| !label.is_empty() && rest.eq_ignore_ascii_case(domain))
}

fn without_zone(host: &str) -> &str {
    host.split('%').next().unwrap_or_default()
}

fn ip_of(bytes: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    version_4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns true if the certificate covers `host`, or names no host at all.
pub fn may_claim(der: &CertificateDer<'_>, host: &str) -> bool {
    !has_host(der, true) || covers(der, host)
}

/// Returns true if the certificate names a host. Loopback counts only if `allows_loopback`.
pub fn has_host(der: &[u8], allows_loopback: bool) -> bool {
    hosts(der).iter().any(|host| allows_loopback || !is_loopback(host))
}

/// Returns the DNS names and IP addresses among the alternative names.
pub fn hosts(der: &[u8]) -> Vec<String> {
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => Some(ip_of(bytes)?.to_string()),
        _ => None,
    };
    parse(der).map_or_else(Vec::new, |certificate| alternative_names(&certificate).iter().filter_map(host).collect())
}

/// Returns true for a host that names no particular machine, because every machine is that host to itself.
pub fn is_loopback(host: &str) -> bool {
    let is_local_name = |label: &str| label.eq_ignore_ascii_case("localhost") || label == "ip6-localhost";
    match host.parse::<IpAddr>().map(|ip| ip.to_canonical()) {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => host.split('.').any(is_local_name),
    }
}

pub fn has_common_name(der: &[u8], wanted: &[String]) -> bool {
    common_name(der).is_some_and(|name| wanted.contains(&name))
}

/// Returns the common name, then the DNS, URI and email alternative names.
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

/// Returns the certificate's names that may identify a user, or `None` if the chain is empty.
///
/// A CA may have name constraints, but path validation does not apply them to the common name or to other kinds of alternative name. A CA
/// limited to one DNS domain could therefore issue a certificate for any user. This function prevents that by dropping each name that
/// an issuer's constraints do not allow. The issuers are the intermediates in `chain` and the `trusted` CAs that the chain refers to.
pub fn user_names<C: AsRef<[u8]>>(chain: &[C], trusted: &[C], which: UserNames) -> Option<Vec<String>> {
    let own = chain.first()?.as_ref();
    let mut names = match which {
        UserNames::All => names(own),
        UserNames::CommonName => common_name(own).into_iter().collect(),
        UserNames::AsInEtcd => return Some(common_name(own).into_iter().collect()),
        UserNames::None => Vec::new(),
    };
    let chain: Vec<_> = chain.iter().filter_map(|der| parse(der.as_ref())).collect();
    let is_named =
        |ca: &X509Certificate<'_>| chain.iter().any(|issued| issued.issuer().as_raw() == ca.subject().as_raw());
    let trusted: Vec<_> = trusted.iter().filter_map(|der| parse(der.as_ref())).filter(is_named).collect();
    for issuer in chain.iter().skip(1).chain(&trusted) {
        let Some(constraints) = issuer.name_constraints().ok().flatten() else { continue };
        let NameConstraints { permitted_subtrees, excluded_subtrees } = constraints.value;
        let covers = |subtrees: &Option<Vec<GeneralSubtree<'_>>>, name: &str| {
            let is_below =
                |tree: &GeneralSubtree<'_>| matches!(tree.base, GeneralName::DNSName(base) if is_in_domain(name, base));
            subtrees.as_ref().map(|subtrees| subtrees.iter().any(is_below))
        };
        names.retain(|name| {
            covers(permitted_subtrees, name) != Some(false) && covers(excluded_subtrees, name) != Some(true)
        });
    }
    Some(names)
}

/// Returns the last common name, as Go decodes it. Older tools choose T61String or BMPString for a name such as `a_b`.
fn common_name(der: &[u8]) -> Option<String> {
    let certificate = parse(der)?;
    let name = certificate.subject().iter_common_name().last()?;
    let bytes = name.attr_value().data;
    match name.attr_value().tag() {
        // Go reads this type as Latin-1.
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (pairs, []) = bytes.strip_suffix(&[0, 0]).unwrap_or(bytes).as_chunks() else { return None };
            pairs.iter().map(|pair| char::from_u32(u16::from_be_bytes(*pair).into())).collect()
        }
        _ => name.as_str().ok().map(str::to_owned),
    }
}

/// Returns true if `name` is a DNS name within a constraint's domain. A leading dot excludes the domain itself.
fn is_in_domain(name: &str, domain: &str) -> bool {
    let (name, domain) = (name.to_ascii_lowercase(), domain.to_ascii_lowercase());
    let is_dns_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_boundary =
        |before: &str| before.is_empty() || before.ends_with('.') || domain.is_empty() || domain.starts_with('.');
    is_dns_name && name.strip_suffix(&domain).is_some_and(is_boundary)
}

/// Parses a DER certificate. Returns `None` if it is malformed.
pub fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Parses a certificate only if rustls cannot, as with version 1 or critical policies.
pub fn parse_if_unusual<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    rustls::server::ParsedCertificate::try_from(der).err().and_then(|_| parse(der))
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    certificate.subject_alternative_name().ok().flatten().map_or(&[], |names| &names.value.general_names)
}
