//! A mirror message: see `gemel_mirror_stream::fuzzing::mirror_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _ = gemel_mirror_stream::fuzzing::mirror_message(data));
