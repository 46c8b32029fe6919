//! TLS (C-54 to C-58).
//!
//! ```text
//! Files --pem--> Material --+--> Credentials --> Session
//!                (checked)  |    (presented and trusted certificates, by port)
//!       former Credentials -+
//! ```

mod certificate;
mod chain;
mod credentials;
mod ec_key;
mod errors;
mod go_chain;
mod material;
mod pem;
mod revocations;
mod session;
mod signature;
mod verifier;

use std::net::IpAddr;
use std::path::PathBuf;

use rustls::CipherSuite;
use rustls::pki_types::DnsName;

pub use certificate::{UserNames, Validity, hosts, is_loopback, user_names};
pub use chain::usages_in_go;
pub use credentials::Credentials;
pub use errors::explain;
pub use material::{Contents, Material};
pub use pem::FileError;
pub use session::Session;

use super::port::{Port, PortProtocol};

/// The flags that name the certificate and the key of [`Files::dialling`].
pub const DIALLING_FLAGS: [&str; 2] = ["peer-client-cert-file", "peer-client-key-file"];

/// The file in which `raftkv certificate revoke` keeps its list. A node looks for it beside each file of CAs.
const LIST_BESIDE_CA: &str = "revoked.crl";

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
    pub nodes: NodeRule,
    /// Whether there is a CA for clients. Under etcd's flags, that of the nodes does not stand in for it.
    pub asks_for_client_certs: bool,
    /// Whether a TLS client must present a certificate.
    pub requires_client_certs: bool,
    /// The `tls-user-names` setting.
    pub user_names: UserNames,
    /// Whether clients may use TLS 1.2. `None` allows it only at the etcd port. Nodes always use TLS 1.3.
    pub allows_tls12: Option<bool>,
    pub restrictions: Restrictions,
}

/// The mark that makes a server certificate of the nodes' CA that of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRule {
    /// The certificate has this DNS name (C-57).
    ClusterName(DnsName<'static>),
    /// The certificate covers the host of the node's peer URL (C-122).
    Host {
        /// The host of this node's own peer URL. A loopback host counts only if this is one too.
        own: String,
    },
}

/// The restrictions that only etcd's flags can set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restrictions {
    pub clients: AllowedNames,
    pub peers: AllowedNames,
    /// The suites that TLS 1.2 may use. `None` allows all.
    pub tls12_suites: Option<Vec<CipherSuite>>,
    /// The ports at which a certificate must cover the address that it is presented from (C-127).
    pub checked_sources: Vec<Port>,
    /// The address from which this node dials others. `None` leaves the choice to the system.
    pub own_source: Option<IpAddr>,
}

/// The names of which a certificate must have one. An empty list restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedNames {
    pub common_names: Vec<String>,
    pub hosts: Vec<String>,
}

/// The paths of the TLS files. `node` or `server` is present.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The certificate for other nodes, and the CAs that issue such certificates. `None` means that nodes use no TLS.
    pub node: Option<(KeyPair, PathBuf)>,
    /// The certificate with which this node dials others, if that is a separate one.
    pub dialling: Option<KeyPair>,
    /// The certificate for clients. `None` means the same as for nodes.
    pub server: Option<KeyPair>,
    /// The CAs that issue client certificates. `None` means the same as for nodes.
    pub client_ca: Option<PathBuf>,
    /// Files of revocation lists, each with the setting that names it.
    pub crls: Vec<(&'static str, PathBuf)>,
    /// Under etcd's flags, the flag that stands for each setting, as the user wrote it.
    pub flags: Vec<(&'static str, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPair {
    /// The certificate, then its intermediates.
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl Policy {
    /// Returns the policy of a node whose other TLS settings have their defaults.
    pub fn new(mode: Mode, nodes: NodeRule) -> Policy {
        Policy {
            mode,
            nodes,
            asks_for_client_certs: true,
            requires_client_certs: true,
            user_names: UserNames::default(),
            allows_tls12: None,
            restrictions: Restrictions::default(),
        }
    }
}

impl Files {
    /// Returns every path, with the setting that names it.
    pub fn all(&self) -> Vec<(&'static str, &PathBuf)> {
        let node =
            self.node.iter().flat_map(|(own, ca)| [("tls-cert", &own.cert), ("tls-key", &own.key), ("tls-ca", ca)]);
        let server = self.server.iter().flat_map(|own| [("tls-server-cert", &own.cert), ("tls-server-key", &own.key)]);
        let client_ca = self.client_ca.iter().map(|path| ("tls-client-ca", path));
        let dialling = self.dialling.iter().flat_map(|own| DIALLING_FLAGS.into_iter().zip([&own.cert, &own.key]));
        let crls = self.crls.iter().map(|(key, path)| (*key, path));
        node.chain(dialling).chain(server).chain(client_ca).chain(crls).collect()
    }

    /// Returns the files of revocation lists: those that are named, and those that now exist beside a file of CAs. The
    /// latter need no setting, so that a node whose settings are flags can get its first list without a restart.
    pub fn lists(&self) -> Vec<(&'static str, PathBuf)> {
        let mut lists = self.crls.clone();
        let of_nodes = self.node.iter().map(|(_, ca)| ca.as_path());
        for ca in of_nodes.chain(self.client_ca.as_deref()) {
            let beside = ca.with_file_name(LIST_BESIDE_CA);
            // A dangling link is a list that cannot be read, and must not pass for no list.
            if beside.symlink_metadata().is_ok() && lists.iter().all(|(_, path)| *path != beside) {
                lists.push(("tls-crl", beside));
            }
        }
        lists
    }

    /// Returns the name by which the user knows the setting `key`.
    pub fn name<'a>(&'a self, key: &'a str) -> &'a str {
        self.flags.iter().find(|(own, _)| *own == key).map_or(key, |(_, flag)| flag.as_str())
    }

    pub fn describe(&self, error: &FileError) -> String {
        format!("{} {}: {}", self.name(error.key), error.path.display(), error.why)
    }

    /// Returns the paths of the private keys, with the settings that name them.
    pub fn keys(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        self.all().into_iter().filter(|(key, _)| key.contains("-key"))
    }
}

/// Returns whether a connection starts with TLS, or `None` if more bytes are needed to decide.
pub fn begins(protocol_kind: PortProtocol, first_bytes: &[u8]) -> Option<bool> {
    const HANDSHAKE: u8 = 0x16;
    match (protocol_kind, first_bytes) {
        (_, []) | (PortProtocol::Frames, [HANDSHAKE] | [HANDSHAKE, _]) => None,
        (PortProtocol::HttpOrFrames, [_] | [_, _]) => None,
        // A HELLO begins with its length, which is below 65,536. In TLS the third byte is the minor version.
        (PortProtocol::Frames | PortProtocol::HttpOrFrames, [HANDSHAKE, _, third, ..]) => Some(*third != 0),
        (_, [first, ..]) => Some(*first == HANDSHAKE),
    }
}
