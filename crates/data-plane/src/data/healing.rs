//! Blocks that the disks of one node can't give back come from the other node: what the scrub and rebuilding have found
//! is asked for, and what came and went is told as events.
//!
//! Left to `mirror`: how that is done so that nothing old or unsettled is ever shown or written. What hosts read
//! is brought by itself, there.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::time::Instant;

use super::mirrored::Mirrored;
use super::pool::Pool;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::StoreHealth;
use gemel_node::event_log::EventReporter;

/// Goes on for as long as the pool serves.
pub async fn heal_from_peer<P: Pool>(pool: Rc<P>, mirrored: Rc<Mirrored<P>>, events: EventReporter) {
    let mut known: BTreeMap<VolumeId, (u64, u64)> = BTreeMap::new();
    // What is asked for now; and what could not be had, as the other node was away or lacked it as well, and when that is asked for again.
    let (mut damaged, mut left, mut again) = (BTreeSet::new(), pool.awaited(), Instant::now());
    let (mut pause, mut noted, mut is_told) = (SHORTEST_PAUSE, None::<Instant>, false);
    while pool.health() != StoreHealth::Gone {
        let found = pool.take_damaged();
        if !found.is_empty() {
            pause = SHORTEST_PAUSE;
            again = again.min(Instant::now() + pause);
            // Of the others there is nothing elsewhere.
            damaged.extend(found.into_iter().filter(|(volume, _)| mirrored.is_mirrored(*volume)));
        }
        if again <= Instant::now() {
            damaged.append(&mut left);
            again = Instant::now() + pause;
            pause = (2 * pause).min(LONGEST_PAUSE);
        }
        if noted.is_none_or(|at| at.elapsed() >= PERIOD) {
            // A restart forgets what was found, and no scrub finds again what the cleaner has given up.
            let written = pool.note_awaited(&damaged.union(&left).copied().collect()).await;
            if let Err(reason) = &written
                && !is_told
            {
                let message = format!("cannot note which blocks the other node has to give back: {reason}");
                events.warning("disk-book", message, &[]);
            }
            (noted, is_told) = (Some(Instant::now()), written.is_err());
        }
        for _ in 0..TURN {
            let Some((volume, address)) = damaged.pop_first() else { break };
            if !mirrored.node().heal(volume, address).await && left.len() < MOST_LEFT {
                left.insert((volume, address));
            }
        }
        if !damaged.is_empty() {
            // What hosts ask for comes first.
            tokio::time::sleep(BETWEEN_TURNS).await;
            continue;
        }
        tokio::time::sleep(PERIOD).await;
        let healed = mirrored.node().healed();
        for (volume, (came, went)) in &healed {
            // A mirror that begins counts from zero.
            let before = known.get(volume).copied().unwrap_or_default();
            let before = if before.0 <= *came && before.1 <= *went { before } else { (0, 0) };
            tell(&events, *volume, came - before.0, went - before.1);
        }
        known = healed;
    }
}

fn tell(events: &EventReporter, volume: VolumeId, came: u64, went: u64) {
    if came > 0 {
        events.warning(
            "block-from-peer",
            format!(
                "{came} blocks of volume {} that the disks here could not give back came from the other node, verified, \
                 and were written here again. Nothing is lost; look at this node's disks",
                volume.0
            ),
            &[],
        );
    }
    if went > 0 {
        events.info(
            "block-to-peer",
            format!(
                "{went} blocks of volume {} went to the other node, whose disks could not give them back",
                volume.0
            ),
            &[],
        );
    }
}

const PERIOD: Duration = Duration::from_secs(1);
/// Until what could not be had is asked for again, at first and at last: nobody may have it, and each try reads disks that are not well.
const SHORTEST_PAUSE: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// Most of that: as many as the store tells of.
const MOST_LEFT: usize = 1 << 16;
/// Blocks that are healed without a rest.
const TURN: u32 = 64;
const BETWEEN_TURNS: Duration = Duration::from_millis(20);
