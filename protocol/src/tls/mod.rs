//! The algorithms of TLS and the reader of its files, which clients and nodes share.

#[cfg(feature = "p521")]
mod ecdsa;
pub mod pem;

use rustls::crypto::CryptoProvider;

/// The curves of ECDSA keys, for messages.
pub const CURVES: &str = if cfg!(feature = "p521") { "P-256, P-384, P-521" } else { "P-256, P-384" };

/// Returns all algorithms of this build.
pub fn provider() -> CryptoProvider {
    #[cfg(feature = "p521")]
    return ecdsa::provider();
    #[cfg(not(feature = "p521"))]
    of_ring()
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange")]
fn of_ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}
