//! Compares a caller's certificate with the address that it calls from, as etcd does at its peer and metrics ports
//! (C-127).
//!
//! A certificate without hosts may be presented from anywhere. One with hosts must have the address, or a DNS name that
//! belongs to it. The system resolver blocks, so each lookup runs on a thread of its own, where it delays no other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex};

use base::mailbox::Parking;
use base::time::{Span, Time};
use protocol::address::Address;

use crate::limits::tls::{SOURCE_ANSWER_MS, SOURCE_LOOKUPS_MAX};
use crate::logging::lock;
use crate::net::port::Port;
use crate::net::stream::{Remote, Stream};
use crate::net::tls;
use crate::runtime::shared::certificates::Certificates;
use crate::runtime::shared::process::Process;
use crate::system;

/// The address of a caller, and the hosts that its certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) address: IpAddr,
    /// IP addresses, DNS names and wildcards.
    pub(super) hosts: Vec<String>,
}

impl Source {
    /// Returns the address and the certified hosts of an accepted caller, if its port compares the two (C-127).
    pub(super) fn of(stream: &Stream, certificates: &Certificates, process: &Process) -> Option<Source> {
        let credentials = certificates.credentials();
        let is_checked = credentials.policy.restrictions.checked_sources.contains(&stream.port());
        let certificate = stream.tls().filter(|_| is_checked)?.chain().first()?;
        let Remote::At(remote) = stream.remote() else { return None };
        let mut hosts = tls::hosts(certificate);
        if stream.port() == Port::Peers && hosts.iter().any(|host| host.starts_with("*.")) {
            // Go gets all names of an address, but the system resolver only one, which for a pod may be that of another
            // service. The members' hosts that a wildcard covers stand in for the other names.
            let recorded = process.published.members();
            let listed = process.config.etcd.iter().flat_map(|own| &own.initial_cluster);
            let listed = listed.flat_map(|member| &member.peer_urls).map(|url| &url.address);
            let addresses = recorded.iter().map(|member| &member.peer_address).chain(listed);
            let of_members = addresses.filter_map(|address| Address::parse(address).ok()).map(|address| address.host);
            hosts.extend(of_members.filter(|host| credentials.admits_host(stream, host)).map(str::to_owned));
        }
        Some(Source { address: remote.ip(), hosts })
    }
}

/// The lookups of one handshake thread.
pub(super) struct Sources {
    running: BTreeSet<Question>,
    /// The recent answers, each with the time at which it expires.
    answers: BTreeMap<Question, (Answer, Time)>,
    /// The answers that the lookups' threads have left.
    arrived: Arc<Mutex<Vec<(Question, Answer)>>>,
    /// Wakes the handshake thread.
    parking: Arc<Parking>,
    resolve: fn(&Question) -> Answer,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Question {
    NameOf(IpAddr),
    AddressesOf(String),
}

/// The pairs of a name and an address that belong together. A failed lookup has none.
type Answer = Vec<(String, IpAddr)>;

impl Sources {
    pub(super) fn new(parking: Arc<Parking>) -> Sources {
        Sources { running: BTreeSet::new(), answers: BTreeMap::new(), arrived: Arc::default(), parking, resolve }
    }

    /// Returns whether the certificate covers the address, or `None` if that depends on a lookup. Call it again after
    /// [`Sources::receive`] has returned true.
    pub(super) fn is_covered(&mut self, now: Time, source: &Source) -> Option<bool> {
        let is_address = |host: &String| host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical() == source.address);
        if source.hosts.is_empty() || source.hosts.iter().any(is_address) {
            return Some(true);
        }
        self.answers.retain(|_, (_, expires)| now < *expires);
        let mut unanswered = Vec::new();
        for question in source.questions() {
            match self.answers.get(&question) {
                Some((answer, _)) if source.is_confirmed_by(answer) => return Some(true),
                Some(_) => {}
                None => unanswered.push(question),
            }
        }
        if unanswered.is_empty() {
            return Some(false);
        }
        for question in unanswered {
            self.ask(question);
        }
        None
    }

    /// Whether [`Sources::receive`] has work. The handshake thread must check this before sleeping.
    pub(super) fn has_answers(&self) -> bool {
        !lock(&self.arrived).is_empty()
    }

