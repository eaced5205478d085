//! What a disk's partition table (UEFI, chapter 5) tells about an image that records nothing itself.

/// The primary GUID partition table of a disk.
pub struct PartitionTable {
    /// The sector size that the table was written for. With another, a host finds no partitions.
    pub sector_bytes: u32,
    /// Where the last partition ends.
    pub end_bytes: u64,
}

impl PartitionTable {
    /// Finds the table in the first 24 KiB of a disk. Its header is in the second sector.
    pub fn find(head: &[u8]) -> Option<Self> {
        let sector = [512, 4096].into_iter().find(|at| field(head, *at) == *b"EFI PART")?;
        let number = |at| u32::from_le_bytes(field(head, sector + at)) as usize;
        let (first, count, entry_bytes) = (number(72) * sector, number(80), number(84).max(128));
        let entries = head.get(first..).unwrap_or_default().chunks_exact(entry_bytes).take(count);
        let ends = entries.filter(|entry| field(entry, 0) != [0; 16]).map(|entry| {
            u64::from_le_bytes(field(entry, 40)).saturating_add(1).saturating_mul(sector as u64)
        });
        Some(Self { sector_bytes: sector as u32, end_bytes: ends.max().unwrap_or(0) })
    }
}

/// Where the last partition of a disk ends, by its GPT or else its MBR. Zero without either.
pub fn partitions_end(head: &[u8]) -> u64 {
    if let Some(table) = PartitionTable::find(head) {
        return table.end_bytes;
    }
    let entries = [446, 462, 478, 494].map(|at| field::<16>(head, at));
    // A file system's boot sector has the same signature, and code in this place.
    if field(head, 510) != [0x55, 0xaa] || entries.iter().any(|entry| entry[0] & 0x7f != 0) {
        return 0;
    }
    let number = |entry: &[u8; 16], at| u64::from(u32::from_le_bytes(field(entry, at)));
    let used = entries.iter().filter(|entry| !matches!(entry[4], 0 | PROTECTIVE) && number(entry, 8) > 0);
    used.map(|entry| (number(entry, 8) + number(entry, 12)) * 512).max().unwrap_or(0)
}

/// `N` bytes at `at`; zeros if `bytes` ends earlier.
pub fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// The type of the MBR entry that covers a GPT disk.
const PROTECTIVE: u8 = 0xee;
