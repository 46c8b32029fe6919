//! The permissions of all users, arranged for checks (C-110).
//!
//! Each role, and the grants of each user, become sorted and disjoint ranges of keys. A user refers to the ranges of
//! its roles instead of copying them, so the size is linear in that of the tables, however many users share a role.

use std::sync::Arc;

use protocol::UserId;
use protocol::keys::prefix_end;
use protocol::roles::Role;
use protocol::users::{Account, Grant, Rights};

use super::ALLOCATION_BYTES;

/// The rights that apply to keys, in the order of [`Coverage::ranges`].
const ON_KEYS: [Rights; 2] = [Rights::READ, Rights::WRITE];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Permissions {
    /// The permissions of each account, sorted by id.
    accounts: Vec<(UserId, Held)>,
    /// The permissions of a client that has not logged in, or whose user was removed.
    anonymous: Held,
    /// The permissions of a client on the Unix socket.
    local: Held,
    /// The memory that all of this takes, in bytes.
    pub(super) memory: usize,
}

/// The union of the permissions that apply to one user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Held {
    /// The rights that one of the parts has on all keys.
    pub(super) everywhere: Rights,
    /// The rights that one of the parts has on some key.
    pub(super) somewhere: Rights,
    parts: Vec<Arc<Coverage>>,
}

/// The keys that one role, or the grants of one user, cover.
#[derive(Debug, PartialEq, Eq)]
struct Coverage {
    /// The ranges for each right in [`ON_KEYS`].
    ranges: [Ranges; 2],
}

/// Sorted ranges, each of which a gap separates from the next. A block for each key would take three times the memory.
#[derive(Debug, PartialEq, Eq)]
struct Ranges {
    keys: Vec<u8>,
    /// For each range, the offsets in `keys` at which `from` begins, `to` begins, and `to` ends.
    offsets: Vec<[u32; 3]>,
}

/// The keys in `from..to`. An empty `to` means no end.
struct Range {
    from: Vec<u8>,
    to: Vec<u8>,
}

impl Permissions {
    /// Arranges the permissions. The first account is `default`, and every user of a role has an account.
    pub(super) fn of(accounts: &[Account], roles: &[Role]) -> Permissions {
        let own = |account: &Account| (account.user.id, Held::of_grants(&account.user.grants));
        let mut held: Vec<(UserId, Held)> = accounts.iter().map(own).collect();
        let mut of_parts: usize = held.iter().map(|(_, held)| held.memory_of_parts()).sum();
        for role in roles.iter().filter(|role| !role.users.is_empty()) {
            let of_role = Held::of_role(role);
            of_parts += of_role.memory_of_parts();
            for user in &role.users {
                let place = held.binary_search_by_key(user, |(id, _)| *id).expect("the user has an account");
                held[place].1.add(&of_role);
            }
        }
        // Everyone has the permissions of an open `default`, so a client never loses one by logging in (C-60).
        let is_open = accounts[0].password.is_none();
        let anonymous = if is_open { held[0].1.clone() } else { Held::default() };
        held[1..].iter_mut().for_each(|(_, held)| held.add(&anonymous));
        let references: usize = held.iter().map(|(_, held)| held.parts.capacity()).sum();
        let of_accounts = held.len() * (size_of::<(UserId, Held)>() + ALLOCATION_BYTES);
        let memory = of_parts + of_accounts + references * size_of::<Arc<Coverage>>();
        Permissions { accounts: held, anonymous, local: Held::administrator(), memory }
    }

    #[inline]
    pub(super) fn held_by(&self, user: UserId) -> &Held {
        match self.accounts.binary_search_by_key(&user, |(id, _)| *id) {
            Ok(place) => &self.accounts[place].1,
            Err(_) if user == UserId::LOCAL => &self.local,
            Err(_) => &self.anonymous,
        }
    }

    /// The rights that every client has on all keys.
    pub(super) fn public(&self) -> Rights {
        let covered = ON_KEYS.into_iter().filter(|right| self.anonymous.covers(*right, &[], &[]));
        covered.fold(self.anonymous.everywhere, Rights::with)
    }
}

impl Held {
    /// If `right` is held on `key`, returns a greater key up to which it is held without a gap. That key is empty if
    /// the permission has no end. `right` is read or write.
    #[inline]
    pub(super) fn until(&self, right: Rights, key: &[u8]) -> Option<&[u8]> {
        if self.everywhere.contains(right) {
            return Some(&[]);
        }
        debug_assert!(ON_KEYS.contains(&right), "one right is checked at a time");
        let which = usize::from(right == Rights::WRITE);
        self.parts.iter().find_map(|part| part.ranges[which].end_of(key))
    }

