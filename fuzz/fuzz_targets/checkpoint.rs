//! The byte stream of a checkpoint: see `gemel_store::fuzzing::checkpoint`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_store::fuzzing::checkpoint(data));
