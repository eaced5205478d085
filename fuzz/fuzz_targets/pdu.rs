//! PDUs of both directions: see `gemel_fuzzing::iscsi::pdu`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::iscsi::pdu(data));
