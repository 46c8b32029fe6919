#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    support::fuzz::go_chain(data, raftkv::net::tls::usages_in_go);
});
