//! The client protocols of raftkv, and the one loop that drives their connections.
//!
//! A front end ([`native`], [`redis`], [`etcd`]) turns bytes into calls of [`engine::service`], and responses into bytes. [`Connections`] does the
//! rest for all of them: reading, flow control, sending and timeouts. It reaches sockets, clocks and the process through a [`Host`], so
//! the server, the simulator and the tests run the same code.
#![forbid(unsafe_code)]

// A dev-dependency on `tests/support` would link a second copy of this crate, whose `Host` is another trait. The unit tests therefore
// compile the in-memory host themselves, and that file calls this crate `front`.
#[cfg(test)]
extern crate self as front;

pub mod buffers;
mod connections;
pub mod etcd;
mod host;
pub mod http;
pub mod limits;
#[cfg(test)]
#[path = "../../tests/support/src/memory.rs"]
mod memory;
pub mod native;
mod pace;
mod protocols;
mod rates;
pub mod redis;
mod requests;
pub mod resp;
mod sampler;

pub use connections::{Accepted, ClientInfo, Connections, Settings};
pub use host::{BackupRead, Closed, Host, NewPassword, Queued, Received};
pub use protocols::{BARRED, Protocol};
pub use rates::RateLimits;
pub use requests::{ErrorKind, RequestCounts, RequestKind};
pub use sampler::{SampledRequest, Samples, Traffic};
