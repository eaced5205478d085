//! Types shared by every layer: units, versions, checksums, buffers, and the runtime trait that keeps clocks,
//! randomness and task scheduling out of the layers above. This crate does no I/O.

pub mod block_key;
pub mod budget;
pub mod buffer;
pub mod checksum;
pub mod clocks;
pub mod codec;
pub mod dhchap_key;
pub mod event;
pub mod histogram;
pub mod iscsi_name;
pub mod mutant;
pub mod nh;
pub mod nqn;
pub mod partitions;
pub mod read_plan;
pub mod runtime;
pub mod signal;
pub mod slots;
pub mod stream_machine;
pub mod sync;
pub mod units;
pub mod woken;

gemel_message::catalog!("base");
