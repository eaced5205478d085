//! Reads from a volume that is being rolled back: see [`gemel_store_api`].
//!
//! A separate map lookup first determines which blocks are rolled back, and these are then read from the snapshot. A
//! block written between the two steps is newer than the rollback, but the read began earlier and so still returns the
//! snapshot's data. If the rollback itself starts or ends in between, the read is repeated.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;

use super::contents::Contents;
use super::map::{Lineage, Map, StoreMap};
use super::shared::Shared;
use super::snapshots::Rollback;
use super::{Store, read, views};
use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_store_api::{BlockRun, StoreError};

/// Reads the current contents of blocks of a volume.
pub(super) async fn read_now(
    shared: &Rc<Shared>,
    volume: VolumeId,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<Bytes>, StoreError> {
    match rollback_of(&shared.contents, volume) {
        None => read::read(shared, volume, None, address, count).await,
        // Boxed, because its state would enlarge the future of every read.
        Some(_) => Box::pin(read_during_rollback(shared, volume, address, count)).await,
    }
}

async fn read_during_rollback(
    shared: &Rc<Shared>,
    volume: VolumeId,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<Bytes>, StoreError> {
    loop {
        let Some(rollback) = rollback_of(&shared.contents, volume) else {
            return read::read(shared, volume, None, address, count).await;
        };
        let mut next = address;
        let read_run = |(length, is_returned): (u64, bool)| {
            let at = next;
            next = at.offset(length);
            read::read(shared, volume, is_returned.then_some(rollback.to), at, length)
        };
        let runs = rolled_back_runs(&shared.contents, volume, rollback, address, count).await?;
        let pieces: Result<Vec<_>, _> = join_all(runs.into_iter().map(read_run)).await.into_iter().collect();
        if rollback_of(&shared.contents, volume) == Some(rollback) {
            return Ok(pieces?.into_iter().flatten().collect());
        }
    }
}

/// The current runs of mapped and unmapped blocks of a volume.
pub(super) async fn runs_now(
    store: &Store,
    volume: VolumeId,
    address: BlockAddress,
    count: u64,
    limit: usize,
) -> Result<Vec<BlockRun>, StoreError> {
    let shared = store.shared();
    'again: loop {
        let rollback =
            rollback_of(&shared.contents, volume).filter(|_| !mutant::is(Mutant::RollbackAllocationNotShown));
        let Some(rollback) = rollback else {
            return store.runs(volume, None, address, count, limit).await;
        };
        let mut runs: Vec<BlockRun> = Vec::new();
        let mut done = 0;
        while done < count {
            let window = WINDOW_BLOCKS.min(count - done);
            let mut at = address.offset(done);
            for (length, is_returned) in
                rolled_back_runs(&shared.contents, volume, rollback, at, window).await?
            {
                let view = is_returned.then_some(rollback.to);
                let found = store.runs(volume, view, at, length, usize::MAX).await;
                if rollback_of(&shared.contents, volume) != Some(rollback) {
                    continue 'again;
                }
                for run in found? {
                    let is_full = runs.len() == limit;
                    match runs.last_mut() {
                        Some(last) if last.mapped == run.mapped => last.count += run.count,
                        _ if is_full => return Ok(runs),
                        _ => runs.push(run),
                    }
                }
                at = at.offset(length);
            }
            done += window;
        }
        return Ok(runs);
    }
}

fn rollback_of(contents: &RefCell<Contents>, volume: VolumeId) -> Option<Rollback> {
    contents.borrow().volumes.get(&volume)?.snapshots.rollback()
}

/// Splits `count` blocks into runs, each with its length and whether it is rolled back.
async fn rolled_back_runs(
    contents: &RefCell<Contents>,
    volume: VolumeId,
    rollback: Rollback,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<(u64, bool)>, StoreError> {
    let runs = &RefCell::new(Vec::new());
    let look_up = |map: &StoreMap, lineage: &Lineage| {
        runs.borrow_mut().clear();
        map.look_up(lineage, address, count, move |_, shown| {
            // A block that a clone inherits from its origin was never written in the clone.
            let is_returned =
                shown.is_some_and(|(owner, entry)| owner == volume && rollback.returns(entry.version));
            let mut runs = runs.borrow_mut();
            match runs.last_mut() {
                Some((length, alike)) if *alike == is_returned => *length += 1,
                _ => runs.push((1, is_returned)),
            }
        })
    };
    views::query(contents, volume, None, look_up).await?;
    Ok(runs.take())
}

/// Blocks that are looked up together.
const WINDOW_BLOCKS: u64 = 1024;
