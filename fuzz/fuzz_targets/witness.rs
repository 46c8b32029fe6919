#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    s3::witness::fuzz::witness(data);
    support::fuzz::reads_object_or_query(data);
});
