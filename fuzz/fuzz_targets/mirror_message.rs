//! A mirror message: see `gemel_fuzzing::messages::mirror_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _ = gemel_fuzzing::messages::mirror_message(data));
