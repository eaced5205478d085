//! Blocks, compressed frames and records as they are stored. It does no I/O. `gemel-format` has the headers, MACs and stripes.

pub(crate) mod backlog;
pub(crate) mod block;
pub(crate) mod frame;
pub(crate) mod frames;
pub(crate) mod pack;
