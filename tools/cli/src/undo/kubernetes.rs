//! The rules for an undo of the keys of Kubernetes' API server (C-155).
//!
//! The deletion of a namespace is one revision that marks it as terminating, one or more for each of its objects under
//! a prefix per resource, and one that removes it. Other namespaces are written in between.
//!
//! An object is *opaque* if it is encrypted or cannot be decoded. It may have a deletion mark and owners, and the API
//! servers may be unable to read it, so the rules make no difference between those two causes.

use std::collections::{BTreeMap, BTreeSet};

use base::exit_code;
use base::limits::KEY_BYTES_MAX;
use client::{Index, Reason};
use notation::{Object, Opaque};
use protocol::keys::prefix_end;

use super::backup::BackupKeys;
use super::cluster::Cluster;
use super::target::Run;
use super::{Selection, failed};
use crate::output::report::Report;
use crate::text;

/// The default of the API server's `--etcd-prefix`.
const ROOT: &[u8] = b"/registry/";
/// The path of a namespace that cannot be deleted. It marks a root, and its UID identifies the cluster.
const SYSTEM_NAMESPACE: &[u8] = b"namespaces/kube-system";
/// The path of the definitions of custom resources, and the groups whose paths look like custom ones but have none.
const DEFINITIONS: &[u8] = b"apiextensions.k8s.io/customresourcedefinitions/";
const BUILT_IN_GROUPS: [&[u8]; 2] = [b"apiextensions.k8s.io", b"apiregistration.k8s.io"];
/// A namespace's `status.phase` while it is being deleted, in protobuf and in JSON. This is searched for only in a
/// value that cannot be decoded, because an annotation may have the same bytes.
const TERMINATING: [&[u8]; 2] = [b"\x0a\x0bTerminating", b"\"phase\":\"Terminating\""];

pub(super) const UNDER_WAY: &str =
    "a namespace or an object is still being deleted; objects that go missing after this undo need --to";
pub(super) const BEGUN: &str = "the namespace was already being deleted at that point, so the objects that it had lost by then will be missing; \
    name an earlier point, or give --namespace alone";
pub(super) const UNMARKED: &str = "the namespace was removed without being marked, so only that one revision is reverted; objects that other \
    revisions have removed need --to";
pub(super) const UPDATED: &str = "some objects return with updates that they got during the deletion, also from controllers; --to takes an earlier state";
const REVERTED_SERVICE: &str = "if a Service has given up a node port or a load balancer, that port may be taken, and that load balancer stays deleted";
const HIDDEN_MARK: &str = "an object that is encrypted or in an unknown encoding is deleted again if it was marked for deletion, which cannot be seen";
const NEEDS_OWNER: &str = "an object that has an owner is deleted again, unless that owner exists or returns too";
const RELEASED_VOLUME: &str = "a claim that is removed, or replaced by an older one, releases its volume, whose data is then lost unless its reclaim policy is Retain";
const NO_FINALIZERS: &str =
    "an object is removed without running its finalizers, so its contents, volume or load balancer may stay behind";
/// The things outside its record that an object of an API group and a kind depends on.
const CAVEATS: [(&str, &str, &str); 5] = [
    (
        "",
        "Service",
        "a Service's node port and cluster IP were released, and another Service may have them now; its load balancer stays deleted",
    ),
    (
        "",
        "PersistentVolumeClaim",
        "a claim returns without its volume, whose data is lost unless its reclaim policy was Retain",
    ),
    ("", "PersistentVolume", "a volume returns as a record; storage that was deleted stays deleted"),
    ("", "Pod", "a Pod's containers start anew, without their local data"),
    (
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        "the custom resources of a definition were removed by earlier revisions, and return only if you undo those too",
    ),
];

/// The last deletion of a namespace.
pub(super) struct Deletion {
    /// The revisions that began and ended it. One that is under way ends at the present.
    pub(super) first: Index,
    pub(super) last: Index,
    pub(super) is_under_way: bool,
    /// An API server marks a namespace first. Without a mark, nothing shows when the removal of the objects began.
    pub(super) has_mark: bool,
}

