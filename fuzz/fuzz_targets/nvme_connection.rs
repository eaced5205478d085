//! The bytes of an NVMe/TCP host: see `gemel_nvme::fuzzing::connection`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| gemel_nvme::fuzzing::connection(data));