    /// Whether `right` is held on `from` and on all keys in `from..to`. An empty `to` means no end.
    pub(super) fn covers(&self, right: Rights, from: &[u8], to: &[u8]) -> bool {
        let mut key = from;
        while let Some(end) = self.until(right, key) {
            if is_within(to, end) {
                return true;
            }
            key = end;
        }
        false
    }

    fn administrator() -> Held {
        Held { everywhere: Rights::ALL, somewhere: Rights::ALL, parts: Vec::new() }
    }

    fn of_grants(grants: &[Grant]) -> Held {
        let range =
            |Grant { prefix, rights }: &Grant| (*rights, Range { from: prefix.clone(), to: prefix_end(prefix) });
        Held::of_ranges(grants.iter().map(range).collect())
    }

    fn of_role(role: &Role) -> Held {
        if role.is_root() {
            return Held::administrator();
        }
        let ranges = role.permissions.iter().filter_map(|permission| {
            let (from, to) = permission.keys.bounds()?;
            Some((permission.rights, Range { from, to }))
        });
        Held::of_ranges(ranges.collect())
    }

    /// `ranges` must be sorted by their starts.
    fn of_ranges(ranges: Vec<(Rights, Range)>) -> Held {
        let mut held = Held::default();
        for (rights, Range { from, to }) in &ranges {
            held.somewhere = held.somewhere.with(*rights);
            if from.is_empty() && to.is_empty() {
                held.everywhere = held.everywhere.with(*rights);
            }
        }
        if held.somewhere != held.everywhere {
            held.parts.push(Arc::new(Coverage { ranges: ON_KEYS.map(|right| Ranges::of(&merged(&ranges, right))) }));
        }
        held
    }

    fn add(&mut self, other: &Held) {
        self.everywhere = self.everywhere.with(other.everywhere);
        self.somewhere = self.somewhere.with(other.somewhere);
        self.parts.extend_from_slice(&other.parts);
    }

    fn memory_of_parts(&self) -> usize {
        let of_ranges: usize = self.parts.iter().flat_map(|part| &part.ranges).map(Ranges::memory).sum();
        of_ranges + self.parts.len() * (size_of::<Coverage>() + ALLOCATION_BYTES)
    }
}

impl Ranges {
    fn of(ranges: &[[&[u8]; 2]]) -> Ranges {
        let mut end = 0;
        let mut advance = |key: &[u8]| {
            end += u32::try_from(key.len()).expect("the size of the tables is limited");
            end
        };
        let offsets = ranges.iter().map(|&[from, to]| [advance(&[]), advance(from), advance(to)]).collect();
        Ranges { keys: ranges.as_flattened().concat(), offsets }
    }

    /// Returns the end of the range that has `key`.
    #[inline]
    fn end_of(&self, key: &[u8]) -> Option<&[u8]> {
        let between = |start: u32, end: u32| &self.keys[start as usize..end as usize];
        let begun = self.offsets.partition_point(|&[start, middle, _]| between(start, middle) <= key);
        let &[_, middle, end] = self.offsets[..begun].last()?;
        let to = between(middle, end);
        (to.is_empty() || key < to).then_some(to)
    }

    fn memory(&self) -> usize {
        self.keys.len() + size_of_val(self.offsets.as_slice()) + 2 * ALLOCATION_BYTES
    }
}

/// Joins the ranges with this right that overlap or touch.
fn merged(ranges: &[(Rights, Range)], right: Rights) -> Vec<[&[u8]; 2]> {
    debug_assert!(ranges.is_sorted_by_key(|(_, range)| &range.from));
    let mut merged: Vec<[&[u8]; 2]> = Vec::new();
    for (_, range) in ranges.iter().filter(|(rights, _)| rights.contains(right)) {
        let from = range.from.as_slice();
        let to = range.to.as_slice();
        match merged.last_mut().filter(|last| last[1].is_empty() || from <= last[1]) {
            Some([_, end]) if is_within(to, end) => {}
            Some([_, end]) => *end = to,
            None => merged.push([from, to]),
        }
    }
    merged
}

/// Whether a range that ends at `to` ends no later than one that ends at `end`.
fn is_within(to: &[u8], end: &[u8]) -> bool {
    end.is_empty() || !to.is_empty() && to <= end
}
