//! Access failures, which a retry cannot fix.

use std::{fmt, io};

use protocol::format::Refusal;
use protocol::reply::{Reason, Reply, ReplyBody, Status};
use rustls::{AlertDescription as Alert, CertificateError};

/// The reason why a client was denied access. See [`crate::Error::denial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Denial {
    /// The node requires TLS, and the client does not use it.
    TlsRequired,
    /// The client uses TLS, and the node does not.
    TlsUnavailable,
    /// The node's certificate was not issued by a CA that the client trusts.
    NodeAuthority,
    /// The node's certificate does not name the host that was dialled.
    NodeName,
    /// The node's certificate has expired or is otherwise invalid.
    NodeCertificate,
    /// The node rejected the client's certificate, or requires a certificate and got none.
    ClientCertificate,
    /// The TLS handshake failed for another reason.
    Handshake,
    /// The password was not sent, because it would have crossed the network unencrypted.
    UnencryptedPassword,
    /// The node refuses the user name and password.
    Login,
    /// The user lacks a permission.
    Permission,
    /// This process may not open the node's Unix socket.
    Socket,
    /// The client uses a Unix socket, but had to send the request over TCP to another node, usually the leader. That node denied access.
    BeyondSocket,
}

impl Denial {
    /// Returns a human-readable suggestion for fixing the problem.
    pub fn remedy(self) -> &'static str {
        match self {
            Self::TlsRequired => "give the client the cluster's CA certificate",
            Self::TlsUnavailable => "enable TLS on the node, or connect without it",
            Self::NodeAuthority => "give the client the certificate of the CA that issued the node's certificate",
            Self::NodeName => "dial a host that the certificate names, or set the server name to one",
            Self::NodeCertificate => "check this machine's clock, or give the node a new certificate",
            Self::ClientCertificate => "present a valid certificate from a CA that the node trusts",
            Self::Handshake => "check that this is a node's port for clients; the server log has details",
            Self::UnencryptedPassword => "use TLS, or allow unencrypted passwords",
            Self::Login => "check the user name and the password",
            Self::Permission => "connect as a user who has the permission, or have it granted",
            Self::BeyondSocket => "use that node's socket, or add credentials for TCP",
            Self::Socket => "run as the owner of the node's data directory",
        }
    }

    /// Returns the denial that corresponds to a node's reason, if any.
    pub(crate) fn of(reason: Reason) -> Option<Self> {
        match reason {
            Reason::TlsRequired => Some(Self::TlsRequired),
            Reason::LoginFailed => Some(Self::Login),
            Reason::Denied => Some(Self::Permission),
            _ => None,
        }
    }
}

/// A connection failure caused by denied access. This error is wrapped in an [`io::Error`].
#[derive(Clone, Debug)]
pub(crate) struct Denied {
    pub(crate) denial: Denial,
    /// The node's reason, if it gave one.
    pub(crate) reason: Reason,
    pub(crate) text: String,
    /// Whether the denial is only a guess, because a transient failure would look the same. A client that has connected before treats such
    /// a denial as a transient failure.
    pub(crate) is_guess: bool,
}

impl Denied {
    pub(crate) fn new(denial: Denial, text: impl Into<String>) -> Self {
        Self { denial, reason: Reason::None, text: text.into(), is_guess: false }
    }

    pub(crate) fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Creates the denial for a node that closed the connection without answering the TLS handshake.
    pub(crate) fn unanswered() -> Self {
        let why = "the node closed the connection instead of a TLS handshake: it has no TLS, or is not accepting connections now";
        Self { is_guess: true, ..Self::new(Denial::TlsUnavailable, why) }
    }

    pub(crate) fn of_hello(refusal: &Refusal) -> Option<Self> {
        Some(Self { reason: refusal.reason, ..Self::new(Denial::of(refusal.reason)?, &refusal.text) })
    }

    /// Classifies a TLS error that occurred before the node had sent any application data.
    pub(crate) fn of_handshake(error: &rustls::Error) -> Self {
        match error {
            rustls::Error::InvalidCertificate(error) => Self::of_node_certificate(error),
            rustls::Error::AlertReceived(alert) => Self::of_alert(*alert),
            rustls::Error::InvalidMessage(_) => Self::new(Denial::TlsUnavailable, "the node does not answer with TLS"),
            other => Self::new(Denial::Handshake, format!("the TLS handshake has failed: {other}")),
        }
    }

    fn of_node_certificate(error: &CertificateError) -> Self {
        use CertificateError::{
            BadSignature, ExpiredContext, NotValidForNameContext, NotValidYetContext, UnknownIssuer,
        };
        let (denial, why) = match error {
            // A different CA with the same name shows up as a bad signature.
            UnknownIssuer | BadSignature => (Denial::NodeAuthority, "is from an unknown CA".to_owned()),
            NotValidForNameContext { expected, presented } => {
                let names: Vec<&str> = presented.iter().map(|name| bare(name)).collect();
                let names = if names.is_empty() { "no host".to_owned() } else { names.join(", ") };
                (Denial::NodeName, format!("is for {}, not for {}", names.escape_debug(), expected.to_str()))
            }
            ExpiredContext { .. } => (Denial::NodeCertificate, "has expired".to_owned()),
            NotValidYetContext { .. } => (Denial::NodeCertificate, "is not valid yet".to_owned()),
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
                (Denial::NodeCertificate, "is signed with an unsupported algorithm".to_owned())
            }
            other => (Denial::NodeCertificate, format!("cannot be accepted: {other}")),
        };
        Self::new(denial, format!("the node's certificate {why}"))
    }

    fn of_alert(alert: Alert) -> Self {
        let why = match alert {
            Alert::CertificateRequired => "the node requires a client certificate",
            Alert::UnknownCA | Alert::DecryptError => "the node does not trust the CA of the client's certificate",
            Alert::CertificateExpired => "the client's certificate has expired, or is not valid yet",
            Alert::CertificateRevoked => "the client's certificate is revoked",
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown | Alert::AccessDenied => {
                "the node refuses the client's certificate"
            }
            other => return Self::new(Denial::Handshake, format!("the node aborted the TLS handshake: {other:?}")),
        };
        Self::new(Denial::ClientCertificate, why)
    }
}

/// Extracts `db1` from rustls' `DnsName("db1")`.
fn bare(name: &str) -> &str {
    name.split_once('(').map_or(name, |(_, inner)| inner.trim_matches(['"', ')']))
}

/// Checks the reply to LOGIN. If the returned error does not wrap a [`Denied`], the node is temporarily unable to verify logins.
pub(crate) fn check_login(reply: &Reply<'_>) -> io::Result<()> {
    let reason = reply.header.reason;
    let text = || match reply.body {
        ReplyBody::Message(text) => text.to_owned(),
        _ => reason.to_string(),
    };
    match (reply.header.status, Denial::of(reason)) {
        (Status::Ok, _) => Ok(()),
        (Status::NotExecuted, None) => Err(io::Error::other(format!("the node cannot verify logins now: {}", text()))),
        (_, denial) => Err(Denied { reason, ..Denied::new(denial.unwrap_or(Denial::Login), text()) }.into()),
    }
}

impl From<Denied> for io::Error {
    fn from(denied: Denied) -> Self {
        io::Error::new(io::ErrorKind::PermissionDenied, denied)
    }
}

impl fmt::Display for Denied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Denied {}
