//! The head of an HTTP/1.1 request (RFC 9112), as every port reads it.

use core::net::IpAddr;

use httparse::Header;

use super::decimal;

pub const HEADERS_MAX: usize = 64;

/// A request line with its headers.
pub struct RequestHead<'a> {
    pub method: &'a str,
    /// The path and the query, also if the target was a whole URL.
    pub target: &'a str,
    /// The host and perhaps a port, from the target or the Host header. It is `None` if the request has neither.
    pub authority: Option<&'a [u8]>,
    pub is_http_1_0: bool,
    /// The client wants the connection to stay open after the response.
    pub keep_alive: bool,
    pub body: Framing,
    /// The length of the head in bytes.
    pub len: usize,
    headers: Vec<Header<'a>>,
}

/// The way in which the end of a request's body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    Length(u64),
    Chunked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadHead {
    TooLarge,
    Version,
    /// The bytes are not HTTP, or their target or host is invalid.
    Malformed,
    /// Two readers could disagree about the end of the body.
    AmbiguousBody,
}

impl<'a> RequestHead<'a> {
    /// Parses the start of `input`. Returns `None` if the head is incomplete, and may still fit into `bytes_max`.
    pub fn parse(input: &'a [u8], bytes_max: usize) -> Result<Option<RequestHead<'a>>, BadHead> {
        let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
        let mut request = httparse::Request::new(&mut headers);
        let len = match request.parse(&input[..input.len().min(bytes_max)]) {
            Ok(httparse::Status::Complete(len)) => len,
            Ok(httparse::Status::Partial) if input.len() < bytes_max => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => return Err(BadHead::TooLarge),
            Err(httparse::Error::Version) => return Err(BadHead::Version),
            Err(_) => return Err(BadHead::Malformed),
        };
        let is_http_1_0 = request.version == Some(0);
        let host = host(request.headers)?;
        let body = framing(request.headers, is_http_1_0).ok_or(BadHead::AmbiguousBody)?;
        let (authority, target) = match (request.method, request.path.unwrap_or_default()) {
            (Some("OPTIONS"), "*") => (None, "/"),
            (_, target) => split_target(target).ok_or(BadHead::Malformed)?,
        };
        let says = |word: &str| {
            elements(request.headers, "connection").any(|element| element.eq_ignore_ascii_case(word.as_bytes()))
        };
        Ok(Some(RequestHead {
            method: request.method.unwrap_or_default(),
            target,
            authority: authority.or(host),
            is_http_1_0,
            keep_alive: !says("close") && (!is_http_1_0 || says("keep-alive")),
            body,
            len,
            headers: request.headers.to_vec(),
        }))
    }

    /// The name and the value of each header.
    pub fn headers(&self) -> impl Iterator<Item = (&'a str, &'a [u8])> + '_ {
        self.headers.iter().map(|header| (header.name, header.value))
    }

    /// The values of all headers called `name`, in order.
    pub fn values<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'a [u8]> + 's {
        values(&self.headers, name)
    }
}

/// Returns the host in a Host header, or in HTTP/2's `:authority`, if it is a name that its owner can point anywhere. That
/// excludes `localhost` and IP addresses.
///
/// A web page can make its own name resolve to a node, and so reach a port that is not open to the internet. The browser
/// then still sends that name, by which such a request is recognised.
pub fn dns_name_of(authority: &[u8]) -> Option<&[u8]> {
    let host = host_of(authority);
    let is_address = str::from_utf8(host).is_ok_and(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok());
    let is_fixed = authority.is_empty() || is_address || host.eq_ignore_ascii_case(b"localhost");
    (!is_fixed).then_some(host)
}

/// Whether the names in the setting `etcd-allowed-hosts` allow `host`.
pub fn is_allowed_host(allowed: &[String], host: &[u8]) -> bool {
    allowed.iter().any(|name| name == "*" || name.as_bytes().eq_ignore_ascii_case(host))
}

/// Returns the host of an authority, without its port.
pub(crate) fn host_of(authority: &[u8]) -> &[u8] {
    split_authority(authority).0
}

