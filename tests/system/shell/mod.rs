//! The everyday commands of a shell, and local clusters for the tests of other programs.

mod dev;
mod edit;
mod following;
mod ls;
