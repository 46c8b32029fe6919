//! The protocols and hosts that each of etcd's listeners admits (C-125).
//!
//! | listener | gRPC | gateway | pages |
//! |---|---|---|---|
//! | client URL | yes | unless HTTP has URLs of its own | as the gateway |
//! | HTTP URL | no | yes | yes |
//! | metrics URL | no | no | yes |

use base::time::Span;

use super::limits::{KEEPALIVE_INTERVAL_MS, KEEPALIVE_TIMEOUT_MS};
use super::methods::{Method, Shape};
use super::status::{Code, Status};
use super::{Settings, TokenTtl};
use crate::http::{dns_name_of, host_of, is_allowed_host};

/// The restrictions that only etcd's flags can set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    pub is_gateway_off: bool,
    /// HTTP has listeners of its own, so the client URLs do not serve it.
    pub is_http_separate: bool,
    /// A plain HTTP request must have one of [`Settings::allowed_hosts`] as its Host, even if that is an IP address.
    pub allows_only_listed_hosts: bool,
    /// The lifetime of a login token, if the operator has chosen one.
    pub token_ttl: Option<TokenTtl>,
    pub keepalive: Keepalive,
}

/// The times by which an HTTP/2 client must show that it still runs (C-252).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// A client that has sent nothing for this long gets a ping.
    pub interval: Span,
    /// Its connection is closed if it then sends nothing for this long.
    pub timeout: Span,
}

/// The kind of listener that has accepted a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Listener {
    #[default]
    Clients,
    Http,
    Metrics,
}

/// The facts of a connection that decide which of its requests are admitted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Entrance {
    pub listener: Listener,
    pub is_encrypted: bool,
}

impl Default for Keepalive {
    fn default() -> Keepalive {
        Keepalive { interval: Span::millis(KEEPALIVE_INTERVAL_MS), timeout: Span::millis(KEEPALIVE_TIMEOUT_MS) }
    }
}

impl Entrance {
    /// Refuses a method that this listener does not serve in this protocol.
    #[inline]
    pub fn check_method(self, method: &Method, is_grpc: bool, access: &Access) -> Result<(), Status> {
        let is_page = matches!(method.shape, Shape::Page(..));
        let why = match self.listener {
            Listener::Clients if is_grpc => return Ok(()),
            Listener::Clients if access.is_http_separate => {
                "raftkv: this address serves no HTTP; use one of --listen-client-http-urls"
            }
            _ if is_page => return Ok(()),
            Listener::Http if is_grpc => "raftkv: this address serves no gRPC; use one of --listen-client-urls",
            Listener::Clients | Listener::Http if !access.is_gateway_off => return Ok(()),
            _ => "raftkv: this address has only metrics and health pages over HTTP",
        };
        Err(Status::new(Code::NotFound, why))
    }

    /// Refuses an HTTP request that could come from a web page whose own name resolves to this node. With TLS, the
    /// certificate would not match that name.
    pub fn check_host(self, authority: &[u8], settings: &Settings) -> Result<(), Status> {
        let host = host_of(authority);
        let host = host.strip_prefix(b"[").and_then(|rest| rest.strip_suffix(b"]")).unwrap_or(host);
        if self.listener == Listener::Metrics || self.is_encrypted || is_allowed_host(&settings.allowed_hosts, host) {
            return Ok(());
        }
        let why = if settings.access.allows_only_listed_hosts {
            "raftkv: the Host of this request is not in --host-whitelist; add it there, or use TLS"
        } else if settings.is_loopback_only && !settings.has_tls && dns_name_of(authority).is_some() {
            "raftkv: this port listens on loopback, so the Host must be localhost or an IP address; \
             to allow a name, such as that of a proxy, add it to the setting etcd-allowed-hosts"
        } else {
            return Ok(());
        };
        Err(Status::new(Code::PermissionDenied, why))
    }
}