/// The consecutive versions of a key by which a deletion has marked or removed it.
pub(super) struct End {
    pub(super) first: Index,
    pub(super) last: Index,
    /// The last of those versions that is no removal. It is marked, or opaque.
    pub(super) last_value: Option<client::Entry>,
    /// Someone else has written the key during the deletion, before the first of those versions.
    pub(super) is_after_update: bool,
}

/// The roots of the API servers whose keys an undo may change. Every value below them is an object, whatever it begins
/// with. Elsewhere, an object is known only by its encoding.
pub(super) struct ApiServers(Vec<Vec<u8>>);

/// The encryption keys and unknown encodings that current objects have, as far as they were needed. `None` stands for
/// an object that can be decoded.
pub(super) struct Encodings<'a> {
    servers: &'a ApiServers,
    by_prefix: BTreeMap<Vec<u8>, Survey>,
}

/// The state of a scan for the encodings under one prefix.
struct Survey {
    found: BTreeSet<Option<Opaque>>,
    /// The start of the next page, or `None` after the last.
    next: Option<Vec<u8>>,
}

impl ApiServers {
    /// Looks for roots where the command and the default suggest one. A look at every directory of the selection would
    /// cost other applications a round trip for each of theirs.
    pub(super) fn of(cluster: &mut dyn Cluster, selection: &Selection) -> Result<ApiServers, Report> {
        if selection.namespace.is_some() {
            return Ok(ApiServers(vec![selection.from.clone()]));
        }
        let named = [&selection.from[..], b"/"].concat();
        let mut directories = BTreeSet::new();
        if selection.from.starts_with(b"/") {
            directories.extend((1..=named.len()).map(|end| &named[..end]).filter(|start| start.ends_with(b"/")));
        }
        if ROOT.starts_with(&selection.from) {
            directories.insert(ROOT);
        }
        let mut roots = Vec::new();
        for directory in directories {
            let fits_key = directory.len() + SYSTEM_NAMESPACE.len() <= KEY_BYTES_MAX;
            if fits_key && has_system_namespace(cluster, directory)? {
                roots.push(directory.to_vec());
            }
        }
        Ok(ApiServers(roots))
    }

    /// Whether a key is an object of an API server. Its clients resume a watch at a revision, so they could miss all
    /// but the first of several objects that share one.
    pub(super) fn is_object(&self, key: &[u8], value: &[u8]) -> bool {
        Object::has_magic(value) || self.have_key(key) || decode(key, value).is_some()
    }

    /// Returns the reason why an object cannot be decoded, or `None` if it can or if the value is no object.
    pub(super) fn opaque(&self, key: &[u8], value: &[u8]) -> Option<Opaque> {
        let must_be_object = key.starts_with(b"/") && (Object::has_magic(value) || self.have_key(key));
        if !must_be_object {
            return None;
        }
        Object::read(value).err()
    }

    /// Whether a key is a Lease object, with which controllers elect their leader.
    pub(super) fn is_lease(&self, key: &[u8], value: &[u8]) -> bool {
        match decode(key, value) {
            Some(object) => object.is("coordination.k8s.io", "Lease"),
            None => self.is_object(key, value) && key.rsplit(|byte| *byte == b'/').nth(2) == Some(b"leases"),
        }
    }

    /// Whether the garbage collector may delete an object.
    pub(super) fn may_be_collected(&self, key: &[u8], value: &[u8]) -> bool {
        match decode(key, value) {
            Some(object) => object.has_metadata("ownerReferences"),
            None => self.opaque(key, value).is_some(),
        }
    }

    /// The path of an object has at least a resource and a name.
    fn have_key(&self, key: &[u8]) -> bool {
        self.0.iter().filter_map(|root| key.strip_prefix(&root[..])).any(|path| path.contains(&b'/'))
    }
}

