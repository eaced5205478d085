//! A byte stream into a connection: see `gemel_fuzzing::iscsi::connection`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::iscsi::connection(data));
