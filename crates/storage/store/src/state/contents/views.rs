//! The lineage of a view, and queries of the map that stay valid while snapshots are deleted.

use std::cell::RefCell;
use std::future::Future;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::{Version, VolumeId};
use gemel_map::snapshots::Rollback;
use gemel_map::{Layers, Lineage, View};
use gemel_store_api::source::{SOURCE, SourceLink};
use gemel_store_api::{MAX_ANCESTORS, StoreError};

use super::{Contents, VolumeState};
use crate::state::map::StoreMap;

/// Queries the map about a view. If a snapshot in its lineage is deleted while the query waits for the disks, the
/// query finds another snapshot's entries. It then fails, or is repeated if the view still exists.
pub(crate) async fn query<T, F: Future<Output = Result<T, StoreError>>>(
    contents: &RefCell<Contents>,
    volume: VolumeId,
    at: Option<Version>,
    query: impl Fn(&StoreMap, &Lineage) -> F,
) -> Result<T, StoreError> {
    loop {
        let lineage = contents.borrow().lineage(volume, at)?;
        let querying = query(&contents.borrow().map, &lineage);
        let answer = querying.await?;
        if mutant::is(Mutant::ViewNotCheckedAgain) || contents.borrow().lineage(volume, at)? == lineage {
            return Ok(answer);
        }
    }
}

impl Contents {
    /// A view and its ancestors.
    pub(crate) fn lineage(&self, volume: VolumeId, at: Option<Version>) -> Result<Lineage, StoreError> {
        let mut view = View { volume, at: self.view(volume, at)? };
        let mut lineage = Lineage::new(view, Vec::new());
        for _ in 0..=MAX_ANCESTORS {
            let Some(state) = self.volumes.get(&view.volume) else { break };
            while let Some(Rollback { to, mark }) = state.snapshots.rollback_at(view.at) {
                view.at = self.view(view.volume, Some(to))?;
                lineage.roll_back(
                    to,
                    if mutant::is(Mutant::RollbackReturnsLaterWrites) { Version::GREATEST } else { mark },
                );
            }
            let Some(parent) = state.parent else { break };
            view = parent;
            lineage.push(parent);
        }
        Ok(lineage)
    }

    /// The ancestor views of a volume, nearest first.
    pub(crate) fn ancestors(&self, volume: VolumeId) -> Vec<View> {
        let parent = |volume| self.volumes.get(&volume)?.parent.filter(|view| view.volume != SOURCE);
        std::iter::successors(parent(volume), |view| parent(view.volume)).take(MAX_ANCESTORS).collect()
    }

    /// The volume or its ancestor that is being migrated, with its link.
    pub(crate) fn source_of(&self, volume: VolumeId) -> Option<(VolumeId, SourceLink)> {
        let root = self.ancestors(volume).last().map_or(volume, |view| view.volume);
        let parent = self.volumes.get(&root)?.parent?;
        Some((root, SourceLink::of_origin((parent.volume, parent.at))?))
    }

    /// An existing or pending clone of a volume, or of this snapshot of it.
    pub(crate) fn clone_of(&self, volume: VolumeId, snapshot: Option<Version>) -> Option<VolumeId> {
        let is_of = |at: Version| snapshot.is_none_or(|snapshot| snapshot == at);
        let pending = &self.volumes.get(&volume)?.pending_clones;
        let pending = pending.iter().find(|(_, at)| is_of(*at)).map(|(clone, _)| *clone);
        let is_clone = |state: &VolumeState| {
            state
                .parent
                .or(state.former_parent)
                .is_some_and(|parent| parent.volume == volume && is_of(parent.at))
        };
        pending.or_else(|| Some(*self.volumes.iter().find(|(_, state)| is_clone(state))?.0))
    }

    /// The version of a view: that of a snapshot, which must exist, or the greatest for the current contents.
    pub(crate) fn view(&self, volume: VolumeId, at: Option<Version>) -> Result<Version, StoreError> {
        let state = self.volumes.get(&volume).ok_or(StoreError::NoSuchVolume(volume))?;
        match at {
            None => Ok(Version::GREATEST),
            Some(snapshot) if state.snapshots.contains(snapshot) => Ok(snapshot),
            Some(snapshot) => Err(StoreError::NoSuchSnapshot { volume, snapshot }),
        }
    }
}
