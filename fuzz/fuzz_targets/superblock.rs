//! A superblock and the root in it: see `gemel_fuzzing::pool::superblock`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::pool::superblock(data));
