//! This program's version, its commit, and the formats that it writes.

use kv::snapshot;
use protocol::reply::Build;
use storage::wal;

/// Returns the build information that a node's status and `raftkv --version` show.
pub fn build(commit: &str) -> Build {
    let formats = [
        ("protocol", protocol::VERSION_MAX.into()),
        ("log", wal::LOG_VERSION),
        ("meta", wal::META_VERSION),
        ("snapshot", snapshot::VERSION),
    ];
    Build {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: commit.to_owned(),
        formats: formats.map(|(name, version)| (name.to_owned(), version)).to_vec(),
    }
}