impl<'a> Encodings<'a> {
    pub(super) fn new(servers: &'a ApiServers) -> Encodings<'a> {
        Encodings { servers, by_prefix: BTreeMap::new() }
    }

    /// Whether the API servers can be expected to read a value. They cannot list a resource, and do not become ready,
    /// if one of its objects has an encryption key that they no longer have, or an encoding that they do not know.
    pub(super) fn can_read(&mut self, cluster: &mut dyn Cluster, key: &[u8], value: &[u8]) -> Result<bool, Report> {
        if !key.starts_with(b"/") || !self.servers.is_object(key, value) {
            return Ok(true);
        }
        let wanted = self.servers.opaque(key, value);
        // Encryption is configured by resource, so the object's neighbours come first. An API server's prefix may have
        // several segments, but the first of them covers it.
        let slashes: Vec<usize> = (0..key.len()).filter(|at| key[*at] == b'/').collect();
        let root = &key[..=slashes[1.min(slashes.len() - 1)]];
        let is_in_namespace = slashes.len() > 3;
        let resource = &key[..=slashes[slashes.len() - 1 - usize::from(is_in_namespace)]];
        let neighbours = self.search(cluster, resource, &wanted)?;
        match wanted {
            _ if neighbours.contains(&wanted) => Ok(true),
            // Only encryption can keep an API server from reading a plain object.
            None => Ok(!neighbours.iter().any(|found| matches!(found, Some(Opaque::Encrypted(_))))),
            Some(_) => Ok(self.search(cluster, root, &wanted)?.contains(&wanted)),
        }
    }

    /// Scans a prefix until an object has the encoding `wanted`, and returns all that were found there so far.
    fn search(
        &mut self,
        cluster: &mut dyn Cluster,
        prefix: &[u8],
        wanted: &Option<Opaque>,
    ) -> Result<&BTreeSet<Option<Opaque>>, Report> {
        let servers = self.servers;
        let unread = || Survey { found: BTreeSet::new(), next: Some(prefix.to_vec()) };
        let survey = self.by_prefix.entry(prefix.to_vec()).or_insert_with(unread);
        while let Some(from) = survey.next.take_if(|_| !survey.found.contains(wanted)) {
            let page = match cluster.scan(&from, &prefix_end(prefix)) {
                Err(error) if error.reason == Reason::Denied => Vec::new(),
                page => page.map_err(failed)?,
            };
            let objects = page.iter().filter(|(key, stored)| servers.is_object(key, &stored.entry.value));
            survey.found.extend(objects.map(|(key, stored)| servers.opaque(key, &stored.entry.value)));
            survey.next = page.last().map(|(last, _)| [&last[..], &[0]].concat());
        }
        Ok(&survey.found)
    }
}

/// For each directory that was looked at, whether it is the root of an API server.
#[derive(Default)]
pub(super) struct Roots(BTreeMap<Vec<u8>, bool>);

impl Roots {
    /// Whether a key below `root` is that of an API server with a longer prefix.
    pub(super) fn is_nested(&mut self, cluster: &mut dyn Cluster, root: &[u8], key: &[u8]) -> Result<bool, Report> {
        let Some(slash) = key[root.len()..].iter().position(|byte| *byte == b'/') else { return Ok(false) };
        self.is_root(cluster, &key[..=root.len() + slash])
    }

