//! The parts from which another crate builds a client command, so that it connects, prints and fails like those here.

use client::Client;

use crate::Globals;
pub use crate::backup::snapshot::save_quietly;
pub use crate::cluster::status::relay::decode as decode_status;
pub use crate::cluster::status::span;
pub use crate::connection::turned_away::explain;
pub use crate::diagnosis::reports::Source;
pub use crate::output::done;
pub use crate::output::report::Report;
pub use crate::process::signals::before_stop;
pub use crate::text::printable;

/// Creates a client whose endpoints belong to one cluster.
pub fn connect_to_one(globals: &Globals) -> Result<Client, Report> {
    crate::client_of(globals, crate::endpoints_of_one_cluster(globals)?)
}
