//! The fuzz targets. Each accepts arbitrary bytes, and must neither panic nor use memory out of proportion to its input.
//! `fuzz/fuzz_targets` runs them under libFuzzer; the tests [`replay`] their corpus and random inputs.

mod disk;
mod etcd;
mod etcd_snapshot;
mod forged_log;
mod frames;
mod go_chain;
mod hpack;
mod raft;
mod redis;
mod replay;
mod snapshot;
mod values;
mod witness;

pub use disk::{log_recovery, meta};
pub use etcd::{etcd_calls, etcd_frames, etcd_http, etcd_json};
pub use etcd_snapshot::etcd_snapshot;
pub use forged_log::recovers_forged_log;
pub use frames::{client_frame, decodes_from_peer, peer_frame};
pub use go_chain::go_chain;
pub use hpack::hpack;
pub use raft::raft_step;
pub use redis::{redis_commands, resp_parser};
pub use replay::{assert_accepts_valid_seeds, replay};
pub use snapshot::snapshot;
pub use values::values;
pub use witness::reads_object_or_query;

/// A cursor over the fuzzer's input. Reading a byte past the end yields zero.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn byte(&mut self) -> u8 {
        let (first, rest) = self.0.split_first().map_or((0, &[][..]), |(first, rest)| (*first, rest));
        self.0 = rest;
        first
    }

    fn below(&mut self, bound: u8) -> u8 {
        self.byte() % bound
    }

    fn number(&mut self) -> u64 {
        let bytes = self.take(8);
        let mut word = [0; 8];
        word[..bytes.len()].copy_from_slice(bytes);
        u64::from_le_bytes(word)
    }

    fn take(&mut self, count: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        taken
    }
}