    pub(super) fn is_root(&mut self, cluster: &mut dyn Cluster, directory: &[u8]) -> Result<bool, Report> {
        if let Some(is_root) = self.0.get(directory) {
            return Ok(*is_root);
        }
        let is_root = has_system_namespace(cluster, directory)?;
        self.0.insert(directory.to_vec(), is_root);
        Ok(is_root)
    }
}

/// For each root in a backup, whether the same Kubernetes cluster has that root now. Most clusters call their
/// encryption key `key1`, so a name stands for the same key only within one cluster.
pub(super) struct BackupRoots(BTreeMap<Vec<u8>, bool>);

impl BackupRoots {
    pub(super) fn of(cluster: &mut dyn Cluster, backup: &BackupKeys) -> Result<BackupRoots, Report> {
        let mut marks: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        (backup.read)(b"/", &prefix_end(b"/"), &mut |item, _| {
            let root = item.key.strip_suffix(SYSTEM_NAMESPACE);
            marks.extend(root.map(|root| (root.to_vec(), item.versioned.value.to_vec())));
            true
        })?;
        let uid = |value: &[u8]| Object::decode(value).and_then(|object| object.uid().map(str::to_owned));
        let mut roots = BTreeMap::new();
        for (root, old) in marks {
            // An opaque namespace hides its UID, but is seldom written again.
            let is_same = |new: Vec<u8>| new == old || uid(&old).is_some_and(|old| uid(&new) == Some(old));
            let is_shared = system_namespace(cluster, &root)?.is_some_and(is_same);
            roots.insert(root, is_shared);
        }
        Ok(BackupRoots(roots))
    }

    /// Whether a key of the backup may be from another Kubernetes cluster.
    pub(super) fn may_be_foreign(&self, key: &[u8]) -> bool {
        // Of the roots that a key begins with, the last is the longest.
        self.0.iter().rfind(|(root, _)| key.starts_with(root)).is_none_or(|(_, is_shared)| !is_shared)
    }
}

/// A root can have the shape of any other path, so it is recognised by the namespace `kube-system`, which cannot be
/// deleted. Only text that is no Namespace shows that the key belongs to another application.
fn has_system_namespace(cluster: &mut dyn Cluster, directory: &[u8]) -> Result<bool, Report> {
    let Some(value) = system_namespace(cluster, directory)? else { return Ok(false) };
    let is_text = str::from_utf8(&value).is_ok_and(|text| !text.contains('\0'));
    Ok(match Object::read(&value) {
        Ok(object) => object.is("", "Namespace"),
        Err(_) => Object::has_magic(&value) || !is_text,
    })
}

/// Reads the value of `kube-system` under a root, if the user may.
fn system_namespace(cluster: &mut dyn Cluster, root: &[u8]) -> Result<Option<Vec<u8>>, Report> {
    let key = [root, SYSTEM_NAMESPACE].concat();
    match cluster.get_all(&[&key[..]]).remove(0) {
        Err(error) if error.reason == Reason::Denied => Ok(None),
        entry => Ok(entry.map_err(failed)?.map(|entry| entry.value)),
    }
}

pub(super) fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = !name.is_empty() && name.bytes().all(is_valid);
    is_name.then(|| name.to_owned()).ok_or("the name of a namespace has only lower-case letters, digits and dashes")
}

/// Returns the prefix of all objects for an `--etcd-prefix`. The API server makes that a clean, absolute path.
pub(super) fn root(prefix: Option<&[u8]>) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in prefix.unwrap_or(ROOT).split(|byte| *byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    [&[&b""[..]], &segments[..], &[b""]].concat().join(&b'/')
}

/// Whether the key with this path below the root is the namespace itself or one of its objects.
pub(super) fn is_in(namespace: &str, path: &[u8]) -> bool {
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    let own = match segments[..] {
        [b"namespaces", name] => name,
        // A resource of a group, such as `example.com/backups/NAME`, has a namespace only with a fourth segment.
        [resource, namespace, _] if !resource.contains(&b'.') => namespace,
        [b"services", _, namespace, _] => namespace,
        [group, _, namespace, _] if group.contains(&b'.') => namespace,
        _ => return false,
    };
    own == namespace.as_bytes()
}

