//! The settings in force. A reload replaces them as a whole, and each thread copies those that it needs.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::time::Time;
use engine::replica::Replica;
use engine::service::RequestLogs;
use front::RateLimits;
use protocol::fitness::DEFAULT_PRIORITY;
use protocol::pair::Witness;

use super::settings::{Config, RequestConfig};

#[derive(Debug)]
pub(in crate::runtime) struct Live {
    state: Mutex<State>,
    /// The number of changes to the settings in `state`. A thread takes the lock only after it has seen a new number, and
    /// the lock orders the accesses.
    version: AtomicU64,
    pub(in crate::runtime) logs: Arc<RequestLogs>,
    pub(in crate::runtime) rates: Arc<RateLimits>,
}

#[derive(Debug)]
struct State {
    loaded: Arc<Config>,
    /// The size of the state that the running node's budgets allow. A reload changes only the bounds around it.
    state_bytes_default: u64,
    /// The settings that have changed, and take effect only at a restart.
    awaiting_restart: Vec<String>,
    /// The reason why the last reload was rejected.
    rejected_reload: Option<String>,
}

/// The version of the settings that a thread has copied. The default is older than the first version.
#[derive(Default)]
pub(in crate::runtime) struct Copied(u64);

impl Live {
    pub(in crate::runtime) fn new(config: &Config) -> Live {
        let state = State {
            loaded: Arc::new(config.clone()),
            state_bytes_default: config.budgets.state,
            awaiting_restart: Vec::new(),
            rejected_reload: None,
        };
        let live =
            Live { state: Mutex::new(state), version: AtomicU64::new(1), logs: Arc::default(), rates: Arc::default() };
        live.set_requests(&config.requests);
        live
    }

    /// The settings that were loaded last. Only those that reload are in force; `Process::config` has the others.
    pub(in crate::runtime) fn loaded(&self) -> Arc<Config> {
        self.state().loaded.clone()
    }

    /// Like [`Live::loaded`], but returns `None`, without a lock, if the caller has this version already.
    #[inline]
    pub(in crate::runtime) fn newer_than(&self, copied: &mut Copied) -> Option<Arc<Config>> {
        let version = self.version.load(Ordering::Relaxed);
        (std::mem::replace(&mut copied.0, version) != version).then(|| self.loaded())
    }

    /// Passes the settings that reload to the replica, if they have changed.
    #[inline]
    pub(in crate::runtime) fn inform(&self, now: Time, copied: &mut Copied, replica: &mut Replica) {
        let Some(config) = self.newer_than(copied) else { return };
        replica.set_state_bytes_max(self.state_bytes_max());
        replica.set_history_bytes_max(config.history_bytes_max);
        replica.set_history_min_age(config.history_min_age);
        replica.set_history_retention(now, config.history_retention);
        replica.set_level_held(config.is_level_held);
        replica.set_leader_priority(config.leader_priority);
        replica.set_claim_after(config.claim_after);
        replica.set_reads_by(config.reads_by);
    }

    /// The maximum size of the state, in bytes.
    pub(in crate::runtime) fn state_bytes_max(&self) -> u64 {
        let state = self.state();
        let bounds = &state.loaded.state_bytes_range;
        state.state_bytes_default.clamp(*bounds.start(), *bounds.end())
    }

    /// Takes the default of `state-bytes-max` for a new memory limit.
    pub(in crate::runtime) fn follow_memory(&self, default: u64) {
        self.change(|state| state.state_bytes_default = default);
    }

    /// Applies the values of `new`. They take effect with the next request.
    pub(in crate::runtime) fn set(&self, new: Arc<Config>, awaiting_restart: Vec<String>) {
        self.set_requests(&new.requests);
        self.change(|state| {
            state.loaded = new;
            state.awaiting_restart = awaiting_restart;
        });
    }

    /// Returns counters for `status`: the settings that affect clients, so that nodes can be compared, a leader priority
    /// and a quota of etcd that are not the default, and the changed settings that await a restart.
    pub(in crate::runtime) fn counters(&self, started: &Config) -> Vec<(String, u64)> {
        let state = self.state();
        let client_certs = started.tls.as_ref().map(|tls| tls.credentials.policy.requires_client_certs.into());
        let settings = [
            ("key_bytes_max", Some(state.loaded.key_bytes_max as u64)),
            ("value_bytes_max", Some(state.loaded.value_bytes_max as u64)),
            ("cluster_level", Some(state.loaded.is_level_held.into())),
            ("tls_client_certs", client_certs),
            ("redis_flush_db0", started.redis.is_on().then_some(started.redis.may_flush_db0.into())),
        ];
        let settings = settings.into_iter().filter_map(|(key, value)| Some((format!("setting_{key}"), value?)));
        let witness = state.loaded.witness.as_ref().map_or_else(|| "none".to_owned(), describe);
        let settings = settings.chain([health::text_setting_counter("witness", &witness)]);
        let priority = Some(state.loaded.leader_priority).filter(|priority| *priority != DEFAULT_PRIORITY);
        let settings = settings.chain(priority.map(|priority| (health::PRIORITY_COUNTER.to_owned(), priority.into())));
        let settings =
            settings.chain(state.loaded.etcd_quota_bytes.map(|bytes| (health::QUOTA_COUNTER.to_owned(), bytes)));
        let awaiting = state.awaiting_restart.iter();
        settings.chain(awaiting.map(|key| (format!("restart_for_{}", key.replace(['-', ' '], "_")), 1))).collect()
    }

    /// Returns a warning for the status if the last reload was rejected.
    pub(in crate::runtime) fn rejected_reload(&self) -> Option<String> {
        let why = self.state().rejected_reload.clone()?;
        Some(format!("the last reload was rejected; correct the settings and reload again: {why}"))
    }

    pub(in crate::runtime) fn set_rejected_reload(&self, why: Option<String>) {
        self.state().rejected_reload = why;
    }

    fn set_requests(&self, RequestConfig { slow_after, log_keys, rate_limits }: &RequestConfig) {
        self.logs.slow.set_threshold(*slow_after);
        self.logs.set_log_keys(*log_keys);
        self.rates.configure(rate_limits);
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state();
        change(&mut state);
        self.version.fetch_add(1, Ordering::Relaxed);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The text by which the nodes' settings are compared.
fn describe(Witness { endpoint, region, bucket, prefix, id: _ }: &Witness) -> String {
    format!("s3://{bucket}/{prefix} at {endpoint} in {region}")
}