    /// Takes the answers that have arrived. Returns true if there were any.
    pub(super) fn receive(&mut self, now: Time) -> bool {
        let before = self.running.len();
        for (question, answer) in lock(&self.arrived).drain(..) {
            self.running.remove(&question);
            self.answers.insert(question, (answer, now + Span::millis(SOURCE_ANSWER_MS)));
        }
        self.running.len() < before
    }

    /// Starts a lookup, unless it runs already. If there is no thread for it, the next check asks again.
    fn ask(&mut self, question: Question) {
        if self.running.len() >= SOURCE_LOOKUPS_MAX || self.running.contains(&question) {
            return;
        }
        let own = question.clone();
        let arrived = self.arrived.clone();
        let parking = self.parking.clone();
        let resolve = self.resolve;
        let started = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let answer = resolve(&own);
            lock(&arrived).push((own, answer));
            parking.notify();
        });
        self.running.extend(started.is_ok().then_some(question));
    }
}

impl Source {
    fn names(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(|host| host.parse::<IpAddr>().is_err())
    }

    fn questions(&self) -> impl Iterator<Item = Question> + '_ {
        let reverse = self.names().next().map(|_| Question::NameOf(self.address));
        let exact = self.names().filter(|name| !name.starts_with("*."));
        reverse.into_iter().chain(exact.cloned().map(Question::AddressesOf))
    }

    fn is_confirmed_by(&self, answer: &Answer) -> bool {
        let mut found = answer.iter().filter(|(_, address)| address.to_canonical() == self.address);
        found.any(|(found, _)| self.names().any(|own| is_match(own, found)))
    }
}

/// Whether a certificate's name matches a name from the resolver. As in etcd, a wildcard stands for any number of
/// labels.
fn is_match(own: &str, found: &str) -> bool {
    let own = own.trim_end_matches('.').to_ascii_lowercase();
    let found = found.trim_end_matches('.').to_ascii_lowercase();
    match own.strip_prefix('*') {
        Some(domain) if domain.starts_with('.') => found.ends_with(domain),
        _ => own == found,
    }
}

fn resolve(question: &Question) -> Answer {
    match question {
        Question::NameOf(address) => system::name_of(*address).map(|name| (name, *address)).into_iter().collect(),
        Question::AddressesOf(name) => {
            let found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
            found.map(|address| (name.clone(), address.ip())).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::runtime::plumbing::threads::ThreadHandle;

    const CALLER: [u8; 4] = [192, 0, 2, 1];

    /// A name server that knows the caller as `reverse.pods.example` and `forward.example`, and hangs on one name.
    fn pretend(question: &Question) -> Answer {
        match question {
            Question::NameOf(address) => vec![("Reverse.pods.example.".to_owned(), *address)],
            Question::AddressesOf(name) if name == "dead.example" => loop {
                std::thread::park();
            },
            Question::AddressesOf(name) if name == "forward.example" => vec![(name.clone(), CALLER.into())],
            Question::AddressesOf(name) => vec![(name.clone(), [192, 0, 2, 2].into())],
        }
    }

    fn source(hosts: &str) -> Source {
        Source { address: CALLER.into(), hosts: hosts.split_whitespace().map(str::to_owned).collect() }
    }

    #[test]
    fn a_certificate_covers_an_address_by_itself_or_by_a_lookup_in_either_direction_c127() {
        let mut sources = Sources { resolve: pretend, ..Sources::new(ThreadHandle::in_park().parking) };
        for (hosts, is_covered) in [("", true), ("dead.example ::ffff:192.0.2.1", true), ("192.0.2.2", false)] {
            assert_eq!(sources.is_covered(Time(0), &source(hosts)), Some(is_covered), "{hosts} needs no lookup");
        }
        for (hosts, is_covered) in [
            ("dead.example forward.example", true),
            ("reverse.pods.example", true),
            ("192.0.2.2 *.example", true),
            ("*.reverse.pods.example *e.pods.example pods.example", false),
        ] {
            let deadline = Instant::now() + Duration::from_secs(60);
            while sources.is_covered(Time(0), &source(hosts)).is_none() {
                assert!(Instant::now() < deadline, "{hosts}");
                sources.receive(Time(0));
                std::thread::yield_now();
            }
            assert_eq!(sources.is_covered(Time(0), &source(hosts)), Some(is_covered), "{hosts}");
        }
        assert_eq!(sources.is_covered(Time(0), &source("dead.example")), None);
        let later = Time(0) + Span::millis(SOURCE_ANSWER_MS);
        assert_eq!(sources.is_covered(later, &source("forward.example")), None, "the answers have expired");
    }
}
