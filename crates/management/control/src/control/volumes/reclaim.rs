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
use gemel_rpc::management::DeleteVolumeRequest;

impl Volumes {
    /// Purges as many deleted volumes as the pool's shortage requires.
    pub(super) async fn reclaim_space(&self) -> Result<(), Refusal> {
        let excess_bytes = self.data_plane.certain_excess_bytes().await;
        let mut space = self.data_plane.ask_outlook().await?.space;
        if excess_bytes == 0 && space.lacking_bytes + space.lacking_mirrored_bytes > 0 {
            self.data_plane.overcount_bytes().await;
            if space.lacking_bytes == 0 {
                tokio::time::sleep(PEER_RECOUNT_DELAY).await;
            }
            space = self.data_plane.ask_outlook().await?.space;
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
            let mut kept: Vec<_> = self.purgeable(state).filter(helps).collect();
            // A volume takes its clones with it, so it is as recent as the last of them. They have higher numbers.
            let mut times = std::collections::BTreeMap::new();
            for record in kept.iter().rev() {
                let own = *times
                    .entry(record.id)
                    .and_modify(|time| *time = record.deleted_unix_ms.max(*time))
                    .or_insert(record.deleted_unix_ms);
                if let Some(origin) = &record.origin {
                    times.entry(origin.volume).and_modify(|time| *time = own.max(*time)).or_insert(own);
                }
            }
            kept.sort_by_key(|record| (times[&record.id], std::cmp::Reverse(record.id)));
            let bytes = |record: &VolumeRecord| space.deleted_bytes.get(&record.id).copied().unwrap_or(0);
            let sizes: Vec<u64> = kept.iter().map(|record| bytes(record)).collect();
            let due: Vec<VolumeRecord> = match choose(&sizes, needed_bytes.saturating_sub(purged_bytes)) {
                Some(chosen) => chosen.into_iter().map(|index| kept[index].clone()).collect(),
                // Even an empty clone keeps a snapshot of its origin.
                None => kept
                    .into_iter()
                    .filter(|record| bytes(record) > 0 || record.origin.is_some())
                    .cloned()
                    .collect(),
            };
            let other = state.nodes().map(|(name, _)| name).find(|name| !is_own && **name != self.core.node);
            (due, other.unwrap_or(&self.core.node).clone())
        });
        for record in due {
            self.purge_deleted(&record, message!("purge-reason-space", node)).await?;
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
            let request = DeleteVolumeRequest {
                name: name.to_string(),
                force: false,
                purge: true,
                ..Default::default()
            };
            frees_space |= match primary == self.core.node {
                true => self.delete_volume(request).await.is_ok(),
                false => self.core.is_reachable(&primary),
            };
        }
        frees_space
    }
}

/// The indices of volumes that together free `needed_bytes`, largest first. `sizes` begins with the oldest. `None` if all
/// of them are not enough.
fn choose(sizes: &[u64], needed_bytes: u64) -> Option<Vec<usize>> {
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    while bytes < needed_bytes {
        bytes += sizes.get(chosen.len())?;
        chosen.push(chosen.len());
    }
    chosen.reverse();
    chosen.retain(|index| {
        let is_needed = bytes - sizes[*index] < needed_bytes;
        bytes -= if is_needed { 0 } else { sizes[*index] };
        is_needed
    });
    chosen.sort_by_key(|index| std::cmp::Reverse(sizes[*index]));
    Some(chosen)
}

/// Enough for the other node to recount a small pool, and to report the result.
const PEER_RECOUNT_DELAY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::choose;

    #[test]
    fn the_oldest_are_chosen_unless_a_later_one_makes_them_unnecessary() {
        assert_eq!(choose(&[5, 5, 5], 0), Some(vec![]));
        assert_eq!(choose(&[5, 6, 7], 8), Some(vec![1, 0]));
        assert_eq!(choose(&[0, 1, 0, 1, 100, 100], 50), Some(vec![4]));
        assert_eq!(choose(&[2, 2, 2, 100], 103), Some(vec![3, 1, 0]));
        assert_eq!(choose(&[0, 5], 6), None);
    }
}
