//! Fetches the plain HTTP pages of an etcd port, such as `/metrics`.

use std::io::{self, ErrorKind};

use super::{Endpoints, Sockets, nanos};

/// A page is cut after about this many bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;

pub struct Page {
    pub status: u16,
    pub body: String,
}

impl Page {
    /// Asks the first of the endpoints. With HTTP/1.0, the body has no chunks and ends with the connection.
    pub fn fetch(endpoints: &Endpoints, path: &str) -> io::Result<Page> {
        let address = endpoints.address(0);
        let mut sockets = Sockets::new(1)?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
        sockets.dial(0, endpoints, address).extend_from_slice(request.as_bytes());
        let deadline = nanos(endpoints.timeout);
        let mut reply = Vec::new();
        let mut lost = Vec::new();
        while lost.is_empty() && reply.len() < PAGE_BYTES_MAX {
            if sockets.now() >= deadline {
                return Err(ErrorKind::TimedOut.into());
            }
            lost = sockets.exchange(deadline, &mut |input| {
                reply.extend_from_slice(input.bytes);
                Ok(input.bytes.len())
            })?;
        }
        Page::parse(&String::from_utf8_lossy(&reply)).ok_or_else(|| io::Error::other("there is no HTTP reply"))
    }

    fn parse(reply: &str) -> Option<Page> {
        let (head, body) = reply.strip_prefix("HTTP/")?.split_once("\r\n\r\n")?;
        Some(Page { status: head.split(' ').nth(1)?.parse().ok()?, body: body.to_owned() })
    }
}
