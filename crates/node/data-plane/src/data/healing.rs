//! Repairs unreadable blocks from the other node. Requests the blocks that the store has found damaged, and
//! reports repairs in both directions as events.
//!
//! `mirror` ensures that a repair never exposes or writes stale or unsettled data. It also repairs the blocks that
//! hosts read.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::disk_pool::DiskPool;
use super::mirrored::Mirrored;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::StoreHealth;
use gemel_message::message;
use gemel_node::event_log::EventReporter;

/// Runs while the pool is online.
pub(crate) async fn heal_from_peer(pool: Rc<DiskPool>, mirrored: Rc<Mirrored>, events: EventReporter) {
    let mut known: BTreeMap<VolumeId, (u64, u64)> = BTreeMap::new();
    // The blocks to request now; those that could not be fetched, because the other node was down or lacked them too;
    // and when to retry those.
    let (mut damaged, mut left, mut again) = (BTreeSet::new(), pool.awaited(), Instant::now());
    let (mut pause, mut noted, mut is_reported) = (MIN_PAUSE, None::<Instant>, false);
    let mut epochs = BTreeMap::new();
    while pool.health() != StoreHealth::Gone {
        let found = pool.store().take_damaged();
        if !found.is_empty() {
            pause = MIN_PAUSE;
            again = again.min(Instant::now() + pause);
            // Local volumes have no other copy.
            damaged.extend(found.into_iter().filter(|(volume, _)| mirrored.is_mirrored(*volume)));
        }
        if again <= Instant::now() {
            damaged.append(&mut left);
            again = Instant::now() + pause;
            pause = (2 * pause).min(MAX_PAUSE);
        }
        if noted.is_none_or(|at| at.elapsed() >= PERIOD) {
            // Persist the list: a restart would lose it, and a scrub cannot find blocks that the cleaner has discarded.
            let written = pool.note_awaited(&damaged.union(&left).copied().collect()).await;
            if let Err(reason) = &written
                && !is_reported
            {
                let message = message!("disk-registry-repairs-not-saved", reason);
                events.log_warning("disk-book", message, &[]);
            }
            (noted, is_reported) = (Some(Instant::now()), written.is_err());
        }
        for _ in 0..BATCH_BLOCKS {
            let Some((volume, address)) = damaged.pop_first() else { break };
            if !mirrored.node().heal(volume, address).await && left.len() < MAX_PENDING {
                left.insert((volume, address));
            }
        }
        if !damaged.is_empty() {
            // Host I/O has priority.
            tokio::time::sleep(BATCH_PAUSE).await;
            continue;
        }
        tokio::time::sleep(PERIOD).await;
        // After a new epoch, the other node may be back in sync.
        let volumes = BTreeSet::from_iter(left.iter().map(|(volume, _)| *volume));
        let now = BTreeMap::from_iter(
            volumes.into_iter().map(|id| (id, mirrored.node().report(id).map(|report| report.epoch))),
        );
        if now != epochs {
            (epochs, again, pause) = (now, Instant::now() + PERIOD, MIN_PAUSE);
        }
        let healed = mirrored.node().healed();
        for (volume, (came, went)) in &healed {
            // The counters restart with each new mirror.
            let before = known.get(volume).copied().unwrap_or_default();
            let before = if before.0 <= *came && before.1 <= *went { before } else { (0, 0) };
            report_repairs(&events, *volume, came - before.0, went - before.1);
        }
        known = healed;
    }
}

fn report_repairs(events: &EventReporter, volume: VolumeId, came: u64, went: u64) {
    if came > 0 {
        let message = message!("blocks-repaired-from-peer", count = came, volume = volume.0);
        events.log_warning("block-from-peer", message, &[]);
    }
    if went > 0 {
        events.log_info(
            "block-to-peer",
            message!("blocks-sent-to-peer", count = went, volume = volume.0),
            &[],
        );
    }
}

const PERIOD: Duration = Duration::from_secs(1);
/// Minimum and maximum retry delay. The block may be lost on both nodes, and each attempt reads failing disks.
const MIN_PAUSE: Duration = Duration::from_secs(60);
const MAX_PAUSE: Duration = Duration::from_secs(3600);
/// Maximum number of blocks to retry: as many as the store reports.
const MAX_PENDING: usize = 1 << 16;
/// Blocks repaired between pauses.
const BATCH_BLOCKS: u32 = 64;
const BATCH_PAUSE: Duration = Duration::from_millis(20);
