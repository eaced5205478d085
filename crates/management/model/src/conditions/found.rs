//! The volumes in a node's pool that have no record.

use crate::attention::Kind;
use crate::facts::Facts;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::recovery::{StoredVolume, VolumeLabel};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, message};
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};

#[derive(Clone, Debug)]
pub struct FoundVolume {
    pub id: VolumeId,
    /// Without a label, its size is that of its data.
    pub stored: StoredVolume,
    pub settings: VolumeSettings,
}

impl FoundVolume {
    /// The name by which it is known until it is adopted.
    pub fn name(&self) -> String {
        self.stored
            .label
            .as_ref()
            .map_or_else(|| format!("volume-{}", self.id.0), |label| label.name.to_string())
    }
}

impl Facts {
    pub(super) fn found_volumes(&self) -> Vec<Attention> {
        let (node, found) = (&self.node, &self.own.found);
        let labels = found.iter().filter_map(|found| found.stored.label.as_ref());
        let replacing = labels.filter(|label| replaced_volume(&self.state, label).is_some());
        let action = match &Vec::from_iter(replacing.map(|label| label.name.to_string()))[..] {
            [] => message!("action-adopt-volumes", node),
            names => message!("action-adopt-replacements", node, volumes = list(names)),
        };
        Vec::from_iter(
            found
                .first()
                .map(|_| Kind::VolumesFound.item(Severity::Warning, "", volumes_found(node, found), action)),
        )
    }
}

pub fn volumes_found(node: &NodeName, found: &[FoundVolume]) -> Message {
    message!(
        "status-volumes-found",
        node,
        volumes = list(&Vec::from_iter(found.iter().map(FoundVolume::name)))
    )
}

/// The older volume that has the name in this label.
pub fn replaced_volume<'a>(state: &'a ControlState, label: &VolumeLabel) -> Option<&'a VolumeRecord> {
    state.volume(&label.name).filter(|record| record.created_unix_ms < label.created_unix_ms)
}
