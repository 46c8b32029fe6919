//! TLS (C-54 to C-58).
//!
//! ```text
//! Files --pem--> Material --+--> Credentials --> Session
//!                (checked)  |    (what is shown and trusted, by port)
//!       former Credentials -+
//! ```

mod certificate;
mod credentials;
mod material;
mod pem;
mod revocations;
mod session;
mod verifier;
mod words;

use std::path::PathBuf;

use rustls::pki_types::DnsName;

pub use certificate::{user_names, Validity};
pub use credentials::Credentials;
pub use material::{Contents, Material};
pub use pem::FileError;
pub use session::Session;
pub use words::explain;

use super::port::Speech;

/// The steps from a plain cluster to an encrypted one. Nodes at neighbouring steps work together (C-54).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// No TLS.
    Off,
    /// Accepts both, dials without TLS.
    Accept,
    /// Accepts both, dials with TLS.
    Prefer,
    /// Only TLS.
    Require,
}

/// The settings that last as long as the process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// `tls`.
    pub mode: Mode,
    /// The DNS name that makes a certificate a node's.
    pub cluster_name: DnsName<'static>,
    /// A client that speaks TLS must present a certificate.
    pub requires_client_certs: bool,
    /// Clients may speak TLS 1.2. Nodes never do.
    pub allows_tls12: bool,
}

/// The files that the settings name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The node's certificate, then its intermediates.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The authorities of nodes.
    pub ca: PathBuf,
    /// The authorities of clients; none: those of nodes.
    pub client_ca: Option<PathBuf>,
    /// Revocation lists.
    pub crl: Option<PathBuf>,
}

/// Whether a connection's first bytes are TLS. None: more of them are needed.
pub fn begins(speech: Speech, first_bytes: &[u8]) -> Option<bool> {
    const HANDSHAKE: u8 = 0x16;
    match (speech, first_bytes) {
        (_, []) | (Speech::Frames, [HANDSHAKE] | [HANDSHAKE, _]) => None,
        // A HELLO begins with its length, which is below 65,536. In TLS the third byte is the minor version.
        (Speech::Frames, [HANDSHAKE, _, third, ..]) => Some(engine::sabotage!(FirstByteMeansTls, *third != 0, true)),
        (_, [first, ..]) => Some(*first == HANDSHAKE),
    }
}
