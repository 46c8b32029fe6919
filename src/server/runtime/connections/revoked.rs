//! Finds the connections whose certificates were revoked after their handshakes had begun (C-220).
//!
//! Each thread that owns connections has a [`Revoked`]. It checks all of them when the lists change, and each one that
//! it takes over, because a handshake uses the lists of its start.

use std::sync::Arc;

use log::info;

use crate::net::sockets::{Key, Socket, Sockets};
use crate::net::stream::Stream;
use crate::net::tls::Credentials;
use crate::runtime::shared::certificates::Certificates;
use crate::runtime::shared::process::Process;

/// The reason for closing such a connection.
pub(in crate::runtime) const WHY: &str = "its certificate is revoked";

/// One thread's copy of the revocation lists. It is `None` if TLS is off.
pub(in crate::runtime) struct Revoked(Option<Lists>);

struct Lists {
    source: Arc<Certificates>,
    /// [`Certificates::list_changes`] before `credentials` were taken.
    changes: u64,
    credentials: Arc<Credentials>,
}

impl Revoked {
    pub(in crate::runtime) fn new(process: &Process) -> Revoked {
        Revoked(process.certificates.clone().map(Lists::of))
    }

    /// Takes the newest lists, and returns whether they have changed.
    #[inline]
    pub(in crate::runtime) fn refresh(&mut self) -> bool {
        let outdated = self.0.as_mut().filter(|lists| lists.changes != lists.source.list_changes());
        outdated.map(|lists| *lists = Lists::of(lists.source.clone())).is_some()
    }

    /// Returns true if the caller must close the connection, and logs that.
    pub(in crate::runtime) fn must_close(&self, stream: &Stream) -> bool {
        let is_revoked = self.0.as_ref().is_some_and(|lists| lists.credentials.is_revoked(stream));
        if is_revoked {
            info!("closed the connection with {}: {WHY}", stream.remote());
        }
        is_revoked
    }

    /// Returns the connections that the caller must close. There are none unless the lists have changed.
    #[inline]
    pub(in crate::runtime) fn newly_among<C: Socket>(&mut self, sockets: &mut Sockets<C>) -> Vec<Key> {
        if !self.refresh() {
            return Vec::new();
        }
        sockets.iter_mut().filter_map(|(key, socket)| self.must_close(socket.stream()).then_some(key)).collect()
    }
}

impl Lists {
    fn of(source: Arc<Certificates>) -> Lists {
        let changes = source.list_changes();
        Lists { changes, credentials: source.credentials(), source }
    }
}
