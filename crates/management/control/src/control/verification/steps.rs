//! Carries out verifications part by part, on the node that serves each volume, and queues all volumes after a scrub.
//!
//! Requested verifications come first. Known differences are compared again regularly, so that their alert ends when they are
//! overwritten.

use std::cell::Cell;

use tonic::transport::Channel;

use super::{Verification, Verifications, coordinator, has_copy};
use crate::control::now_ms;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::format::INTEGRITY_FORMAT;
use gemel_cluster::state::volume::Redundancy;
use gemel_jobs::{Due, JobKind, Remedy, Stepped, Steps, Turn, Wait};
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::damage::different;
use gemel_node::damage::VerifiedPart;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{VerifyPartRequest, VerifyVolumeRequest};
use gemel_rpc::{error, size};

/// The verifications that a node coordinates.
pub(crate) struct Verifier<'a> {
    all: &'a Verifications,
    others: Option<&'a PeerClients>,
    /// The connection to the other node, while there is work.
    client: Cell<Option<ManagementClient<Channel>>>,
}

impl Steps for Verifier<'_> {
    /// Whether the verification runs. Otherwise only its differences are compared again.
    type Pass = bool;
    const MAX_RETRY_SECONDS: f64 = 15.0;

    fn due(&self, state: &ControlState) -> Vec<Due<bool>> {
        let (records, mut places) = (self.all.records.lock(), 0..MAX_IN_BACKGROUND);
        let due = Vec::from_iter(records.volumes.iter().filter_map(|(id, own)| {
            let (pass, _) = (own.done.next.is_some(), first_block(own)?);
            let is_queued = pass && own.is_background;
            let record = state.volume_by_id(*id).filter(|_| !is_queued || !places.is_empty())?;
            let is_comparable = (record.redundancy == Redundancy::Local || record.in_sync.len() == 2)
                && state.has_all_data(record);
            let id = JobKind::Verification.of(*id, if pass { own.started_unix_ms } else { 0 });
            (is_comparable && (!is_queued || places.next().is_some())).then(|| Due {
                id,
                pass,
                from: Default::default(),
                rank: is_queued.into(),
            })
        }));
        self.client.set(self.client.take().filter(|_| !due.is_empty()));
        due
    }

    async fn step(&self, _: &bool, turn: Turn) -> Result<Stepped, Wait> {
        let volume = turn.id.volume();
        let before = self.all.records.lock().volumes.get(&volume).cloned().unwrap_or_default();
        let Some(from) = first_block(&before) else { return Ok(Stepped::Idle) };
        let part = self.verify_part(volume, from).await?;
        let blocks = part.compared_blocks;
        if let Some(finished) = self.record(volume, &before, part)? {
            self.report_finished(volume, &finished).await;
        }
        Ok(Stepped::Moved(turn.from, blocks))
    }
}

impl<'a> Verifier<'a> {
    pub(crate) fn new(all: &'a Verifications, others: Option<&'a PeerClients>) -> Self {
        Self { all, others, client: Cell::default() }
    }

    /// Queues the volumes after a scrub, and saves the progress of all.
    pub(crate) async fn keep_records(self) -> Result<(), Message> {
        let state = self.all.core.state();
        self.all
            .records
            .lock()
            .volumes
            .retain(|id, _| state.cluster().is_none() || state.volume_by_id(*id).is_some());
        self.follow_scrub().await;
        self.all.records.save().await;
        Ok(())
    }

    async fn verify_part(&self, volume: VolumeId, first_block: u64) -> Result<VerifiedPart, Message> {
        let record = self.all.record(volume).map_err(|refusal| refusal.to_message())?;
        self.all.check_comparable(&record).map_err(|refusal| refusal.to_message())?;
        if record.primary == self.all.core.node {
            return self.all.verify_part(volume, first_block).await.map_err(|refusal| refusal.to_message());
        }
        let mut client = self.connect(&record.primary).await?;
        let answer =
            client.verify_part(forwarded(VerifyPartRequest { volume_id: volume.0, first_block })).await;
        let answer = answer.map_err(|status| error::message(&status))?;
        self.client.set(Some(client));
        serde_json::from_slice(&answer.get_ref().result).map_err(Message::plain)
    }

