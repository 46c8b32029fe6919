//! Decides which runs (process starts) of connected peers are recorded in the start history, and which are reported to
//! other nodes (C-38).

use protocol::format::Hello;
use protocol::starts::StartReport;
use protocol::{ClusterId, NodeId};

use super::Formation;
use super::hello::is_known_by_url;
use super::start_records::lacks_start;
use crate::replica::{Control, Effects, Seen};

impl Formation {
    /// Whether the run recorded for the peer's disk id differs from the peer's current run.
    pub(in crate::replica) fn is_another_start(&self, hello: &Hello) -> bool {
        self.start_records.is_another_start(hello)
    }

    /// Whether the peer's current run is the one recorded for its disk id.
    pub(in crate::replica) fn is_recorded(&self, hello: &Hello) -> bool {
        self.start_records.is_recorded(hello)
    }

    /// Notes a refused voter whose data was rolled back, set aside or lost. Returns the way out if no leader can be
    /// elected without such voters. They never vote, because the cluster may have grown since their data was current
    /// (C-136).
    pub(in crate::replica) fn note_outdated(&mut self, hello: &Hello) -> Option<String> {
        let voters = &self.configuration.voters;
        let voter =
            self.member_for(hello).filter(|member| voters.contains(member) && !self.is_disk_connected(member))?;
        let is_empty = hello.cluster == ClusterId(0) && hello.backup_mark().is_none();
        // With raftkv's own settings, the refusal of a new disk names the way out itself.
        let is_lost = is_empty && is_known_by_url(hello) && hello.incarnation != voter.incarnation;
        if !is_lost && self.start_records.missing_start(hello).is_none() && hello.life.former != voter.incarnation {
            return None;
        }
        self.outdated.insert(voter.incarnation);
        let current = voters.iter().filter(|voter| !self.outdated.contains(&voter.incarnation)).count();
        let remedy = match self.enrolled {
            Some(_) => {
                "start the one with the best log, which `raftkv status` names, once with --force-new-cluster. Add each of \
                 the others again with `etcdctl member add`, and then start it with an empty data directory"
            }
            None => "use `raftkv recover`",
        };
        (2 * current <= voters.len()).then(|| {
            format!(
                "Too many voters have outdated data for an election. Unless their latest data directories can be put \
                 back, stop all members, and {remedy}"
            )
        })
    }

    /// The records to store, if they have changed.
    pub(in crate::replica) fn take_seen(&mut self) -> Option<Vec<Seen>> {
        self.start_records.take_if_changed()
    }

    /// Once a leader has accepted this node's process start, reports it once on each connection. A leader also records
    /// its peers' starts.
    pub(in crate::replica) fn report_start(&mut self, leads: bool, effects: &mut Effects) {
        let mut uninformed = Vec::new(); // allocates only after a new connection
        for (node, link) in self.links.iter_mut().filter(|(_, link)| link.cluster.0 != 0) {
            if leads && !std::mem::replace(&mut link.is_start_accepted, true) {
                self.start_records.accept(&link.hello, &self.configuration);
            }
            if !std::mem::replace(&mut link.is_start_reported, true) {
                uninformed.push(*node);
            }
        }
        if let Some(start) = self.start_records.own.now() {
            let own = Seen { node: self.id, incarnation: self.incarnation, start };
            uninformed.into_iter().for_each(|to| self.report(to, own, effects));
        }
    }

    /// Reports to the leader if a peer's start history lacks a process start that this node has recorded.
    pub(in crate::replica) fn report_missing_start(&self, hello: &Hello, leader: NodeId, effects: &mut Effects) {
        if let Some(missing) = self.start_records.missing_start(hello) {
            self.report(leader, missing, effects);
        }
    }

    /// Handles a peer's report that a leader has accepted the peer's current process.
    pub(in crate::replica) fn take_own_report(&mut self, seen: Seen) {
        if let Some(link) = self.links.get(&seen.node).filter(|link| link.hello.life.now() == Some(seen.start)) {
            self.start_records.accept(&link.hello, &self.configuration);
        }
    }

    /// Handles a peer's report that a third member was started. Returns true if that member is connected and its own
    /// history lacks the reported start. The member is then refused from now on.
    pub(in crate::replica) fn take_evidence(&mut self, seen: Seen) -> bool {
        let hello = self.links.get(&seen.node).map(|link| &link.hello);
        let is_stale =
            hello.is_some_and(|hello| hello.incarnation == seen.incarnation && lacks_start(&hello.life, seen.start));
        if is_stale {
            self.start_records.record(seen.node, Some(seen), &self.configuration);
        }
        is_stale
    }

    fn report(&self, to: NodeId, Seen { node, incarnation, start }: Seen, effects: &mut Effects) {
        if self.is_connected(to) {
            let report = StartReport { cluster: self.cluster(), node, incarnation, start };
            effects.send_control(to, Control::Start(report));
        }
    }
}
