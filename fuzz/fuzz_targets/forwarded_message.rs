//! A forwarded command or response: see `gemel_mirror_stream::fuzzing::forwarded_message`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _ = gemel_mirror_stream::fuzzing::forwarded_message(data));
