//! The storage load of a Kubernetes cluster. [`plan`] has its numbers, and [`dataset`] fills the store and empties it
//! again. In between, the [`load`] of the API servers runs, or many [`watches`].

pub mod dataset;
pub mod load;
mod objects;
pub mod plan;
pub mod watches;
