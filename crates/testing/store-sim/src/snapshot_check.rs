//! Checks snapshots after a restart: which exist, their contents, their lists of changed blocks, and their space usage.

use super::PoolUnderTest;
use super::oracle::{Extent, Link};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store::Store;
use gemel_store_api::{BlockRun, SnapshotStore};

impl PoolUnderTest {
    /// Checks the snapshots of a volume whose current blocks have been settled. `is_whole` says that all of those
    /// blocks were readable, and `is_exact` that the map is merged. Returns whether those of the snapshots were readable too.
    pub(super) async fn check_snapshots(
        &self,
        store: &Store,
        volume: u32,
        blocks: u64,
        (is_whole, is_exact): (bool, bool),
    ) -> Result<bool, String> {
        let found = store.snapshots(VolumeId(volume)).map_err(|error| error.to_string())?;
        let settled = self.site.oracle.borrow_mut().past_mut(volume).settle(&found)?;
        self.note(|report| {
            report.snapshots_survived += settled.survived;
            report.snapshot_drops_undone += settled.drops_undone;
            report.snapshot_takes_lost += settled.takes_lost;
        });
        let mut is_whole = is_whole;
        for entry in &found {
            is_whole &= self.check_blocks(store, entry.version, volume, blocks).await?;
        }
        if !is_whole {
            return Ok(false);
        }
        let mut since = Version::default();
        for entry in &found {
            self.check_changes(store, volume, blocks, since, entry.version).await?;
            since = entry.version;
        }
        let (held, used) = (
            self.site.oracle.borrow().held_blocks(volume),
            store.volume_snapshot_bytes(VolumeId(volume)) / BLOCK_SIZE as u64,
        );
        self.note(|report| report.held_blocks += held);
        if is_exact && held != used && self.site.oracle.borrow().is_tracked(volume) {
            Err(format!("{held} blocks are held for snapshots, and {used} are used"))
        } else {
            Ok(true)
        }
    }

    /// Whether every block could be read.
    async fn check_blocks(
        &self,
        store: &Store,
        snapshot: Version,
        volume: u32,
        blocks: u64,
    ) -> Result<bool, String> {
        let mut is_whole = true;
        for address in (0..blocks).step_by(CHUNK) {
            let extent = Extent { volume, address, count: (CHUNK as u64).min(blocks - address) };
            let stamps = match self.site.read_snapshot(store, snapshot, extent).await {
                Ok(stamps) => stamps,
                Err(Ok(error)) if self.site.tolerates(&error) => {
                    is_whole = false;
                    continue;
                }
                Err(Ok(error)) => return Err(format!("snapshot {}: {error}", snapshot.sequence)),
                Err(Err(problem)) => return Err(problem),
            };
            let mut oracle = self.site.oracle.borrow_mut();
            for (address, stamp) in (address..).zip(stamps) {
                oracle.past_mut(volume).settle_block(snapshot, address, stamp);
            }
        }
        Ok(is_whole)
    }

    /// Checks the reported changes between two snapshots, and that exactly the blocks with data are allocated.
    async fn check_changes(
        &self,
        store: &Store,
        volume: u32,
        blocks: u64,
        since: Version,
        at: Version,
    ) -> Result<(), String> {
        let mut changed = Vec::new();
        let mut next = Some(BlockAddress(0));
        while let Some(from) = next {
            // Only the first pages are short, because each decodes blocks of the map again.
            let limit = changed.len().max(7);
            let part = match store.changed_between(VolumeId(volume), since, at, from, limit).await {
                Ok(part) => part,
                // Two faults can strike a block of the map that no read of data needs.
                Err(error) if self.site.tolerates(&error) => return Ok(()),
                Err(error) => return Err(format!("changes up to snapshot {}: {error}", at.sequence)),
            };
            next = part.next;
            changed.extend(part.runs);
        }
        // Without its link, a clone starts empty, and what it inherited counts as a change.
        let is_unlinked = self.site.oracle.borrow().link(volume) != Link::Attached
            && store.origin(VolumeId(volume)).is_none();
        let mut allocation = Vec::new();
        for address in 0..blocks {
            let block = self.site.block_address(address);
            let run = changed
                .get(changed.partition_point(|run| run.end() <= block))
                .filter(|run| run.address <= block);
            let certain = |view| self.site.oracle.borrow().past(volume).certain(view, address);
            let Some(now) = certain(at) else { continue };
            let is_first = since == Version::default();
            let before = if is_first && is_unlinked {
                Some(0)
            } else if is_first {
                Some(self.site.oracle.borrow().origin(volume, address))
            } else {
                certain(since)
            };
            let is_right = match run {
                Some(run) => {
                    run.is_mapped == (now != 0) && run.version <= at && !run.version.is_covered_by(since)
                }
                None => before.is_none_or(|before| before == now),
            };
            if !is_right {
                return Err(format!(
                    "block {address} was {before:?} at {since:?} and is {now} at {at:?}, but is reported as {run:?}"
                ));
            }
            if is_mapped(&allocation, block).is_none() {
                let count = self.site.block_address((address % 97).min(blocks - 1 - address)).0 + 1;
                allocation = match store.allocation_at(VolumeId(volume), at, block, count, 200).await {
                    Ok(runs) => runs,
                    Err(error) if self.site.tolerates(&error) => return Ok(()),
                    Err(error) => return Err(format!("allocation of snapshot {}: {error}", at.sequence)),
                };
            }
            if is_mapped(&allocation, block) != Some(now != 0) {
                return Err(format!(
                    "block {address} is {now} at {at:?}, and its allocation is {allocation:?}"
                ));
            }
        }
        Ok(())
    }
}

fn is_mapped(runs: &[BlockRun], block: BlockAddress) -> Option<bool> {
    runs.iter()
        .find(|run| run.address <= block && block < run.address.offset(run.count))
        .map(|run| run.mapped)
}

/// Blocks that are read together.
const CHUNK: usize = 32;
