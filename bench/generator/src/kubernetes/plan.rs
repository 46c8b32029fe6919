//! The load of a Kubernetes cluster as numbers. Sizes and churn are assumptions; the intervals are Kubernetes'
//! defaults.

use std::time::Duration;

/// The resources that are written. Their numbers are the first of all [`RESOURCES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A node's heartbeat. Its renewals are the small writes.
    Lease,
    Node,
    Pod,
    Event,
}

/// The effect of a write on its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// An open loop with this many writes per second.
    Rate(f64),
    /// A closed loop with this many writes in flight.
    FlatOut(usize),
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub nodes: u32,
    /// The pods and events that exist at any time.
    pub pods: u32,
    pub events: u32,
    pub pace: Pace,
    pub warm_up: Duration,
    pub duration: Duration,
    pub compaction_interval: Duration,
    /// Whether to compact even if the store has other keys.
    pub compacts_any_store: bool,
    /// The number of additional counts of all pods that are kept in flight.
    pub counts: usize,
}

pub(super) const API_SERVERS: usize = 3;
/// The resources that each API server lists, watches and counts. All but four have no objects.
pub(super) const RESOURCES: usize = 60;
pub(super) const EVENTS_PER_LEASE: u32 = 1_000;
/// The leases that have no events yet, so that writes need not wait for a grant.
pub(super) const SPARE_LEASES: u32 = 2;
pub(super) const EVENT_LIFE: Duration = Duration::from_secs(3_600);
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);
/// The interval at which an API server counts a resource or lists its keys.
pub(super) const COUNT_INTERVAL: Duration = Duration::from_secs(60);

impl Resource {
    pub(super) const ALL: [Resource; 4] = [Resource::Lease, Resource::Node, Resource::Pod, Resource::Event];

    pub fn value_bytes(self) -> usize {
        match self {
            Resource::Lease => 500,
            Resource::Node => 8_000,
            Resource::Pod => 4_000,
            Resource::Event => 600,
        }
    }

    /// The writes per second that one node causes.
    pub(super) fn rate_per_node(self) -> f64 {
        match self {
            Resource::Lease => 1.0 / 10.0,
            Resource::Node => 1.0 / 300.0,
            Resource::Pod => 0.06,
            Resource::Event => 0.04,
        }
    }

    /// The number of writes in the life of an object, including its removal.
    pub(super) fn life(self) -> u32 {
        match self {
            Resource::Lease | Resource::Node => u32::MAX,
            Resource::Pod => 6,
            Resource::Event => 2,
        }
    }

    /// Returns the action of a slot's write with this number, counted from 1.
    pub(super) fn action(self, write: u32) -> Action {
        match write % self.life() {
            1 => Action::Create,
            0 => Action::Delete,
            _ => Action::Update,
        }
    }

    /// Whether a slot has an object after this many writes.
    pub(super) fn exists_after(self, writes: u32) -> bool {
        !writes.is_multiple_of(self.life())
    }
}

/// Returns the writes per second of a cluster with this many nodes.
pub fn rate_of(nodes: u32) -> f64 {
    Resource::ALL.iter().map(|resource| resource.rate_per_node() * f64::from(nodes)).sum()
}

/// Returns the usual number of pods: 30 per node up to Kubernetes' limit of 150,000, and 10 per node in larger
/// clusters.
pub fn pods_of(nodes: u32) -> u32 {
    (30 * nodes).min(150_000).max(10 * nodes)
}

/// Returns the events of an hour, reduced in the same proportion as the pods.
pub fn events_of(nodes: u32, pods: u32) -> u32 {
    let share = (f64::from(pods) / f64::from(pods_of(nodes))).min(1.0);
    (Resource::Event.rate_per_node() * f64::from(nodes) * EVENT_LIFE.as_secs_f64() * share).round() as u32
}

impl Plan {
    /// The number of leases that have events at the start.
    pub(super) fn used_leases(&self) -> u32 {
        self.events.div_ceil(EVENTS_PER_LEASE)
    }

    pub fn leases(&self) -> u32 {
        self.used_leases() + SPARE_LEASES
    }

    /// Returns the number of slots. A slot holds one object after another, each with a new name.
    pub(super) fn slots(&self, resource: Resource) -> u32 {
        match resource {
            Resource::Lease | Resource::Node => self.nodes,
            // One slot in six is between two pods.
            Resource::Pod => self.pods + self.pods / 5,
            Resource::Event => self.leases() * EVENTS_PER_LEASE,
        }
    }

    /// Returns the number of writes that a slot has had when the load starts. Pods start at all stages of their life,
    /// so that the mix of actions is the same at any time.
    pub(super) fn first_writes(&self, resource: Resource, slot: u32) -> u32 {
        match resource {
            Resource::Lease | Resource::Node => 1,
            Resource::Pod => 1 + slot % resource.life(),
            Resource::Event => u32::from(slot < self.events),
        }
    }

    /// The number of objects at the start.
    pub fn objects(&self, resource: Resource) -> u64 {
        u64::from(match resource {
            Resource::Lease | Resource::Node => self.nodes,
            Resource::Pod => self.pods,
            Resource::Event => self.events,
        })
    }

    /// The size of all values at the start.
    pub fn value_bytes(&self) -> u64 {
        Resource::ALL.iter().map(|resource| self.objects(*resource) * resource.value_bytes() as u64).sum()
    }

    /// Whether the load is lighter than that of a real cluster with this many nodes.
    pub fn is_reduced(&self) -> bool {
        let is_slower = matches!(self.pace, Pace::Rate(rate) if rate < rate_of(self.nodes));
        is_slower || self.pods < pods_of(self.nodes) || self.events < events_of(self.nodes, self.pods)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn plan(nodes: u32) -> Plan {
        Plan {
            nodes,
            pods: pods_of(nodes),
            events: events_of(nodes, pods_of(nodes)),
            pace: Pace::Rate(rate_of(nodes)),
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(60),
            compaction_interval: COMPACTION_INTERVAL,
            compacts_any_store: false,
            counts: 0,
        }
    }

    #[test]
    fn the_sizes_and_rates_follow_from_the_nodes() {
        let rates = |nodes: f64| Resource::ALL.map(|resource| (resource.rate_per_node() * nodes).round());
        assert_eq!(rates(5_000.0), [500.0, 17.0, 300.0, 200.0]);
        assert_eq!(rates(100_000.0), [10_000.0, 333.0, 6_000.0, 4_000.0]);
        assert_eq!([100, 5_000, 100_000].map(pods_of), [3_000, 150_000, 1_000_000]);
        assert_eq!([events_of(5_000, 150_000), events_of(5_000, 15_000)], [720_000, 72_000]);
    }

    #[test]
    fn the_slots_start_with_exactly_the_stated_objects() {
        for pods in 0..20 {
            let plan = Plan { pods, events: 137 * pods, ..plan(7) };
            for resource in Resource::ALL {
                let exists = |slot: &u32| resource.exists_after(plan.first_writes(resource, *slot));
                assert_eq!((0..plan.slots(resource)).filter(exists).count() as u64, plan.objects(resource));
            }
        }
    }

    #[test]
    fn a_pod_has_six_writes_in_a_life() {
        use Action::*;
        let actions = [1, 2, 3, 4, 5, 6, 7].map(|write| Resource::Pod.action(write));
        assert_eq!(actions, [Create, Update, Update, Update, Update, Delete, Create]);
    }
}
