//! The verifications of volumes: their progress and results, which are saved in the state directory.
//!
//! A verification is *coordinated* by one node, whichever node serves the volume: the first node by name for a mirrored volume, and its
//! own node for a local one. It therefore continues across moves and restarts. `steps` carries it out, and `report` describes
//! unreadable and differing data.

mod report;
pub(super) mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::core::{Core, has_copy};
use super::data_plane::DataPlane;
use super::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_jobs::damage::VerifiedPart;
use gemel_jobs::verification::{Verification, not_in_sync, obstacle};
use gemel_node::engine::Request;
use gemel_node::remembered::Remembered;
use gemel_plan::volumes::Verify;

/// The verifications that this node coordinates.
pub struct Verifications {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    records: Remembered<Records>,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Records {
    /// The end of the last scrub after which all volumes were queued.
    scrub_unix_ms: Option<u64>,
    volumes: BTreeMap<VolumeId, Verification>,
}

impl Verifications {
    /// Loads the records. If the file is invalid, the volumes are verified again as after a scrub.
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            records: core.remembered("verifications.json"),
        }
    }

    /// The node that coordinates the verification of a volume.
    pub fn coordinator_of(&self, name: &str) -> Result<NodeName, Refusal> {
        let record = self.core.record_of(&name.parse()?)?;
        Ok(self.core.look(|state| coordinator(state, &record).clone()))
    }

    /// Whether a node has a copy of a volume.
    pub fn is_stored_on(&self, name: &str, node: &NodeName) -> bool {
        let record = name.parse().ok().and_then(|name| self.core.record_of(&name).ok());
        record.is_some_and(|record| has_copy(&record, node))
    }

    /// Starts or cancels a verification.
    pub async fn control(&self, Verify { record, is_cancelled, is_background }: &Verify) {
        if *is_cancelled {
            let mut records = self.records.lock();
            records
                .volumes
                .get_mut(&record.id)
                .filter(|verification| verification.done.next.is_some())
                .into_iter()
                .for_each(Verification::end);
        } else if *is_background {
            self.start(record.id, true);
            return; // it is saved later, with the many that follow
        } else {
            self.start(record.id, false);
        }
        self.records.save().await;
    }

    /// Starts a verification in the background, if this node coordinates it.
    pub(super) fn queue(&self, state: &ControlState, volume: VolumeId) {
        if state.volume_by_id(volume).is_some_and(|record| *coordinator(state, record) == self.core.node) {
            self.start(volume, true);
        }
    }

    fn start(&self, volume: VolumeId, is_background: bool) {
        self.records.lock().volumes.entry(volume).or_default().start(is_background, now_ms());
    }

    /// Verifies the next part of a volume that this node serves.
    pub async fn verify_part(&self, volume: VolumeId, from: u64) -> Result<VerifiedPart, Refusal> {
        let record = self.record(volume)?;
        self.check_comparable(&record)?;
        let part = self.data_plane.ask(|reply| Request::Verify(volume, from, reply)).await?;
        part.ok_or_else(|| Refusal::Impossible(not_in_sync(&record)))
    }

    fn check_comparable(&self, record: &VolumeRecord) -> Result<(), Refusal> {
        match obstacle(&self.core.state(), record) {
            Some(wait) => Err(Refusal::Impossible(wait.reason)),
            None => Ok(()),
        }
    }

    fn record(&self, volume: VolumeId) -> Result<VolumeRecord, Refusal> {
        let record = self.core.state().volume_by_id(volume).cloned();
        Ok(record.ok_or(gemel_cluster::state::Rejection::NoSuchVolumeId(volume))?)
    }
}

fn coordinator<'a>(state: &'a ControlState, record: &'a VolumeRecord) -> &'a NodeName {
    let first = state.nodes().map(|(name, _)| name).min();
    first.filter(|_| record.redundancy == Redundancy::Mirrored).unwrap_or(&record.primary)
}
