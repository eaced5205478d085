//! The volumes for which a node counts as in sync, although its pool lacks their data.
//!
//! Such a node reports its store as gone, so that the peer takes over. That stops all its volumes, so it does so only where the
//! peer can take over.

use std::cell::RefCell;
use std::collections::BTreeSet;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::Transition;

/// A node's lost replicas.
#[derive(Default)]
pub struct LostReplicas(RefCell<BTreeSet<VolumeId>>);

impl LostReplicas {
    /// Adds a volume. Returns whether it is new.
    pub fn add(&self, volume: VolumeId) -> bool {
        self.0.borrow_mut().insert(volume)
    }

    /// Forgets the volumes for which node `own` is out of sync, or whose loss an administrator has accepted.
    pub fn handle_state(&self, state: &ControlState, own: &NodeName) {
        self.0.borrow_mut().retain(|id| {
            state.volume_by_id(*id).is_some_and(|record| {
                record.in_sync.contains(own) && record.began_by != Some(Transition::Force)
            })
        });
    }

    /// Whether the peer of node `own` is in sync for one of them.
    pub fn awaits_peer(&self, state: &ControlState, own: &NodeName) -> bool {
        let lost = self.0.borrow();
        let mut in_sync =
            lost.iter().filter_map(|id| state.volume_by_id(*id)).flat_map(|record| &record.in_sync);
        in_sync.any(|node| node != own)
    }
}