/// Returns the keys that the containers of an object may have: its namespace, and the definition of its resource. The
/// root is unknown, so each key comes with the root that it assumes.
pub(super) fn containers(key: &[u8]) -> Vec<(Vec<u8>, &[u8])> {
    let segments: Vec<&[u8]> = key.split(|byte| *byte == b'/').collect();
    let mut containers = Vec::new();
    for length in [3, 4].into_iter().filter(|length| *length < segments.len()) {
        let parts = &segments[segments.len() - length..];
        let path = parts.join(&b'/');
        let root = &key[..key.len() - path.len()];
        let namespace = parts[length - 2];
        if str::from_utf8(namespace).is_ok_and(|name| is_in(name, &path)) {
            containers.push(([root, b"namespaces/", namespace].concat(), root));
        }
        if parts[0].contains(&b'.') && !BUILT_IN_GROUPS.contains(&parts[0]) {
            containers.push(([root, DEFINITIONS, parts[1], b".", parts[0]].concat(), root));
        }
    }
    containers
}

/// Whether an object is marked for deletion, and waits only for its finalizers or its grace period.
pub(super) fn is_marked(key: &[u8], value: &[u8]) -> bool {
    let is_namespace = key.starts_with(b"/") && key.rsplit(|byte| *byte == b'/').nth(1) == Some(b"namespaces");
    let has = |mark: &&[u8]| value.windows(mark.len()).any(|window| window == *mark);
    match decode(key, value) {
        Some(object) => {
            object.has_metadata("deletionTimestamp") || is_namespace && object.namespace_phase() == Some("Terminating")
        }
        None => is_namespace && TERMINATING.iter().any(has),
    }
}

/// For each object that is marked at its revision, returns the last value without a mark, if the history has it.
pub(super) fn before_marks(
    cluster: &mut dyn Cluster,
    marked: &[(&[u8], Index)],
) -> Result<Vec<Option<Vec<u8>>>, Report> {
    let (keys, revisions): (Vec<&[u8]>, Vec<Index>) = marked.iter().copied().unzip();
    let mut unmarked = vec![None; keys.len()];
    let result = cluster.versions(&keys, &mut |position, written, entry| match entry {
        _ if written > revisions[position] => true,
        Some(entry) if is_marked(keys[position], &entry.value) => true,
        // A removal ends the search, because any earlier value is that of another object.
        entry => {
            unmarked[position] = entry.map(|entry| entry.value);
            false
        }
    });
    match result {
        Err(error) if error.reason != Reason::HistoryOff => Err(failed(error)),
        _ => Ok(unmarked),
    }
}

/// Whether someone may have changed an object after its mark, so that its value from before would lose that change.
/// Controllers change the metadata and the status of a marked object, and the spec of a namespace has only finalizers.
pub(super) fn is_updated_after_mark(key: &[u8], unmarked: &[u8], marked: &[u8]) -> bool {
    // An opaque value cannot be compared, and may itself have the mark.
    let (Some(old), Some(new)) = (decode(key, unmarked), decode(key, marked)) else { return true };
    !new.is("", "Namespace") && new.has_other_contents_than(&old)
}

/// Finds the last marks and removal of each key in the revisions of a namespace's deletion. They are all that the
/// deletion does to an object, and any other write is someone else's work.
pub(super) fn ends_of(
    cluster: &mut dyn Cluster,
    keys: &[&[u8]],
    (after, up_to): Run,
) -> Result<Vec<Option<End>>, Report> {
    let mut ends: Vec<Option<End>> = keys.iter().map(|_| None).collect();
    let mut visit = |position: usize, revision: Index, entry: Option<client::Entry>| {
        let key = keys[position];
        let end = &mut ends[position];
        if revision <= after || revision > up_to {
            return revision > after;
        }
        // A controller would delete an opaque value that is a mark, and an earlier value would lose an update.
        let may_be_mark = |entry: &client::Entry| entry.version > 1 && Object::read(&entry.value).is_err();
        if entry.as_ref().is_some_and(|entry| !is_marked(key, &entry.value) && !may_be_mark(entry)) {
            end.iter_mut().for_each(|end| end.is_after_update = true);
            return end.is_none();
        }
        let end = end.get_or_insert(End { first: revision, last: revision, last_value: None, is_after_update: false });
        end.first = revision;
        end.last_value = end.last_value.take().or(entry);
        true
    };
    cluster.versions(keys, &mut visit).map_err(failed)?;
    Ok(ends)
}

