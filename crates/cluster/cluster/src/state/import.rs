//! Imports in progress. They are recorded so that whichever node serves the volume can undo them after a crash, and so
//! that no host sees a half-written volume.

use serde::{Deserialize, Serialize};

use super::volume::VolumeRecord;
use super::{ControlState, Outcome, Rejection};
use gemel_base::units::VolumeId;

/// An import into a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// A random number, used in the names of the import's snapshots.
    pub id: u32,
    /// Whether the volume was created for this import.
    pub is_new_volume: bool,
    /// The current phase.
    pub phase: ImportPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImportPhase {
    /// The volume is being written.
    Writing,
    /// The import has failed and must be undone.
    Aborted,
    /// The import is complete or undone. Its snapshots must still be deleted.
    CleaningUp,
}

impl VolumeRecord {
    /// Whether an import blocks host access.
    pub fn is_being_imported(&self) -> bool {
        self.import.is_some_and(|import| import.phase != ImportPhase::CleaningUp)
    }
}

impl ControlState {
    pub(super) fn set_import(
        &mut self,
        id: VolumeId,
        expected: Option<Import>,
        import: Option<Import>,
    ) -> Result<Outcome, Rejection> {
        let name = self.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?.name.clone();
        if self.group_rollback_of(id).is_some() {
            return Err(super::Category::Conflict
                .because(gemel_message::message!("group-rollback-in-progress", volume = name)));
        }
        let record = self.volume_mut(&name)?;
        if record.import != expected {
            return Err(Rejection::OtherImport(name));
        }
        record.import = import;
        Ok(Outcome::Changed)
    }
}
