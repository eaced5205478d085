//! A forwarded command or response: see `gemel_fuzzing::messages::forwarded_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _ = gemel_fuzzing::messages::forwarded_message(data));
