//! Counts open connections per remote address to enforce `clients-per-address`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use crate::logging::lock;

/// The number of open connections per address. An address is removed when its count reaches zero. Each open and close takes the lock.
type Counts = Arc<Mutex<BTreeMap<IpAddr, u32>>>;

/// The per-address connection limit, shared by all threads that accept clients.
#[derive(Debug)]
pub struct Hosts {
    counts: Counts,
    /// The maximum number of connections per address; at least 1.
    bound: u32,
}

/// A guard that counts one connection against its address until it is dropped.
#[derive(Debug)]
pub struct HostGuard {
    counts: Counts,
    address: IpAddr,
}

impl Hosts {
    /// Creates the limit. Returns `None` for a bound of 0, which means unlimited.
    pub fn bounded(bound: u32) -> Option<Hosts> {
        (bound > 0).then(|| Hosts { counts: Counts::default(), bound })
    }

    /// Counts a new connection. Returns `None` if its address has reached the limit.
    pub fn admit(&self, address: IpAddr) -> Option<HostGuard> {
        let address = address.to_canonical();
        let mut counts = lock(&self.counts);
        let count = counts.entry(address).or_default();
        if *count == self.bound {
            return None;
        }
        *count += 1;
        Some(HostGuard { counts: Arc::clone(&self.counts), address })
    }
}

impl Drop for HostGuard {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts);
        match counts.get_mut(&self.address) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_address_has_its_bound_and_leaves_nothing_behind() {
        let hosts = Hosts::bounded(2).expect("a bound");
        let admit = |address: &str| hosts.admit(address.parse().expect("an address"));
        let mut stays = ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.1", "192.0.2.2"].map(admit);
        assert_eq!(stays.each_ref().map(Option::is_some), [true, true, false, true]);
        stays[0] = None;
        assert!(admit("192.0.2.1").is_some());
        drop(stays);
        assert!(hosts.counts.lock().expect("no panic").is_empty());
    }
}
