//! Exchanges space reports between the pools of the two nodes.
//!
//! The pool assumes that each report was measured after the previous one arrived here (`store::peer_space`). Pings
//! arrive over several links at once, so a report that follows another too closely is skipped.
//!
//! What the other pool can hold of mirrored volumes is saved in the state directory, because it limits them while that
//! node is down.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use super::blocking::Records;
use super::disk_pool::DiskPool;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_node::state_directory::StateDirectory;
use gemel_pair::Timeouts;
use gemel_peer::quorum::QuorumHandle;
use gemel_store_api::outlook::UnmirroredUsage;
use gemel_store_api::space::Headroom;

/// Runs until the quorum service ends.
pub(super) async fn exchange(
    pool: Rc<DiskPool>,
    quorum: QuorumHandle,
    own: NodeName,
    records: Arc<StateDirectory>,
) {
    let saved = Records(records.clone()).number(PEER_CAPACITY).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "the other pool's capacity is unknown until it reports");
        None
    });
    let (capacity, to_save) = watch::channel(saved);
    gemel_threads::spawn_local(save_capacity(records, to_save));
    let mut rooms = quorum.watch_peer_room();
    let mut told_at: Option<Instant> = None;
    while let Ok(has_changed) = rooms.has_changed() {
        let state = quorum.state();
        // Measuring may start a sweep, and no report should show the shortage without that.
        let own_room = pool.store().room();
        let (usage, unused_bytes) = unmirrored_usage(&pool, &state, &own);
        quorum.lease().set_room(
            own_room
                .map(|room| Headroom { free_bytes: room.free_bytes.saturating_sub(unused_bytes), ..room }),
        );
        quorum.lease().set_unmirrored_usage(usage);
        if has_changed {
            let room = *rooms.borrow_and_update();
            let is_due = told_at.is_none_or(|told_at| told_at.elapsed() >= MIN_REPORT_INTERVAL);
            if is_due || room.is_none() {
                told_at = Some(Instant::now());
                let usage = quorum.peer_unmirrored_usage();
                if let Some(room) = room {
                    capacity.send_replace(Some(
                        room.capacity_bytes.saturating_sub(usage.local_bytes & !FREEING_SPACE),
                    ));
                }
                pool.store().set_peer_freeing_space(room.is_some() && usage.local_bytes & FREEING_SPACE != 0);
                pool.store().set_peer_deleted(usage.deleted_bytes);
                pool.store().set_peer_room(room.map(without_margin));
            }
        }
        pool.store().set_peer_capacity(*capacity.borrow(), state.has_resync_reserve());
        tokio::time::sleep(Timeouts::LAN.tick).await;
    }
    pool.store().set_peer_room(None);
}

/// Also returns the unused reservations of the local volumes. The other node does not enforce them, so they are reported as used.
fn unmirrored_usage(pool: &DiskPool, state: &ControlState, own: &NodeName) -> (UnmirroredUsage, u64) {
    let is_in_use = |record: &VolumeRecord| {
        !record.is_deleted() || record.is_held() || state.descendant_in_use(record.id).is_some()
    };
    let local =
        state.volumes_of(VolumeKind::Local).filter(|record| record.primary == *own && is_in_use(record));
    let stored = |id| {
        (pool.store().volume_used_bytes(id) + pool.store().volume_snapshot_bytes(id))
            .saturating_sub(pool.store().volume_saved_bytes(id))
    };
    let flag = if pool.store().is_freeing_space() { FREEING_SPACE } else { 0 };
    let (mut stored_bytes, mut unused_bytes) = (0, 0);
    for record in local {
        let bytes = stored(record.id);
        stored_bytes += bytes;
        unused_bytes +=
            record.limits.reserved_bytes.saturating_sub(bytes).next_multiple_of(BLOCK_SIZE as u64);
    }
    let local_bytes = (stored_bytes + unused_bytes) | flag;
    (UnmirroredUsage { local_bytes, deleted_bytes: pool.store().deleted_bytes() }, unused_bytes)
}

/// Saves the capacity whenever it differs from the saved one by a good part of the margin.
async fn save_capacity(records: Arc<StateDirectory>, mut capacity: watch::Receiver<Option<u64>>) {
    let mut saved = *capacity.borrow_and_update();
    while capacity.changed().await.is_ok() {
        let Some(capacity_bytes) = *capacity.borrow_and_update() else { continue };
        let margin_bytes = Headroom { capacity_bytes, free_bytes: 0 }.margin_bytes();
        if saved.is_some_and(|saved| saved.abs_diff(capacity_bytes) <= margin_bytes / 2) {
            continue;
        }
        // The watchdog reports an unwritable state directory, and the next report repeats the attempt.
        if Records(records.clone()).save_number(PEER_CAPACITY, capacity_bytes).await.is_ok() {
            saved = Some(capacity_bytes);
        }
    }
}

/// Subtracts a margin for other writes that are reported late, and for this node's writes that are in transit for
/// longer than a reporting interval.
fn without_margin(room: Headroom) -> Headroom {
    Headroom { free_bytes: room.free_bytes.saturating_sub(room.margin_bytes()), ..room }
}

/// Set in the reported space of local volumes while the sender compresses data to free space. That figure is whole blocks, and
/// the released message cannot gain a field.
const FREEING_SPACE: u64 = 1;
/// Shorter than the ping interval, and longer than a report's transit time.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// The name of the saved number.
const PEER_CAPACITY: &str = "peer-capacity-bytes";
