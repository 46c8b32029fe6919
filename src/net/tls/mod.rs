//! TLS.

mod certificate;
mod session;

pub use session::Session;
