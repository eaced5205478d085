//! Reusing the name of a deleted volume. The control state renames that volume, so that it can still be restored.

use super::{Control, Refusal, machine};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::format::RESERVE_FORMAT;
use gemel_cluster::state::volume::{MAX_VOLUMES, Redundancy, VolumeRecord};
use gemel_message::message;
use gemel_node::engine::{Request, VolumeSpec};
use gemel_node::internal_requests::InternalRequest;

impl Control {
    /// The deleted volume that will give up `name`, if any. Refuses while an older format would purge it instead.
    pub(super) fn deleted_namesake(&self, name: &VolumeName) -> Result<Option<VolumeId>, Refusal> {
        self.look(|state| match state.deleted_volume(name) {
            Some(_) if state.format() < RESERVE_FORMAT => {
                Err(Refusal::Impossible(message!("deleted-volume-has-name", volume = name).into()))
            }
            found => Ok(found.map(|record| record.id)),
        })
    }

    /// Refuses `count` more volumes if an older format would purge deleted ones to stay within the limit.
    pub(super) fn check_volume_limit(&self, count: usize) -> Result<(), Rejection> {
        self.look(|state| match state.deleted_volumes().next() {
            Some(_) if state.volumes().count() + count > MAX_VOLUMES => {
                Err(Rejection::LimitReached { what: "kept-volumes", limit: MAX_VOLUMES })
            }
            _ => Ok(()),
        })
    }

    /// Reports that a deleted volume has given up `name`, and tells the data plane.
    pub(super) async fn announce_new_name(
        &self,
        namesake: Option<VolumeId>,
        name: &VolumeName,
    ) -> Result<(), Refusal> {
        let spec = self.look(|state| Some(machine::spec(state, state.volume_by_id(namesake?)?)));
        let Some(spec) = spec else { return Ok(()) };
        let message = message!("deleted-volume-renamed", volume = name, new_name = spec.name);
        self.events.log_info("volume-renamed", message, &[("volume", spec.name.clone())]);
        self.relabel(spec).await
    }

    /// Stores a volume's current label in this node's pool, if the volume is open there. Opening it stores the label too.
    pub(super) async fn send_label(&self, id: VolumeId) {
        let spec = self.look(|state| {
            let is_here = |record: &&VolumeRecord| {
                record.redundancy == Redundancy::Mirrored || record.primary == self.node
            };
            Some(machine::spec(state, state.volume_by_id(id).filter(is_here)?))
        });
        if let Some(spec) = spec
            && let Err(error) = self.relabel(spec).await
        {
            tracing::debug!(%error, "cannot store a volume's label");
        }
    }

    /// Gives a volume in the data plane its current name, target name and label.
    pub(super) async fn relabel(&self, spec: VolumeSpec) -> Result<(), Refusal> {
        Ok(self
            .engine
            .ask(|reply| Request::Internal(InternalRequest::Relabel(Box::new(spec), reply)))
            .await?)
    }
}
