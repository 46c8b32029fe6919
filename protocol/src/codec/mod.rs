//! Encoders and decoders for all types. `protocol/spec/README.md` has the byte layouts.

mod cause;
mod command;
mod configuration;
mod entry;
mod envelope;
mod format;
mod forward;
mod history;
mod members;
mod outcome;
mod pair;
mod program;
mod receipt;
mod reply;
mod request;
mod results;
mod roles;
mod roster;
mod snapshot;
mod status;
mod timeline;
mod transaction;
mod users;
mod watch;

pub(crate) use command::{
    CHANGE_USERS, COUNT_DOWNTIME, COUNTS_OUTAGES, DATED_PROGRAM as LAST_OF_LEVEL_4, LARGE_TRANSACTION,
    OFFER_SESSION as LAST_OF_LEVEL_3, OPEN_NAMED_LEASE as LAST_OF_LEVEL_6, QUERY_OUTCOME as LAST_OF_LEVEL_0,
};
pub(crate) use transaction::{Part, Parts};
