//! Warns if a node's keys exceed the limit that it would have with the checked settings, as they can after an upgrade.

use std::path::Path;

use client::{Client, Settings};
use datadir::recover::{self, StoredKeys};
use protocol::reply::NodeStatus;
use raftkv::runtime::Config;

/// Returns no warning either if the keys cannot be measured, because a start explains what is wrong with a directory.
pub(super) fn warning(config: &Config) -> Option<String> {
    let stored = match recover::stored_keys(&config.data, config.budgets.store_max()) {
        Ok(stored) => stored,
        Err(_) => of_running_node(&config.data)?,
    };
    let memory_holds = config.budgets.keys_max().saturating_sub(stored.overhead);
    let limit = config.state_bytes_max.min(memory_holds);
    let is_set_lower = config.state_bytes_max < config.budgets.state && stored.bytes < memory_holds;
    let remedy = if is_set_lower { "raise state-bytes-max" } else { "give the node more memory" };
    (stored.bytes >= limit).then(|| {
        format!(
            "the stored keys take {} MiB, but are limited to {} MiB, so new keys will be refused: {remedy}, or remove keys",
            stored.bytes.div_ceil(1 << 20),
            limit >> 20
        )
    })
}

/// Asks the node that holds the lock of `data`.
fn of_running_node(data: &Path) -> Option<StoredKeys> {
    let status = status_of_running_node(data)?;
    let counter = |wanted: &str| status.counters.iter().find(|(name, _)| name == wanted).map(|(_, bytes)| *bytes);
    Some(StoredKeys { bytes: counter("memory_keys_bytes")?, overhead: counter("memory_reserve_bytes")? })
}

pub(super) fn status_of_running_node(data: &Path) -> Option<NodeStatus> {
    let socket = Some(data.join(raftkv::net::local::NAME)).filter(|socket| socket.exists())?;
    let address = format!("unix:{}", socket.display());
    Client::new(Settings::new(vec![address.clone()])).ok()?.status_of(&address).ok()
}
