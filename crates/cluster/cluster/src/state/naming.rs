//! A volume's name, target name, description and labels.
//!
//! Invariant: a volume keeps its target name for life, and no two volumes have the same one.

use std::collections::BTreeMap;

use super::legacy::Rule;
use super::volume::VolumeRecord;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::{MAX_VOLUME_NAME_BYTES, VolumeName, target_name};
use gemel_base::units::VolumeId;
use gemel_message::message;

impl VolumeRecord {
    /// The last part of its target name.
    pub fn target_suffix(&self) -> &VolumeName {
        self.target.as_ref().unwrap_or(&self.name)
    }
}

impl ControlState {
    /// The iSCSI target name of the volume with this name; `None` before the cluster exists.
    pub fn target_name(&self, volume: &VolumeName) -> Option<String> {
        let suffix = self.volume(volume).map_or(volume, VolumeRecord::target_suffix);
        self.cluster.as_ref().map(|cluster| target_name(&cluster.name, suffix))
    }

    /// The iSCSI target name of a volume.
    pub fn target_of(&self, record: &VolumeRecord) -> String {
        self.cluster
            .as_ref()
            .map(|cluster| target_name(&cluster.name, record.target_suffix()))
            .unwrap_or_default()
    }

    /// Gives a new volume another target name, with a number, if the one that it would get is retired or in use.
    pub(super) fn choose_target(&self, record: &mut VolumeRecord) {
        let is_free = |suffix: &VolumeName| {
            !self.retired_targets.contains(suffix)
                && self.volumes.called(suffix).all(|other| other.target_suffix() != suffix)
        };
        if !is_free(record.target_suffix()) {
            record.target = numbered_names(&record.name, "", record.id).find(is_free);
        }
    }

    /// Keeps new volumes from getting the target name of one that hosts have access to. Those may try to log in for ever.
    pub(super) fn retire_target(&mut self, id: VolumeId) {
        let is_needed = !self.predates(Rule::RetiredTargets);
        let record = self.volume_by_id(id).filter(|record| is_needed && !record.access.is_empty());
        let Some(suffix) = record.map(|record| record.target_suffix().clone()) else { return };
        self.retired_targets.retain(|other| *other != suffix);
        if self.retired_targets.len() == MAX_RETIRED_TARGETS {
            self.retired_targets.remove(0);
        }
        self.retired_targets.push(suffix);
    }

    pub(super) fn rename_volume(
        &mut self,
        name: &VolumeName,
        new_name: VolumeName,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        let (id, target) = (record.id, record.target_suffix().clone());
        if *name == new_name {
            return Ok(Outcome::Unchanged);
        }
        self.check_unclaimed(name)?;
        if self.volume(&new_name).is_some() {
            return Err(Rejection::VolumeExists(new_name));
        }
        self.free_name(&new_name, &target);
        let record = self.volume_by_id_mut(id)?;
        record.target = Some(target).filter(|suffix| *suffix != new_name);
        record.name = new_name;
        record.revision = record.revision.saturating_add(1);
        Ok(Outcome::Changed)
    }

    pub(super) fn describe_volume(
        &mut self,
        name: &VolumeName,
        description: Option<String>,
        changed: BTreeMap<String, String>,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume_mut(name)?;
        let description = description.unwrap_or_else(|| record.description.clone());
        if !is_line(&description, MAX_DESCRIPTION_CHARS) {
            return Err(Category::Invalid
                .because(message!("volume-description-invalid", limit = MAX_DESCRIPTION_CHARS)));
        }
        if let Some((key, _)) = changed.iter().find(|(key, value)| !is_label(key, value)) {
            return Err(Rejection::BadLabel { key: key.chars().take(MAX_KEY_BYTES).collect() });
        }
        let mut labels = record.shown_labels().into_owned();
        labels.extend(changed);
        labels.retain(|_, value| !value.is_empty());
        if labels.len() > MAX_LABELS {
            return Err(Rejection::LimitReached { what: "labels", limit: MAX_LABELS });
        }
        let retirement = labels.remove(super::deletion::RETIRED_LABEL);
        if (&description, &labels, &retirement) == (&record.description, &record.labels, &record.retirement) {
            return Ok(Outcome::Unchanged);
        }
        (record.description, record.labels, record.retirement) = (description, labels, retirement);
        Ok(Outcome::Changed)
    }
}

/// The names `NAME.{word}{number}` for each number from `id` on. A long name is shortened.
pub(super) fn numbered_names(
    name: &VolumeName,
    word: &'static str,
    id: VolumeId,
) -> impl Iterator<Item = VolumeName> + use<> {
    let stem: String = name.as_str().chars().take(MAX_VOLUME_NAME_BYTES - 12 - word.len()).collect();
    (u64::from(id.0)..).filter_map(move |number| format!("{stem}.{word}{number}").parse().ok())
}

pub(super) fn is_line(text: &str, max_chars: usize) -> bool {
    text.chars().count() <= max_chars && !text.contains(char::is_control)
}

/// Commas separate labels in filters and forms, so no value has one.
pub(super) fn is_label(key: &str, value: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    let is_key = (1..=MAX_KEY_BYTES).contains(&key.len()) && key.bytes().all(is_allowed);
    is_key && is_line(value, MAX_VALUE_CHARS) && !value.contains(',')
}

pub(super) const MAX_DESCRIPTION_CHARS: usize = 256;
pub(super) const MAX_LABELS: usize = 16;
const MAX_RETIRED_TARGETS: usize = 1024;
const MAX_KEY_BYTES: usize = 63;
const MAX_VALUE_CHARS: usize = 128;
