//! Resolves host names for the raft thread. The system resolver blocks while a name server does not respond, so each
//! name is resolved on a thread of its own, where it delays no other (C-176). The thread `names` hands out the answers.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, mpsc};

use base::mailbox::{Receiver, Sender, ThreadPark};
use base::time::{Span, Time};
use engine::node::dial::Attempt;
use engine::node::links::Target;
use protocol::NodeId;

use crate::runtime::plumbing::threads::{ThreadHandle, spawn};
use crate::{limits, system};

/// The reason for a name lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    /// A Raft connection.
    Peer(Target),
    /// Fetching a snapshot from this peer.
    Snapshot(NodeId),
}

/// A name to resolve. It replaces any pending lookup with the same purpose.
pub(super) struct LookUp {
    pub(super) purpose: Purpose,
    pub(super) attempt: Attempt,
}

pub(super) struct Found {
    /// The purpose and the `host:port` of the request.
    pub(super) purpose: Purpose,
    pub(super) address: String,
    pub(super) answer: Answer,
}

/// At least one `ip:port`, in the system's order of preference, or the reason why there is none.
pub(super) type Answer = Result<Vec<String>, String>;

pub(super) struct Names {
    pub(super) handle: ThreadHandle<Arc<ThreadPark>>,
    pub(super) wanted: Receiver<Vec<LookUp>>,
    pub(super) found: Sender<Vec<Found>>,
}

/// Matches requests with answers. A name has at most one thread at a time, however often it is asked for.
#[derive(Default)]
struct Lookups {
    /// Each pending request with its address, and the time at which it is given up.
    pending: Vec<(Purpose, String, Time)>,
    running: Vec<String>,
    /// The answers that came after their requests were given up, with the time at which they expire. Without them, a
    /// name server that is slow but works would never be of use.
    late: BTreeMap<String, (Vec<String>, Time)>,
}

impl Names {
    /// Starts the thread. Shutdown does not wait for the thread, because an unfinished lookup can safely be abandoned.
    pub(super) fn spawn(self) -> io::Result<()> {
        spawn("names", self.handle.stop.clone(), move || self.run(look_up)).map(drop)
    }

    /// Runs until the thread is asked to stop.
    fn run(mut self, resolve: fn(&str) -> Answer) {
        let mut lookups = Lookups::default();
        let (sender, answers) = mpsc::channel::<(String, Answer)>();
        while !self.handle.stop.is_asked() {
            let now = system::now();
            while let Some(mut batch) = self.wanted.take() {
                for request in batch.drain(..) {
                    if let Some(address) = lookups.ask(now, request, self.found.batch()) {
                        let sender = sender.clone();
                        let parking = self.handle.parking.clone();
                        let own = address.clone();
                        let started = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
                            let answer = resolve(&own);
                            let _ = sender.send((own, answer)); // the node may be stopping
                            parking.notify();
                        });
                        if let Err(error) = started {
                            lookups.answered(now, address, Err(error.to_string()), self.found.batch());
                        }
                    }
                }
            }
            let next_timeout = lookups.give_up(now, self.found.batch());
            self.found.flush();

            let mut answer = None;
            let (wanted, found, stop) = (&self.wanted, &self.found, &self.handle.stop);
            let is_idle = || {
                answer = answers.try_recv().ok();
                answer.is_none() && wanted.is_empty() && !found.can_flush() && !stop.is_asked()
            };
            if self.handle.parking.may_sleep(is_idle) {
                self.handle.wait.sleep((next_timeout != Time::NEVER).then(|| next_timeout.since(now).into()));
            }
            self.handle.parking.awake();
            if let Some((address, answer)) = answer {
                lookups.answered(system::now(), address, answer, self.found.batch());
            }
        }
    }
}

impl Lookups {
    /// Takes a request. Returns the address if a thread must be started to resolve it.
    fn ask(&mut self, now: Time, request: LookUp, found: &mut Vec<Found>) -> Option<String> {
        let LookUp { purpose, attempt: Attempt { address, has_alternative } } = request;
        self.pending.retain(|(other, ..)| *other != purpose);
        self.late.retain(|_, (_, expires)| now < *expires);
        if let Some((addresses, _)) = self.late.remove(&address) {
            found.push(Found { purpose, address, answer: Ok(addresses) });
            return None;
        }
        let deadline = if has_alternative { now + Span::millis(limits::PEER_LOOKUP_MS) } else { Time::NEVER };
        self.pending.push((purpose, address.clone(), deadline));
        if self.running.contains(&address) {
            return None;
        }
        self.running.push(address.clone());
        Some(address)
    }

