#![no_main]

use raftkv::restore::etcd::read_buckets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    support::fuzz::etcd_snapshot(data, |file, bytes| Some(read_buckets(file, bytes).ok()?.state));
});
