//! What `gemel volume export` and `gemeld rescue` share: the qcow2 writer, and the progress of a transfer.

pub mod progress;
pub mod qcow2;

/// What an increment records of the contents that it applies to. `gemel_volume::digest` defines both parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaseDigest {
    /// Detects only differences that change a block's CRC-32.
    pub crc_sum: u64,
    /// Detects all differences. Earlier releases do not compute it.
    pub hash: Option<[u8; 32]>,
}