fn values<'a, 'h>(headers: &'h [Header<'a>], name: &'h str) -> impl Iterator<Item = &'a [u8]> + 'h {
    headers.iter().filter(move |header| header.name.eq_ignore_ascii_case(name)).map(|header| header.value)
}

/// Returns the elements of a list-valued header. Repeated headers form one list (RFC 9110, section 5.3).
fn elements<'a, 'h>(headers: &'h [Header<'a>], name: &'h str) -> impl Iterator<Item = &'a [u8]> + 'h {
    values(headers, name).flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Returns the Host header, which must be valid and must not be repeated (RFC 9112, section 3.2).
fn host<'a>(headers: &[Header<'a>]) -> Result<Option<&'a [u8]>, BadHead> {
    let mut hosts = values(headers, "host");
    let first = hosts.next();
    let is_valid = first.is_none_or(|host| host.is_empty() || is_authority(host));
    (is_valid && hosts.next().is_none()).then_some(first).ok_or(BadHead::Malformed)
}

/// Splits `host:port` before the colon. The host may be an IPv6 address in brackets.
fn split_authority(authority: &[u8]) -> (&[u8], &[u8]) {
    let position = |wanted| authority.iter().position(|byte| *byte == wanted);
    let end = if authority.starts_with(b"[") { position(b']').map(|end| end + 1) } else { position(b':') };
    authority.split_at(end.unwrap_or(authority.len()))
}

fn is_authority(authority: &[u8]) -> bool {
    let (host, port) = split_authority(authority);
    let host = host.strip_prefix(b"[").and_then(|rest| rest.strip_suffix(b"]")).unwrap_or(host);
    let is_host_byte = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._~%!$&'()*+,;=:".contains(byte);
    let is_port = port.is_empty() || port[0] == b':' && port[1..].iter().all(u8::is_ascii_digit);
    !host.is_empty() && host.iter().all(is_host_byte) && is_port
}

/// Returns `None` if the length of the body is ambiguous (RFC 9112, section 6), or has a coding other than chunks.
fn framing(headers: &[Header<'_>], is_http_1_0: bool) -> Option<Framing> {
    let mut lengths = elements(headers, "content-length");
    let mut codings = elements(headers, "transfer-encoding");
    match (lengths.next(), codings.next()) {
        (None, None) => Some(Framing::Length(0)),
        (Some(length), None) => decimal(length).filter(|_| lengths.all(|other| other == length)).map(Framing::Length),
        (None, Some(coding)) => {
            let is_chunked = coding.eq_ignore_ascii_case(b"chunked") && codings.next().is_none();
            (is_chunked && !is_http_1_0).then_some(Framing::Chunked)
        }
        (Some(_), Some(_)) => None,
    }
}

/// Splits a target such as `/metrics` or `http://host:port/metrics` into its authority and the rest.
fn split_target(target: &str) -> Option<(Option<&[u8]>, &str)> {
    const SCHEME: &str = "http://";
    if target.starts_with('/') {
        return Some((None, target));
    }
    let (scheme, rest) = target.split_at_checked(SCHEME.len())?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let authority = authority.as_bytes();
    (scheme.eq_ignore_ascii_case(SCHEME) && is_authority(authority)).then_some((Some(authority), path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_other_than_localhost_can_be_pointed_elsewhere() {
        let is_name = |authority: &str| dns_name_of(authority.as_bytes()).is_some();
        assert_eq!(["LocalHost:7405", "127.0.0.1", "[::1]:80", "[::ffff:127.0.0.1]"].map(is_name), [false; 4]);
        assert_eq!(["10.0.0.1:7405", "[fe80::1]", ""].map(is_name), [false; 3]);
        assert_eq!(["site.example", "localhost.example:1", "127.0.0.1.example", ":1"].map(is_name), [true; 4]);
    }

    #[test]
    fn a_whole_url_gives_the_path_and_replaces_the_host() {
        let input = b"GET http://a:1/metrics?x HTTP/1.1\r\nHost: b\r\nConnection: TE, close\r\n\r\n";
        let head = RequestHead::parse(input, 1024).expect("it is valid").expect("it is complete");
        assert_eq!((head.target, head.authority, head.keep_alive), ("/metrics?x", Some(&b"a:1"[..]), false));
    }
}
