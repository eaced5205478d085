//! The log, which writes blocks, and the code that reads them. Neither knows who calls it.

pub(crate) mod image;
pub(crate) mod log;
pub(crate) mod read;
pub(crate) mod unkeyed;
