//! Parsing and validation of node addresses.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A parsed `host:port` address. The host is not resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address<'a> {
    /// A name or an IP address; IPv6 without its brackets.
    pub host: &'a str,
    /// The port; 0 lets a server choose one.
    pub port: u16,
}

impl<'a> Address<'a> {
    /// Parses `host:port`. The error is a human-readable message that quotes the input.
    pub fn parse(address: &'a str) -> Result<Self, String> {
        let wrong = |why: &str| Err(format!("`{address}` is not host:port{why}"));
        if let Some((scheme, _)) = address.split_once("://") {
            return wrong(&format!(": omit `{scheme}://`"));
        }
        if address.ends_with(']') {
            return wrong(": the port is missing");
        }
        let Some((host, port)) = address.rsplit_once(':') else { return wrong("") };
        let number: Option<u16> = port.parse().ok().filter(|_| !port.starts_with('+'));
        let is_ipv6 = |host: &str| host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
        if is_ipv6(address) || is_ipv6(host) {
            return wrong("; an IPv6 address must be in brackets, as in [::1]:7400");
        }
        let Some(port) = number else {
            return wrong(&format!(": `{port}` is not a port, which is a number from 1 to 65535"));
        };
        let is_number = |host: &str| host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        match host.strip_prefix('[').map(|rest| rest.strip_suffix(']')) {
            _ if host.is_empty() => wrong(": the host is missing"),
            _ if host == "*" => wrong(&format!("; 0.0.0.0:{port} and [::]:{port} stand for every address")),
            // An IPv6 address may have a zone suffix, which the system's resolver parses.
            Some(Some(inner)) if is_ipv6(inner) => Ok(Address { host: inner, port }),
            // Reject a malformed IPv4 address. The resolver would look it up as a host name, or read a part with a leading 0 as octal.
            None if is_number(host) && host.matches('.').count() >= 3 && host.parse::<Ipv4Addr>().is_err() => {
                wrong(&format!(": `{host}` is not an IP address"))
            }
            None if host.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter)) => {
                Ok(Address { host, port })
            }
            _ => wrong(&format!(": `{host}` is not a host")),
        }
    }

    /// The host, if it is an IP address and not a name.
    pub fn ip(&self) -> Option<IpAddr> {
        let ip = self.host.split('%').next()?;
        // The resolver reads a single 0 as 0.0.0.0.
        if ip == "0" { Some(Ipv4Addr::UNSPECIFIED.into()) } else { ip.parse().ok() }
    }

    /// Returns whether the host is 0.0.0.0 or `[::]`. A server can listen on these wildcard addresses, but they do not identify a node.
    pub fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.to_canonical().is_unspecified())
    }
}

/// Checks that `address` is a valid `host:port` with a nonzero port, without resolving it or connecting.
pub fn check_address(address: &str) -> Result<(), String> {
    match Address::parse(address)?.port {
        0 => Err(format!("`{address}` is not host:port: `0` is not a port, which is a number from 1 to 65535")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for address in
            ["127.0.0.1:7400", "node-0.example:1", "localhost:65535", "[::1]:7400", "[fe80::1%eth0]:7400", "a_b:5"]
        {
            assert_eq!(check_address(address), Ok(()), "{address}");
        }
        for (address, words) in [
            ("nonsense", "`nonsense` is not host:port"),
            ("", "`` is not host:port"),
            ("http://x:80", "omit `http://`"),
            (":21000", "the host is missing"),
            ("[::1]", "the port is missing"),
            ("127.0.0.1:99999", "`99999` is not a port"),
            ("127.0.0.1:0", "`0` is not a port"),
            ("h:", "`` is not a port"),
            ("h:+5", "`+5` is not a port"),
            ("::1:7400", "in brackets"),
            ("fe80::1%eth0:7400", "in brackets"),
            ("[h]:7400", "`[h]` is not a host"),
            ("h/x:80", "`h/x` is not a host"),
            ("a b:80", "`a b` is not a host"),
            ("a:1;b:2", "`a:1;b` is not a host"),
            ("*:7400", "0.0.0.0:7400 and [::]:7400 stand for every address"),
            ("10.0.0.256:80", "`10.0.0.256` is not an IP address"),
            ("10.0.0.01:80", "`10.0.0.01` is not an IP address"),
            ("10.0.0.1.1:80", "`10.0.0.1.1` is not an IP address"),
            ("$HOST:80", "`$HOST` is not a host"),
        ] {
            let error = check_address(address).expect_err(address);
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_server_may_listen_where_nobody_can_connect() {
        assert_eq!(Address::parse("[::1]:0"), Ok(Address { host: "::1", port: 0 }));
        for address in ["0.0.0.0:1", "0:1", "[::]:1", "[::ffff:0.0.0.0]:1", "[0:0::0]:1"] {
            assert!(Address::parse(address).expect(address).is_unspecified(), "{address}");
        }
        for address in ["127.0.0.1:1", "kv-0:1", "[::1]:1"] {
            assert!(!Address::parse(address).expect(address).is_unspecified(), "{address}");
        }
    }
}
