//! TLS (C-54 to C-58).
//!
//! ```text
//! Files --pem--> Material --+--> Credentials --> Session
//!                (checked)  |    (presented and trusted certificates, by port)
//!       former Credentials -+
//! ```

mod certificate;
mod credentials;
mod errors;
mod material;
mod pem;
mod revocations;
mod session;
mod verifier;

use std::path::PathBuf;

use rustls::pki_types::DnsName;

pub use certificate::{user_names, UserNames, Validity};
pub use credentials::Credentials;
pub use errors::explain;
pub use material::{Contents, Material};
pub use pem::FileError;
pub use session::Session;

use super::port::PortProtocol;

/// The steps from a plaintext cluster to an encrypted one. Nodes in adjacent modes can communicate (C-54).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// No TLS.
    Off,
    /// Accepts TLS and plain connections, and dials without TLS.
    Accept,
    /// Accepts TLS and plain connections, and dials with TLS.
    Prefer,
    /// Only TLS.
    Require,
}

/// The TLS settings that cannot change without a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The `tls` setting.
    pub mode: Mode,
    /// The DNS name that identifies node certificates.
    pub cluster_name: DnsName<'static>,
    /// Whether a TLS client must present a certificate.
    pub requires_client_certs: bool,
    /// The `tls-user-names` setting.
    pub user_names: UserNames,
    /// Whether clients may use TLS 1.2. Nodes always use TLS 1.3.
    pub allows_tls12: bool,
}

/// The paths of the TLS files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The node's certificate, then its intermediates.
    pub cert: PathBuf,
    /// The node's private key.
    pub key: PathBuf,
    /// The CAs that issue node certificates.
    pub ca: PathBuf,
    /// The CAs that issue client certificates. `None` means the same as for nodes.
    pub client_ca: Option<PathBuf>,
    /// Revocation lists.
    pub crl: Option<PathBuf>,
}

/// Returns whether a connection starts with TLS, or `None` if more bytes are needed to decide.
pub fn begins(protocol_kind: PortProtocol, first_bytes: &[u8]) -> Option<bool> {
    const HANDSHAKE: u8 = 0x16;
    match (protocol_kind, first_bytes) {
        (_, []) | (PortProtocol::Frames, [HANDSHAKE] | [HANDSHAKE, _]) => None,
        // A HELLO begins with its length, which is below 65,536. In TLS the third byte is the minor version.
        (PortProtocol::Frames, [HANDSHAKE, _, third, ..]) => {
            Some(engine::sabotage!(FirstByteMeansTls, *third != 0, true))
        }
        (_, [first, ..]) => Some(*first == HANDSHAKE),
    }
}
