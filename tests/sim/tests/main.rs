//! Tests of the engine in virtual time, without real processes, sockets, files or clocks.

mod claims;
mod deployments;
mod etcd;
mod floods;
mod fuzz;
mod linearizability;
mod oracle;
mod pair;
mod redis;
mod redis_databases;
mod seeds;
mod slowness;
mod snapshot_times;
mod succession;
mod times;
