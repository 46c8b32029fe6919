//! A running server: reloading its settings on SIGHUP, and stopping it.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use log::{info, warn};

use crate::runtime::plumbing::threads::{Running, end};
use crate::runtime::shared::process::Process;
use crate::runtime::shared::settings::Config;
use crate::supervisor::Supervisor;
use crate::{limits, logging};

/// The server's threads, and the state that the main thread needs to manage them.
pub(in crate::runtime) struct Server {
    /// The threads to join, in shutdown order. The threads of one group stop concurrently.
    pub(in crate::runtime) threads: Vec<Vec<Running>>,
    pub(in crate::runtime) process: Arc<Process>,
    pub(in crate::runtime) supervisor: Arc<Supervisor>,
    /// The raft thread signals here when the leadership transfer at shutdown is finished or unnecessary.
    pub(in crate::runtime) handed_over: mpsc::Receiver<()>,
}

impl Server {
    /// Stops the threads, producers before consumers.
    pub(in crate::runtime) fn stop(self) {
        self.process.gauges.set_stopping();
        self.supervisor.stopping();
        // A leader transfers leadership first, so that clients wait for a few round trips and not for an election timeout.
        self.threads.iter().flatten().for_each(Running::wake);
        let (configuration, _) = self.process.published.pair();
        let is_pair = configuration.pairing.witness.is_some() && configuration.voters.len() == 2;
        let wait_ms = if is_pair { limits::PAIR_HANDOVER_MS_MAX } else { limits::HANDOVER_MS_MAX };
        let _ = self.handed_over.recv_timeout(Duration::from_millis(wait_ms));
        self.threads.into_iter().for_each(end);
    }

    /// Applies the reloadable settings, and logs which settings were applied and which need a restart.
    pub(in crate::runtime) fn reload(&self, read: Result<Config, String>) {
        let started = &self.process.config;
        let read = read.and_then(|new| check_reload(started, &new).map(|()| new).map_err(str::to_owned));
        self.process.live.set_rejected_reload(read.as_ref().err().cloned());
        let new = match read {
            Ok(new) => Arc::new(new),
            Err(why) => return warn!("SIGHUP: no settings were changed: {why}"),
        };
        base::cautions::dismiss_all();
        let before = self.process.live.loaded();
        let reloaded = before.differences(&new).into_iter().filter(|setting| setting.reloads);
        let reloaded: Vec<&str> = reloaded.map(|setting| setting.key.as_str()).collect();
        let (keys, restart): (Vec<_>, Vec<_>) = started.awaiting_restart(&new).into_iter().unzip();
        if reloaded.contains(&"log") {
            logging::set_filter(new.logging.filter.clone());
        }
        self.process.live.set(new.clone(), keys);
        if let Some(certificates) = &self.process.certificates {
            certificates.reload(new.tls.as_ref().map(|tls| &tls.files));
        }
        new.warnings.iter().for_each(|warning| warn!("{warning}"));
        let name = |key| new.tls.as_ref().map_or(key, |tls| tls.files.name(key)).to_owned();
        let reloaded: Vec<_> = reloaded.into_iter().map(name).collect();
        let list = |names: &[String]| if names.is_empty() { "nothing".to_owned() } else { names.join(", ") };
        info!("SIGHUP: reloaded: {}; needs a restart: {}", list(&reloaded), list(&restart));
    }
}

/// Refuses settings whose reloadable part does not fit what the server was started with.
fn check_reload(started: &Config, new: &Config) -> Result<(), &'static str> {
    if started.segment_bytes < base::limits::segment_bytes_min(new.key_bytes_max, new.value_bytes_max) {
        return Err("the largest entry would not fit in a segment of the size that this server was started with");
    }
    // Under etcd's flags, these files decide which listeners use TLS, and whether clients need certificates (C-121).
    let uses = |config: &Config| {
        let files = &config.tls.as_ref()?.files;
        Some([files.node.is_some(), files.server.is_some(), files.client_ca.is_some()])
    };
    if started.etcd.is_some() && uses(started) != uses(new) {
        return Err("the file turns TLS or the CA of the clients on or off, which needs a restart");
    }
    Ok(())
}
