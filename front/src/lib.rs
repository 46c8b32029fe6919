//! The client protocols of raftkv, and the one loop that drives their connections.
//!
//! A front end ([`native`], [`redis`]) turns bytes into calls of [`engine::service`], and responses into bytes. [`Connections`] does the
//! rest for all of them: reading, flow control, sending and timeouts. It reaches sockets, clocks and the process through a [`Host`], so
//! the server, the simulator and the tests run the same code.
#![forbid(unsafe_code)]

pub mod buffers;
mod connections;
mod host;
pub mod memory;
pub mod native;
mod protocols;
pub mod redis;
pub mod resp;

pub use connections::{Accepted, Connections, Settings};
pub use host::{Closed, Host, Received};
pub use protocols::{Protocol, BARRED};
