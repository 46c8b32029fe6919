//! Encoders and decoders for all types. `docs/reference/protocol.md` has the byte layouts.

mod command;
mod configuration;
mod entry;
mod envelope;
mod format;
mod forward;
mod history;
mod members;
mod outcome;
mod program;
mod receipt;
mod reply;
mod request;
mod results;
mod snapshot;
mod status;
mod transaction;
mod users;
mod watch;

pub(crate) use command::{
    DATED_PROGRAM as LAST_OF_LEVEL_4, OFFER_SESSION as LAST_OF_LEVEL_3, QUERY_OUTCOME as LAST_OF_LEVEL_0,
};
pub(crate) use transaction::{Part, Parts};
