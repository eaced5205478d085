//! The choice between single and double parity for a new pool.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::PathBuf;

use gemel_message::{Message, message};

/// The parity disks of a new pool on these disks, unless the administrator chooses. With many or large ones, a second failure or
/// a bad block during a rebuild is likely enough to plan for.
pub fn default_for(disks: &[PathBuf]) -> u8 {
    let size =
        |path: &PathBuf| File::open(path).and_then(|mut disk| disk.seek(SeekFrom::End(0))).unwrap_or(0);
    1 + u8::from(is_double_recommended(disks.len(), disks.iter().map(size).min().unwrap_or(0)))
}

/// Whether a tier with `count` disks of at least this size should have double parity.
pub fn is_double_recommended(count: usize, min_bytes: u64) -> bool {
    count >= 8 || (count >= MIN_DISKS && min_bytes >= LARGE_DISK_BYTES)
}

/// Why a pool with these numbers of disks cannot have double parity, if it cannot.
pub fn double_refusal(disks: usize, fast_disks: usize) -> Option<Message> {
    if disks < MIN_DISKS {
        return Some(message!("parity-too-few-disks", min = MIN_DISKS, count = disks));
    }
    (1..MIN_FAST_DISKS)
        .contains(&fast_disks)
        .then(|| message!("parity-too-few-fast-disks", min = MIN_FAST_DISKS, count = fast_disks))
}

/// The fewest disks of a capacity tier with double parity.
pub const MIN_DISKS: usize = 4;
/// The fewest disks of such a fast tier.
pub const MIN_FAST_DISKS: usize = 3;
/// 8 TB, less what a controller or an encryption layer may keep for itself.
const LARGE_DISK_BYTES: u64 = 7_900_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn double_parity_is_recommended_from_eight_disks_or_8_tb_a_disk() {
        let terabytes = |count, size: u64| is_double_recommended(count, size * 1_000_000_000_000);
        assert!(terabytes(8, 1) && terabytes(4, 8));
        assert!(!terabytes(7, 7) && !terabytes(3, 20));
    }
}