/// Names the things that do not return with an object. `is_namespace` says that its whole namespace returns.
pub(super) fn caveats(value: &[u8], is_namespace: bool) -> Vec<&'static str> {
    let object = Object::read(value).ok();
    let is = |group, kind| object.as_ref().is_some_and(|object| object.is(group, kind));
    let has_owner = object.as_ref().is_some_and(|object| object.has_metadata("ownerReferences"));
    let alone = [
        (has_owner, NEEDS_OWNER),
        (is("", "Namespace"), "a namespace's objects were removed by earlier revisions; --namespace brings back both"),
        (object.is_none(), HIDDEN_MARK),
    ];
    let of_kind = CAVEATS.iter().filter(|(group, kind, _)| is(group, kind)).map(|(.., caveat)| *caveat);
    of_kind
        .chain(alone.into_iter().filter(|(applies, _)| *applies && !is_namespace).map(|(_, caveat)| caveat))
        .collect()
}

/// Names what follows when an existing object gets the value `wanted`, or is removed, without the API server.
pub(super) fn caveats_of_existing(value: &[u8], wanted: Option<&[u8]>) -> Vec<&'static str> {
    let Some(object) = Object::decode(value) else { return Vec::new() };
    let is_removed = wanted.is_none();
    let wanted = wanted.and_then(Object::decode);
    // An object with another UID is another object to the controllers, so they act as if this one had been deleted.
    let ends = wanted.as_ref().is_none_or(|wanted| wanted.uid() != object.uid());
    let is_new_owner = |uid: &str| object.owner_uids().all(|present| present != uid);
    let gets_owner = wanted.as_ref().is_some_and(|wanted| wanted.owner_uids().any(is_new_owner));
    let is_claim = object.is("", "PersistentVolumeClaim");
    let has_contents = object.is("", "Namespace") || object.is("apiextensions.k8s.io", "CustomResourceDefinition");
    let all = [
        (!is_removed && object.is("", "Service"), REVERTED_SERVICE),
        (ends && is_claim, RELEASED_VOLUME),
        (is_removed && has_contents || ends && !is_claim && object.has_metadata("finalizers"), NO_FINALIZERS),
        (gets_owner, NEEDS_OWNER),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, caveat)| caveat).collect()
}

/// An API server's keys begin with a slash. Other clients may store manifests too, but no controller acts on those.
pub(super) fn decode(key: &[u8], value: &[u8]) -> Option<Object> {
    if !key.starts_with(b"/") {
        return None;
    }
    Object::read(value).ok()
}

pub(super) fn key_of(selection: &Selection, name: &str) -> Vec<u8> {
    [&selection.from, &b"namespaces/"[..], name.as_bytes()].concat()
}

/// Refuses a revision at which the namespace did not exist. Returning to it would remove every object, and bypass
/// their finalizers.
pub(super) fn check_existed(
    cluster: &mut dyn Cluster,
    selection: &Selection,
    name: &str,
    revision: Index,
) -> Result<(), Report> {
    // Any error recurs when the changes are read, which has the better hints.
    if !matches!(cluster.get_at(&key_of(selection, name), revision), Ok(None)) {
        return Ok(());
    }
    let what = format!("there was no namespace `{name}` at revision {revision}");
    Err(Report::new("NOT_FOUND", exit_code::NOT_FOUND, what, "name a time at which it existed, or leave --to out"))
}

