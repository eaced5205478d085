//! A byte stream into a connection: see `gemel_iscsi::fuzzing::connection`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_iscsi::fuzzing::connection(data));
