//! PDUs of both directions: see `gemel_iscsi::fuzzing::pdu`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_iscsi::fuzzing::pdu(data));
