//! Three nodes take random work near their memory limit (C-94 to C-99). No node dies, a watcher that keeps up misses
//! no event, no request waits for ever, and no write is refused while the keys and their reserve fit.

use std::io::Write as _;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use base::limits::memory::{Budgets, Shape};
use base::random::SplitMix64;
use client::internal::ScanOptions;
use client::{Client, Error, Event, Index, Reason, Start, Status, Watch, WatchOptions};
use protocol::history::HistoryAction;
use protocol::transaction::Ttl;

use super::keys::{Group, TIMEOUT, client, ledger};
use super::{start_watchers, start_within};
use crate::harness::{Cluster, Setup, raftkv, wait_until};

/// This node is never paused or restarted, so its watcher keeps up.
const STEADY: usize = 0;
/// The node that differs from the others, if one does.
const ODD: usize = 2;
const VALUE_BYTES: [usize; 7] = [0, 30, 100, 700, 3_000, 20_000, 200_000];
const LEASE_TTL: Duration = Duration::from_secs(3);
const BEAT: &[u8] = b"beat";

struct Plan {
    /// The memory of each node.
    mib: [u64; 3],
    value_bytes: &'static [usize],
    /// The work goes on for this long, and at least until each kind was done once.
    time: Duration,
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Overwrite,
    ThinOut,
    RemoveRange,
    CloseLease,
    ExpireLease,
    Compact,
}

#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    Snapshots,
    Pause(usize),
    Restart(usize),
}

struct Run {
    plan: Plan,
    cluster: Cluster,
    client: Client,
    random: SplitMix64,
    groups: Vec<Group>,
    names: u64,
}

/// Ends the background clients, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

#[test]
#[ignore = "it is a random load of ten seconds: `.ci/search MINUTES pressure` runs it"]
fn nodes_stay_within_their_memory_under_pressure_c94() {
    run(Plan { value_bytes: &VALUE_BYTES[3..], time: Duration::ZERO, ..Plan::of([64; 3]) });
}

#[test]
#[ignore = "it takes ten minutes: `.ci/search MINUTES pressure` runs it"]
fn ten_minutes_at_128_mib_c94() {
    run(Plan::of([128; 3]));
}

#[test]
#[ignore = "it takes ten minutes: `.ci/search MINUTES pressure` runs it"]
fn ten_minutes_at_1_gib_c94() {
    run(Plan::of([1024; 3]));
}

#[test]
#[ignore = "it takes ten minutes: `.ci/search MINUTES pressure` runs it"]
fn ten_minutes_with_unequal_memory_c98() {
    run(Plan::of([256, 512, 128]));
}

impl Plan {
    /// A run of ten minutes, or of `PRESSURE_SECONDS`.
    fn of(mib: [u64; 3]) -> Plan {
        let seconds = std::env::var("PRESSURE_SECONDS").map_or(600, |text| text.parse().expect("a number of seconds"));
        Plan { mib, value_bytes: &VALUE_BYTES, time: Duration::from_secs(seconds) }
    }

    /// The default of `state-bytes-max` on the smallest node.
    fn state_bytes(&self) -> u64 {
        let mib = self.mib.into_iter().min().expect("there are three");
        Budgets::within(mib << 20, Shape { io_threads: 1, client_bytes: None }).state
    }
}

fn run(plan: Plan) {
    use Work::*;
    let mut run = Run::start(plan);
    let _watchers = start_watchers(&run.cluster);
    let is_over = AtomicBool::new(false);
    let (beater, lister, steady) = (client(&run.cluster), client(&run.cluster), run.cluster.ports.client(STEADY));
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        let background = [scope.spawn(|| beat(beater, &steady, &is_over)), scope.spawn(|| list(lister, &is_over))];
        let end = Instant::now() + run.plan.time;
        let kinds = [Overwrite, ThinOut, CloseLease, RemoveRange, ExpireLease, Compact];
        kinds.into_iter().for_each(|work| run.round(work));
        while Instant::now() < end && !background.iter().any(|thread| thread.is_finished()) {
            let work = run.pick(&kinds);
            run.round(work);
        }
    });
    run.cluster.wait_caught_up();
    run.check_nodes();
}

impl Run {
    fn start(plan: Plan) -> Run {
        let cluster = Cluster::prepare("pressure", 3, Setup::default());
        let random = SplitMix64::new(testkit::seed());
        let mut run = Run { plan, client: client(&cluster), cluster, random, groups: Vec::new(), names: 0 };
        (0..3).for_each(|node| run.start_node(node));
        run.cluster.wait_caught_up();
        run.client.change_history(HistoryAction::On).expect("history can be turned on");
        run.client.update(BEAT, &0u64.to_be_bytes()).expect("the store is empty");
        run
    }

