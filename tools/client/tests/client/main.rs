//! Tests of the client, against scripted nodes.

mod fetch;
mod machine;
mod pipeline;
mod sessions;
