//! Rescue from a damaged pool: see `gemel_rescue_sim::damage::rescue`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(gemel_rescue_sim::damage::rescue(data)));
