//! The rules for an undo of the keys of Kubernetes' API server (C-155).
//!
//! The deletion of a namespace is one revision that marks it as terminating, one or more for each of its objects under
//! a prefix per resource, and one that removes it. Other namespaces are written in between.

use client::{Client, Index, Version};

use super::Selection;
use crate::report::Report;
use crate::{exit, text};

/// The default of the API server's `--etcd-prefix`.
const ROOT: &[u8] = b"/registry/";
/// The beginnings of values in protobuf, of encrypted values, and of custom resources.
const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const JSON: &[u8] = b"{\"apiVersion\":";
/// A namespace's `status.phase` while it is being deleted, in protobuf and in JSON.
const TERMINATING: [&[u8]; 2] = [b"\x0a\x0bTerminating", b"\"phase\":\"Terminating\""];

/// The last deletion of a namespace.
pub(super) struct Deletion {
    /// The revision that began it.
    pub(super) first: Index,
    pub(super) is_under_way: bool,
}

pub(super) fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = !name.is_empty() && name.bytes().all(is_valid);
    is_name.then(|| name.to_owned()).ok_or("the name of a namespace has only lower-case letters, digits and dashes")
}

/// Returns the prefix of all objects, with its last slash.
pub(super) fn root(prefix: Option<Vec<u8>>) -> Vec<u8> {
    let mut root = prefix.unwrap_or_else(|| ROOT.to_vec());
    if !root.ends_with(b"/") {
        root.push(b'/');
    }
    root
}

/// Whether the key with this path below the root is the namespace itself or one of its objects.
pub(super) fn is_in(namespace: &str, path: &[u8]) -> bool {
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    let own = match segments[..] {
        [b"namespaces", name] => name,
        // A resource of a group, such as `example.com/backups/NAME`, has a namespace only with a fourth segment.
        [resource, namespace, _] if !resource.contains(&b'.') => namespace,
        [_, _, namespace, _] => namespace,
        _ => return false,
    };
    own == namespace.as_bytes()
}

/// Whether a key is an object of an API server. Its clients resume a watch at a revision, so they could miss all but
/// the first of several objects that share one.
pub(super) fn is_object(key: &[u8], value: &[u8]) -> bool {
    value.starts_with(PROTOBUF) || value.starts_with(ENCRYPTED) || key.starts_with(ROOT) && value.starts_with(JSON)
}

fn key_of(selection: &Selection, name: &str) -> Vec<u8> {
    [&selection.prefix, &b"namespaces/"[..], name.as_bytes()].concat()
}

/// Refuses a revision at which the namespace did not exist. Returning to it would remove every object, and bypass
/// their finalizers.
pub(super) fn check_existed(
    client: &mut Client,
    selection: &Selection,
    name: &str,
    revision: Index,
) -> Result<(), Report> {
    // Any error recurs when the changes are read, which has the better hints.
    if !matches!(client.get_at(&key_of(selection, name), revision), Ok(None)) {
        return Ok(());
    }
    let what = format!("there was no namespace `{name}` at revision {revision}");
    Err(Report::new("NOT_FOUND", exit::NOT_FOUND, what, "name a time at which it existed, or leave --to out"))
}

/// Finds the last deletion of the selected namespace in the history.
pub(super) fn last_deletion(client: &mut Client, selection: &Selection, name: &str) -> Result<Deletion, Report> {
    let key = key_of(selection, name);
    let mut deletion: Option<Deletion> = None;
    for (position, version) in client.versions(&key).enumerate() {
        let version = version.map_err(|error| Report::of(&error, &text::name(&key)))?;
        let value = if let Version::Written(entry) = &version { Some(&*entry.value) } else { None };
        if value.is_some_and(|value| value.starts_with(ENCRYPTED)) {
            let hint = format!(
                "`raftkv history {}` shows when it changed; name a time before that with --to",
                text::name(&key)
            );
            return Err(
                Report::usage("the namespace is encrypted, so its deletion cannot be recognised").with_hint(&hint)
            );
        }
        let has = |value: &[u8], mark: &[u8]| value.windows(mark.len()).any(|window| window == mark);
        let is_deleted = value.is_none_or(|value| TERMINATING.iter().any(|mark| has(value, mark)));
        match deletion {
            Some(deletion) if !is_deleted => return Ok(deletion),
            Some(ref mut deletion) => deletion.first = version.revision(),
            None if is_deleted => {
                deletion = Some(Deletion { first: version.revision(), is_under_way: position == 0 && value.is_some() });
            }
            None => {}
        }
    }
    let hint = "--from takes its objects from a backup, and --to names a time in the history";
    Err(match deletion {
        Some(_) => {
            Report::new("COMPACTED", exit::OTHER, format!("the deletion of `{name}` began before the history"), hint)
        }
        None => Report::new("NOT_FOUND", exit::NOT_FOUND, format!("the history has no deletion of `{name}`"), hint),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_its_own_objects_and_none_that_only_share_its_name_c155() {
        for path in ["namespaces/shop", "pods/shop/web", "services/specs/shop/web", "example.com/carts/shop/one"] {
            assert!(is_in("shop", path.as_bytes()), "{path}");
        }
        for path in [
            "namespaces/shops",
            "pods/other/shop",
            "pods/shop-2/web",
            "minions/shop",
            "clusterroles/shop",
            "example.com/shop/one",
            "example.com/shop/other/one",
        ] {
            assert!(!is_in("shop", path.as_bytes()), "{path}");
        }
    }
}
