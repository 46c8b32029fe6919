//! Decides which requests need a login or a certificate even while the user `default` has all permissions (C-93).
//!
//! The client's address is no part of that, because a proxy or a forwarded port makes every client come from loopback.

use diagnostics::Query;
use front::http::is_allowed_host;
use protocol::address::Address;

use crate::net::http::Request;
use crate::runtime::shared::process::Process;

const FOR_DATA: &str = "keys, values and clients are shown only after a login. To get one, run `raftkv user add NAME`. The setting \
                        `dashboard-data` shows them to everyone who reaches this port";
const FOR_HOST: &str = "without a login, the dashboard's address must have localhost, an IP address or a name of this node. To \
                        allow another name, such as that of a proxy, add it to the setting `etcd-allowed-hosts` and restart the node";

/// Returns the reason why a request needs credentials, if it does. `query` is that of a request under `/api/`.
pub(super) fn why_closed(process: &Process, request: &Request, query: Option<&Query>) -> Option<&'static str> {
    let shows_data = match query {
        Some(query) => !matches!(query, Query::Overview { .. }),
        None if request.path == "/" => false,
        // Monitoring reaches a node by any name, and its pages have no keys.
        None => return None,
    };
    if shows_data && !process.config.shows_data_to_anyone {
        return Some(FOR_DATA);
    }
    let name = request.dns_name.as_deref()?;
    let is_allowed = is_allowed_host(&process.config.etcd_allowed_hosts, name.as_bytes()) || is_own_name(process, name);
    (!is_allowed).then_some(FOR_HOST)
}

/// Whether `name` is the machine's host name, or stands in the node's settings, member entry or certificate.
fn is_own_name(process: &Process, name: &str) -> bool {
    let config = &process.config;
    let mut addresses = Vec::from_iter(process.published.client_address(config.id));
    for own in config.members.iter().filter(|member| member.id == config.id) {
        addresses.extend([own.client_address.clone(), own.peer_address.clone()]);
    }
    if let Some(member) = &config.etcd {
        addresses.extend(member.client_urls.iter().chain(&member.peer_urls).map(|url| url.address.clone()));
    }
    let endpoints = config.listen_admin.iter().flat_map(|admin| &admin.at.0);
    addresses.extend(endpoints.map(|endpoint| endpoint.name.clone()));

    let system = rustix::system::uname();
    let machine = system.nodename().to_string_lossy();
    let hosts = addresses.iter().filter_map(|address| Address::parse(address).ok()).map(|address| address.host);
    let is_configured = hosts.chain([&*machine, &*config.name]).any(|own| is_name_of(own, name));
    let is_certified = process.certificates.as_ref().is_some_and(|own| own.credentials().material.is_valid_for(name));
    is_configured || is_certified
}

/// Whether `name` is `own`, or its first label, which a search domain completes. A longer name may belong to anybody.
fn is_name_of(own: &str, name: &str) -> bool {
    let (own, name) = (own.trim_end_matches('.'), name.trim_end_matches('.'));
    let first_label = own.split_once('.').map_or(own, |(label, _)| label);
    !name.is_empty() && (name.eq_ignore_ascii_case(own) || name.eq_ignore_ascii_case(first_label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_be_shortened_but_not_extended_c93() {
        let of_qualified = |name| is_name_of("db0.example.org", name);
        assert_eq!(["db0.example.org", "DB0.example.org.", "db0"].map(of_qualified), [true; 3]);
        assert_eq!(["db0.example", "db0.example.org.site.example", "example.org"].map(of_qualified), [false; 3]);
        assert_eq!([is_name_of("db0", "db0.site.example"), is_name_of("", "")], [false; 2]);
    }
}
