#![no_main]

use datadir::restore::etcd::{read_buckets, Hash};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    support::fuzz::etcd_snapshot(data, |file, bytes| read_buckets(file, bytes, Hash::Ignored).ok());
});
