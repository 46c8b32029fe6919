//! Resolves the names that decide where a node listens, at its start and later.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::mpsc;
use std::time::Duration;

use protocol::address::Address;

use crate::limits;
use crate::net::listen::is_outside;
use crate::system::Signals;

/// At least one address, or the reason why there is none.
pub(in crate::runtime) type Answer = Result<Vec<SocketAddr>, String>;

/// Resolves `host:port` to distinct addresses. An error may be temporary.
pub fn look_up(address: &str) -> Answer {
    let Address { host, port } = Address::parse(address)?;
    let found = (host, port).to_socket_addrs().map_err(|error| {
        let words = error.to_string();
        let cause = words.strip_prefix("failed to lookup address information: ").unwrap_or(&words);
        format!("{host} has no address yet: {cause}")
    })?;
    let mut addresses: Vec<SocketAddr> = Vec::new();
    for address in found {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if addresses.is_empty() {
        return Err(format!("{host} has no address yet"));
    }
    Ok(addresses)
}

/// Resolves the other members' addresses, by position. Those that get no timely answer may be left out.
pub(in crate::runtime) fn look_up_members(addresses: &[String]) -> BTreeMap<usize, Answer> {
    ask_each(addresses.iter().map(String::as_str), look_up, |answer| answer.iter().flatten().any(is_outside))
}

/// Asks a question about all addresses at once, and returns the answers by position. Once one answer `suffices`, the
/// others get only a moment, so that the name of a dead member does not delay this node's start (C-176).
pub fn ask_each<'a, T: Send + 'static>(
    addresses: impl Iterator<Item = &'a str>,
    ask: impl Fn(&str) -> T + Clone + Send + 'static,
    suffices: impl Fn(&T) -> bool,
) -> BTreeMap<usize, T> {
    let (sender, receiver) = mpsc::channel();
    for (position, address) in addresses.enumerate() {
        let sender = sender.clone();
        let ask = ask.clone();
        let address = address.to_owned();
        let answer = move || drop(sender.send((position, ask(&address))));
        if Signals::spawn_blocked(answer.clone()).is_err() {
            answer();
        }
    }
    drop(sender);
    let mut answers = BTreeMap::new();
    let mut timeout = Duration::MAX;
    while let Ok((position, answer)) = receiver.recv_timeout(timeout) {
        if suffices(&answer) {
            timeout = Duration::from_millis(limits::PEER_LOOKUP_MS);
        }
        answers.insert(position, answer);
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_name_is_not_waited_for_once_another_answer_suffices_c176() {
        let ask = |address: &str| {
            if address == "dead:1" {
                loop {
                    std::thread::park();
                }
            }
            address == "own:1"
        };
        let answers = ask_each(["dead:1", "own:1"].into_iter(), ask, |is_own| *is_own);
        assert_eq!(answers, BTreeMap::from([(1, true)]));
    }

    #[test]
    fn a_lookup_that_outlives_the_start_takes_no_signal_from_the_server() {
        use rustix::process::Signal;

        fn blocked() -> u64 {
            let status = std::fs::read_to_string("/proc/thread-self/status").expect("the thread's status");
            let mask = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).expect("the mask");
            u64::from_str_radix(mask.trim(), 16).expect("a hexadecimal number")
        }
        let before = blocked();
        let bits = [Signal::HUP, Signal::INT, Signal::TERM].map(|signal| 1_u64 << (signal.as_raw() - 1));
        let answers = ask_each(["dead:1"].into_iter(), |_| blocked(), |_| true);
        assert_eq!(answers[&0], before | bits.iter().sum::<u64>());
        assert_eq!(blocked(), before, "a node that waits for a name can still be stopped");
    }
}
