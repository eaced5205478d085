//! Which volumes are compressed, and whether new ones are.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::legacy::Rule;
use super::{Command, ControlState, Outcome, Rejection, VolumeKind};
use crate::name::VolumeName;
use gemel_base::units::VolumeId;

/// The compression settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Compression {
    pub(super) is_default: bool,
    /// A volume stays listed when it is turned off, because it may still have compressed blocks.
    pub(super) volumes: BTreeMap<VolumeId, bool>,
}

impl ControlState {
    /// Whether new volumes are compressed.
    pub fn compresses_new_volumes(&self) -> bool {
        self.compression.is_default
    }

    /// The volumes that have ever been compressed, and whether each still is.
    pub fn compressed_volumes(&self) -> &BTreeMap<VolumeId, bool> {
        &self.compression.volumes
    }

    /// Whether a volume's new data is compressed.
    pub fn is_compressed(&self, volume: VolumeId) -> bool {
        self.compression.volumes.get(&volume) == Some(&true)
    }

    /// The commands that restore these settings, once the volumes exist.
    pub fn compression_commands(&self) -> impl Iterator<Item = Command> {
        let set =
            |volume: Option<&VolumeName>, is_on| Command::SetCompression { volume: volume.cloned(), is_on };
        let each = self
            .live_volumes()
            .filter_map(|record| Some((&record.name, *self.compression.volumes.get(&record.id)?)));
        let each = each.flat_map(move |(name, is_on)| {
            [Some(set(Some(name), true)), (!is_on).then(|| set(Some(name), false))]
        });
        each.flatten().chain(self.compression.is_default.then(|| set(None, true)))
    }

    pub(super) fn set_compression(
        &mut self,
        volume: Option<&VolumeName>,
        is_on: bool,
    ) -> Result<Outcome, Rejection> {
        let Some(name) = volume else {
            return Ok(Outcome::of_setting(&mut self.compression.is_default, is_on));
        };
        let id = self.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?.id;
        let is_changed = self.is_compressed(id) != is_on;
        if is_changed {
            self.compression.volumes.insert(id, is_on);
            self.list_clones_of_compressed();
        }
        Ok(Outcome::of(is_changed))
    }

    /// Lists the clones of listed volumes as turned off. A detach or a rollback gives them copies of compressed blocks.
    pub(super) fn list_clones_of_compressed(&mut self) {
        if self.predates(Rule::CompressedClones) || self.compression.volumes.is_empty() {
            return;
        }
        let clones = self
            .volumes_of(VolumeKind::Clone)
            .filter_map(|clone| Some((clone.id, clone.origin.as_ref()?.volume)));
        // A clone has a higher number than its origin.
        for (clone, origin) in Vec::from_iter(clones) {
            if self.compression.volumes.contains_key(&origin) {
                self.compression.volumes.entry(clone).or_insert(false);
            }
        }
    }
}
