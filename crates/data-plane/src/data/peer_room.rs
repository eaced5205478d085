//! Tells the other node how much room the pool here has, and the pool here how much the other one has.
//!
//! The pool relies on it that what it is told was found out there after the report before that had come here (`store::peer_space`).
//! So a report that follows another one too soon is left out: pings come over several links at a time.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::pool::Pool;
use gemel_pair::Patience;
use gemel_peer::quorum::QuorumHandle;
use gemel_store_api::space::Room;

/// Goes on until the quorum has ended.
pub(super) async fn exchange<P: Pool>(pool: Rc<P>, quorum: QuorumHandle) {
    let mut rooms = quorum.watch_peer_room();
    let mut told_at: Option<Instant> = None;
    while let Ok(has_changed) = rooms.has_changed() {
        quorum.lease().set_room(pool.room());
        if has_changed {
            let room = *rooms.borrow_and_update();
            let is_due = told_at.is_none_or(|told_at| told_at.elapsed() >= BETWEEN_REPORTS);
            if is_due || room.is_none() {
                told_at = Some(Instant::now());
                pool.set_peer_room(room.map(without_margin));
            }
        }
        tokio::time::sleep(Patience::LAN.tick).await;
    }
    pool.set_peer_room(None);
}

/// What others take there is heard of later, and writes from here may be on their way for longer than from one report to the next: some
/// room is left for both.
fn without_margin(room: Room) -> Room {
    Room { free_bytes: room.free_bytes.saturating_sub(room.margin_bytes()), ..room }
}

/// Less than from one ping to the next, and more than a report takes.
const BETWEEN_REPORTS: Duration = Duration::from_millis(200);
