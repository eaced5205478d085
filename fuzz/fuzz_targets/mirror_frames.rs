//! The gRPC frames between the nodes: see `gemel_mirror_stream::fuzzing::frames`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| _ = gemel_mirror_stream::fuzzing::frames(data));
