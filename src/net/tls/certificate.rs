//! Fields of a certificate. Nothing here verifies one.

use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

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

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn alternative_names<'a>(certificate: &'a X509Certificate<'a>) -> &'a [GeneralName<'a>] {
    certificate.subject_alternative_name().ok().flatten().map_or(&[], |names| &names.value.general_names)
}
