//! Scrubs what only the next start reads on each disk: the encryption header, the superblocks and the paths of the other disks.

use std::time::Duration;

use super::disk_registry::DiskRegistry;
use super::encryption::Encryption;
use gemel_array::{Array, DiskState};
use gemel_message::{Message, ToMessage};
use gemel_store::ScrubReport;

/// Checks and repairs them on the disks in use. The counts are of disks.
pub(super) async fn scrub(
    array: &Array,
    registry: &DiskRegistry,
    encryption: Option<&Encryption>,
) -> Result<ScrubReport, Message> {
    let (found, repaired) = match encryption {
        Some(encryption) => scrub_headers(array, encryption, TIMEOUT).await,
        None => (0, 0),
    };
    let rewritten =
        array.scrub_labels(&registry.pages().hints()).await.map_err(|error| error.to_message())?;
    Ok(ScrubReport { found: found + rewritten, repaired: repaired + rewritten, ..ScrubReport::default() })
}

/// The same for the encryption headers alone. Only this process can rewrite one that has lost both copies.
pub(super) async fn scrub_headers(array: &Array, encryption: &Encryption, limit: Duration) -> (u64, u64) {
    let disks = array.status().into_iter().chain(array.successor_status());
    let in_use = disks.filter(|disk| matches!(disk.state, DiskState::Ok | DiskState::Rebuilding));
    encryption.scrub(&Vec::from_iter(in_use.filter_map(|disk| disk.path)), limit).await
}

const TIMEOUT: Duration = Duration::from_secs(30);
