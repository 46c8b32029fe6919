//! Networking primitives: sockets, connections and framing. Policy belongs to the `server` module.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "this is where sockets are")]

pub mod accept;
pub mod blocking;
pub mod bound;
pub mod discard;
pub mod hosts;
pub mod http;
pub mod keepalive;
pub mod listen;
pub mod local;
pub mod peer;
pub mod port;
pub mod refusals;
pub mod sockets;
pub mod stream;
pub mod timeout;
pub mod tls;
