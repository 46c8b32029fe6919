//! TLS settings: the CAs that a client trusts and the certificate that it presents.

use std::fmt;
use std::sync::Arc;

use protocol::tls::pem;
use protocol::tls::{CURVES, provider};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::denial::{Denial, Denied};

/// The TLS settings of a client. A node's certificate must be issued by a trusted CA and name the host that was dialled.
/// The client checks no revocation lists.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    server_name: Option<ServerName<'static>>,
}

/// An invalid argument to a [`Tls`] method. Each variant contains a description of the problem.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TlsError {
    /// The CA certificates are invalid.
    Authority(String),
    /// The client certificate is invalid.
    Certificate(String),
    /// The client's private key is invalid.
    Key(String),
    /// The server name is invalid.
    ServerName(String),
}

impl Tls {
    /// Creates settings that trust only the CA certificates in the given PEM text.
    pub fn new(ca_certificates: &[u8]) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        for (position, certificate) in
            certificates(ca_certificates).map_err(TlsError::Authority)?.into_iter().enumerate()
        {
            let damaged = |_| TlsError::Authority(format!("certificate {} in it is damaged", position + 1));
            roots.add(certificate).map_err(damaged)?;
        }
        let mut config = ClientConfig::builder_with_provider(Arc::new(provider()))
            .with_safe_default_protocol_versions()
            .expect("ring has cipher suites for the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        // Clones of `Tls` may have different certificates. A resumed session sends none, so it could keep another clone's identity.
        config.resumption = rustls::client::Resumption::disabled();
        Ok(Self { config: Arc::new(config), server_name: None })
    }

    /// Sets a client certificate, whose common name is the user name. Both arguments are PEM. In `chain`, the client's own certificate
    /// comes first, followed by any intermediates.
    pub fn with_certificate(mut self, chain: &[u8], key: &[u8]) -> Result<Self, TlsError> {
        let chain = certificates(chain).map_err(TlsError::Certificate)?;
        let key = pem::private_key(key).map_err(TlsError::Key)?;
        let certified =
            CertifiedKey::from_der(chain, key, self.config.crypto_provider()).map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => TlsError::Key("it does not belong to the certificate".to_owned()),
                rustls::Error::InvalidCertificate(_) => {
                    TlsError::Certificate("it is damaged, or not of X.509 version 3".to_owned())
                }
                _ => TlsError::Key(format!(
                    "it is none of {CURVES}, Ed25519 and RSA of 2048, 3072 or 4096 bits with an exponent of at least \
                     65537"
                )),
            })?;
        Arc::make_mut(&mut self.config).client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
        Ok(self)
    }

    /// Expects this name in every node's certificate instead of the dialled host. Use this with tunnels and load balancers.
    pub fn with_server_name(self, name: &str) -> Result<Self, TlsError> {
        Ok(Self { server_name: Some(server_name(name).map_err(TlsError::ServerName)?), ..self })
    }

    /// Offers an application protocol (ALPN) such as `h2`, for a [`Transport`](crate::internal::Transport) to another
    /// port than the client port.
    #[must_use]
    #[doc(hidden)]
    pub fn with_application_protocol(mut self, name: &str) -> Self {
        Arc::make_mut(&mut self.config).alpn_protocols = vec![name.as_bytes().to_vec()];
        self
    }

    /// Begins a handshake with `host`.
    pub(crate) fn connect(&self, host: &str) -> Result<ClientConnection, Denied> {
        let name = self.server_name.clone().map_or_else(|| server_name(host), Ok);
        let name = name.map_err(|why| Denied::new(Denial::NodeName, why))?;
        ClientConnection::new(Arc::clone(&self.config), name)
            .map_err(|error| Denied::new(Denial::Handshake, error.to_string()))
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    let without_zone = host.split_once('%').map_or(host, |(address, _)| address);
    ServerName::try_from(without_zone.to_owned())
        .map_err(|_| format!("`{host}` is neither a DNS name nor an IP address"))
}

fn certificates(text: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    pem::sections(text, "certificate")
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("has_certificate", &self.config.client_auth_cert_resolver.has_certs())
            .field("server_name", &self.server_name)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for TlsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, why) = match self {
            Self::Authority(why) => ("CA certificate", why),
            Self::Certificate(why) => ("certificate", why),
            Self::Key(why) => ("key", why),
            Self::ServerName(why) => ("server name", why),
        };
        write!(f, "the {what} cannot be used: {why}")
    }
}

impl std::error::Error for TlsError {}
