//! The kinds of long work, and the pauses and limits that administrators have set.

use serde::{Deserialize, Serialize};

use super::{ControlState, Outcome};
use gemel_base::units::VolumeId;

/// A kind of work that outlasts its call. Those up to `Unmirror` belong to a volume, and those from `Resync` to `Compression` to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    Migration,
    Detach,
    Verification,
    Rollback,
    Import,
    Replication,
    Unmirror,
    GroupRollback,
    Resync,
    Rebuild,
    Restripe,
    Shrink,
    Scrub,
    Compression,
    Rotation,
    Pairing,
    Switch,
}

/// Identifies a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobId {
    pub kind: JobKind,
    /// The number of its volume or group, or the portal group of its node.
    pub subject: u64,
    /// Tells it from earlier jobs of that kind and subject.
    pub run: u64,
}

/// How fast a job may go.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pace {
    pub is_paused: bool,
    /// Zero for no limit.
    pub bytes_per_second: u64,
}

impl JobKind {
    /// The job of this kind for a volume.
    pub fn of(self, volume: VolumeId, run: u64) -> JobId {
        JobId { kind: self, subject: volume.0.into(), run }
    }

    /// The job of this kind on the node with this portal group.
    pub fn on(self, portal_group: u16, run: u64) -> JobId {
        JobId { kind: self, subject: portal_group.into(), run }
    }
}

impl JobId {
    /// Its volume, for a kind that has one.
    pub fn volume(self) -> VolumeId {
        VolumeId(self.subject as u32)
    }
}

impl ControlState {
    /// How fast a job may go.
    pub fn pace(&self, job: JobId) -> Pace {
        let mut pace =
            self.work.paces.iter().find(|(id, _)| *id == job).map(|(_, pace)| *pace).unwrap_or_default();
        if let Some(own) = self.migration(job.volume()).filter(|_| job.kind == JobKind::Migration) {
            pace.bytes_per_second = own.settings.limit_bytes_per_second;
        }
        pace
    }

    pub(super) fn set_pace(&mut self, job: JobId, pace: Pace) -> Outcome {
        if self.pace(job) == pace {
            return Outcome::Unchanged;
        }
        if let Some(own) = self.migration_mut(job.volume()).filter(|_| job.kind == JobKind::Migration) {
            own.settings.limit_bytes_per_second = pace.bytes_per_second;
        }
        let volumes = &self.volumes;
        self.work.paces.retain(|(id, _)| {
            (id.kind, id.subject) != (job.kind, job.subject)
                && (id.kind > JobKind::Unmirror || volumes.get(&id.volume()).is_some())
        });
        self.work.paces.extend((pace != Pace::default()).then_some((job, pace)));
        Outcome::Changed
    }
}
