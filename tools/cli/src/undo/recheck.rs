//! Finds the objects that Kubernetes has deleted again after an undo has written them (C-155).
//!
//! The garbage collector and a namespace's controller act on what they remember, which no condition of a write can see.
//! So a write that has succeeded proves nothing until they have had the time to react.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{Entry, Index, Reason};

use super::cluster::{Cluster, READS_MAX};
use super::kubernetes::{self, ApiServers};
use super::plan::SavedPlan;
use crate::output::report::Report;
use crate::text;

/// The time from the last write until the objects are read again.
pub(super) const DELAY: Duration = Duration::from_secs(2);
pub(super) const REMEDY: &str = "Kubernetes deletes an object whose owner is missing, or is remembered as deleted until \
    kube-controller-manager restarts, and a deletion that was under way may go on; remove the cause, and then use --to";

/// The objects to read again. Those outside the plan have no write.
pub(super) struct Recheck(BTreeMap<Vec<u8>, Option<Written>>);

/// The keys of the namespaces and definitions without which objects of a plan do not work.
#[derive(Default)]
pub(super) struct Containers {
    /// Their controller removes the objects at its next attempt, which may come long after [`DELAY`].
    pub(super) terminating: Vec<Vec<u8>>,
    pub(super) missing: Vec<Vec<u8>>,
}

/// The keys that the containers of some objects may have. Each has the root that it assumes, and one of its objects.
#[derive(Default)]
pub(super) struct PossibleContainers(BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>);

/// The facts that tell a written object from one that has taken its place.
struct Written {
    expected: Index,
    checksum: u32,
    is_marked: bool,
}

impl Recheck {
    /// Collects the objects of a plan that a controller has a reason to delete, and the keys of `changed` that the plan
    /// does not remove.
    pub(super) fn of(
        servers: &ApiServers,
        plan: &mut SavedPlan,
        changed: &BTreeSet<Vec<u8>>,
    ) -> Result<Recheck, Report> {
        let is_under_way = plan.tally.is_under_way;
        // A missing key has no value to be recognised by, but an API server's keys begin with a slash.
        let may_be_objects = changed.iter().filter(|key| key.starts_with(b"/"));
        let mut objects: BTreeMap<_, _> = may_be_objects.map(|key| (key.clone(), None)).collect();
        plan.preview(|write, _| {
            let Some(value) = &write.value else {
                objects.remove(&write.key);
                return Ok(());
            };
            if is_under_way && servers.is_object(&write.key, value) || servers.may_be_collected(&write.key, value) {
                let checksum = protocol::Entry::checksum(value);
                let is_marked = kubernetes::is_marked(&write.key, value);
                objects.insert(write.key.clone(), Some(Written { expected: write.expected, checksum, is_marked }));
            }
            Ok(())
        })?;
        Ok(Recheck(objects))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the keys whose objects are missing, marked for deletion or replaced. `own` are the undo's revisions.
    pub(super) fn deleted(self, cluster: &mut dyn Cluster, own: &BTreeSet<Index>) -> Result<Vec<Vec<u8>>, Report> {
        let mut deleted = Vec::new();
        for objects in Vec::from_iter(self.0).chunks(READS_MAX) {
            let keys: Vec<&[u8]> = objects.iter().map(|(key, _)| &key[..]).collect();
            for ((key, written), entry) in objects.iter().zip(cluster.get_all(&keys)) {
                let entry = entry.map_err(|error| Report::of(&error, &text::name(key)))?;
                if !entry.is_some_and(|entry| has_survived(key, written.as_ref(), &entry, own)) {
                    deleted.push(key.clone());
                }
            }
        }
        Ok(deleted)
    }
}

impl Containers {
    pub(super) fn of(
        cluster: &mut dyn Cluster,
        servers: &ApiServers,
        plan: &mut SavedPlan,
    ) -> Result<Containers, Report> {
        let mut possible = PossibleContainers::default();
        plan.preview(|write, _| {
            if write.value.as_ref().is_some_and(|value| servers.is_object(&write.key, value)) {
                possible.add(&write.key);
            }
            Ok(())
        })?;
        possible.read(cluster)
    }
}

impl PossibleContainers {
    pub(super) fn add(&mut self, object: &[u8]) {
        for (key, root) in kubernetes::containers(object) {
            self.0.entry(key).or_insert_with(|| (root.to_vec(), object.to_vec()));
        }
    }

    pub(super) fn read(self, cluster: &mut dyn Cluster) -> Result<Containers, Report> {
        let mut roots = kubernetes::Roots::default();
        let mut containers = Containers::default();
        for part in Vec::from_iter(self.0).chunks(READS_MAX) {
            let keys: Vec<&[u8]> = part.iter().map(|(key, _)| &key[..]).collect();
            for ((key, (root, object)), entry) in part.iter().zip(cluster.get_all(&keys)) {
                match entry {
                    Ok(Some(entry)) if kubernetes::is_marked(key, &entry.value) => {
                        containers.terminating.push(key.clone());
                    }
                    // A key is also missing if its root was a wrong guess.
                    Ok(None) if roots.is_root(cluster, root)? && !roots.is_nested(cluster, root, object)? => {
                        containers.missing.push(key.clone());
                    }
                    Err(error) if error.reason != Reason::Denied => return Err(Report::of(&error, &text::name(key))),
                    _ => {}
                }
            }
        }
        Ok(containers)
    }
}

/// An update is no deletion, because controllers write the status of any object that returns.
fn has_survived(key: &[u8], written: Option<&Written>, entry: &Entry, own: &BTreeSet<Index>) -> bool {
    let is_marked = kubernetes::is_marked(key, &entry.value);
    let Some(written) = written else { return !is_marked };
    let is_created_by_others = entry.create_revision > written.expected && !own.contains(&entry.create_revision);
    let is_replaced = is_created_by_others && protocol::Entry::checksum(&entry.value) != written.checksum;
    !is_replaced && (!is_marked || written.is_marked)
}
