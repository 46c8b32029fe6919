//! The last lines of a node that stops: the reason for a fatal stop, and a missing safety copy.

use engine::replica::{LastCopy, Stop};
use log::{error, info, warn};

use crate::{limits, logging};

/// Logs the reason and exits the process.
pub(in crate::runtime) fn end(stop: &Stop) -> ! {
    // Operators find every fatal stop under this logger, whichever thread has caused it.
    error!(target: "raftkv::server::raft_loop", "stopping: {}", stop.text);
    logging::write_stderr(format_args!("{}", stop.text));
    logging::exit_process(stop.exit_code)
}

/// Logs why a sole member stops without a current safety copy, if it does (C-201).
pub(in crate::runtime) fn report_missing_copy(last_copy: LastCopy) {
    const NONE: &str = "no safety copy is written at this stop";
    let why = match last_copy {
        LastCopy::Settled => return,
        // A large state never has a copy, so this is no fault.
        LastCopy::Denied => return info!("{NONE}: disk space is short, or the state is too large for one"),
        LastCopy::Pending => format!("it is not complete after {} s", limits::LAST_COPY_MS_MAX / 1_000),
        LastCopy::Failed => "the disk has failed to store it or the last snapshot".to_owned(),
        LastCopy::ShortOfMemory => "memory is short".to_owned(),
    };
    warn!("{NONE}: {why}. No write is lost, but damage to the log would keep this node from starting");
}
