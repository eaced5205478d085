//! The labels that volumes had before they were relabelled or purged, so that a restore by label can tell that a disk is missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::deletion::RETIRED_LABEL;
use super::legacy::Rule;
use super::policy::is_scratch;
use super::volume::VolumeRecord;
use super::{ControlState, Outcome};
use crate::name::VolumeName;
use gemel_base::units::VolumeId;

/// A volume as it was until some time. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerLabels {
    pub volume: VolumeId,
    pub name: VolumeName,
    pub labels: BTreeMap<String, String>,
    pub created_unix_ms: u64,
    pub until_unix_ms: u64,
}

impl ControlState {
    /// What to keep of a volume whose labels end now, if anything.
    pub fn former_labels_of(&self, record: &VolumeRecord, until_unix_ms: u64) -> Option<FormerLabels> {
        let is_needed = !(record.labels.is_empty() || record.is_snapshot_export);
        (is_needed && !self.predates(Rule::FormerLabels)).then(|| FormerLabels {
            volume: record.id,
            name: record.name.clone(),
            labels: record.shown_labels().into_owned(),
            created_unix_ms: record.created_unix_ms,
            until_unix_ms,
        })
    }

    /// The volumes that had all `labels` (KEY=VALUE) at this time, of those that were relabelled or purged since. Scratch disks and
    /// deleted claims belong to no group.
    pub fn former_members(&self, labels: &[&str], unix_ms: u64) -> Vec<&FormerLabels> {
        let mut then = BTreeMap::new();
        for former in self.former_labels.values().filter(|former| former.until_unix_ms > unix_ms) {
            then.entry(former.volume).or_insert(former.as_ref());
        }
        let is_member = |former: &&FormerLabels| {
            let has = |(key, value)| former.labels.get(key).is_some_and(|own| own == value);
            former.created_unix_ms <= unix_ms
                && !(is_scratch(&former.labels) || former.labels.contains_key(RETIRED_LABEL))
                && labels.iter().all(|label| label.split_once('=').is_some_and(has))
        };
        then.into_values().filter(is_member).collect()
    }

    pub(super) fn keep_labels(&mut self, former: FormerLabels) -> Outcome {
        let all = &mut self.former_labels;
        all.insert(all.keys().next_back().map_or(0, |last| last + 1), Arc::new(former));
        if all.len() > MAX_FORMER_LABELS {
            all.pop_first();
        }
        Outcome::Changed
    }
}

/// The oldest give way.
const MAX_FORMER_LABELS: usize = 1024;
