//! The permissions of all users, arranged for checks (C-110).
//!
//! Each role, and the grants of each user, become sorted and disjoint ranges of keys. A user refers to the ranges of
//! its roles instead of copying them, so the size is linear in that of the tables, however many users share a role.

use std::sync::Arc;

use protocol::keys::prefix_end;
use protocol::roles::Role;
use protocol::users::{Account, Grant, Rights};
use protocol::UserId;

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
    /// The ranges for each right in [`ON_KEYS`]. They are sorted, and a gap separates each from the next.
    ranges: [Vec<Range>; 2],
}

/// The keys in `from..to`. An empty `to` means no end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    from: Vec<u8>,
    to: Vec<u8>,
}

impl Permissions {
    /// Arranges the permissions. The first account is `default`, and every user of a role has an account.
    pub(super) fn of(accounts: &[Account], roles: &[Role]) -> Permissions {
        let own = |account: &Account| (account.user.id, Held::of_grants(&account.user.grants));
        let mut held: Vec<(UserId, Held)> = accounts.iter().map(own).collect();
        for role in roles {
            let of_role = Held::of_role(role);
            for user in &role.users {
                let place = held.binary_search_by_key(user, |(id, _)| *id).expect("the user has an account");
                held[place].1.add(&of_role);
            }
        }
        // Everyone has the permissions of an open `default`, so a client never loses one by logging in (C-60).
        let is_open = accounts[0].password.is_none();
        let anonymous = if is_open { held[0].1.clone() } else { Held::default() };
        held[1..].iter_mut().for_each(|(_, held)| held.add(&anonymous));
        Permissions { accounts: held, anonymous, local: Held::administrator() }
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
        self.parts.iter().find_map(|part| {
            let ranges = &part.ranges[which];
            let range = ranges[..ranges.partition_point(|range| range.from[..] <= *key)].last()?;
            (range.to.is_empty() || *key < range.to[..]).then_some(&range.to[..])
        })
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
            held.parts.push(Arc::new(Coverage { ranges: ON_KEYS.map(|right| merged(&ranges, right)) }));
        }
        held
    }

    fn add(&mut self, other: &Held) {
        self.everywhere = self.everywhere.with(other.everywhere);
        self.somewhere = self.somewhere.with(other.somewhere);
        self.parts.extend_from_slice(&other.parts);
    }
}

/// Joins the ranges with this right that overlap or touch.
fn merged(ranges: &[(Rights, Range)], right: Rights) -> Vec<Range> {
    debug_assert!(ranges.is_sorted_by_key(|(_, range)| &range.from));
    let mut merged: Vec<Range> = Vec::new();
    for (_, range) in ranges.iter().filter(|(rights, _)| rights.contains(right)) {
        match merged.last_mut().filter(|last| last.to.is_empty() || range.from <= last.to) {
            Some(last) if is_within(&range.to, &last.to) => {}
            Some(last) => last.to.clone_from(&range.to),
            None => merged.push(range.clone()),
        }
    }
    merged
}

/// Whether a range that ends at `to` ends no later than one that ends at `end`.
fn is_within(to: &[u8], end: &[u8]) -> bool {
    end.is_empty() || !to.is_empty() && to <= end
}
