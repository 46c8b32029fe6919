//! Renewals of leases, in turn and on a timer, at the leader and at a follower (C-44).

use base::time::Span;
use protocol::SessionId;
use protocol::command::Leases;

use super::*;

/// The ways to renew a lease: the protocol and the node. A follower would redirect a native client.
const WAYS: [(Protocol, usize); 3] = [(Protocol::Native, 0), (Protocol::Etcd, 0), (Protocol::Etcd, 1)];
const TICK: Span = Span::millis(10);

/// A cluster with leases that have the names 1 to 5. `lease` is the first.
struct Scene {
    cluster: MemoryCluster,
    lease: SessionId,
}

impl Scene {
    fn new() -> Scene {
        let mut cluster = cluster();
        cluster.execute(&Command::OpenNamedLease { name: 1, ttl_ms: 600_000 });
        let mut scene = Scene { cluster, lease: SessionId(0) };
        scene.lease = SessionId(scene.entries());
        (2..=5).for_each(|name| scene.cluster.execute(&Command::OpenNamedLease { name, ttl_ms: 600_000 }));
        scene
    }

    fn entries(&self) -> u64 {
        self.cluster.nodes[0].replica.store().applied().0
    }

    fn connect(&mut self, (protocol, node): (Protocol, usize)) -> Client {
        Client::connect(&mut self.cluster, node, protocol, "root", 1)
    }

    /// Renews the lease. An etcd client opens a stream for that.
    fn renew(&mut self, client: &mut Client) {
        let id = self.lease.0.to_le_bytes();
        match client.protocol {
            Protocol::Native => client.native(&mut self.cluster, Request::Write(Command::KeepLeases(Leases::one(&id)))),
            _ => client.etcd(&mut self.cluster, "Lease/LeaseKeepAlive", Message::default().with_number(1, 1)),
        }
    }

    /// Runs for some ticks, in each of which `timer` sends a renewal. Returns the replies that it gets.
    fn run_timer(&mut self, timer: &mut Client, ticks: usize) -> usize {
        let tick = |_| {
            self.renew(timer);
            self.cluster.pass(TICK);
            timer.replies(&mut self.cluster)
        };
        (0..ticks).map(tick).sum()
    }
}

#[test]
fn a_client_that_renews_in_turn_waits_for_no_timer_c44() {
    for (way, reconnects) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        let mut scene = Scene::new();
        let mut other = scene.connect(WAYS[0]);
        let mut client = scene.connect(way);
        let mut waits = 0;
        for _ in 0..150 {
            scene.renew(&mut client);
            let ticks = (0..20).position(|_| {
                scene.run_timer(&mut other, 1);
                client.replies(&mut scene.cluster) == 1
            });
            waits += usize::from(ticks.expect("an answer") > 0);
            if reconnects {
                client = scene.connect(way);
            }
        }
        // A native connection that stays open waits once at its start, which shows that it has no timer.
        assert!(waits <= usize::from(way.0 == Protocol::Native && !reconnects), "{way:?}, {reconnects}: {waits}");
    }
}

#[test]
fn renewals_on_a_fast_timer_share_entries_and_are_not_slow_requests_c44() {
    let mut scene = Scene::new();
    scene.cluster.logs.slow.set_threshold(Some(Span::millis(20)));
    let mut timer = scene.connect(WAYS[0]);
    scene.run_timer(&mut timer, 11);
    let before = scene.entries();
    assert_eq!(scene.run_timer(&mut timer, 200), 200);
    assert_eq!(scene.entries() - before, 20);
    assert_eq!(scene.cluster.logs.slow.recent(), []);
}

#[test]
fn clients_with_one_lease_each_share_entries_c44() {
    for way in WAYS {
        let mut scene = Scene::new();
        let mut clients = Vec::from_iter((0..100).map(|_| scene.connect(way)));
        let mut round = |scene: &mut Scene| {
            let before = scene.entries();
            for client in &mut clients {
                scene.renew(client);
                scene.cluster.pass(TICK);
            }
            scene.entries() - before
        };
        round(&mut scene);
        assert!(round(&mut scene) <= 11, "{way:?}");
    }
}

#[test]
fn a_timer_that_has_got_every_answer_at_once_is_found_again_c44() {
    let mut scene = Scene::new();
    let (mut timer, mut in_turn) = (scene.connect(WAYS[0]), scene.connect(WAYS[1]));
    for _ in 0..200 {
        scene.renew(&mut in_turn);
        scene.run_timer(&mut timer, 1);
    }
    scene.run_timer(&mut timer, 1_100);
    let before = scene.entries();
    scene.run_timer(&mut timer, 200);
    assert_eq!(scene.entries() - before, 20);
}

/// etcd's Go client sends each call to the next of its endpoints.
#[test]
fn a_client_that_renews_in_turn_at_rotating_nodes_waits_for_no_timer_c44() {
    let mut scene = Scene::new();
    let mut clients = [0, 1, 2].map(|node| scene.connect((Protocol::Etcd, node)));
    for renewal in 0..150 {
        let client = &mut clients[renewal % 3];
        let name = Message::default().with_number(1, 1 + renewal as u64 % 5);
        client.etcd(&mut scene.cluster, "Lease/LeaseKeepAlive", name);
        scene.cluster.pass(TICK);
        assert_eq!(client.replies(&mut scene.cluster), 1, "{renewal}");
        scene.cluster.pass(TICK.times(2));
    }
}
