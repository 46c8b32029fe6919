//! Follows the machine's addresses while the node runs (C-330).
//!
//! The thread `addresses` checks each second whether the machine still has the addresses that the node listens on. It
//! listens on the new addresses of the node's names and [`Routes`], and publishes what is still wrong ([`problems`]). A
//! lookup is likely to hang just when an address is lost, so the thread `own-names` does the lookups. A node that
//! listens only on wildcards and on loopback has neither thread.

mod problems;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded, select};
use log::{info, warn};
use protocol::address::Address;

use crate::limits;
use crate::net::bound::Bound;
use crate::net::listen::{Endpoint, HostName, has_address, is_outside, listen_too};
use crate::net::timeout::timeout;
use crate::net::tls::is_loopback;
use crate::runtime::routes::lookup::{Answer, look_up, look_up_members};
use crate::runtime::routes::{Choice, Routes};
use crate::runtime::shared::process::Process;
use crate::runtime::shared::settings::Config;
use problems::{AddressProblems, Advertised, Listening};

/// The results of one round of lookups.
struct Lookups {
    /// The addresses of the advertised client address; `None` if its lookup has failed.
    advertised: Option<Vec<SocketAddr>>,
    /// The name of each endpoint, if it has one.
    hosts: Vec<Option<HostName>>,
    /// The other members' addresses, which are looked up only if a name is masked.
    members: BTreeMap<usize, Answer>,
}

struct AddressLoop {
    process: Arc<Process>,
    /// The threads that accept own the sockets, so that a stop closes them.
    endpoints: Vec<Weak<Bound>>,
    /// The name of each endpoint, if it has one.
    hosts: Vec<Option<HostName>>,
    advertised: Advertised,
    routes: Routes,
    /// The sockets of the start, which stay open for as long as the machine has their addresses. One that a
    /// route has chosen does not, because the start may have come before the private network.
    started_with: Vec<SocketAddr>,
}

/// Starts the threads, if an address of `bound` can change. They have no work to finish, and are never joined.
pub(super) fn spawn(process: Arc<Process>, bound: Vec<Arc<Bound>>) -> io::Result<()> {
    let can_change = |bound: &Arc<Bound>| {
        let can_be_lost = |address: &SocketAddr| !address.ip().is_unspecified() && is_outside(address);
        bound.endpoint.host.is_some() || bound.addresses().iter().any(can_be_lost)
    };
    if !bound.iter().any(can_change) {
        return Ok(());
    }
    let name = advertised_address(&process.config);
    let mut hosts = Vec::from_iter(bound.iter().map(|bound| bound.endpoint.host.clone()));
    let routes = process.config.routes.after_start();
    let others = routes.others.clone();
    let sockets = bound.iter().flat_map(|bound| bound.addresses());
    let address_loop = AddressLoop {
        advertised: Advertised::new(name.clone(), process.config.native_port()),
        hosts: hosts.clone(),
        endpoints: bound.iter().map(Arc::downgrade).collect(),
        started_with: sockets.filter(|socket| !routes.in_use.contains(&socket.ip())).collect(),
        routes,
        process: process.clone(),
    };
    let (sender, lookups) = bounded(1);
    let look_up_again = move || {
        while sender.send(look_up_all(&name, &mut hosts, &others)).is_ok() {
            let is_well = process.addresses.is_reachable() && process.addresses.loss().is_none();
            std::thread::sleep(timeout(if is_well { limits::OWN_LOOKUP_MS } else { limits::ADDRESS_CHECK_MS }).into());
        }
    };
    std::thread::Builder::new().name("own-names".to_owned()).spawn(look_up_again)?;
    std::thread::Builder::new().name("addresses".to_owned()).spawn(move || address_loop.run(&lookups)).map(drop)
}

/// The `host:port` to which native clients are sent for this node.
fn advertised_address(config: &Config) -> String {
    let of_etcd = config.etcd.iter().flat_map(|member| &member.client_urls).map(|url| &url.address);
    let own = config.members.iter().filter(|member| member.id == config.id && config.etcd.is_none());
    let all = of_etcd.chain(own.map(|member| &member.client_address));
    // As in the member list, the first address that is not on loopback is preferred.
    let is_on_loopback = |address: &&String| Address::parse(address).is_ok_and(|address| is_loopback(address.host));
    all.min_by_key(is_on_loopback).cloned().unwrap_or_default()
}

/// The advertised name comes first. Otherwise a change between the two lookups would show a new address that the node
/// has had no chance to listen on.
fn look_up_all(advertised: &str, hosts: &mut [Option<HostName>], others: &[String]) -> Lookups {
    let advertised = look_up(advertised).ok();
    for host in hosts.iter_mut().flatten() {
        if let Ok(found) = look_up(&host.address) {
            host.found = found;
        }
    }
    let members = if is_any_masked(hosts) { look_up_members(others) } else { BTreeMap::new() };
    Lookups { advertised, hosts: hosts.to_vec(), members }
}

fn is_any_masked(hosts: &[Option<HostName>]) -> bool {
    hosts.iter().flatten().any(HostName::is_masked)
}

