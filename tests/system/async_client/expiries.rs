//! The TTLs and leases that transactions and `modify` give to keys, keep and forget.

use std::cell::Cell;
use std::time::Duration;

use client::{AsyncClient, AsyncLease, AsyncTransaction, Cause, Draft, Effect, Error, Expiry, Index, SessionId};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::{connect, count, wait};
use crate::harness::Cluster;

const HOUR: Duration = Duration::from_secs(3600);
const KEYS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lifetime {
    Forever,
    Hours(u32),
    /// The lease at this position of [`Scene::leases`].
    Lease(usize),
}

#[derive(Clone, Copy, Debug)]
enum Change {
    Update(u8, Option<Lifetime>),
    Expire(Lifetime),
    Remove,
}

/// A change of the key with this number.
type KeyChange = (usize, Change);

/// What a program can see of a key after a commit.
#[derive(Debug, PartialEq, Eq)]
struct Seen {
    value: Vec<u8>,
    lifetime: Lifetime,
    is_new: bool,
}

struct Scene {
    kv: AsyncClient,
    leases: [AsyncLease; 2],
}

impl Scene {
    fn new(cluster: &Cluster) -> Scene {
        let kv = connect(cluster);
        let leases = [(); 2].map(|()| wait(kv.lease(HOUR)).expect("a lease"));
        Scene { kv, leases }
    }

    fn add_step(&self, transaction: AsyncTransaction, key: &str, change: Change) -> AsyncTransaction {
        match change {
            Change::Update(value, None) => transaction.update(key, [value]),
            Change::Update(value, Some(Lifetime::Forever)) => transaction.update(key, [value]).set_ttl(key, None),
            Change::Update(value, Some(Lifetime::Hours(hours))) => transaction.update(key, [value]).ttl(hours * HOUR),
            Change::Update(value, Some(Lifetime::Lease(lease))) => {
                transaction.update(key, [value]).lease(&self.leases[lease])
            }
            Change::Expire(Lifetime::Forever) => transaction.set_ttl(key, None),
            Change::Expire(Lifetime::Hours(hours)) => transaction.set_ttl(key, hours * HOUR),
            Change::Expire(Lifetime::Lease(lease)) => transaction.set_lease(key, &self.leases[lease]),
            Change::Remove => transaction.remove_if_exists(key),
        }
    }

    fn add_to_draft(&self, draft: &mut Draft, key: &str, change: Change) {
        match change {
            Change::Update(value, None) => draft.update(key, [value]),
            Change::Update(value, Some(lifetime)) => {
                draft.update(key, [value]);
                self.add_to_draft(draft, key, Change::Expire(lifetime));
            }
            Change::Expire(Lifetime::Forever) => draft.set_ttl(key, None),
            Change::Expire(Lifetime::Hours(hours)) => draft.set_ttl(key, hours * HOUR),
            Change::Expire(Lifetime::Lease(lease)) => draft.set_lease(key, &self.leases[lease]),
            Change::Remove => draft.remove(key),
        }
    }

    /// Returns the revision of the transaction.
    fn transact(&self, keys: &[String], changes: &[KeyChange]) -> Index {
        let mut transaction = self.kv.transaction();
        for (key, change) in changes {
            transaction = self.add_step(transaction, &keys[*key], *change);
        }
        wait(transaction).expect("no step is refused").revision
    }

    /// Returns the values that the closure has read after its writes.
    fn modify(&self, keys: &[String], changes: &[KeyChange]) -> Vec<Option<Vec<u8>>> {
        let modified = self.kv.modify(keys, |draft| {
            for (key, change) in changes {
                self.add_to_draft(draft, &keys[*key], *change);
            }
            keys.iter().map(|key| Ok(draft.get(key)?.map(<[u8]>::to_vec))).collect::<Result<_, Error>>()
        });
        wait(modified).expect("it commits")
    }

