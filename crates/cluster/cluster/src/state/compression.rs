//! Which volumes are compressed, and whether new ones are.

use super::legacy::Rule;
use super::volume::VolumeRecord;
use super::{ControlState, Outcome, Rejection, VolumeKind};
use crate::name::VolumeName;

impl VolumeRecord {
    /// Whether its new data is compressed.
    pub fn is_compressed(&self) -> bool {
        self.compress == Some(true)
    }
}

impl ControlState {
    /// Whether new volumes are compressed.
    pub fn compresses_new_volumes(&self) -> bool {
        self.compresses_new_volumes
    }

    /// Whether any volume may have compressed blocks.
    pub fn has_compressed_volumes(&self) -> bool {
        self.volumes_of(VolumeKind::Compressed).next().is_some()
    }

    pub(super) fn set_compression(
        &mut self,
        volume: Option<&VolumeName>,
        is_on: bool,
    ) -> Result<Outcome, Rejection> {
        let Some(name) = volume else {
            return Ok(Outcome::of_setting(&mut self.compresses_new_volumes, is_on));
        };
        let record = self.volume_mut(name)?;
        let is_changed = record.is_compressed() != is_on;
        if is_changed {
            record.compress = Some(is_on);
            self.list_clones_of_compressed();
        }
        Ok(Outcome::of(is_changed))
    }

    /// Marks the clones of compressed volumes as turned off. A detach or a rollback gives them copies of compressed blocks.
    pub(super) fn list_clones_of_compressed(&mut self) {
        if self.predates(Rule::CompressedClones) || !self.has_compressed_volumes() {
            return;
        }
        let clones = self.volumes_of(VolumeKind::Clone).filter(|clone| clone.compress.is_none());
        // A clone has a higher number than its origin.
        for (clone, origin) in
            Vec::from_iter(clones.filter_map(|clone| Some((clone.id, clone.origin.as_ref()?.volume))))
        {
            if self.volume_by_id(origin).is_some_and(|origin| origin.compress.is_some()) {
                self.change_volume(clone, |record| record.compress = Some(false));
            }
        }
    }
}
