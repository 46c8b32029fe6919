//! Says which user lacks which permission.
//!
//! The result of a write is part of the replicated state, and records only that the write was denied. Every user may
//! read its own permissions, so the client works out the rest.

use client::{Client, Denial, Error};
use protocol::command::Command;
use protocol::roles::KeyRange;
use protocol::users::Rights;

use crate::security::role;
use crate::security::user::view::Listing;
use crate::text;

/// Names the user and the key in the error of a denied `command`. Any other error stays as it is.
pub(crate) fn explain(client: &mut Client, error: Error, command: &Command<'_>) -> Error {
    let mut needs = Vec::new();
    for access in command.accesses() {
        let keys = || access.to.map_or_else(|| KeyRange::one(access.key), |to| KeyRange::between(access.key, to));
        needs.extend(access.kind.writes().then(|| (Rights::WRITE, keys())));
        needs.extend(access.kind.reads().then(|| (Rights::READ, keys())));
    }
    explain_needs(client, error, &needs)
}

/// Like [`explain`], for a request that only writes one key.
pub(crate) fn explain_write(client: &mut Client, error: Error, key: &[u8]) -> Error {
    explain_needs(client, error, &[(Rights::WRITE, KeyRange::one(key))])
}

/// Like [`explain`], for a request that needs each of these rights.
pub(crate) fn explain_needs(client: &mut Client, mut error: Error, needs: &[(Rights, KeyRange)]) -> Error {
    if error.denial() != Some(Denial::Permission) {
        return error;
    }
    let Ok(listing) = Listing::fetch(client) else { return error };
    let who = listing.caller_name().map_or("an anonymous client".to_owned(), |name| format!("user {name}"));
    let lacking = needs.iter().find(|(right, keys)| !covers(&listing.keys_with(*right), keys));
    error.message = match lacking {
        Some((right, keys)) => format!("{who} may not {right} {}", describe(keys)),
        // The lease may be another user's, or the permissions may have changed since.
        None if error.message.is_empty() => format!("{who} was denied: {}", error.reason),
        None => format!("{who} was denied: {}", error.message),
    };
    error
}

/// Whether the `granted` ranges together contain all `wanted` keys.
fn covers(granted: &[KeyRange], wanted: &KeyRange) -> bool {
    let Some((mut reached, end)) = wanted.bounds() else { return true };
    let mut granted = Vec::from_iter(granted.iter().filter_map(KeyRange::bounds));
    granted.sort();
    for (from, to) in granted {
        if from > reached {
            break;
        }
        // An empty bound is open.
        if to.is_empty() || !end.is_empty() && to >= end {
            return true;
        }
        reached = reached.max(to);
    }
    false
}

fn describe(keys: &KeyRange) -> String {
    match keys.as_prefix() {
        Some(prefix) => format!("all keys with the prefix `{}`", text::name(prefix)),
        None if keys.end.is_empty() => format!("the key `{}`", text::name(&keys.key)),
        None => format!("all of the range {}", role::show_keys(keys)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_permissions_cover_a_range_together() {
        let granted = [KeyRange::prefix(b"b"), KeyRange::prefix(b"a"), KeyRange::between(b"x", b"")];
        for covered in [KeyRange::one(b"a1"), KeyRange::between(b"a1", b"c"), KeyRange::between(b"y", b"")] {
            assert!(covers(&granted, &covered), "{covered:?}");
        }
        for beyond in [KeyRange::one(b"c"), KeyRange::between(b"b", b"y"), KeyRange::prefix(b"")] {
            assert!(!covers(&granted, &beyond), "{beyond:?}");
        }
    }
}
