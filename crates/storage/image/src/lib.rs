//! What `gemel volume export` and `gemeld rescue` share: the qcow2 writer, and the progress of a transfer.

pub mod progress;
pub mod qcow2;
