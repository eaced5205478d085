//! What a replica *sets aside*: protected snapshots that the volume has no more.
//!
//! Nobody may delete a protected snapshot before its time, also not by a force that makes a node without it the volume. So
//! when the node that has it comes back, its store keeps it, outside the volume's list.
//!
//! What the volume is brought up to date with is newer, and changes nothing in it. But snapshots that the source has and this
//! replica lacks may be older: what they show would come to light in what is set aside where that has no entry of its own
//! behind them. There it gets one, and behind it the blocks are again what they are to be for everybody else.

use std::collections::BTreeMap;
use std::time::Duration;

use super::mutant::{self, Mutant};
use super::replica::{Chain, Shared};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, ChangeLog, SnapshotEntry, SnapshotStore, StoreError};
use gemel_volume::snapshot::SnapshotRecord;

/// Appends in their order, each under its version.
pub(super) type Appends = Vec<(Version, Vec<BlockWrite>)>;

impl<S: SnapshotStore + ChangeLog + 'static> Shared<S> {
    /// Of snapshots that the source does not have, those that have to stay; none when that can't be told yet.
    pub(super) async fn given_up<'a>(
        &self,
        chain: &Chain,
        unlisted: impl Iterator<Item = &'a SnapshotEntry>,
    ) -> Option<Vec<(Version, SnapshotRecord)>> {
        let mut given_up = Vec::new();
        let complete_through = self.coverage(chain.volume).least(chain.last.get());
        for SnapshotEntry { version, record } in unlisted {
            // What a resync that was under way had not reached is not what the snapshot shows, which is what came before it.
            let is_complete = version.before().is_covered_by(complete_through);
            let Some(record) = SnapshotRecord::decode(record).ok().filter(|_| is_complete) else { continue };
            if self.must_stay(chain, *version, &record).await? && !mutant::is(Mutant::ProtectedGivenUp) {
                given_up.push((*version, record));
            }
        }
        Some(given_up)
    }

    /// Who has just started may not know yet what the source knows of the history.
    async fn must_stay(&self, chain: &Chain, snapshot: Version, record: &SnapshotRecord) -> Option<bool> {
        for _ in 0..LOOKS {
            let must_stay = self.records.must_stay(chain.volume, chain.stream.epoch, snapshot, record);
            if must_stay.is_some() {
                return must_stay;
            }
            self.runtime.sleep(BETWEEN_LOOKS).await;
        }
        None
    }

    /// What is to be appended so that the views from `version` on show these blocks, and what is set aside stays what it is.
    pub(super) async fn spare_aside(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<Appends, StoreError> {
        let aside = self.store.set_aside(volume).into_iter().map(|kept| kept.version);
        let newer: Vec<Version> = aside.filter(|kept| *kept > version).collect();
        if newer.is_empty() || mutant::is(Mutant::HistoryInSetAside) {
            return Ok(vec![(version, writes)]);
        }
        // What was taken before has to be seen.
        self.store.flush().await?;
        let (mut first, mut last): (BTreeMap<_, Vec<_>>, BTreeMap<_, Vec<_>>) = Default::default();
        for write in &writes {
            for address in write.blocks().map(BlockAddress) {
                let (history, _) = self.store.history_since(volume, Version::default(), address, 1).await?;
                let next = history.iter().map(|entry| entry.version).find(|entry| *entry > version);
                let mut reached = newer.iter().copied().filter(|kept| next.is_none_or(|next| *kept < next));
                let Some(kept) = reached.next() else { continue };
                let shown = self.shown(volume, kept, address).await?;
                if is_same(&shown, write) {
                    continue;
                }
                first.entry(kept).or_default().push(shown);
                let newest = reached.next_back().unwrap_or(kept);
                let behind = Version { sequence: newest.sequence + 1, ..newest };
                if next != Some(behind) {
                    last.entry(behind).or_default().push(of_one_block(write, address));
                }
            }
        }
        Ok(first.into_iter().chain([(version, writes)]).chain(last).collect())
    }

    /// What a snapshot shows of a block, as a write of it.
    async fn shown(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
    ) -> Result<BlockWrite, StoreError> {
        match self.store.read_at(volume, at, address, 1).await {
            // Zeros as well: a hole over nothing would leave no trace.
            Ok(pieces) => {
                let data = pieces.concat();
                Ok(BlockWrite::Data { address, checksum: Crc32::of(&data), data: data.into() })
            }
            Err(StoreError::Medium { .. }) => {
                let checksum = self.store.checksum(volume, Some(at), address).await?;
                Ok(BlockWrite::Unreadable { address, checksum })
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether a write of several blocks leaves in one of them what another one has.
fn is_same(shown: &BlockWrite, write: &BlockWrite) -> bool {
    match (shown, write) {
        (BlockWrite::Data { data: shown, .. }, BlockWrite::Data { data, .. }) => shown == data,
        (BlockWrite::Data { data: shown, .. }, BlockWrite::Hole { .. }) => {
            shown.iter().all(|byte| *byte == 0)
        }
        _ => false,
    }
}

fn of_one_block(write: &BlockWrite, address: BlockAddress) -> BlockWrite {
    match write {
        BlockWrite::Hole { .. } => BlockWrite::Hole { address, count: 1 },
        write => write.clone(),
    }
}

/// How often, and with which pauses, it is looked whether the history is known. Other volumes wait meanwhile.
const LOOKS: u32 = 10;
const BETWEEN_LOOKS: Duration = Duration::from_millis(50);
