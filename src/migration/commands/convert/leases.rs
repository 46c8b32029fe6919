//! Turns named leases, native leases and the times to live of keys into etcd's leases.

use std::collections::BTreeMap;
use std::io;

use etcd_format::bolt::Bucket;
use etcd_wire::messages::StoredLease;
use kv::Store;
use kv::limits::NAMED_LEASE_MS_MAX;
use protocol::downtime::KeyClock;
use protocol::transaction::Expiry;
use protocol::{LogTime, SessionId, UserId};

/// Keys share a lease if their remaining seconds agree in this many leading bits. A key then expires at most 0.05 %
/// late, and any number of keys need fewer than 50,000 leases.
const TTL_BITS: u32 = 12;

pub(super) struct Leases {
    /// The time of the backup.
    clock: KeyClock,
    /// The time to live in seconds of each of etcd's leases, by its id.
    seconds: BTreeMap<u64, u64>,
    /// The id in etcd of each open lease.
    of_leases: BTreeMap<SessionId, u64>,
    /// The id of the lease for the keys that expire after so many seconds.
    of_times: BTreeMap<u64, u64>,
    last_new_id: u64,
}

impl Leases {
    pub(super) fn of(store: &Store, log_time: LogTime) -> Leases {
        let mut leases = Leases {
            clock: store.clock(log_time),
            seconds: BTreeMap::new(),
            of_leases: BTreeMap::new(),
            of_times: BTreeMap::new(),
            last_new_id: 0,
        };
        let mut unnamed = Vec::new();
        let mut after = SessionId(0);
        while let Some(last) = store.leases(UserId::LOCAL, after, log_time).last() {
            for lease in store.leases(UserId::LOCAL, after, log_time) {
                let seconds = lease.ttl_ms.div_ceil(1_000);
                // etcd 3.4 drops a lease with a negative id when it starts, which would make its keys permanent.
                match store.lease_details(lease.id).1 {
                    name if name.cast_signed() > 0 => {
                        leases.seconds.insert(name, seconds);
                        leases.of_leases.insert(lease.id, name);
                    }
                    _ => unnamed.push((lease.id, seconds)),
                }
            }
            after = last.id;
        }
        for (lease, seconds) in unnamed {
            let id = leases.add(seconds);
            leases.of_leases.insert(lease, id);
        }
        leases
    }

    pub(super) fn len(&self) -> usize {
        self.seconds.len()
    }

    /// Returns the id of the lease that gives a key this expiry, or 0 if it needs none.
    pub(super) fn id_for(&mut self, expiry: Expiry) -> u64 {
        let Some(left_ms) = self.clock.left_ms(expiry) else {
            return expiry.lease().map_or(0, |lease| self.of_leases[&lease]);
        };
        let exact = left_ms.div_ceil(1_000).max(1);
        let step = 1 << (exact.ilog2() + 1).saturating_sub(TTL_BITS);
        let seconds = exact.next_multiple_of(step).min(NAMED_LEASE_MS_MAX / 1_000);
        if !self.of_times.contains_key(&seconds) {
            let id = self.add(seconds);
            self.of_times.insert(seconds, id);
        }
        self.of_times[&seconds]
    }

    pub(super) fn write(&self, bucket: &mut Bucket<'_, '_>) -> io::Result<()> {
        self.seconds.iter().try_for_each(|(id, seconds)| {
            let mut record = Vec::new();
            StoredLease::write(&mut record).id(*id).ttl(*seconds);
            bucket.put(&id.to_be_bytes(), &record)
        })
    }

    /// Adds a lease with the lowest free id.
    fn add(&mut self, seconds: u64) -> u64 {
        let id = (self.last_new_id + 1..).find(|id| !self.seconds.contains_key(id)).expect("few ids are taken");
        self.seconds.insert(id, seconds);
        self.last_new_id = id;
        id
    }
}
