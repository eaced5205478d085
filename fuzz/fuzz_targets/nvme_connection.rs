//! The bytes of an NVMe/TCP host: see `gemel_fuzzing::nvme::connection`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_fuzzing::nvme::connection(data));
