//! Samples the node's metrics at a fixed interval, so that a dashboard shows the past as soon as it is opened.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base::metrics::{Distribution, Measure};
use base::time::{Span, Time};
use diagnostics::{Percentiles, Sample, WriteStages};

use crate::limits::diagnostics::{TIMELINE_MS, TIMELINE_STEP_MS};
use crate::runtime::shared::gauges::ByLabels;
use crate::runtime::shared::process::Process;
use crate::system;

const MEASURES: [Measure; 8] = {
    use Measure::*;
    [WriteUs, ReadUs, SyncUs, DecodeUs, BatchQueueUs, QuorumUs, ApplyUs, ReplyUs]
};

/// The recent samples, oldest first.
#[derive(Default)]
pub(super) struct Timeline(Mutex<VecDeque<Sample>>);

/// The totals at the last sample.
pub(super) struct Sampler {
    pub(super) at: Time,
    next: Time,
    applied: u64,
    requests: ByLabels,
    errors: ByLabels,
    failed: ByLabels,
    distributions: [Distribution; MEASURES.len()],
}

impl Timeline {
    pub(super) fn since(&self, at_ms: u64) -> Vec<Sample> {
        self.lock().iter().filter(|sample| sample.at_ms >= at_ms).cloned().collect()
    }

    pub(super) fn newest(&self) -> Sample {
        self.lock().back().cloned().unwrap_or_default()
    }

    fn add(&self, sample: Sample) {
        let mut samples = self.lock();
        if samples.len() as u64 == TIMELINE_MS / TIMELINE_STEP_MS {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Sample>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Sampler {
    pub(super) fn new(process: &Process) -> Sampler {
        let at = system::now();
        // All nodes sample at multiples of the step on their wall clocks, so that their samples can be added up.
        let to_next = TIMELINE_STEP_MS - system::wall_clock_ms() % TIMELINE_STEP_MS;
        Sampler {
            at,
            next: at + Span::millis(if to_next < TIMELINE_STEP_MS / 4 { to_next + TIMELINE_STEP_MS } else { to_next }),
            applied: process.published.applied().0,
            requests: process.gauges.requests(),
            errors: process.gauges.errors(),
            failed: process.gauges.failed(),
            distributions: MEASURES.map(|measure| process.metrics.distribution(measure)),
        }
    }

    /// Returns the time until the next sample is due.
    pub(super) fn sample_if_due(&mut self, process: &Process, timeline: &Timeline) -> Duration {
        if system::now() >= self.next {
            let before = std::mem::replace(self, Sampler::new(process));
            timeline.add(self.sample_since(&before, process));
        }
        self.next.since(system::now()).into()
    }

    pub(super) fn sample_since(&self, before: &Sampler, process: &Process) -> Sample {
        let seconds = Duration::from(self.at.since(before.at)).as_secs_f32();
        let rates = |now: &ByLabels, before: &ByLabels, label: usize| {
            let mut rates: BTreeMap<String, f32> = BTreeMap::new();
            for (labels, count) in now.iter().filter(|(labels, count)| **count > before[*labels]) {
                *rates.entry(labels[label].to_owned()).or_default() += (count - before[labels]) as f32 / seconds;
            }
            rates
        };
        let [write, read, sync, decode, queue, quorum, apply, reply] =
            std::array::from_fn(|i| self.distributions[i].since(&before.distributions[i]));
        let stages = |quorum: u64| {
            let [decode, queue, sync, apply, reply] =
                [&decode, &queue, &sync, &apply, &reply].map(|stage| stage.mean().unwrap_or(0));
            WriteStages { decode, queue, sync: sync.min(quorum), replicate: quorum.saturating_sub(sync), apply, reply }
        };
        Sample {
            at_ms: system::wall_clock_ms(),
            protocols: rates(&self.requests, &before.requests, 0),
            kinds: rates(&self.requests, &before.requests, 1),
            errors: rates(&self.errors, &before.errors, 1),
            failed: rates(&self.failed, &before.failed, 1),
            // The log of a new or restored node does not begin at 0.
            applied: (before.applied > 0).then(|| self.applied.saturating_sub(before.applied) as f32 / seconds),
            write_us: percentiles(&write),
            read_us: percentiles(&read),
            sync_us: percentiles(&sync),
            stages_us: quorum.mean().map(stages),
            state_bytes: process.published.state().bytes,
            history_bytes: process.published.history(self.at).bytes,
            memory: process.published.memory.parts().map(|(part, bytes)| (part.to_owned(), bytes)).into(),
        }
    }
}

pub(super) fn percentiles(distribution: &Distribution) -> Option<Percentiles> {
    distribution.mean().map(|_| Percentiles { p50: distribution.quantile(0.5), p99: distribution.quantile(0.99) })
}
