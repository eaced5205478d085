//! Exchanges free space reports between the pools of the two nodes.
//!
//! The pool assumes that each report was measured after the previous one arrived here (`store::peer_space`). Pings
//! arrive over several links at once, so a report that follows another too closely is skipped.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::pool::Pool;
use gemel_pair::Timeouts;
use gemel_peer::quorum::QuorumHandle;
use gemel_store_api::space::Headroom;

/// Runs until the quorum service ends.
pub(super) async fn exchange<P: Pool>(pool: Rc<P>, quorum: QuorumHandle) {
    let mut rooms = quorum.watch_peer_room();
    let mut told_at: Option<Instant> = None;
    while let Ok(has_changed) = rooms.has_changed() {
        quorum.lease().set_room(pool.room());
        if has_changed {
            let room = *rooms.borrow_and_update();
            let is_due = told_at.is_none_or(|told_at| told_at.elapsed() >= MIN_REPORT_INTERVAL);
            if is_due || room.is_none() {
                told_at = Some(Instant::now());
                pool.set_peer_room(room.map(without_margin));
            }
        }
        tokio::time::sleep(Timeouts::LAN.tick).await;
    }
    pool.set_peer_room(None);
}

/// Subtracts a margin for other writes that are reported late, and for this node's writes that are in transit for
/// longer than a reporting interval.
fn without_margin(room: Headroom) -> Headroom {
    Headroom { free_bytes: room.free_bytes.saturating_sub(room.margin_bytes()), ..room }
}

/// Shorter than the ping interval, and longer than a report's transit time.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(200);
