//! A minimal HTTP server: accepts GET and HEAD requests and encodes responses.

mod connection;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;

use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use front::http::{BadHead, Framing, RequestHead, dns_name_of};

use crate::limits;

pub use connection::Connection;

/// The result of parsing the start of a connection's input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// The request head is not complete yet.
    Incomplete,
    Request(Request),
    /// An invalid or unsupported request. Respond with this status, then close.
    Refused(Status),
}

/// A parsed GET or HEAD request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The path of the request target, without the query.
    pub path: String,
    /// The part of the target after the question mark.
    pub query: String,
    /// The host that the request names, unless that is `localhost` or an IP address.
    pub dns_name: Option<String>,
    /// Whether the method is HEAD, whose response has no body.
    pub is_head: bool,
    /// Whether the connection stays open after the response.
    pub keep_alive: bool,
    /// The length of the request head in bytes.
    pub len: usize,
    /// The credentials in the `Authorization` header.
    pub login: Option<Basic>,
    /// Whether the header `Raftkv-No-Dialog` asks that a browser open no dialog for a password.
    pub wants_no_dialog: bool,
}

/// Credentials of Basic authentication (RFC 7617).
#[derive(Clone, PartialEq, Eq)]
pub struct Basic {
    pub name: String,
    /// The password, which `Debug` omits.
    pub password: Box<[u8]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Ok,
    BadRequest,
    Unauthorized,
    /// The same status, with a scheme that browsers do not know, so that they open no dialog.
    UnauthorizedWithoutDialog,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    ContentTooLarge,
    HeadTooLarge,
    Unavailable,
    VersionNotSupported,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: Status,
    pub content_type: &'static str,
    pub body: String,
    /// The content security policy of a page.
    pub policy: Option<&'static str>,
}

const TEXT: &str = "text/plain; charset=utf-8";

/// Parses a request at the start of `bytes`.
pub fn parse(bytes: &[u8]) -> Parsed {
    match RequestHead::parse(bytes, limits::ADMIN_HEAD_BYTES_MAX) {
        Ok(Some(head)) => request(&head).map_or_else(Parsed::Refused, Parsed::Request),
        Ok(None) => Parsed::Incomplete,
        Err(BadHead::TooLarge) => Parsed::Refused(Status::HeadTooLarge),
        Err(BadHead::Version) => Parsed::Refused(Status::VersionNotSupported),
        Err(BadHead::Malformed | BadHead::AmbiguousBody) => Parsed::Refused(Status::BadRequest),
    }
}

fn request(head: &RequestHead<'_>) -> Result<Request, Status> {
    // HTTP/1.1 requires the header. The etcd port has never insisted on it, and so cannot begin to.
    if !head.is_http_1_0 && head.values("host").next().is_none() {
        return Err(Status::BadRequest);
    }
    // HAProxy's checks send OPTIONS unless they are told otherwise, and it is answered like GET.
    if !matches!(head.method, "GET" | "HEAD" | "OPTIONS") {
        return Err(Status::MethodNotAllowed);
    }
    if head.body != Framing::Length(0) {
        return Err(Status::ContentTooLarge);
    }
    let (path, query) = head.target.split_once('?').unwrap_or((head.target, ""));
    Ok(Request {
        path: path.to_owned(),
        query: query.to_owned(),
        dns_name: head.authority.and_then(dns_name_of).map(|name| String::from_utf8_lossy(name).into_owned()),
        is_head: head.method == "HEAD",
        keep_alive: head.keep_alive,
        len: head.len,
        login: head.values("authorization").find_map(Basic::parse),
        wants_no_dialog: head.values("raftkv-no-dialog").next().is_some(),
    })
}

impl Basic {
    fn parse(field: &[u8]) -> Option<Basic> {
        let (_, encoded) = field.split_at_checked(6).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))?;
        let decoded = BASE64_STANDARD.decode(encoded.trim_ascii()).ok()?;
        let (name, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
        Some(Basic { name: String::from_utf8_lossy(name).into_owned(), password: password[1..].into() })
    }
}

impl fmt::Debug for Basic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Basic").finish_non_exhaustive()
    }
}

