//! The fuzz targets that need only the public interfaces of the product, as functions, so that tests on stable Rust can
//! replay the corpora in `fuzz/corpus`. The programs in `fuzz/fuzz_targets` only call them.
//!
//! The targets that need private code are in `gemel-store` and `gemel-mirror-stream`.

pub mod iscsi;
pub mod messages;
pub mod nvme;
pub mod pool;
pub mod scsi;
