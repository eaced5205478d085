//! Login text, through a whole login: see `gemel_fuzzing::iscsi::login_text`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::iscsi::login_text(data));
