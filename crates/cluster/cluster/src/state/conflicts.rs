//! What may be done to a volume beside each operation and in each role. This is the only table of such conflicts.
//!
//! A rollback of one volume takes effect at once, and so does a shrink. What they leave to the background is in the way of nothing.

use gemel_message::{Message, message};

use super::volume::VolumeRecord;
use super::{Category, ControlState, Rejection};

/// What a call or a job wants to do to a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Take a snapshot, a recovery point or a cut. The volume has to be whole and current.
    Capture,
    /// Read all of its data, to verify, detach, resync or send it.
    ReadAll,
    /// Give it a schedule or a policy.
    Protect,
    Grow,
    Shrink,
    Import,
    /// Roll it back alone. That is also a way to give up an import.
    RollBack,
    RollBackGroup,
    Rename,
    /// Turn its mirror on or off.
    Remirror,
}

/// What may be in the way of an act.
#[derive(Clone, Copy)]
enum Obstacle {
    /// An import that is being written or undone.
    PartialImport,
    /// The same, or one that is deleting its snapshots.
    Import,
    /// Its migration, or that of its origin.
    Migration,
    GroupRollback,
    /// A switch that has ended the hosts' access.
    Switch,
    Replica,
    /// The volume only exports a snapshot.
    Export,
}

impl Act {
    /// The commands for [`Self::RollBackGroup`] and [`Self::Remirror`] check theirs too, so those change only with the format.
    fn obstacles(self) -> &'static [Obstacle] {
        use Obstacle::*;
        match self {
            Self::Capture => &[Replica, PartialImport],
            Self::ReadAll => &[Migration],
            Self::Protect => &[Replica],
            Self::Grow => &[Export, Switch, Replica],
            Self::Shrink | Self::RollBackGroup => &[Export, Switch, Replica, Import, GroupRollback],
            Self::Import | Self::RollBack => &[Export, Switch, Replica, GroupRollback],
            Self::Rename => &[Import],
            Self::Remirror => &[GroupRollback, Import],
        }
    }
}

impl ControlState {
    /// Why an act has to wait, or is impossible.
    pub fn obstacle(&self, record: &VolumeRecord, act: Act) -> Option<Message> {
        let volume = &record.name;
        act.obstacles().iter().find_map(|obstacle| match obstacle {
            Obstacle::PartialImport => {
                record.is_being_imported().then(|| message!("import-unfinished", volume))
            }
            Obstacle::Import => record.import.map(|_| message!("volume-import-in-progress", volume)),
            Obstacle::Migration => {
                let root = self.root_of(record);
                root.is_migrating().then(|| message!("migration-not-finished", volume = root.name))
            }
            Obstacle::GroupRollback => {
                self.group_rollback_of(record.id).map(|_| message!("group-rollback-in-progress", volume))
            }
            Obstacle::Switch => {
                self.is_closed_by_switch(record.id).then(|| message!("volume-closed-by-switch", volume))
            }
            Obstacle::Replica => record.is_replica().then(|| message!("volume-is-replica", volume)),
            Obstacle::Export => {
                record.is_snapshot_export.then(|| message!("snapshot-export-not-writable", volume))
            }
        })
    }

    pub fn allows(&self, record: &VolumeRecord, act: Act) -> bool {
        self.obstacle(record, act).is_none()
    }

    /// # Errors
    /// With the act's obstacle.
    pub fn check_act(&self, record: &VolumeRecord, act: Act) -> Result<(), Rejection> {
        self.obstacle(record, act).map_or(Ok(()), |reason| Err(Category::Conflict.because(reason)))
    }
}
