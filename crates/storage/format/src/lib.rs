//! The log's format: batch headers, their MACs and stripes, and the store's root. It also finds and reconstructs them among a
//! segment's blocks.
//!
//! Host data is never taken for one of these structures. What the records mean belongs to `store`.

pub mod batch;
pub mod headers;
pub mod mac;
pub mod mutant;
pub mod narrow;
pub mod root;
pub mod shape;
pub mod stripe;
