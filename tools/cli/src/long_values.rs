//! Writes values that are longer than a native write may be, as etcd's clients can store them.

use client::{Error, Reason};
use protocol::transaction::{Action, Step, TransactionBuilder};

/// A longer value needs an extended transaction.
pub(crate) const USUAL_BYTES_MAX: usize = 1024 * 1024;
/// A longer value needs a large transaction, and so a raised `etcd-request-bytes-max`.
const EXTENDED_BYTES_MAX: usize = 1536 * 1024;
/// The longest value that any server accepts.
pub(crate) const BYTES_MAX: usize = 10 * 1024 * 1024;

/// Adds a step that writes a value of `value_bytes`, in the kind of transaction that the value needs. Returns whether
/// the step fits.
pub(crate) fn add_step(builder: &mut TransactionBuilder, step: Step<'_>, value_bytes: usize) -> bool {
    if value_bytes > EXTENDED_BYTES_MAX {
        builder.make_large();
    } else if value_bytes > USUAL_BYTES_MAX {
        // Nesting makes the transaction an extended one.
        let mut nested = TransactionBuilder::default();
        return nested.then(step) && builder.then(Step::new(Action::Nested(nested.transaction())));
    }
    builder.then(step)
}

/// Returns the remedy if a write of `value_bytes` was refused because it is a large one.
pub(crate) fn remedy(error: &Error, value_bytes: usize) -> Option<&'static str> {
    match error.reason {
        _ if value_bytes <= EXTENDED_BYTES_MAX => None,
        Reason::FrameTooLarge | Reason::ValueTooLarge => {
            Some("a value above 1.5 MiB needs an etcd-request-bytes-max of at least its size, on all nodes")
        }
        Reason::Version => Some(
            "the first value above 1.5 MiB needs a report from each member since the leader's start, and cluster-level = auto",
        ),
        Reason::RemovalTooLarge => Some("a member is too small for this value: give it more memory or disk space"),
        _ => None,
    }
}