    fn start_node(&mut self, node: usize) {
        start_within(&mut self.cluster, node, raftkv(), self.plan.mib[node]);
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize]
    }

    /// Does one kind of work and fills the store again, while one node may be in trouble.
    fn round(&mut self, work: Work) {
        let victim = self.pick(&[1, ODD]);
        let trouble = self.pick(&[Trouble::None, Trouble::Snapshots, Trouble::Pause(victim), Trouble::Restart(victim)]);
        self.report(work, trouble);
        match trouble {
            Trouble::Pause(node) => self.cluster.signal(node, libc::SIGSTOP),
            Trouble::Restart(node) => self.cluster.kill(node),
            Trouble::None | Trouble::Snapshots => {}
        }
        let snapshots = (0..3).filter(|_| matches!(trouble, Trouble::Snapshots)).map(|node| {
            let (mut client, address) = (client(&self.cluster), self.cluster.ports.client(node));
            // A node that installs a snapshot or has shed history may refuse.
            std::thread::spawn(move || drop(client.admin().take_snapshot(Some(&address))))
        });
        let snapshots: Vec<_> = snapshots.collect();
        self.work(work);
        match trouble {
            Trouble::Pause(node) => self.cluster.signal(node, libc::SIGCONT),
            Trouble::Restart(node) => self.start_node(node),
            Trouble::None | Trouble::Snapshots => {}
        }
        while self.add_group(Ttl::Forever) {}
        snapshots.into_iter().for_each(|thread| thread.join().expect("it has finished"));
        self.check_nodes();
    }

    fn work(&mut self, work: Work) {
        if self.groups.is_empty() {
            self.add_group(Ttl::Forever);
        }
        let at = self.random.below(self.groups.len() as u64) as usize;
        match work {
            Work::Overwrite => self.overwrite(at),
            Work::ThinOut => self.groups.iter().rev().take(4).for_each(|group| group.thin_out(&self.cluster)),
            Work::RemoveRange => self.remove_groups_from(at),
            Work::CloseLease | Work::ExpireLease => {
                self.remove_groups_from(at);
                self.fill_a_lease_and_end_it(matches!(work, Work::CloseLease));
            }
            Work::Compact => {
                let revision = self.client.history().expect("history is on").revision;
                // A trim may have come first.
                let _ = self.client.change_history(HistoryAction::Compact(revision));
            }
        }
    }

    /// One writer may be refused while the others make values smaller, so only a refusal after which the keys have not
    /// shrunk is judged.
    fn overwrite(&mut self, group: usize) {
        let (value_bytes, mut before) = (self.pick(self.plan.value_bytes), u64::MAX);
        while !self.groups[group].write(&self.cluster, value_bytes, Ttl::Forever) {
            let key_bytes = self.key_bytes();
            if key_bytes >= before {
                return self.check_refusal(key_bytes);
            }
            before = key_bytes;
        }
    }

    fn remove_groups_from(&mut self, at: usize) {
        self.groups.drain(at..).for_each(|group| group.remove(&mut self.client));
    }

    /// Writes new keys that would take about half of the store. Returns whether they fit, and judges the refusal if not.
    fn add_group(&mut self, ttl: Ttl) -> bool {
        let value_bytes = self.pick(self.plan.value_bytes);
        self.names += 1;
        let group = Group { name: self.names, numbers: 0..self.plan.state_bytes() / 2 / (value_bytes as u64 + 100) };
        let fits = group.write(&self.cluster, value_bytes, ttl);
        if !fits {
            self.check_refusal(self.key_bytes());
        }
        // The keys of a refused group may be few, but each later piece of work on it would visit all its numbers.
        let written = group.count(&mut self.client);
        self.groups.push(Group { numbers: 0..group.numbers.end.min(4 * written + 8_000), ..group });
        fits
    }

    fn fill_a_lease_and_end_it(&mut self, closes: bool) {
        // Only a named lease can have more than 1,024 keys.
        let ttl = if closes { TIMEOUT } else { LEASE_TTL };
        // The groups that were removed may have been too small to end the refusals of a full store.
        let (name, lease) = loop {
            self.names += 1;
            let name = NonZeroU64::new(self.names).expect("it was raised");
            match self.client.open_named_lease(name, ttl) {
                Err(Error { reason: Reason::NoSpace, .. }) => self.check_refusal(self.key_bytes()),
                // An earlier attempt has opened the lease, and its reply was lost with a node.
                Err(Error { status: Status::Exists, effect: client::Effect::Unknown, .. }) => continue,
                result => break (name, result.expect("only a full store refuses a lease").id),
            }
            self.remove_groups_from(self.groups.len() - 1);
        };
        let (kept, is_filled, mut keeper) = (self.groups.len(), AtomicBool::new(false), client(&self.cluster));
        std::thread::scope(|scope| {
            let _stop = Stop(&is_filled);
            scope.spawn(|| {
                while !is_filled.load(Ordering::Relaxed) {
                    keeper.keep_lease(lease).expect("renewals never wait for memory");
                    std::thread::park_timeout(LEASE_TTL / 30);
                }
            });
            while self.add_group(Ttl::Named(name.get())) {}
        });
        if closes {
            self.client.close_lease(lease).expect("a lease can always be closed");
        }
        for group in self.groups.drain(kept..) {
            wait_until(TIMEOUT, "the keys of the lease expire", || group.count(&mut self.client) == 0);
        }
    }

    /// Checks that the refusal of a write was justified: the keys are near their limit, of which search indexes and the
    /// ends of spans may take a part. The load of the nodes is no excuse.
    fn check_refusal(&self, key_bytes: u64) {
        let limit = self.plan.state_bytes();
        assert!(key_bytes >= limit / 8 * 7, "a write was refused at {key_bytes} bytes, below the limit of {limit}");
    }

    /// The keys and their reserve, once the steady node has applied all acknowledged writes.
    fn key_bytes(&self) -> u64 {
        let only = Some(self.cluster.ports.client(STEADY));
        let options = ScanOptions { to: BEAT.to_vec(), only, ..ScanOptions::default() };
        client(&self.cluster).count(&options).expect("a linearizable read");
        ledger(&self.cluster, STEADY, &["keys", "reserve"])
    }

    fn check_nodes(&mut self) {
        for node in 0..3 {
            assert!(self.cluster.is_running(node), "node {node} has ended within {} MiB", self.plan.mib[node]);
        }
    }

    fn report(&self, work: Work, trouble: Trouble) {
        if self.plan.time > Duration::ZERO {
            let parts = ["keys", "history", "held", "reserve", "unused", "buffers"];
            let parts = parts.map(|part| format!("{part} {}", ledger(&self.cluster, STEADY, &[part]) >> 20));
            let _ = writeln!(std::io::stderr(), "MiB: {}; next {work:?}, {trouble:?}", parts.join(", "));
        }
    }
}

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Counts up in one key without enlarging it, and expects each number with its predecessor from a watch on one node.
fn beat(mut client: Client, address: &str, is_over: &AtomicBool) {
    let watch_after = |revision| {
        let mut options = WatchOptions::default();
        (options.from, options.to, options.with_previous) = (BEAT.to_vec(), [BEAT, b"\0"].concat(), true);
        options.start = Start::After(revision);
        Watch::new(vec![address.to_owned()], options)
    };
    let mut watch = watch_after(client.get(BEAT).expect("a read").expect("it was written").revision);
    let term = |client: &mut Client| client.status_of(address).expect("the node answers").term;
    let (mut last_term, mut is_open) = (term(&mut client), false);
    for number in (1u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let revision = client.update(BEAT, &number.to_be_bytes()).expect("a full store accepts this").revision;
        let events = events_up_to(&mut watch, revision);
        let is_whole = matches!(&events[..], [Event::Previous(old), Event::Written { entry, .. }]
            if old.value == (number - 1).to_be_bytes() && entry.value == number.to_be_bytes());
        // An election closes the watch, and a watch that is not open holds no history.
        let this_term = term(&mut client);
        let has_elected = std::mem::replace(&mut last_term, this_term) != this_term;
        is_open &= !has_elected;
        assert!(is_whole || !is_open && events.contains(&Event::Reset), "write {number}: {events:?}");
        is_open = !has_elected;
        if has_elected {
            // The watch has moved on to another node, which may be paused, behind or of an older version.
            watch = watch_after(revision);
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

fn events_up_to(watch: &mut Watch, revision: Index) -> Vec<Event> {
    let (mut events, end) = (Vec::new(), Instant::now() + TIMEOUT);
    loop {
        assert!(Instant::now() < end, "the watch stays before revision {revision}: {events:?}");
        match watch.next(TIMEOUT) {
            Ok(Some(Event::Complete(reached))) if reached >= revision => return events,
            Ok(Some(Event::Complete(_)) | None) | Err(_) => {}
            Ok(Some(event)) => events.push(event),
        }
    }
}

/// Lists all keys again and again, slowly. A node may end a listing that holds too much.
fn list(mut client: Client, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let items = client.scan(ScanOptions::default()).into_iter().flatten().map_while(Result::ok);
        for _ in items.step_by(1_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
            std::thread::park_timeout(Duration::from_millis(10));
        }
        std::thread::park_timeout(Duration::from_millis(200));
    }
}
