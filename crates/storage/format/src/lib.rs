//! The log's format: batch headers, their MACs and stripes, compressed frames, and the store's root. It also finds and reconstructs them among a
//! segment's blocks.
//!
//! Host data is never taken for one of these structures. What the records mean belongs to `store`.

pub mod backlog;
pub mod batch;
pub mod block;
mod crc;
pub mod frame;
pub mod frames;
pub mod headers;
pub mod mac;
pub mod narrow;
pub mod new_stripe;
pub mod pack;
pub mod pages;
pub mod repair;
pub mod root;
pub mod runs;
pub mod shape;
pub mod shared;
pub mod stripe;
