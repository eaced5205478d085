//! The settings that a pool stores beside a volume's label, so that an adopted volume keeps them.
//!
//! Access rules, replication and policies are not among them: they name hosts and remotes that only the lost records knew.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::host::HostCommand;
use super::limits::VolumeLimits;
use super::retention::RetentionSeconds;
use super::schedule::{ScheduleChange, SnapshotSchedule};
use super::tier::Tier;
use super::volume::VolumeRecord;
use super::{Command, ControlState, VolumeKey, is_zero};
use crate::name::NodeName;

/// A volume's settings. The default is those of a new volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSettings {
    /// Whether it is compressed; `None` if it never was.
    #[serde(skip_serializing_if = "is_zero")]
    pub compress: Option<bool>,
    #[serde(skip_serializing_if = "is_zero")]
    is_nvme: bool,
    #[serde(skip_serializing_if = "is_zero")]
    limits: VolumeLimits,
    #[serde(skip_serializing_if = "is_zero")]
    tier: Tier,
    #[serde(skip_serializing_if = "is_zero")]
    home: Option<NodeName>,
    #[serde(skip_serializing_if = "is_zero")]
    retention_seconds: Option<RetentionSeconds>,
    #[serde(skip_serializing_if = "is_zero")]
    schedules: Vec<SnapshotSchedule>,
    #[serde(skip_serializing_if = "is_zero")]
    description: String,
    #[serde(skip_serializing_if = "is_zero")]
    labels: BTreeMap<String, String>,
}

impl VolumeSettings {
    /// The settings of a volume. If they exceed 2800 bytes, the description is left out, and then the longest labels.
    pub fn of(record: &VolumeRecord) -> Self {
        let mut settings = Self {
            compress: record.compress,
            is_nvme: record.is_nvme,
            limits: record.limits,
            tier: record.tier,
            home: record.home.clone(),
            retention_seconds: record.retention_seconds,
            schedules: record.snapshot_schedules.iter().collect(),
            description: record.description.clone(),
            labels: record.shown_labels().into_owned(),
        };
        while serde_json::to_vec(&settings).is_ok_and(|bytes| bytes.len() > MAX_BYTES) {
            if std::mem::take(&mut settings.description).is_empty() {
                let longest = settings.labels.iter().max_by_key(|(key, value)| key.len() + value.len());
                let Some(key) = longest.map(|(key, _)| key.clone()) else { break };
                settings.labels.remove(&key);
            }
        }
        settings
    }

    /// The commands that give these settings to a volume that has just been recorded.
    pub fn commands(self, state: &ControlState, key: &VolumeKey) -> Vec<Command> {
        let Self { compress, is_nvme, limits, tier, home, retention_seconds, schedules, description, labels } =
            self;
        let volume = || key.clone();
        let set_compression = |is_on| Command::SetCompression { volume: Some(volume()), is_on };
        let is_turned_off = compress.map_or(state.compresses_new_volumes(), |is_on| !is_on);
        let is_described = !description.is_empty() || !labels.is_empty();
        let commands = [
            compress.map(|_| set_compression(true)),
            is_turned_off.then(|| set_compression(false)),
            is_nvme.then(|| Command::Hosts(HostCommand::SetProtocol { volume: volume(), is_nvme })),
            (!is_zero(&limits)).then(|| Command::SetVolumeLimits { volume: volume(), limits }),
            (!is_zero(&tier)).then(|| Command::SetVolumeTier { volume: volume(), tier }),
            home.map(|home| Command::SetHome { volume: volume(), home: Some(home) }),
            retention_seconds
                .map(|seconds| Command::SetRetentionWindow { volume: volume(), seconds: Some(seconds) }),
            is_described.then(|| Command::DescribeVolume {
                volume: volume(),
                description: Some(description),
                labels,
            }),
        ];
        let schedule = |schedule| ScheduleChange::Set(schedule).command(volume());
        commands.into_iter().flatten().chain(schedules.into_iter().map(schedule)).collect()
    }
}

/// What a block has left beside a label and a replica's coverage.
const MAX_BYTES: usize = 2800;
