#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| cli::fuzz::input_files(data));
