//! Tests of the wire formats, through the crate's public API.

mod allocation;
mod codec;
mod common;
mod hello;
mod history;
mod phrases;
mod refusals;
mod roles;
mod roster;
mod timeline;
mod vectors;

/// The amount of work for a test: `small` by default, `full` with `RAFTKV_AMOUNT=full`.
fn amount<T>(small: T, full: T) -> T {
    if std::env::var_os("RAFTKV_AMOUNT").is_some_and(|amount| amount == "full") { full } else { small }
}