    fn lifetime(&self, key: &str) -> Option<Lifetime> {
        let expiry = wait(self.kv.expiry_of(key)).expect("an answer")?;
        let position_of = |id: SessionId| self.leases.iter().position(|lease| lease.id() == id).expect("a known lease");
        Some(match expiry.ends {
            Expiry::Never => Lifetime::Forever,
            Expiry::With(lease) => Lifetime::Lease(position_of(lease)),
            _ => Lifetime::Hours((Duration::from_millis(expiry.left_ms).div_duration_f64(HOUR)).round() as u32),
        })
    }

    /// A key is new if it was created after the revision `before`.
    fn see(&self, key: &str, before: Index) -> Option<Seen> {
        let entry = wait(self.kv.get(key)).expect("an answer")?;
        Some(Seen { value: entry.value, lifetime: self.lifetime(key)?, is_new: entry.create_revision > before })
    }
}

fn lifetimes() -> impl Strategy<Value = Lifetime> {
    prop_oneof![Just(Lifetime::Forever), (1..4_u32).prop_map(Lifetime::Hours), (0..2_usize).prop_map(Lifetime::Lease)]
}

fn changes() -> impl Strategy<Value = Vec<KeyChange>> {
    let update = (any::<u8>(), prop::option::of(lifetimes())).prop_map(|(value, ttl)| Change::Update(value, ttl));
    let change = prop_oneof![2 => update, 1 => lifetimes().prop_map(Change::Expire), 1 => Just(Change::Remove)];
    prop::collection::vec((0..KEYS, change), 0..12)
}

/// Drops the changes of a missing key's expiry, which a transaction refuses. `exists` follows the others.
fn without_refused(mut changes: Vec<KeyChange>, exists: &mut [bool; KEYS]) -> Vec<KeyChange> {
    changes.retain(|(key, change)| {
        match change {
            Change::Update(..) => exists[*key] = true,
            Change::Remove => exists[*key] = false,
            Change::Expire(_) => return exists[*key],
        }
        true
    });
    changes
}

/// Whether the key gets a lease and another expiry. Each move to a lease creates a key anew (C-52), and `modify` makes
/// only the last.
fn has_passing_lease(key: usize, changes: &[KeyChange]) -> bool {
    let lifetimes =
        Vec::from_iter(changes.iter().filter(|(own, _)| *own == key).filter_map(|(_, change)| match change {
            Change::Update(_, lifetime) => *lifetime,
            Change::Expire(lifetime) => Some(*lifetime),
            Change::Remove => None,
        }));
    lifetimes.len() > 1 && lifetimes.iter().any(|lifetime| matches!(lifetime, Lifetime::Lease(_)))
}

