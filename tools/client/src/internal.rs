//! The parts of the client that only raftkv's own programs and tests use. They are outside the stable API, as is every
//! method that the documentation hides, and may change with any release.

use protocol::Index;
use protocol::reply::{Effect, Reason, Status};

pub use crate::address::{check_endpoint, socket_path};
pub use crate::client::{Explained, NodeReport, owned};
pub use crate::history::Versions;
pub use crate::lock::holder;
pub use crate::machine::{EndpointId, Token};
pub use crate::pipeline::{Completion, Submission};
pub use crate::scan::{Scan, ScanOptions};
pub use crate::timeline::{Difference, Differences, PastKey, Revisions};
pub use crate::transport::Transport;
use crate::{Cause, Error, Written};

/// The client's logic as a state machine without I/O, which the simulator drives too.
pub mod machine {
    pub use crate::machine::*;
}

/// Creates the error of one attempt. It has no message, and names no node.
pub fn error(status: Status, reason: Reason, effect: Effect, cause: Cause) -> Error {
    Error { reason, attempts: 1, ..Error::new(status, effect, cause, String::new()) }
}

/// Creates the result of a write that was made in another way than by its own call.
pub fn written(created: bool, revision: Index) -> Written {
    Written { created, revision }
}
