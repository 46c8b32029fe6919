//! The open connections of each remote address, against a common bound (`clients-per-address`).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

/// Only addresses with a connection. Locked when one opens or closes.
type Counts = Arc<Mutex<BTreeMap<IpAddr, u32>>>;

/// Shared by all threads that accept clients.
#[derive(Debug)]
pub struct Hosts {
    counts: Counts,
    /// At least 1.
    bound: u32,
}

/// One counted connection, until it is dropped.
#[derive(Debug)]
pub struct Stay {
    counts: Counts,
    address: IpAddr,
}

impl Hosts {
    /// None for a bound of 0, which stands for no bound.
    pub fn bounded(bound: u32) -> Option<Hosts> {
        (bound > 0).then(|| Hosts { counts: Counts::default(), bound })
    }

    /// Counts a connection; none if its address has enough.
    pub fn admit(&self, address: IpAddr) -> Option<Stay> {
        let address = address.to_canonical();
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(address).or_default();
        if *count == self.bound {
            return None;
        }
        *count += 1;
        Some(Stay { counts: Arc::clone(&self.counts), address })
    }
}

impl Drop for Stay {
    fn drop(&mut self) {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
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
