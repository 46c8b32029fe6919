//! The order in which objects return (C-155): that of their creation, except that each waits for its owners. The
//! garbage collector deletes an object whose owners are missing, and an owner can adopt an object older than itself.

use std::collections::{BTreeMap, BTreeSet};

use client::{CompareTarget, Comparison, Condition, Index, TransactionBuilder};

use super::kubernetes;
use super::plan::Write;

/// The facts about a write that decide its place in the order.
pub(super) struct Item {
    created: Index,
    /// The place of the write in the plan's spool.
    offset: u64,
    uid: Option<String>,
    owners: Vec<String>,
}

impl Item {
    pub(super) fn of(write: &Write, offset: u64) -> Item {
        let object = write.value.as_ref().and_then(|value| kubernetes::decode(&write.key, value));
        let uid = object.as_ref().and_then(|object| object.uid().map(str::to_owned));
        let owners = object.iter().flat_map(|object| object.owner_uids()).map(str::to_owned).collect();
        Item { created: write.created, offset, uid, owners }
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
pub(super) fn offsets(mut items: Vec<Item>) -> Vec<u64> {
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
    order.into_iter().map(|at| items[at].offset).collect()
}
