//! Connects [`gemel_jobs::verification`] to the node that serves each volume, and queues all volumes after a scrub.

use std::cell::Cell;
use std::collections::BTreeMap;

use tonic::transport::Channel;

use super::{Verification, Verifications, coordinator, has_copy};
use crate::control::now_ms;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_jobs::damage::VerifiedPart;
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::damage::different;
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

impl<'a> Verifier<'a> {
    pub(crate) fn new(all: &'a Verifications, others: Option<&'a PeerClients>) -> Self {
        Self { all, others, client: Cell::default() }
    }

    /// Queues the volumes after a scrub, and saves the progress of all.
    pub(crate) async fn keep_records(&self) -> Result<(), Message> {
        self.client.take();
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
}

impl gemel_jobs::verification::Verifier for Verifier<'_> {
    fn records<T>(&self, access: impl FnOnce(&mut BTreeMap<VolumeId, Verification>) -> T) -> T {
        access(&mut self.all.records.lock().volumes)
    }

    fn now_ms(&self) -> u64 {
        now_ms()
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

    /// Logs the result and saves it at once, unless it was in the background and has found nothing.
    async fn report_finished(&self, volume: VolumeId, own: &Verification) {
        let (Ok(record), events) = (self.all.record(volume), &self.all.core.events) else { return };
        if self.all.core.state().migration(volume).is_some_and(|migration| migration.has_left_errors()) {
            let damage = self.all.data_plane.outlook_in_time().await.unwrap_or_default().damage.clone();
            let is_only_in_snapshots = damage
                .iter()
                .filter(|damaged| damaged.volume == volume)
                .map(|damaged| !damaged.data.is_current)
                .min();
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
}

impl Verifier<'_> {
    /// Takes the connection. The caller puts it back if it works.
    async fn connect(&self, node: &NodeName) -> Result<ManagementClient<Channel>, Message> {
        match (self.client.take(), self.others.as_ref().filter(|_| self.all.core.is_reachable(node))) {
            (_, None) => Err(message!("verify-node-unreachable", node)),
            (Some(client), _) => Ok(client),
            (None, Some(others)) => others.client(node).await.map_err(|status| error::message(&status)),
        }
    }

    /// Queues the volumes of this node once its scrub has finished. It is retried while their coordinator cannot be asked.
    async fn follow_scrub(&self) {
        let (all, finished) = (self.all, self.all.data_plane.last_scrub().finished_unix_ms);
        if finished.is_none() || finished == all.records.lock().scrub_unix_ms {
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
