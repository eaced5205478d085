//! Purges deleted volumes whose space is needed: because the pool has reached its error threshold, or because a write waits
//! for it in the store.
//!
//! Guarantees: incoming copies go before any of them. The oldest go first, and none is purged that the others would make unnecessary.
//! The threshold counts only after a recount. A waiting write would fail, so it cannot wait for a long one.

use std::time::Duration;

use super::Volumes;
use crate::control::Refusal;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::message;
use gemel_model::space::to_purge;

impl Volumes {
    /// Purges as many deleted volumes as the pool's shortage requires.
    pub async fn reclaim_space(&self) -> Result<(), Refusal> {
        let excess_bytes = self.data_plane.certain_excess_bytes().await;
        let mut space = self.data_plane.ask_outlook().await?.space.clone();
        if excess_bytes == 0 && space.lacking_bytes + space.lacking_mirrored_bytes > 0 {
            self.data_plane.overcount_bytes().await;
            if space.lacking_bytes == 0 {
                tokio::time::sleep(PEER_RECOUNT_DELAY).await;
            }
            space = self.data_plane.ask_outlook().await?.space.clone();
        }
        let lacking_bytes = space.lacking_bytes.max(excess_bytes);
        let (needed_bytes, is_own) = match (lacking_bytes, space.lacking_mirrored_bytes) {
            (0, 0) => return Ok(()),
            (0, mirrored_bytes) => (mirrored_bytes, false),
            (lacking_bytes, _) => (lacking_bytes, true),
        };
        if self.discard_incoming_copies().await {
            return Ok(());
        }
        let (due, node) = self.core.look(|state| {
            // These are being freed already.
            let purged_bytes = state.tombstones().filter_map(|(id, _)| space.deleted_bytes.remove(&id)).sum();
            let helps = |record: &&VolumeRecord| {
                record.redundancy == Redundancy::Mirrored || (is_own && record.primary == self.core.node)
            };
            let bytes = |record: &VolumeRecord| space.deleted_bytes.get(&record.id).copied().unwrap_or(0);
            let kept = self.purgeable(state).filter(helps).collect();
            let due = Vec::from_iter(
                to_purge(kept, bytes, needed_bytes.saturating_sub(purged_bytes)).into_iter().cloned(),
            );
            let other = state.nodes().map(|(name, _)| name).find(|name| !is_own && **name != self.core.node);
            (due, other.unwrap_or(&self.core.node).clone())
        });
        for record in due {
            self.purge_deleted(&[record], message!("purge-reason-space", node)).await?;
        }
        Ok(())
    }

    /// Deletes what a remote has sent without anyone's consent, before anything of this cluster's gives way. Returns whether
    /// that frees space, here or through the other node.
    pub(crate) async fn discard_incoming_copies(&self) -> bool {
        let copies: Vec<_> =
            self.core.look(|state| gemel_replication::unused_copies(state).cloned().collect());
        let mut frees_space = false;
        for VolumeRecord { name, primary, .. } in copies {
            frees_space |= match primary == self.core.node {
                true => self.discard(&name, false).await.is_ok(),
                false => self.core.is_reachable(&primary),
            };
        }
        frees_space
    }
}

/// Enough for the other node to recount a small pool, and to report the result.
const PEER_RECOUNT_DELAY: Duration = Duration::from_secs(1);