#[test]
fn modify_leaves_the_same_keys_as_its_steps_in_a_transaction_c306() {
    let cluster = Cluster::start("async-modify-like-transaction", 1);
    let scene = Scene::new(&cluster);
    let cases = Cell::new(0);
    let config = ProptestConfig { cases: testkit::amount(64, 1024), failure_persistence: None, ..Default::default() };
    let result = TestRunner::new(config).run(&(changes(), changes()), |(earlier, changes)| {
        let case = cases.replace(cases.get() + 1);
        let keys_of = |way: &str| Vec::from_iter((0..KEYS).map(|key| format!("{case}/{way}/{key}")));
        let transacted = keys_of("transaction");
        let modified = keys_of("modify");
        let mut exists = [false; KEYS];
        let earlier = without_refused(earlier, &mut exists);
        let changes = without_refused(changes, &mut exists);
        scene.transact(&transacted, &earlier);
        let before = scene.transact(&modified, &earlier);

        scene.transact(&transacted, &changes);
        let drafted = scene.modify(&modified, &changes);
        for key in 0..KEYS {
            let mut expected = scene.see(&transacted[key], before);
            let seen = scene.see(&modified[key], before);
            prop_assert_eq!(drafted[key].as_ref(), expected.as_ref().map(|expected| &expected.value));
            if has_passing_lease(key, &changes)
                && let (Some(expected), Some(seen)) = (&mut expected, &seen)
            {
                expected.is_new &= seen.is_new;
            }
            prop_assert_eq!(seen, expected, "the key {}", key);
        }
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_key_that_a_closure_has_removed_takes_an_expiry_like_a_missing_key_c306() -> Result<(), Error> {
    let cluster = Cluster::start("async-modify-recreated", 1);
    let scene = Scene::new(&cluster);
    let keys = ["permanent", "brief", "gone"];
    for key in keys {
        wait(scene.kv.put(key, "old").lease(&scene.leases[0]))?;
    }
    // The closure reads none of the keys.
    wait(scene.kv.modify([""; 0], |draft| {
        keys.iter().for_each(|key| draft.remove(key));
        draft.set_ttl("brief", HOUR);
        draft.set_ttl("gone", HOUR);
        draft.update("permanent", "new");
        draft.update("brief", "new");
        Ok::<_, Error>(())
    }))?;
    assert_eq!(keys.map(|key| scene.lifetime(key)), [Some(Lifetime::Forever), Some(Lifetime::Hours(1)), None]);
    assert_eq!(wait(scene.kv.get("permanent"))?.map(|entry| entry.version), Some(1));
    Ok(())
}

#[test]
fn a_ttl_or_a_lease_belongs_to_the_write_before_it() -> Result<(), Error> {
    let cluster = Cluster::start("async-transaction-expiry", 1);
    let scene = Scene::new(&cluster);
    let Scene { kv, leases } = &scene;
    let transaction = kv.transaction().if_missing("a").put("a", "").ttl(HOUR).put("b", "").increment("c", 1);
    let transaction = transaction.lease(&leases[1]).otherwise().update("d", "").update("e", "").ttl(2 * HOUR);
    assert!(wait(transaction.clone())?.held && !wait(transaction)?.held);
    let expected = [Lifetime::Hours(1), Lifetime::Forever, Lifetime::Lease(1), Lifetime::Forever, Lifetime::Hours(2)];
    assert_eq!(["a", "b", "c", "d", "e"].map(|key| scene.lifetime(key)), expected.map(Some));

    let write = || kv.transaction().update("never", "");
    for misplaced in [kv.transaction().ttl(HOUR), write().remove("a").ttl(HOUR), write().otherwise().lease(&leases[0])]
    {
        let error = wait(misplaced).expect_err("no write precedes it");
        assert!(error.cause == Cause::Invalid && error.to_string().contains("must follow a step"), "{error:?}");
    }
    let missing = wait(write().set_ttl("missing", HOUR)).expect_err("the key must exist");
    assert!(missing.to_string().contains("`missing`") && count(kv, "never") == 0, "{missing:?}");
    Ok(())
}

#[test]
fn nothing_is_written_together_with_a_key_whose_lease_has_ended_c52() -> Result<(), Error> {
    let cluster = Cluster::start("async-ended-lease", 1);
    let kv = connect(&cluster);
    let lease = wait(kv.lease(HOUR))?;
    wait(lease.clone().close())?;
    wait(kv.put("old", ""))?;
    let attach = |key: &'static str| {
        wait(kv.modify([key], |draft| {
            draft.update("never", "");
            draft.set_lease(key, &lease);
            Ok::<_, Error>(())
        }))
    };
    for error in [
        wait(kv.transaction().update("never", "").lease(&lease)).err(),
        wait(kv.transaction().update("never", "").set_lease("old", &lease)).err(),
        attach("never").err(),
        attach("old").err(),
    ] {
        let error = error.expect("the lease has ended");
        assert!(error.effect == Effect::None && !error.is_retryable(), "{error:?}");
    }
    assert_eq!(count(&kv, "never"), 0);
    Ok(())
}
