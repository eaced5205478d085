//! The discovery log page (NVMe over Fabrics 1.1 section 5.3).

use crate::fields::Put;

/// The name of every discovery controller's subsystem.
pub const DISCOVERY_NAME: &str = "nqn.2014-08.org.nvmexpress.discovery";

/// A way for a host to reach a subsystem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The subsystem's name.
    pub subsystem: String,
    /// An IP address, without brackets.
    pub address: String,
    /// The TCP port.
    pub port: u16,
    /// Tells the portals of both nodes apart.
    pub port_id: u16,
}

/// The page from `offset` on, as far as `length` bytes need it.
pub(crate) fn log_page(generation: u64, records: &[Record], offset: usize, length: usize) -> Vec<u8> {
    // The header has the size of a record.
    let parts =
        offset / RECORD_BYTES..offset.saturating_add(length).div_ceil(RECORD_BYTES).min(1 + records.len());
    let mut page = vec![0; RECORD_BYTES * parts.len()];
    for (part, bytes) in parts.zip(page.chunks_mut(RECORD_BYTES)) {
        let Some(record) = records[..part].last() else {
            bytes.put(0, generation.to_le_bytes());
            bytes.put(8, (records.len() as u64).to_le_bytes());
            continue;
        };
        bytes.put(0, [TCP, 1 + u8::from(record.address.contains(':')), NVM_SUBSYSTEM]);
        bytes.put(4, record.port_id.to_le_bytes());
        // Any controller, and an admin queue of 32 entries.
        bytes.put(6, [0xff, 0xff, 32, 0]);
        bytes.put_text(32, 32, &record.port.to_string());
        bytes.put(256, &record.subsystem);
        bytes.put_text(512, 256, &record.address);
    }
    page.drain(..page.len().min(offset % RECORD_BYTES));
    page
}

const RECORD_BYTES: usize = 1024;
const TCP: u8 = 3;
const NVM_SUBSYSTEM: u8 = 2;
