//! The state of the node's addresses, which the thread `addresses` publishes (C-330).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use crossbeam_channel::{Receiver, Sender, bounded};
use health::{Finding, Kind};
use mio::net::TcpStream;

use crate::logging::lock;

pub(in crate::runtime) struct Addresses {
    /// The raft thread reads this without a lock. It publishes no other data.
    is_reachable: AtomicBool,
    state: Mutex<State>,
    /// This node's and the member's address on each connection that the raft thread has just made or accepted.
    reached: (Sender<[IpAddr; 2]>, Receiver<[IpAddr; 2]>),
}

#[derive(Default)]
pub(in crate::runtime) struct State {
    /// Describes a port that has lost its address. The node is not ready then.
    pub(in crate::runtime) loss: Option<String>,
    /// Describes the worst problem with the addresses, which may be that loss.
    pub(in crate::runtime) problem: Option<String>,
    /// The warnings about open access that a start with the new addresses would have (C-281).
    pub(in crate::runtime) open_access: BTreeSet<String>,
    /// [`Config::admits_any_host`](super::settings::Config::admits_any_host) holds for one of the new addresses.
    pub(in crate::runtime) admits_any_host: bool,
}

impl Addresses {
    /// Returns false while the node knows that native clients cannot reach it at its advertised address.
    #[inline]
    pub(in crate::runtime) fn is_reachable(&self) -> bool {
        self.is_reachable.load(Ordering::Relaxed)
    }

    pub(in crate::runtime) fn set_reachable(&self, is_reachable: bool) {
        self.is_reachable.store(is_reachable, Ordering::Relaxed);
    }

    /// Reports a new connection with a member. It never blocks.
    pub(in crate::runtime) fn reached(&self, socket: &TcpStream) {
        let (Ok(own), Ok(member)) = (socket.local_addr(), socket.peer_addr()) else { return };
        // No thread reads these if no address can change.
        let _ = self.reached.0.try_send([own, member].map(|address| address.ip().to_canonical()));
    }

    /// The connections that [`Addresses::reached`] reports.
    pub(in crate::runtime) fn connections(&self) -> Receiver<[IpAddr; 2]> {
        self.reached.1.clone()
    }

    pub(in crate::runtime) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The reason for which the node is not ready, if it has lost an address.
    pub(in crate::runtime) fn loss(&self) -> Option<Finding> {
        self.state().loss.clone().map(|text| Finding::new(Kind::TaskFailed, text))
    }

    pub(in crate::runtime) fn finding(&self) -> Option<Finding> {
        self.state().problem.clone().map(|text| Finding::new(Kind::TaskFailed, text))
    }

    pub(in crate::runtime) fn open_access(&self) -> BTreeSet<String> {
        self.state().open_access.clone()
    }

    pub(in crate::runtime) fn admits_any_host(&self) -> bool {
        self.state().admits_any_host
    }
}

impl Default for Addresses {
    fn default() -> Addresses {
        let reached = bounded(base::limits::MEMBERS_MAX);
        Addresses { is_reachable: AtomicBool::new(true), state: Mutex::default(), reached }
    }
}