/// Finds the last deletion of the selected namespace in the history, which ends at the revision `present`.
pub(super) fn last_deletion(
    cluster: &mut dyn Cluster,
    selection: &Selection,
    name: &str,
    present: Index,
) -> Result<Deletion, Report> {
    let key = key_of(selection, name);
    let mut deletion: Option<Deletion> = None;
    // The revision of the version after the one that is being looked at.
    let mut next: Option<Index> = None;
    let mut has_beginning = false;
    let mut opaque: Option<Opaque> = None;
    let mut visit = |_: usize, revision: Index, entry: Option<client::Entry>| {
        opaque = entry.as_ref().and_then(|entry| Object::read(&entry.value).err());
        let is_deleted = entry.as_ref().is_none_or(|entry| is_marked(&key, &entry.value));
        match &mut deletion {
            Some(deletion) if is_deleted => {
                deletion.first = revision;
                deletion.has_mark |= entry.is_some();
            }
            Some(_) => has_beginning = true,
            None if is_deleted => {
                let last = if entry.is_none() { revision } else { next.map_or(present.max(revision), Index::previous) };
                let has_mark = entry.is_some();
                deletion = Some(Deletion { first: revision, last, is_under_way: has_mark && next.is_none(), has_mark });
            }
            None => next = Some(revision),
        }
        !has_beginning && opaque.is_none()
    };
    cluster.versions(&[&key[..]], &mut visit).map_err(|error| Report::of(&error, &text::name(&key)))?;
    if let Some(opaque) = opaque {
        let hint =
            format!("`raftkv history {}` shows when it changed; name a time before that with --to", text::name(&key));
        let what =
            format!("the namespace is {}, so its deletion cannot be recognised", text::excerpt(&opaque.to_string()));
        return Err(Report::usage(what).with_hint(&hint));
    }
    let hint = "--backup finds the deletion in an archive, --from reads a backup, and --to names a time in the history";
    match deletion {
        Some(deletion) if has_beginning => Ok(deletion),
        Some(_) => Err(Report::new(
            "COMPACTED",
            exit_code::OTHER,
            format!("the deletion of `{name}` began before the history"),
            hint,
        )),
        None => Err(Report::new(
            "NOT_FOUND",
            exit_code::NOT_FOUND,
            format!("the history has no deletion of `{name}`"),
            hint,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_root_is_spelled_as_the_api_server_spells_it_c155() {
        for prefix in ["a/b", "/a/b", "/a/b/", "//a/./c/../b//"] {
            assert_eq!(root(Some(prefix.as_bytes())), b"/a/b/", "{prefix}");
        }
        assert_eq!([root(None), root(Some(b"/"))], [ROOT, b"/"]);
    }

    #[test]
    fn an_annotation_does_not_make_a_namespace_terminating_c155() {
        let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
        let annotation = [field(1, b"applied"), field(2, br#"{"status":{"phase":"Terminating"}}"#)].concat();
        let kind = field(1, &[field(1, b"v1"), field(2, b"Namespace")].concat());
        for (phase, is_terminating) in [("Active", false), ("Terminating", true)] {
            let object = [field(1, &field(12, &annotation)), field(3, &field(1, phase.as_bytes()))].concat();
            let value = [&b"k8s\0"[..], &kind, &field(2, &object)].concat();
            assert_eq!(is_marked(b"/registry/namespaces/shop", &value), is_terminating, "{phase}");
        }
    }

    #[test]
    fn a_namespace_has_its_own_objects_and_none_that_only_share_its_name_c155() {
        for path in ["namespaces/shop", "pods/shop/web", "services/specs/shop/web", "example.com/carts/shop/one"] {
            assert!(is_in("shop", path.as_bytes()), "{path}");
            let key = format!("/a/b/{path}");
            let is_found = containers(key.as_bytes()).iter().any(|(found, _)| found == b"/a/b/namespaces/shop");
            assert_eq!(is_found, path != "namespaces/shop", "{path}");
        }
        for path in [
            "namespaces/shops",
            "pods/other/shop",
            "pods/shop-2/web",
            "minions/shop",
            "clusterroles/shop",
            "example.com/shop/one",
            "example.com/shop/other/one",
            "other/pods/shop/web",
        ] {
            assert!(!is_in("shop", path.as_bytes()), "{path}");
        }
    }
}
