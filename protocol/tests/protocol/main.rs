//! Tests of the formats, through the public items of the crate.

mod allocation;
mod codec;
mod common;
mod hello;
mod refusals;
mod vectors;
