//! A blocking client for S3 and compatible stores.
//!
//! Its two users have opposite needs. The archive's [`Bucket`] moves large objects, and repeats a request until it
//! succeeds. The [`witness`] sends each request once and gives up early, because a failover waits for the answer.
//!
//! | part | modules |
//! |---|---|
//! | AWS's variables and files | `host`, `files`, `profile` |
//! | one request | `login` finds a key, `place` signs, `http` sends, and `replies` reads the answer |
//! | the entry points | `bucket` with `retry`, and `witness` |
#![deny(unsafe_code)]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "a client has clocks, threads and files")]

mod bucket;
mod error;
mod files;
mod host;
mod http;
mod login;
mod place;
mod profile;
mod replies;
mod retry;
pub mod witness;

pub use bucket::{Bucket, Names, RETRY_TIME};
pub use error::Error;
pub use login::InstanceRole;

/// The beginning of a location in S3.
pub const SCHEME: &str = "s3://";
/// The most connections that are kept open to a store, and so the most requests that are worth sending at once.
pub const CONNECTIONS_MAX: usize = 16;