impl Status {
    /// Returns the status code and reason phrase.
    fn line(self) -> &'static str {
        match self {
            Status::Ok => "200 OK",
            Status::BadRequest => "400 Bad Request",
            Status::Forbidden => "403 Forbidden",
            Status::Unauthorized | Status::UnauthorizedWithoutDialog => "401 Unauthorized",
            Status::NotFound => "404 Not Found",
            Status::MethodNotAllowed => "405 Method Not Allowed",
            Status::ContentTooLarge => "413 Content Too Large",
            Status::HeadTooLarge => "431 Request Header Fields Too Large",
            Status::Unavailable => "503 Service Unavailable",
            Status::VersionNotSupported => "505 HTTP Version Not Supported",
        }
    }

    /// Returns the body of an error response with this status.
    fn explanation(self) -> &'static str {
        match self {
            Status::Unauthorized | Status::UnauthorizedWithoutDialog | Status::Forbidden => {
                "this page requires authorization"
            }
            Status::NotFound => "there is no such page",
            Status::MethodNotAllowed => "only GET, HEAD and OPTIONS are supported",
            Status::ContentTooLarge => "a request must not have a body",
            Status::HeadTooLarge => "the request headers are too large",
            Status::VersionNotSupported => "only HTTP/1.0 and HTTP/1.1 are supported",
            Status::Ok | Status::BadRequest | Status::Unavailable => "the request is malformed",
        }
    }
}

impl Answer {
    pub fn new(status: Status, content_type: &'static str, body: String) -> Answer {
        Answer { status, content_type, body, policy: None }
    }

    /// Returns a plain-text response.
    pub fn text(status: Status, body: String) -> Answer {
        Answer::new(status, TEXT, body)
    }

    /// Returns the standard error response for `status`.
    pub fn refusal(status: Status) -> Answer {
        Answer::text(status, format!("{}\n", status.explanation()))
    }

