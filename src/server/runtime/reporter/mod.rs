//! Combines what the threads publish into the node's status, its findings, the answers to probes, and the metrics.
//! The threads that serve these call the reporter, which has no thread of its own and never waits for one.

mod etcd_metrics;
mod metrics;
mod metrics_table;

use std::sync::Arc;

use base::time::Time;
use health::{Finding, Kind, Probe, Vitals};
use migration_node::etcd_copy::EtcdCopy;
use protocol::reply::NodeStatus;
use protocol::{EntryId, Index};

use crate::background::Task;
use crate::net::tls::FileError;
use crate::runtime::shared::process::Process;
use crate::runtime::witness::{PairFacts, WitnessThreads, setting_finding};

pub(super) struct Reporter {
    pub(super) process: Arc<Process>,
    witness: Arc<WitnessThreads>,
    found_log: FoundLog,
    etcd_copy: EtcdCopy,
}

/// The log as this process has found it.
pub(super) struct FoundLog {
    pub(super) committed: Index,
    pub(super) last: EntryId,
    pub(super) written_ms: Option<u64>,
}

impl Reporter {
    pub(super) fn new(process: Arc<Process>, witness: Arc<WitnessThreads>, found_log: FoundLog) -> Reporter {
        let etcd_copy = EtcdCopy::new(process.config.etcd.as_ref().map(|member| member.data_dir.as_path()));
        Reporter { process, witness, found_log, etcd_copy }
    }

    /// The page `/metrics`.
    pub(super) fn metrics(&self, now: Time) -> String {
        metrics::text(self, now)
    }

    /// The node's metrics under etcd's names.
    pub(super) fn etcd_metrics(&self) -> String {
        etcd_metrics::text(&self.process)
    }

    /// The node's status, the same for clients and for the admin pages.
    pub(super) fn status(&self, now: Time) -> NodeStatus {
        let process = &self.process;
        let published = &process.published;
        published.note_poll();
        let mut counters = process.metrics.named();
        counters.extend(metrics_table::in_status(self, now));
        // The index and its digest share one counter, so `raftkv verify` cannot pair a digest with the wrong index.
        counters
            .extend(published.digests.own().map(|(index, digest)| (format!("state_digest_at_{}", index.0), digest)));
        counters.extend(published.memory.parts().map(|(part, bytes)| (format!("memory_{part}_bytes"), bytes)));
        counters.push((health::LOG_TIME_COUNTER.to_owned(), published.log_time(now).0));
        counters.extend(process.live.counters(&process.config));
        let admits_any_host = process.config.admits_any_host() || process.addresses.admits_any_host();
        let is_open = admits_any_host && !published.users.known().users.is_restricted();
        counters.extend(is_open.then(|| (health::OPEN_COUNTER.to_owned(), 1)));
        counters.extend(process.live.rates.has_delayed_recently(now).then(|| (health::LIMITED_COUNTER.to_owned(), 1)));
        let lags = published.archive.lags(now).into_iter();
        counters.extend(lags.map(|(name, lag)| (format!("{}{name}", health::ARCHIVE_LAG_PREFIX), lag.into())));
        counters.extend(health::Revoked::counters(&process.revoked()));
        counters.extend(self.pair(now).map(|pair| pair.side().counter()));
        let of_replica = published.status(process.config.id);
        counters.extend(self.waiting_log_counter(&of_replica));
        counters.extend(of_replica.counters);
        let mut status = NodeStatus {
            name: process.config.name.clone(),
            uptime_ms: now.since(process.started).as_millis(),
            counters,
            build: process.build.clone(),
            ..of_replica
        };
        Finding::report(self.findings(now), &mut status);
        status
    }

    /// The counter for [`health::WaitingLog`].
    fn waiting_log_counter(&self, status: &NodeStatus) -> Option<(String, u64)> {
        let process = &self.process;
        let found = &self.found_log;
        let is_waiting = status.leader.is_none() && status.applied_index <= found.committed && found.last.index.0 > 0;
        // A leader may have sent entries, and failed before it committed one.
        let is_as_found = (process.published.last_term(), status.durable_index) == (found.last.term, found.last.index);
        let written_ms = if is_as_found { found.written_ms } else { None };
        is_waiting.then(|| (health::LOG_WRITTEN_COUNTER.to_owned(), written_ms.unwrap_or(0)))
    }

    /// The node's problems and warnings; empty if all is well.
    pub(super) fn findings(&self, now: Time) -> Vec<Finding> {
        let process = &self.process;
        let as_kind = |kind| move |text: String| Finding::new(kind, text);
        let mut findings = process.published.findings(now);
        findings.extend(self.pair(now).iter().flat_map(PairFacts::findings));
        findings.extend(setting_finding(&self.witness));
        findings.extend(self.stopping().into_iter().chain(process.freeze.finding()).chain(process.addresses.finding()));
        findings.extend(Task::ALL.into_iter().filter_map(|task| process.failure(task)).map(as_kind(Kind::TaskFailed)));
        findings.extend(
            process.certificates.iter().flat_map(|certificates| certificates.notes()).map(as_kind(Kind::Certificate)),
        );
        findings.extend(process.gauges.yielded().map(as_kind(Kind::DiskShort)));
        findings.extend(process.reached_limits.findings(now));
        findings.extend(process.live.rejected_reload().map(as_kind(Kind::ReloadFailed)));
        findings.extend(process.published.leader().and_then(|_| self.etcd_copy.finding()));
        // A short copy may still regain its entries, and has a finding of its own meanwhile.
        if !process.published.is_short_copy() {
            findings.extend(process.past_losses.findings());
        }
        findings.extend(self.weakened().into_iter().map(as_kind(Kind::Weakened)));
        findings
    }

    /// The warnings about protections that are not in full force (C-281).
    fn weakened(&self) -> Vec<String> {
        let process = &self.process;
        let dismissible = |text| format!("{text}. A reload of the settings (SIGHUP) dismisses this warning");
        let mut texts = Vec::from_iter(base::cautions::texts().into_iter().map(dismissible));
        let open_access = &process.live.loaded().open_access;
        texts.extend_from_slice(open_access);
        texts.extend(process.addresses.open_access().into_iter().filter(|text| !open_access.contains(text)));
        if let Some(certificates) = &process.certificates {
            let describe = |FileError { path, why, .. }: &FileError| format!("{}: {why}", path.display());
            texts.extend(certificates.credentials().material.warnings.iter().map(describe));
        }
        texts
    }

    pub(super) fn vitals(&self, now: Time) -> Vitals {
        let process = &self.process;
        process.published.note_poll();
        Vitals {
            hung_for: process.gauges.raft_hung_for(now),
            is_stopping: process.gauges.is_stopping(),
            is_full: process.published.capacity() != protocol::message::Capacity::Enough,
            cannot_commit: process.published.cannot_commit(),
            is_learner: process.published.lacks_vote(),
            lost_address: process.addresses.loss(),
            replica: process.published.ready(),
        }
    }

    pub(super) fn ready(&self, now: Time) -> Result<(), Finding> {
        self.vitals(now).answer(Probe::Ready)
    }

    fn stopping(&self) -> Option<Finding> {
        self.process.gauges.is_stopping().then(|| Finding::new(Kind::Stopping, "stopping"))
    }

    fn pair(&self, now: Time) -> Option<PairFacts> {
        PairFacts::of(&self.witness, now)
    }
}