impl AddressLoop {
    /// Runs until a thread that accepts has ended.
    fn run(mut self, lookups: &Receiver<Lookups>) {
        let interval = Duration::from(timeout(limits::ADDRESS_CHECK_MS));
        let reached = self.process.addresses.connections();
        loop {
            select! {
                recv(lookups) -> lookups => match lookups {
                    Ok(lookups) => self.take(lookups),
                    Err(_) => return,
                },
                recv(reached) -> ends => {
                    let [own, member] = ends.expect("the process has the sender");
                    // A name that is not masked now may be at the next start.
                    if self.hosts.iter().flatten().any(|host| host.is_own) {
                        self.routes.reached(own, member);
                    }
                },
                default(interval) => {},
            }
            let choice = if is_any_masked(&self.hosts) { self.routes.choose() } else { Choice::default() };
            let unstored = self.routes.store(&self.process.disk).err();
            let unstored =
                unstored.map(|failed| format!("cannot record the interface that leads to the members: {failed}"));
            let Some(endpoints) = self.endpoints.iter().map(Weak::upgrade).collect::<Option<Vec<_>>>() else { return };
            let problems = self.check(&endpoints, &choice);
            self.publish(problems, unstored);
        }
    }

    fn take(&mut self, lookups: Lookups) {
        if let Some(addresses) = lookups.advertised {
            self.advertised.resolved(addresses);
        }
        self.hosts = lookups.hosts;
        self.routes.resolved(lookups.members);
    }

    fn check(&mut self, endpoints: &[Arc<Bound>], choice: &Choice) -> AddressProblems {
        let mut listening = Vec::new();
        for (bound, host) in endpoints.iter().zip(&self.hosts) {
            let obstacle = host.as_ref().and_then(|host| self.follow(bound, host, choice, endpoints).err());
            listening.extend(bound.addresses().into_iter().map(|address| Listening {
                port: bound.endpoint.port,
                address,
                is_lost: has_address(address) == Some(false),
                obstacle: obstacle.clone(),
            }));
        }
        // Accepting rotates the sockets, which must not change the text of a problem.
        listening.sort_by_key(|listening| listening.address);
        self.advertised.judge(&listening, |address| has_address(address) == Some(true))
    }

    /// `unstored` is the reason why the record of the interfaces is not durable.
    fn publish(&self, problems: AddressProblems, unstored: Option<String>) {
        let addresses = &self.process.addresses;
        let problem = problems.problem().map(str::to_owned).or(unstored);
        addresses.set_reachable(!problems.is_unreachable);
        let mut state = addresses.state();
        if problem != state.problem {
            match &problem {
                Some(problem) => warn!("{problem}"),
                None => info!("this node's addresses are in order again"),
            }
        }
        state.loss = problems.loss;
        state.problem = problem;
    }

    /// Listens on the machine's addresses that the endpoint's name has gained. An error says what prevents that.
    fn follow(&self, bound: &Bound, host: &HostName, choice: &Choice, all: &[Arc<Bound>]) -> Result<(), String> {
        let addresses = if host.is_masked() { choice.added_to(&host.found)? } else { host.found.clone() };
        let port = bound.endpoint.port;
        let before = bound.addresses();
        let mut local = Vec::from_iter(addresses.iter().copied().filter(|address| has_address(*address) == Some(true)));
        for address in &mut local {
            // The settings may have left the number of the port to the system.
            address.set_port(before.first().map_or(address.port(), SocketAddr::port));
        }
        // `localhost` and 127.0.0.1 are often both listed.
        let is_bound = |address| all.iter().any(|it| it.endpoint.port == port && it.addresses().contains(address));
        let mut result = Ok(());
        for &address in local.iter().filter(|address| !is_bound(*address)) {
            let open_access: &[String] = match &host.beyond_loopback {
                _ if !is_outside(&address) => &[],
                Ok(open_access) => open_access,
                Err(why) => return Err(format!("{} leads to {address}, which {why}", host.address)),
            };
            match listen_too(bound, address) {
                Ok(()) => self.announce(&bound.endpoint, address, open_access),
                Err(error) => result = Err(format!("cannot listen on {address}: {error}")),
            }
        }
        // The sockets that the name has left behind are no loss, and would use up the files of a machine that gets a
        // new address every day. A name that was wrong for a moment must not leave a port open either.
        if local.iter().any(is_bound) {
            let is_named = |old: &SocketAddr| addresses.iter().any(|named| named.ip() == old.ip());
            let is_kept = |old: &SocketAddr| self.started_with.contains(old) && has_address(*old) != Some(false);
            let replaced = before.into_iter().filter(|old| !is_named(old) && !is_kept(old));
            replaced.for_each(|old| bound.close(old));
        }
        result
    }

    /// Reports a new socket, with the warnings that a start would have had for it.
    fn announce(&self, endpoint: &Endpoint, address: SocketAddr, open_access: &[String]) {
        let Endpoint { name, port, .. } = endpoint;
        info!("{name} has a new address: this node listens for {} on {address}, too", port.audience());
        let mut state = self.process.addresses.state();
        state.open_access.extend(open_access.iter().cloned());
        state.admits_any_host |= self.process.config.admits_any_host_at(endpoint, address);
    }
}
