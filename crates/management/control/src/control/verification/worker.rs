//! Carries out verifications part by part, on the node that serves each volume, and queues all volumes after a scrub.
//!
//! Requested verifications come first, and are active half of the time; those in the background a quarter. One that has to wait holds
//! up no other. Known differences are compared again regularly, so that their alert ends when they are overwritten.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::transport::Channel;

use super::{Verification, Verifications, coordinator, has_copy};
use crate::control::{Control, now_ms};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::format::INTEGRITY_FORMAT;
use gemel_message::{Message, ToMessage, message};
use gemel_model::conditions::damage::different;
use gemel_node::damage::VerifiedPart;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{VerifyPartRequest, VerifyVolumeRequest};
use gemel_rpc::{error, size};

impl Control {
    /// Carries out the verifications that this node coordinates, until the task is cancelled.
    pub async fn verify_volumes(self: Arc<Self>, others: Option<PeerClients>) {
        Worker { all: &self.verifications, others, client: None, not_before: BTreeMap::new() }.run().await;
    }
}

struct Worker<'a> {
    all: &'a Verifications,
    others: Option<PeerClients>,
    /// The connection to the other node, while there is work.
    client: Option<ManagementClient<Channel>>,
    /// Delays, by volume and by whether its verification is running.
    not_before: BTreeMap<(VolumeId, bool), Instant>,
}

impl Worker<'_> {
    async fn run(mut self) {
        let mut saved_at = Instant::now();
        loop {
            if saved_at.elapsed() >= SAVE_INTERVAL {
                let state = self.all.core.state();
                self.all
                    .records
                    .lock()
                    .volumes
                    .retain(|id, _| state.cluster().is_none() || state.volume_by_id(*id).is_some());
                self.follow_scrub().await;
                self.all.records.save().await;
                saved_at = Instant::now();
            }
            let began = Instant::now();
            self.not_before.retain(|_, until| *until > began);
            let Some((volume, own, from)) = self.next_due() else {
                self.client = None;
                tokio::time::sleep(IDLE_POLL).await;
                continue;
            };
            let part = self.verify_part(volume, from).await;
            let pause = began.elapsed() * if own.is_background { 3 } else { 1 };
            if let Some(finished) = self.record(volume, &own, part) {
                self.report_finished(volume, &finished).await;
            }
            tokio::time::sleep(pause.min(MAX_PAUSE)).await;
        }
    }

    /// The volume to work on, and the block at which to start. Verifications of equal priority take turns.
    fn next_due(&self) -> Option<(VolumeId, Verification, u64)> {
        let records = self.all.records.lock();
        let ready = records
            .volumes
            .iter()
            .filter(|(id, own)| !self.not_before.contains_key(&(**id, own.done.next.is_some())));
        let due = ready.filter_map(|(id, own)| {
            Some((*id, own, own.done.next.or(own.different.ranges.first().map(|first| first.start))?))
        });
        let first = due
            .min_by_key(|(_, own, _)| own.done.next.map(|_| (own.is_background, own.done.compared_blocks)));
        first.map(|(id, own, from)| (id, own.clone(), from))
    }

    async fn verify_part(&mut self, volume: VolumeId, first_block: u64) -> Result<VerifiedPart, Message> {
        let record = self.all.record(volume).map_err(|refusal| refusal.to_message())?;
        self.all.check_comparable(&record).map_err(|refusal| refusal.to_message())?;
        if record.primary == self.all.core.node {
            return self.all.verify_part(volume, first_block).await.map_err(|refusal| refusal.to_message());
        }
        let mut client = self.connect(&record.primary).await?;
        let answer =
            client.verify_part(forwarded(VerifyPartRequest { volume_id: volume.0, first_block })).await;
        let answer = answer.map_err(|status| error::message(&status))?;
        self.client = Some(client);
        serde_json::from_slice(&answer.get_ref().result).map_err(Message::plain)
    }

    /// Takes the connection. The caller puts it back if it works.
    async fn connect(&mut self, node: &NodeName) -> Result<ManagementClient<Channel>, Message> {
        match (self.client.take(), self.others.as_ref().filter(|_| self.all.core.is_reachable(node))) {
            (_, None) => Err(message!("verify-node-unreachable", node)),
            (Some(client), _) => Ok(client),
            (None, Some(others)) => others.client(node).await.map_err(|status| error::message(&status)),
        }
    }

    /// Records a part, unless the verification was cancelled or restarted since `before`. Returns it if it has completed.
    fn record(
        &mut self,
        volume: VolumeId,
        before: &Verification,
        part: Result<VerifiedPart, Message>,
    ) -> Option<Verification> {
        let mut records = self.all.records.lock();
        let own = records.volumes.get_mut(&volume).filter(|own| **own == *before)?;
        let is_running = own.done.next.is_some();
        let mut delay = |delay: Duration| {
            self.not_before.insert((volume, is_running), Instant::now() + delay);
        };
        match part {
            Ok(part) if is_running && part.next == own.done.next => {
                own.waiting = message!("verify-slow-disks");
                delay(RECHECK_DELAY);
            }
            Ok(part) if is_running => {
                own.done.append(part);
                own.waiting = Message::default();
            }
            Err(reason) if is_running => {
                own.waiting = reason;
                delay(if own.is_background { RECHECK_DELAY } else { RETRY_DELAY });
            }
            Ok(part) => {
                if part.unreadable_blocks > 0 || !part.different.ranges.is_empty() {
                    delay(RECHECK_DELAY);
                }
                own.update_differences(part);
            }
            Err(_) => delay(RECHECK_DELAY),
        }
        (is_running && own.done.next.is_none()).then(|| {
            own.end();
            own.finished_unix_ms = now_ms();
            own.clone()
        })
    }

    /// Logs the result and saves it at once, unless it was in the background and has found nothing.
    async fn report_finished(&self, volume: VolumeId, own: &Verification) {
        let (Ok(record), events) = (self.all.record(volume), &self.all.core.events) else { return };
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
    async fn follow_scrub(&mut self) {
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
                _ => self.client = Some(client),
            }
        }
        own.iter().for_each(|record| all.start(record.id, true));
        all.records.lock().scrub_unix_ms = finished;
    }
}

const IDLE_POLL: Duration = Duration::from_millis(250);
const SAVE_INTERVAL: Duration = Duration::from_secs(3);
const MAX_PAUSE: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const RECHECK_DELAY: Duration = Duration::from_secs(15);
