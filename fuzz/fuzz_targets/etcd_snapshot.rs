#![no_main]

use etcd_format::bolt::Hash;
use etcd_format::read_buckets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    support::fuzz::etcd_snapshot(data, |file, bytes| read_buckets(file, bytes, Hash::Ignored).ok());
});
