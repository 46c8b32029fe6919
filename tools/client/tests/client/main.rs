//! Tests of the client, against scripted nodes.

mod auto_traits;
mod fetch;
mod forwarding;
#[cfg(feature = "json")]
mod json;
mod logging;
mod machine;
mod pipeline;
mod rig;
mod sessions;
mod silence;
