//! The archive: a continuous backup from which any second can be restored (C-190 to C-196).
//!
//! An archive holds *bases*, which are ordinary backups, and *chunks* of the committed log. The stored objects are its
//! only state, and their names say how they fit together.
//!
//! ```text
//!  chunks   |start|--5 s--|--5 s--|--5 s--|          |start|--5 s--|idle|idle|--5 s--|
//!  bases       B                B             gap        B
//! ```
//!
//! | part | modules |
//! |---|---|
//! | the format | `object` (names), `chunk` (contents), `seal` (zstd and `age`) |
//! | the places, and what their listings prove | `location` (a directory or S3), `listing`, `strand` |
//! | the writer | `follower` stores chunks, `keeper` stores bases and applies `retention`, and both read a `cluster`, whose log `holders` keep |
//! | the reader | `line` finds a point, `replay` builds its state, and `past` answers queries of the history |
//! | the entry points | `writer`, `status`, `verify`, `replayed` and `past` |
#![forbid(unsafe_code)]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "an archiver has clocks, threads and files")]

mod age;
mod chunk;
mod cluster;
mod error;
mod follower;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod holders;
mod keeper;
mod line;
mod listing;
mod location;
#[cfg(test)]
mod model_tests;
mod object;
mod past;
mod replay;
mod replayed;
mod retention;
mod seal;
mod spans;
mod status;
mod strand;
mod verify;
mod writer;

use std::path::Path;
use std::sync::Arc;

use s3::InstanceRole;

pub use error::Error;
pub use listing::Need;
pub use location::{is_archive, is_in_s3};
pub use past::Queries;
pub use replayed::Replayed;
pub use seal::Recipients;
pub use status::status;
pub use verify::verify;
pub use writer::{Writer, WriterOptions};

/// Receives what the user should know although the work goes on.
pub type Notes = Arc<dyn Fn(&str) + Send + Sync>;

/// The options for reading an archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions<'a> {
    /// The name of the line to read, if there are several.
    pub line: Option<&'a str>,
    /// A file with secret keys.
    pub identity: Option<&'a Path>,
    pub instance_role: InstanceRole,
}

/// The result of a check, for people and as JSON.
pub struct Findings {
    pub text: String,
    pub object: serde_json::Value,
    pub is_ok: bool,
}

/// This machine's wall clock, in milliseconds since 1970.
fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}
