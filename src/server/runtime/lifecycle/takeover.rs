//! The server's part in taking over from etcd: it converts at startup, and retires etcd's files when the cluster forms.

use base::exit::StartError;
use etcd_format::NodeLimits;
use log::info;
use migration_node::takeover::{self, Takeover};

use crate::runtime::shared::settings::Config;
use crate::{logging, system};

/// Converts etcd's data, if the node was started as etcd in a directory of etcd.
pub(in crate::runtime) fn begin(config: &Config) -> Result<Option<Takeover>, StartError> {
    let Some(member) = &config.etcd else { return Ok(None) };
    let limits = NodeLimits::new(config.budgets, config.state_bytes_max);
    let takeover = takeover::begin(member.former(&config.name), &limits, &system::random)?;
    // The keys are about to be loaded again, into the pool.
    system::trim_allocator();
    Ok(takeover)
}

/// Retires etcd's files, or ends the process, because the node must not join the cluster without that (C-212).
pub(in crate::runtime) fn finish(takeover: Takeover) {
    match takeover.finish().map_err(StartError::from) {
        Ok(copy) => info!("the move is final, and etcd's files are now in {}", copy.display()),
        Err(StartError { exit_code, text }) => {
            logging::write_stderr(format_args!("{text}"));
            logging::exit_process_immediately(exit_code)
        }
    }
}
