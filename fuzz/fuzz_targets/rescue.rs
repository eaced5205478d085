//! Rescue from a damaged pool: see `gemel::sim::rescue_world::damage::rescue`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(gemel::sim::rescue_world::damage::rescue(data)));
