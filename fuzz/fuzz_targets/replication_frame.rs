//! A frame from another cluster: see `gemel_fuzzing::messages::replication_frame`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::messages::replication_frame(data));
