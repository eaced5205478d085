//! Adopts the volumes that were found in this node's pool without a record, with their data, snapshots and settings.

use super::take_name;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::state::Command;
use gemel_cluster::state::recovery::VolumeLabel;
use gemel_cluster::state::volume::{Redundancy, SectorSize};
use gemel_message::message;
use gemel_model::conditions::found::FoundVolume;
use gemel_model::impact::Purpose;
use gemel_rpc::management::AdoptVolumesRequest;

/// Volumes that have to be served, origins before their clones.
pub struct Adopted(pub Vec<VolumeId>);

impl Planner for AdoptVolumesRequest {
    const PURPOSE: Purpose = Purpose::PROMOTES;
    type Outcome = Adopted;

    fn plan(&self, plan: &mut Plan) -> Result<Adopted, Refusal> {
        let found = plan.found_volumes()?;
        let is_wanted = |found: &&FoundVolume| self.name.is_empty() || found.name() == self.name;
        let wanted: Vec<_> = found.iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            let message = match self.name.as_str() {
                "" => message!("adopt-nothing-found", node = plan.node.name),
                volume => message!("adopt-volume-not-found", node = plan.node.name, volume),
            };
            return Err(Refusal::NotFound(message));
        }
        if wanted.len() > 1 && (!self.new_name.is_empty() || self.size_bytes > 0) {
            return Err(Refusal::Invalid(message!("adopt-options-need-one-volume")));
        }
        for found @ FoundVolume { id, stored, settings } in &wanted {
            let label = label(self, plan, found)?;
            let (found_name, volume) = (found.name(), label.name.clone());
            if stored
                .copy
                .origin
                .as_ref()
                .is_some_and(|origin| plan.state().volume_by_id(origin.volume).is_none())
            {
                return Err(Refusal::Impossible(message!("adopt-origin-first", volume = found_name)));
            }
            if plan.volume(volume.as_str()).is_ok() {
                return Err(Refusal::Exists(message!(
                    "adopt-name-taken",
                    taken = volume,
                    volume = found_name
                )));
            }
            if !plan.node.is_in_pair && stored.copy.is_partial {
                return Err(Refusal::Impossible(message!("adopt-copy-incomplete", volume = found_name)));
            }
            take_name(
                plan,
                &volume,
                Command::AdoptVolume { volume: *id, label, primary: plan.node.name.clone() },
            )?;
            let settings = settings.clone().commands(&plan.state(), &plan.key(&volume)?);
            for setting in settings {
                if let Err(reason) = plan.apply(setting) {
                    plan.log("volume-adopted", message!("adopt-setting-dropped", volume, reason))
                        .with("volume", &volume);
                }
            }
            plan.log("volume-adopted", message!("volume-adopted", volume)).with("volume", volume);
        }
        Ok(Adopted(wanted.iter().map(|found| found.id).collect()))
    }
}

/// The label under which a volume will be recorded.
fn label(
    request: &AdoptVolumesRequest,
    plan: &Plan,
    found @ FoundVolume { id, stored, .. }: &FoundVolume,
) -> Result<VolumeLabel, Refusal> {
    let mut label = match stored.label.clone() {
        Some(label) => label,
        None if request.size_bytes == 0 => {
            return Err(Refusal::Invalid(message!("adopt-size-required", volume = found.name())));
        }
        // A release without labels has written it.
        None => VolumeLabel {
            name: found.name().parse()?,
            uuid: plan.state().derived_uuid(*id),
            created_unix_ms: plan.facts.now_ms,
            // The given size is a guess. Growing the volume later would discard any data beyond it.
            size_bytes: stored.copy.size_bytes,
            sector: SectorSize::Emulated512,
            redundancy: if stored.is_replica { Redundancy::Mirrored } else { Redundancy::Local },
            revision: 0,
            origin: None,
            target: None,
        },
    };
    label.size_bytes = label.size_bytes.max(request.size_bytes);
    if !request.new_name.is_empty() {
        label.name = request.new_name.parse()?;
    }
    if !plan.node.is_in_pair {
        label.redundancy = Redundancy::Local;
    }
    Ok(label)
}
