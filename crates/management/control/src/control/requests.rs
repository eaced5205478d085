//! Answers the data plane's requests. They never take the change lock, so they are served while a change waits for the data plane.

use super::{Control, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::volume::Transition;
use gemel_cluster::state::{Command, Outcome, Rejection};
use gemel_message::{ToMessage, message};
use gemel_node::control_requests::{ControlRequest, NewEpoch};
use gemel_peer::quorum::QuorumHandle;

impl Control {
    /// Handles a request from the data plane.
    pub async fn decide(&self, request: ControlRequest) {
        let text = |refusal: Refusal| refusal.to_message();
        // A failed send means that the requester has been closed.
        match request {
            ControlRequest::ReportPool(inventory, settings, reply) => {
                let reported = self.inventory.report_pool(inventory, settings).await.map_err(text);
                let _ = reply.send(reported.map(|()| self.core.state()));
            }
            ControlRequest::BeginEpochs(volumes, reply) => {
                let _ = reply.send(self.begin_epochs(volumes).await.map_err(text));
            }
            ControlRequest::SaveReservations { volume, epoch, registration_count, encoded, reply } => {
                let saved = self.save_reservations(volume, epoch, registration_count, encoded).await;
                let _ = reply.send(saved.map_err(text));
            }
            ControlRequest::VolumesFreed(volumes, reply) => {
                // An adopted volume is forgotten as a found one before its last trace goes.
                self.inventory.unadopted(&self.core.state());
                let command = |volume| Command::VolumePurged { volume, node: self.core.node.clone() };
                let freed = self.core.apply_together(volumes.into_iter().map(command).collect()).await;
                let _ = reply.send(freed.map(|_| self.core.state()).map_err(text));
            }
        }
    }

    /// Saves a volume's persistent reservations. An earlier save with an unknown outcome cannot be applied after this
    /// one; if it was applied before, unnoticed, this one replaces it. A host that reserves just as the replica is lost
    /// still gets its answer: the epoch which that loss begins counts as the one that the data plane still knows.
    async fn save_reservations(
        &self,
        volume: VolumeId,
        mut epoch: u32,
        registration_count: u32,
        encoded: Vec<u8>,
    ) -> Result<(), Refusal> {
        let incarnation = self.core.quorum().map(QuorumHandle::incarnation);
        let mut tries = 0;
        loop {
            let (present, revision) = self.core.look(|state| {
                let record = state.volume_by_id(volume).ok_or(Rejection::NoSuchVolumeId(volume))?;
                let present = record.epoch_of_server(epoch, &self.core.node, incarnation);
                Ok::<_, Rejection>((present, record.reservations.revision))
            })?;
            epoch = present.ok_or_else(|| Refusal::Elsewhere(message!("reservations-epoch-ended")))?;
            let save = Command::SaveReservations {
                volume,
                epoch,
                expected_revision: Some(revision),
                registration_count,
                encoded: encoded.clone(),
            };
            tries += 1;
            let Err(refusal) = self.core.apply(vec![save]).await else { return Ok(()) };
            let is_another_epoch =
                || self.core.state().volume_by_id(volume).is_some_and(|record| record.epoch != epoch);
            let may_go_through = matches!(refusal, Refusal::Stale(_)) || is_another_epoch();
            if tries == MAX_SAVE_ATTEMPTS || !may_go_through {
                return Err(refusal);
            }
        }
    }

    /// A restarted primary never resumes its old epoch (I8).
    async fn begin_epochs(&self, volumes: Vec<(VolumeId, u64)>) -> Result<Vec<NewEpoch>, Refusal> {
        let commands = self.core.look(|state| {
            let command = |(id, first_sequence)| {
                let record = state.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?;
                // It may have been mirrored since the request was made.
                if record.redundancy != Redundancy::Local || record.primary != self.core.node {
                    return Err(Rejection::BadTransition { volume: record.name.clone() });
                }
                Ok(Command::BeginEpoch {
                    volume: id,
                    expected_epoch: record.epoch,
                    transition: Transition::Restart,
                    primary: record.primary.clone(),
                    in_sync: record.in_sync.clone(),
                    first_sequence,
                    reason: message!("epoch-reason-reopened", node = record.primary).to_string(),
                })
            };
            volumes.iter().copied().map(command).collect::<Result<Vec<_>, Rejection>>()
        })?;
        let outcomes = self.core.apply(commands).await?;
        let state = self.core.state();
        let begun = |((id, _), outcome)| {
            let saved = state.volume_by_id(id).map(|record| record.reservations.encoded.clone());
            let number = if let Outcome::EpochBegun { epoch } = outcome { epoch } else { 0 };
            NewEpoch { number, reservations: saved.filter(|encoded| !encoded.is_empty()) }
        };
        Ok(volumes.into_iter().zip(outcomes).map(begun).collect())
    }
}

/// Maximum attempts to save reservations. Each failed one has revealed an earlier save or a new epoch.
const MAX_SAVE_ATTEMPTS: u32 = 4;
