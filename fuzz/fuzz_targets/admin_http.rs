#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raftkv::net::http::fuzz::admin_http(data));
