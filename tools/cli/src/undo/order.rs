//! The order in which objects return (C-155): that of their creation, except that each waits for its owners. The
//! garbage collector deletes an object whose owners are missing, and an owner can adopt an object older than itself.
//!
//! That order is not enough, for two reasons:
//!
//! - A controller creates the dependents that it misses, under the names of those that have yet to return.
//! - The collector watches each resource separately. If it sees a pod before its replica set, it looks that set up and
//!   checks the set's owner. It remembers that deployment's UID as deleted, never asks again, and deletes the set.
//!
//! The second needs a pause between the generations, which makes the first certain. So the undo pauses only while it
//! holds back a missing namespace, in which the API server lets no controller create anything. The objects that the
//! namespace itself owns still follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::Index;
use protocol::transaction::{CompareTarget, Comparison, Condition, TransactionBuilder};

use super::kubernetes;
use super::plan::Write;

/// The time in which the controllers are expected to see an object.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// The facts about a write that decide its place in the order.
pub(super) struct Item {
    created: Index,
    /// The place of the write in the plan's spool.
    offset: u64,
    uid: Option<String>,
    owners: Vec<String>,
    /// The value cannot be decoded, so it may be the owner or the dependent of any other.
    is_opaque: bool,
}

/// Finds the pauses of a plan that holds back its namespace.
#[derive(Default)]
pub(super) struct Pacing {
    /// The objects since the last pause that have an owner.
    unseen: BTreeSet<String>,
    /// The namespace has returned, so a pause would do harm.
    is_over: bool,
}

impl Item {
    pub(super) fn of(write: &Write, offset: u64) -> Item {
        let object = write.value.as_ref().and_then(|value| kubernetes::decode(&write.key, value));
        let uid = object.as_ref().and_then(|object| object.uid().map(str::to_owned));
        let owners = object.iter().flat_map(|object| object.owner_uids()).map(str::to_owned).collect();
        let is_opaque = write.value.is_some() && object.is_none();
        Item { created: write.created, offset, uid, owners, is_opaque }
    }
}

impl Pacing {
    /// Takes the next write, and returns whether the controllers must see the earlier ones first.
    pub(super) fn pauses_before(&mut self, write: &Write, is_namespace: bool) -> bool {
        if self.is_over {
            return false;
        }
        self.is_over = is_namespace;
        let Item { uid, owners, .. } = Item::of(write, 0);
        let has_unseen_owner = owners.iter().any(|owner| self.unseen.contains(owner));
        let pauses = has_unseen_owner || is_namespace && !self.unseen.is_empty();
        if pauses {
            self.unseen.clear();
        }
        self.unseen.extend(uid.filter(|_| !owners.is_empty()));
        pauses
    }
}

/// Makes each transaction conditional on the writes of its owners in earlier ones. After a change of the leader, the
/// client repeats them in any order, and one that comes too early is then refused and sent again. Waiting for the owner's
/// reply instead would give its controller the time to create other dependents under the same names.
pub(super) fn require_owners(batches: &[Vec<Write>], transactions: &mut [TransactionBuilder]) {
    let mut earlier: BTreeMap<String, &Write> = BTreeMap::new();
    for (batch, transaction) in batches.iter().zip(transactions) {
        let items: Vec<Item> = batch.iter().map(|write| Item::of(write, 0)).collect();
        for owner in items.iter().flat_map(|item| &item.owners).filter_map(|uid| earlier.get(uid)) {
            let fact = CompareTarget::Revision(owner.expected);
            // An object with more owners than a transaction has conditions waits for the first of them.
            let _ = transaction.condition(Condition { key: &owner.key, fact, is: Comparison::Unequal });
        }
        earlier.extend(items.into_iter().zip(batch).filter_map(|(item, write)| Some((item.uid?, write))));
    }
}

/// Returns the offsets of all items in order. Objects that own each other, and their dependents, come last.
/// `namespace` is the offset of a namespace that is held back, together with its dependents.
pub(super) fn offsets(mut items: Vec<Item>, namespace: Option<u64>) -> Vec<u64> {
    items.sort_unstable_by_key(|item| (item.created, item.offset));
    let by_uid: BTreeMap<&str, usize> =
        items.iter().enumerate().filter_map(|(at, item)| Some((item.uid.as_deref()?, at))).collect();
    let mut dependents = vec![Vec::new(); items.len()];
    let mut missing_owners = vec![0_usize; items.len()];
    for (at, item) in items.iter().enumerate() {
        for owner in item.owners.iter().filter_map(|uid| by_uid.get(uid.as_str())) {
            dependents[*owner].push(at);
            missing_owners[at] += 1;
        }
    }
    let mut ready: BTreeSet<usize> = (0..items.len()).filter(|at| missing_owners[*at] == 0).collect();
    let mut order = Vec::with_capacity(items.len());
    while let Some(at) = ready.pop_first() {
        order.push(at);
        for &dependent in &dependents[at] {
            missing_owners[dependent] -= 1;
            ready.extend((missing_owners[dependent] == 0).then_some(dependent));
        }
    }
    order.extend((0..items.len()).filter(|at| missing_owners[*at] > 0));
    if namespace.is_some() {
        let stages = stages(&items, &by_uid, &order);
        let mut is_held_back: Vec<bool> = items.iter().map(|item| Some(item.offset) == namespace).collect();
        for &at in &order {
            for &dependent in &dependents[at] {
                is_held_back[dependent] |= is_held_back[at];
            }
        }
        order.sort_by_key(|at| (is_held_back[*at], stages[*at]));
    }
    order.into_iter().map(|at| items[at].offset).collect()
}

/// Returns the number of pauses that each item has to wait for. Sorted by it, the items of a generation share one
/// pause, and none overtakes an item in `order` that may be its owner.
fn stages(items: &[Item], by_uid: &BTreeMap<&str, usize>, order: &[usize]) -> Vec<usize> {
    let mut stages = vec![0; items.len()];
    let mut highest = 0;
    let mut last_opaque = 0;
    for &at in order {
        let after = |uid: &String| match by_uid.get(uid.as_str()) {
            Some(&owner) => stages[owner] + usize::from(!items[owner].owners.is_empty()),
            None => last_opaque,
        };
        let mut stage = items[at].owners.iter().map(after).max().unwrap_or(0);
        if items[at].is_opaque {
            stage = highest;
            last_opaque = highest;
        }
        stages[at] = stage;
        highest = highest.max(stage);
    }
    stages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_are_grouped_and_no_object_overtakes_a_possible_owner_c155() {
        let objects = [
            ("namespace", None),
            ("deployment a", None),
            ("set a", Some("deployment a")),
            ("pod a", Some("set a")),
            ("encrypted", None),
            ("its dependent", Some("unknown")),
            ("deployment b", None),
            ("set b", Some("deployment b")),
            ("pod b", Some("set b")),
        ];
        let item = |(offset, (name, owner)): (u64, (&str, Option<&str>))| Item {
            created: Index(offset),
            offset,
            uid: (name != "encrypted").then(|| name.to_owned()),
            owners: Vec::from_iter(owner.map(str::to_owned)),
            is_opaque: name == "encrypted",
        };
        let items = || (0..).zip(objects).map(item).collect::<Vec<_>>();
        assert_eq!(offsets(items(), Some(0)), [1, 2, 6, 7, 3, 4, 5, 8, 0]);
        assert_eq!(offsets(items(), None), Vec::from_iter(0..9));
    }
}