    /// Takes the connection. The caller puts it back if it works.
    async fn connect(&self, node: &NodeName) -> Result<ManagementClient<Channel>, Message> {
        match (self.client.take(), self.others.as_ref().filter(|_| self.all.core.is_reachable(node))) {
            (_, None) => Err(message!("verify-node-unreachable", node)),
            (Some(client), _) => Ok(client),
            (None, Some(others)) => others.client(node).await.map_err(|status| error::message(&status)),
        }
    }

    /// Records a part, unless the verification was cancelled or restarted since `before`. Returns it if it has completed.
    fn record(
        &self,
        volume: VolumeId,
        before: &Verification,
        part: VerifiedPart,
    ) -> Result<Option<Verification>, Wait> {
        let mut records = self.all.records.lock();
        let Some(own) = records.volumes.get_mut(&volume).filter(|own| **own == *before) else {
            return Ok(None);
        };
        if own.done.next.is_none() {
            let is_resolved = part.unreadable_blocks == 0 && part.different.ranges.is_empty();
            own.update_differences(part);
            return if is_resolved { Ok(None) } else { Err(Wait::default()) };
        } else if part.next == own.done.next {
            return Err(Remedy::None.because(message!("verify-slow-disks")));
        }
        own.done.append(part);
        Ok(own.done.next.is_none().then(|| {
            own.end();
            own.finished_unix_ms = now_ms();
            own.clone()
        }))
    }

    /// Logs the result and saves it at once, unless it was in the background and has found nothing.
    async fn report_finished(&self, volume: VolumeId, own: &Verification) {
        let (Ok(record), events) = (self.all.record(volume), &self.all.core.events) else { return };
        if self.all.core.state().migrations().get(&volume).is_some_and(|own| own.has_left_errors()) {
            let damage = self.all.data_plane.outlook_in_time().await.unwrap_or_default().damage;
            let is_only_in_snapshots =
                damage.iter().filter(|own| own.volume == volume).map(|own| !own.data.is_current).min();
            if own.done.unreadable_blocks == 0 || is_only_in_snapshots == Some(true) {
                // The next verification tries again.
                let _ = self
                    .all
                    .core
                    .change(gemel_cluster::state::migration::MigrationCommand::Repaired(volume).into())
                    .await;
            }
        }
        let (volume, bytes) = (record.name.as_str(), |blocks: u64| size::show(blocks * BLOCK_SIZE as u64));
        let evidence = [("volume", volume.to_owned())];
        if let Some(data) = own.differences() {
            events.log_warning("volume-verified", different(&[(volume, data)]), &evidence);
        } else if own.done.unreadable_blocks > 0 {
            events.log_warning("volume-verified", message!("verify-found-unreadable", volume), &evidence);
        } else if own.is_background {
            return;
        } else {
            events.log_info(
                "volume-verified",
                message!("verify-found-nothing", volume, size = bytes(own.done.compared_blocks)),
                &evidence,
            );
        }
        self.all.records.save().await;
    }

    /// Queues the volumes of this node once its scrub has finished. It is retried while their coordinator cannot be asked.
    async fn follow_scrub(&self) {
        let (all, finished) = (self.all, self.all.data_plane.last_scrub().finished_unix_ms);
        if finished.is_none()
            || finished == all.records.lock().scrub_unix_ms
            || all.core.check_format(INTEGRITY_FORMAT).is_err()
        {
            return;
        }
        let (state, node) = (all.core.state(), &all.core.node);
        let stored = state.live_volumes().filter(|record| has_copy(record, node));
        let (own, others): (Vec<_>, Vec<_>) = stored.partition(|record| coordinator(&state, record) == node);
        for record in others {
            let Ok(mut client) = self.connect(coordinator(&state, record)).await else { return };
            let request =
                VerifyVolumeRequest { name: record.name.to_string(), cancel: false, background: true };
            match client.verify_volume(forwarded(request)).await {
                Err(status) if status.code() != tonic::Code::NotFound => return,
                _ => self.client.set(Some(client)),
            }
        }
        own.iter().for_each(|record| all.start(record.id, true));
        all.records.lock().scrub_unix_ms = finished;
    }
}

fn first_block(own: &Verification) -> Option<u64> {
    own.done.next.or(own.different.ranges.first().map(|first| first.start))
}

/// The others wait until one of these has ended.
const MAX_IN_BACKGROUND: usize = 64;
