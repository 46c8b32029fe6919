//! The thread that resolves host names. The system resolver blocks while a name server does not respond, so it runs on a separate
//! thread, where it cannot delay log reads, snapshots or heartbeats.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use engine::mailbox::{Receiver, Sender, ThreadPark};
use engine::node::links::Target;
use protocol::NodeId;

use super::threads::{spawn, Place};

/// The reason for a name lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// A Raft connection.
    Peer(Target),
    /// Fetching a snapshot from this peer.
    Snapshot(NodeId),
}

/// A name to resolve. At most one lookup is pending for each peer and purpose.
pub(super) struct LookUp {
    /// Returned with the result.
    pub(super) purpose: Purpose,
    /// `host:port`.
    pub(super) address: String,
    /// The previous address did not work, so try another if the name has several.
    pub(super) again: bool,
}

pub(super) struct Found {
    /// Copied from the request.
    pub(super) purpose: Purpose,
    /// One of the name's addresses.
    pub(super) address: io::Result<SocketAddr>,
}

pub(super) struct Names {
    pub(super) place: Place<Arc<ThreadPark>>,
    pub(super) wanted: Receiver<Vec<LookUp>>,
    pub(super) found: Sender<Vec<Found>>,
}

impl Names {
    /// Starts the thread. Shutdown does not wait for the thread, because an unfinished lookup can safely be abandoned.
    pub(super) fn spawn(self) -> io::Result<()> {
        spawn("names", self.place.stop.clone(), move || self.run()).map(drop)
    }

    /// Runs until the thread is asked to stop.
    pub(super) fn run(mut self) {
        // One for each peer and purpose.
        let mut tried: BTreeMap<Purpose, Tried> = BTreeMap::new();
        while !self.place.stop.is_asked() {
            while let Some(mut batch) = self.wanted.take() {
                for LookUp { purpose, address, again } in batch.drain(..) {
                    let address = look_up(&address, again, tried.entry(purpose).or_default());
                    self.found.batch().push(Found { purpose, address });
                    self.found.flush(); // the next name may take long
                }
            }
            self.found.flush();
            let (wanted, found, stop) = (&self.wanted, &self.found, &self.place.stop);
            if self.place.parking.may_sleep(|| wanted.is_empty() && !found.can_flush() && !stop.is_asked()) {
                self.place.wait.sleep(None);
            }
            self.place.parking.awake();
        }
    }
}

/// The addresses of a name that were tried since the last success, oldest first.
#[derive(Debug, Default)]
struct Tried(Vec<SocketAddr>);

impl Tried {
    /// Picks the next of `addresses`, which are in the system's order of preference. Addresses are compared by value and not by position,
    /// because name servers rotate their answers.
    fn next(&mut self, addresses: &[SocketAddr], again: bool) -> Option<SocketAddr> {
        self.0.retain(|tried| addresses.contains(tried));
        let last = self.0.last().copied().filter(|_| !again);
        if last.is_some() {
            self.0.clear(); // the last address worked
        }
        let next = last.or_else(|| addresses.iter().find(|address| !self.0.contains(address)).copied());
        let next = next.or_else(|| {
            self.0.clear(); // all were tried: start over
            addresses.first().copied()
        });
        self.0.extend(next);
        next
    }
}

fn look_up(address: &str, again: bool, tried: &mut Tried) -> io::Result<SocketAddr> {
    let addresses: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    let next = tried.next(&addresses, again);
    next.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{address} has no address")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_comes_back_with_its_purpose_and_a_wrong_one_with_an_error() {
        let (own, raft) = (Place::in_park(), Place::in_park());
        let (mut wanted, wanted_in) = raft.link_to::<Vec<LookUp>, _>(&own);
        let (found, mut found_in) = own.link_to::<Vec<Found>, _>(&raft);
        let stop = own.stop.clone();
        let names = Names { place: own, wanted: wanted_in, found };
        let thread = std::thread::spawn(move || names.run());
        let (good, wrong) = (Purpose::Peer(Target::Join(1)), Purpose::Snapshot(NodeId(2)));
        wanted.batch().push(LookUp { purpose: wrong, address: "no port".to_owned(), again: false });
        wanted.batch().push(LookUp { purpose: good, address: "127.0.0.1:7401".to_owned(), again: false });
        wanted.flush();
        let mut all = Vec::new();
        while all.len() < 2 {
            match found_in.take() {
                Some(mut batch) => all.append(&mut batch),
                None => std::thread::yield_now(),
            }
        }
        stop.ask();
        thread.join().expect("no panic");
        assert_eq!((all[0].purpose, all[0].address.is_err()), (wrong, true));
        assert_eq!(all[1].purpose, good);
        assert_eq!(all[1].address.as_ref().expect("an address").port(), 7401);
    }

    #[test]
    fn a_failed_address_is_followed_by_another() {
        let [six, four, third] = ["[2001:db8::1]:7401", "192.0.2.1:7401", "192.0.2.2:7401"]
            .map(|address| address.parse::<SocketAddr>().expect("an address"));
        let mut tried = Tried::default();
        assert_eq!(tried.next(&[six, four], false), Some(six));
        assert_eq!(tried.next(&[six, four], true), Some(four));
        assert_eq!(tried.next(&[six, four], true), Some(six), "from the beginning");
        assert_eq!(tried.next(&[four, six], true), Some(four), "in whatever order they come");
        assert_eq!(tried.next(&[six, four], false), Some(four), "it has led somewhere");
        assert_eq!(tried.next(&[six, four], true), Some(six));
        assert_eq!(tried.next(&[third], true), Some(third), "the others are gone");
        assert_eq!(tried.next(&[third], true), Some(third));
        assert_eq!(tried.next(&[], true), None);
        assert!(tried.0.is_empty());
    }
}