    fn answered(&mut self, now: Time, address: String, answer: Answer, found: &mut Vec<Found>) {
        self.running.retain(|running| *running != address);
        let before = found.len();
        let waiting = self.pending.extract_if(.., |(_, wanted, _)| *wanted == address);
        found.extend(waiting.map(|(purpose, address, _)| Found { purpose, address, answer: answer.clone() }));
        if let (Ok(addresses), true) = (answer, found.len() == before) {
            self.late.insert(address, (addresses, now + Span::millis(limits::PEER_LATE_ANSWER_MS)));
        }
    }

    /// Fails the requests whose time is up. Returns when the next one's is.
    fn give_up(&mut self, now: Time, found: &mut Vec<Found>) -> Time {
        for (purpose, address, _) in self.pending.extract_if(.., |(.., deadline)| *deadline <= now) {
            found.push(Found { purpose, address, answer: Err("the name server has not answered yet".to_owned()) });
        }
        self.pending.iter().map(|(.., deadline)| *deadline).min().unwrap_or(Time::NEVER)
    }
}

fn look_up(address: &str) -> Answer {
    let found = address.to_socket_addrs().map_err(|error| error.to_string())?;
    let found: Vec<String> = found.as_slice().iter().map(SocketAddr::to_string).collect();
    if found.is_empty() {
        return Err(format!("{address} has no address"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    fn request(number: u16, address: &str, has_alternative: bool) -> LookUp {
        let attempt = Attempt { address: address.to_owned(), has_alternative };
        LookUp { purpose: Purpose::Peer(Target::Join(number)), attempt }
    }

    #[test]
    fn a_name_that_gets_no_answer_delays_no_other_c176() {
        let (own, raft) = (ThreadHandle::in_park(), ThreadHandle::in_park());
        let (mut wanted, wanted_in) = raft.link_to::<Vec<LookUp>, _>(&own);
        let (found, mut found_in) = own.link_to::<Vec<Found>, _>(&raft);
        let stop = own.stop.clone();
        let resolve = |address: &str| {
            if address == "dead:1" {
                loop {
                    std::thread::park();
                }
            }
            look_up(address)
        };
        let names = Names { handle: own, wanted: wanted_in, found };
        let thread = std::thread::spawn(move || names.run(resolve));
        let addresses = ["dead:1", "no port", "127.0.0.1:7401"];
        wanted.batch().extend((0..).zip(addresses).map(|(number, address)| request(number, address, false)));
        wanted.flush();
        let mut answers = BTreeMap::new();
        let deadline = Instant::now() + Duration::from_secs(60);
        while answers.len() < 2 {
            assert!(Instant::now() < deadline, "C-176: only {answers:?}");
            match found_in.take() {
                Some(mut batch) => answers.extend(batch.drain(..).map(|found| (found.purpose, found.answer.ok()))),
                None => std::thread::yield_now(),
            }
        }
        stop.ask();
        thread.join().expect("no panic");
        assert_eq!(Vec::from_iter(answers.into_values()), [None, Some(vec!["127.0.0.1:7401".to_owned()])]);
    }

    #[test]
    fn a_slow_name_yields_to_an_alternative_and_its_answer_serves_the_next_attempt_c176() {
        let mut lookups = Lookups::default();
        let mut found = Vec::new();
        let timeout = Time(0) + Span::millis(limits::PEER_LOOKUP_MS);
        assert!(lookups.ask(Time(0), request(0, "slow:1", true), &mut found).is_some());
        assert!(lookups.ask(Time(0), request(1, "slow:1", true), &mut found).is_none(), "one thread per name");
        assert!(lookups.ask(Time(0), request(2, "only:1", false), &mut found).is_some());
        assert_eq!((lookups.give_up(Time(0), &mut found), found.len()), (timeout, 0));
        assert_eq!((lookups.give_up(timeout, &mut found), found.len()), (Time::NEVER, 2));

        let answer = Ok(vec!["192.0.2.1:1".to_owned()]);
        lookups.answered(timeout, "slow:1".to_owned(), answer.clone(), &mut found);
        assert!(lookups.ask(timeout, request(0, "slow:1", true), &mut found).is_none());
        assert_eq!((found.len(), &found[2].answer), (3, &answer));
        assert!(lookups.ask(timeout, request(0, "slow:1", true), &mut found).is_some(), "an answer serves once");
    }
}
