//! Finds and reads the versions of one block, for repairs on either node.

use bytes::Bytes;

use super::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{ChangedRun, LocalStore, SnapshotStore};

/// Returns snapshots, ascending, that together show every version of a block that any snapshot shows, and whether the
/// last of them shows the current content.
pub(super) async fn views_of<S: LocalStore>(
    store: &S,
    volume: VolumeId,
    address: BlockAddress,
) -> (Vec<Version>, bool) {
    let history = store.history_since(volume, Version::default(), address, 1).await;
    let (Ok((entries, _)), Ok(snapshots)) = (history, store.snapshot_versions(volume)) else {
        return (Vec::new(), false);
    };
    let first_of = |entry: &ChangedRun| {
        let first = snapshots.partition_point(|snapshot| *snapshot < entry.version);
        snapshots.get(first).copied()
    };
    let mut views: Vec<Version> = entries.iter().filter_map(first_of).collect();
    views.dedup();
    (views, entries.last().and_then(first_of).is_some())
}

/// Reads a block, current or in a snapshot. `None` if it is unreadable.
pub(super) async fn block_at<S: SnapshotStore>(
    store: &S,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
) -> Option<Bytes> {
    let read = match at.filter(|_| !mutant::is(Mutant::HistoryHealedWithNewest)) {
        None => store.read(volume, address, 1).await,
        Some(at) => store.read_at(volume, at, address, 1).await,
    };
    read.ok().and_then(|blocks| blocks.into_iter().next())
}
