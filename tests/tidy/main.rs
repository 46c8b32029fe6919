//! Checks of the sources, the manifests and the manual. They read text, so they run without building the product.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "the checks read files")]

mod bugs;
mod contracts;
mod docs;
mod layers;
mod packages;
mod sources;
