//! Login text, through a whole login: see `gemel_iscsi::fuzzing::login_text`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_iscsi::fuzzing::login_text(data));
