//! The endpoints of a client: the addresses of nodes, and their Unix sockets.

use std::path::Path;

use protocol::address::{Address, check_address};

/// Like [`check_address`], but also accepts `unix:PATH`.
pub fn check_endpoint(endpoint: &str) -> Result<(), String> {
    match socket_path(endpoint) {
        Some(path) if path.as_os_str().is_empty() => {
            Err("`unix:` lacks the path of a node's data directory".to_owned())
        }
        Some(_) => Ok(()),
        None => check_address(endpoint),
    }
}

/// Splits a list of endpoints at its commas.
pub(crate) fn split_endpoints(list: &str) -> Vec<String> {
    list.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect()
}

/// Fails with the fault of the first endpoint if all endpoints are malformed.
pub(crate) fn check_some_endpoint(endpoints: &[String]) -> Result<(), String> {
    match endpoints.first() {
        Some(first) if endpoints.iter().all(|endpoint| check_endpoint(endpoint).is_err()) => check_endpoint(first),
        _ => Ok(()),
    }
}

/// Returns the path of a `unix:PATH` endpoint, or `None` for other endpoints. `unix:7400` counts as a host and a port.
pub fn socket_path(endpoint: &str) -> Option<&Path> {
    endpoint.strip_prefix("unix:").filter(|path| path.parse::<u16>().is_err()).map(Path::new)
}

/// The host that the certificate of the node at `host:port` must name.
pub(crate) fn host_of(endpoint: &str) -> &str {
    Address::parse(endpoint).map_or(endpoint, |address| address.host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_may_be_a_socket() {
        assert_eq!(socket_path("unix:d0/raftkv.sock"), Some(Path::new("d0/raftkv.sock")));
        assert_eq!((socket_path("unix:7400"), check_endpoint("unix:7400")), (None, Ok(())));
        assert!(check_endpoint("unix:/d0").is_ok() && check_address("unix:/d0").is_err());
        assert!(check_endpoint("unix:").is_err());
    }
}
