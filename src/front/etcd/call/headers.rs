//! The headers of a request that matter to a call.

use base::time::Span;

use crate::etcd::Settings;
use crate::etcd::access::Entrance;
use crate::etcd::methods::{Method, OPTIONS, Shape};
use crate::etcd::status::{Code, Status};
use crate::http::decimal;

const TEXT_BYTES_MAX: usize = 256;

#[derive(Default)]
pub struct Headers {
    /// The path, with its query.
    pub path: Vec<u8>,
    host: Vec<u8>,
    pub token: Vec<u8>,
    pub is_grpc: bool,
    is_post: bool,
    is_get: bool,
    is_options: bool,
    /// The request is like a GET, but its response has no body.
    pub is_head: bool,
    has_origin: bool,
    /// The client wants the call to fail while there is no leader.
    pub needs_leader: bool,
    pub timeout: Option<Span>,
    pub content_length: Option<u64>,
}

impl Headers {
    #[inline]
    pub fn take(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b":path" => copy(value, &mut self.path),
            b":authority" | b"host" => copy(value, &mut self.host),
            b":method" => {
                self.is_post = value == b"POST";
                self.is_get = value == b"GET";
                self.is_head = value == b"HEAD";
                self.is_options = value == b"OPTIONS";
            }
            b"content-type" => self.is_grpc = value.starts_with(b"application/grpc"),
            b"content-length" => self.content_length = decimal(value),
            b"grpc-timeout" => self.timeout = timeout(value),
            // etcd's gateway passes a header `Grpc-Metadata-NAME` on as the metadata NAME.
            b"token" | b"grpc-metadata-token" => copy(value, &mut self.token),
            b"authorization" | b"grpc-metadata-authorization" => {
                copy(value.strip_prefix(b"Bearer ").unwrap_or(value), &mut self.token)
            }
            b"hasleader" | b"grpc-metadata-hasleader" => self.needs_leader = value == b"true",
            b"origin" => self.has_origin = true,
            _ => {}
        }
    }

    /// Forgets the headers, but keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        let [mut path, mut host, mut token] = [&mut self.path, &mut self.host, &mut self.token].map(std::mem::take);
        [&mut path, &mut host, &mut token].into_iter().for_each(Vec::clear);
        *self = Headers { path, host, token, ..Headers::default() };
    }

    /// Returns the method to call, unless the listener does not serve it, or the request could come from a web page.
    #[inline]
    pub fn method(&self, settings: &Settings, entrance: Entrance) -> Result<&'static Method, Status> {
        if self.has_origin {
            return Err(Status::new(
                Code::PermissionDenied,
                "raftkv: requests from web pages, which have an Origin header, are refused",
            ));
        }
        if !self.is_grpc {
            entrance.check_host(&self.host, settings)?;
        }
        if self.is_options {
            return Ok(&OPTIONS);
        }
        let method = Method::find(&self.path, self.is_grpc)?;
        entrance.check_method(method, self.is_grpc, &settings.access)?;
        let is_page = matches!(method.shape, Shape::Page(..));
        let is_allowed = self.is_post || (self.is_get || self.is_head) && is_page;
        is_allowed.then_some(method).ok_or(Status::new(Code::Unimplemented, "raftkv: this path requires POST"))
    }
}

#[inline]
fn copy(value: &[u8], to: &mut Vec<u8>) {
    to.clear();
    to.extend_from_slice(&value[..value.len().min(TEXT_BYTES_MAX)]);
}

/// Parses the value of `grpc-timeout`. A timeout of more than a year counts as none.
fn timeout(value: &[u8]) -> Option<Span> {
    const YEAR: Span = Span::secs(365 * 24 * 3_600);
    let (unit, digits) = value.split_last()?;
    let unit = match unit {
        b'n' => Span(1),
        b'u' => Span(1_000),
        b'm' => Span::millis(1),
        b'S' => Span::secs(1),
        b'M' => Span::secs(60),
        b'H' => Span::secs(3_600),
        _ => return None,
    };
    decimal(digits)?.checked_mul(unit.0).map(Span).filter(|timeout| *timeout <= YEAR)
}
