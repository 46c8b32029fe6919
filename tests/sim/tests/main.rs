//! Tests of the engine in virtual time: no process, socket, file or clock.

mod fuzz;
mod linearizability;
mod model_check;
mod raft;
mod redis;
mod seeds;
