//! How a command names its volume.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::legacy::Rule;
use super::volume::VolumeRecord;
use super::{ControlState, Rejection};
use crate::name::{NameError, VolumeName};
use gemel_base::units::VolumeId;

/// The volume of a command. With an ID, the command cannot reach another volume that has taken the name meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum VolumeKey {
    Id(VolumeId),
    /// The only form in the logs of formats before 24.
    Name(VolumeName),
}

impl FromStr for VolumeKey {
    type Err = NameError;

    fn from_str(name: &str) -> Result<Self, NameError> {
        name.parse().map(Self::Name)
    }
}

impl From<VolumeName> for VolumeKey {
    fn from(name: VolumeName) -> Self {
        Self::Name(name)
    }
}

impl ControlState {
    /// The key of a volume, in the form that every member can read.
    pub fn key(&self, record: &VolumeRecord) -> VolumeKey {
        self.key_as(record.id, &record.name)
    }

    /// The same for a volume that earlier commands give this name.
    pub fn key_as(&self, id: VolumeId, name: &VolumeName) -> VolumeKey {
        if self.predates(Rule::CommandsById) { VolumeKey::Name(name.clone()) } else { VolumeKey::Id(id) }
    }

    /// The volume with this key, unless it is deleted.
    pub fn volume_by_key(&self, key: &VolumeKey) -> Option<&VolumeRecord> {
        match key {
            VolumeKey::Id(id) => self.volume_by_id(*id).filter(|record| !record.is_deleted()),
            VolumeKey::Name(name) => self.volume(name),
        }
    }

    /// The volume's name now, which no other volume has, deleted or not.
    pub(super) fn name_of(&self, key: VolumeKey) -> Result<VolumeName, Rejection> {
        match key {
            VolumeKey::Id(id) => Ok(self.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name.clone()),
            VolumeKey::Name(name) => Ok(name),
        }
    }
}