    /// Appends the encoded response to `out`.
    pub fn write(&self, is_head: bool, keep_alive: bool, out: &mut Vec<u8>) {
        let Answer { status, content_type, body, policy } = self;
        let policy = policy.map_or_else(String::new, |policy| format!("Content-Security-Policy: {policy}\r\n"));
        let connection = if keep_alive { "keep-alive" } else { "close" };
        let field = match status {
            Status::MethodNotAllowed => "Allow: GET, HEAD, OPTIONS\r\n",
            Status::Unauthorized => "WWW-Authenticate: Basic realm=\"raftkv\"\r\n",
            Status::UnauthorizedWithoutDialog => "WWW-Authenticate: X-Basic realm=\"raftkv\"\r\n",
            _ => "",
        };
        let head = format!(
            "HTTP/1.1 {}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nCache-Control: no-store\r\n{field}\
             X-Content-Type-Options: nosniff\r\n{policy}Connection: {connection}\r\n\r\n",
            status.line(),
            body.len()
        );
        out.extend_from_slice(head.as_bytes());
        if !is_head {
            out.extend_from_slice(body.as_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str) -> Status {
        match parse(text.as_bytes()) {
            Parsed::Refused(status) => status,
            other => panic!("{text:?}: {other:?}"),
        }
    }

    #[test]
    fn a_request_is_the_same_however_much_of_it_is_there() {
        let text = "GET /metrics?x=1 HTTP/1.1\r\nHost: h\r\nAccept: */*\r\n\r\n";
        for end in 0..text.len() {
            assert_eq!(parse(&text.as_bytes()[..end]), Parsed::Incomplete, "{end}");
        }
        let request = Request {
            path: "/metrics".to_owned(),
            query: "x=1".to_owned(),
            dns_name: Some("h".to_owned()),
            is_head: false,
            keep_alive: true,
            len: text.len(),
            login: None,
            wants_no_dialog: false,
        };
        assert_eq!(parse(text.as_bytes()), Parsed::Request(request.clone()));
        assert_eq!(
            parse(format!("{text}GET /").as_bytes()),
            Parsed::Request(request),
            "what follows is the next one's"
        );
    }

    #[test]
    fn keep_alive_follows_the_version_and_the_connection_header() {
        let keeps = |text: &str| match parse(text.as_bytes()) {
            Parsed::Request(request) => request.keep_alive,
            other => panic!("{text:?}: {other:?}"),
        };
        assert!(!keeps("GET /livez HTTP/1.0\r\n\r\n"));
        assert!(keeps("GET /livez HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"));
        assert!(keeps("GET /livez HTTP/1.1\r\nHost: h\r\n\r\n"));
        assert!(!keeps("GET /livez HTTP/1.1\r\nHost: h\r\nConnection: x, close\r\n\r\n"));
        assert!(!keeps("GET /livez HTTP/1.1\r\nHost: h\r\nConnection: keep-alive\r\nConnection: close\r\n\r\n"));
        assert!(keeps("GET /livez HTTP/1.0\r\nConnection: x\r\nConnection: keep-alive\r\n\r\n"));
        assert!(!keeps("GET /livez HTTP/1.0\r\nConnection: keep-alive, close\r\n\r\n"));
    }

    #[test]
    fn what_cannot_be_answered_has_its_own_status() {
        assert_eq!(refused("POST /metrics HTTP/1.1\r\nHost: h\r\n\r\n"), Status::MethodNotAllowed);
        assert_eq!(refused("GET /metrics HTTP/1.1\r\n\r\n"), Status::BadRequest);
        assert_eq!(refused("GET /metrics HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\n"), Status::ContentTooLarge);
        assert_eq!(
            refused("GET /metrics HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n"),
            Status::ContentTooLarge
        );
        assert_eq!(refused("GET /metrics HTTP/7.3\r\n"), Status::VersionNotSupported);
        assert_eq!(refused("\x16\x03\x01"), Status::BadRequest);
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(front::http::HEADERS_MAX + 1));
        assert_eq!(refused(&many), Status::HeadTooLarge);
        let long = format!("GET /{}", "x".repeat(limits::ADMIN_HEAD_BYTES_MAX));
        assert_eq!(refused(&long), Status::HeadTooLarge);
    }

    #[test]
    fn the_absolute_form_of_a_target_names_the_same_page() {
        let page = |target: &str| match parse(format!("GET {target} HTTP/1.1\r\nHost: h\r\n\r\n").as_bytes()) {
            Parsed::Request(request) => Ok(request.path),
            Parsed::Refused(status) => Err(status),
            Parsed::Incomplete => panic!("{target:?} is a whole head"),
        };
        for target in ["http://node-1:7402/metrics", "HTTP://[::1]:7402/metrics?x=1", "http://127.0.0.1/metrics"] {
            assert_eq!(page(target).as_deref(), Ok("/metrics"), "{target}");
        }
        assert_eq!(page("http://node-1").as_deref(), Ok(""));
        for target in ["http:///metrics", "http://a@b/metrics", "https://node-1/metrics", "metrics", "*", "http://h:x/"]
        {
            assert_eq!(page(target), Err(Status::BadRequest), "{target}");
        }
    }

    #[test]
    fn a_head_that_two_readers_could_understand_differently_is_a_bad_request() {
        for fields in [
            "Host: a\r\nHost: b",
            "Host: a\r\nhost: a",
            "Host: a b",
            "Host: a/b",
            "Host: [::1",
            "Host: h\r\nContent-Length: 0\r\nContent-Length: 5",
            "Host: h\r\nContent-Length: 0, 5",
            "Host: h\r\nContent-Length: -1",
            "Host: h\r\nContent-Length:",
            "Host: h\r\nContent-Length: 5\r\nTransfer-Encoding: chunked",
            "Host: h\r\nTransfer-Encoding: chunked, gzip",
            "Host: h\r\nAccept: text/plain,\r\n text/html",
            "Host: h\r\nAccept : text/plain",
            " Host: h",
        ] {
            for method in ["GET", "POST"] {
                let text = format!("{method} /metrics HTTP/1.1\r\n{fields}\r\n\r\n");
                assert_eq!(refused(&text), Status::BadRequest, "{text:?}");
            }
        }
        let chunked = "GET /metrics HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(refused(chunked), Status::BadRequest, "HTTP/1.0 has no transfer codings");
        for fields in ["Host:", "Host: [::1]:7402", "Host: h\r\nContent-Length: 0\r\nContent-Length: 0"] {
            let text = format!("GET /metrics HTTP/1.1\r\n{fields}\r\n\r\n");
            assert!(matches!(parse(text.as_bytes()), Parsed::Request(_)), "{text:?}");
        }
    }

    #[test]
    fn a_head_response_has_a_content_length() {
        let mut out = Vec::new();
        Answer::text(Status::Ok, "ok\n".to_owned()).write(true, false, &mut out);
        let text = String::from_utf8(out).expect("text");
        assert!(text.contains("Content-Length: 3\r\n") && text.ends_with("Connection: close\r\n\r\n"), "{text}");
        let mut out = Vec::new();
        Answer::refusal(Status::MethodNotAllowed).write(false, false, &mut out);
        assert!(String::from_utf8(out).expect("text").contains("\r\nAllow: GET, HEAD, OPTIONS\r\n"));
    }
}
