//! Handles the requests that must not wait for the queue of changes, because writes that
//! wait for space depend on them.

use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;

use super::{DataThread, answer};
use gemel_base::units::VolumeId;
use gemel_cluster::state::job::JobKind;
use gemel_message::ToMessage;
use gemel_message::message;
use gemel_node::engine::{EngineError, Reply, Request};

impl DataThread {
    /// Returns a request that has to wait its turn instead.
    pub(super) fn handle_at_once(self: &Rc<Self>, request: Request) -> Option<Request> {
        match request {
            Request::Follow(state, labelled, reply) => {
                let follower = self.follower.clone();
                follower.follow(&state);
                self.spawn_request(reply, async move { follower.settle(&labelled).await });
            }
            Request::CatchUp(state, chap, reply) => {
                self.follower.follow(&state);
                chap.into_iter().for_each(|source| self.follower.set_chap_source(source));
                self.spawn_request(reply, self.server.revocations_drained().map(Ok));
            }
            Request::AwaitUsable(id, timeout, reply) => {
                let volumes = self.volumes.clone();
                let usable = async move {
                    while !volumes
                        .get(id)
                        .is_some_and(|served| served.unit.serves() || served.unit.is_forwarding())
                    {
                        tokio::time::sleep(USABLE_POLL).await;
                    }
                };
                self.spawn_request(
                    reply,
                    tokio::time::timeout(timeout, usable).map(|waited| Ok(waited.is_ok())),
                );
            }
            Request::SnapshotSpace(id, snapshot, timeout, reply) => match self.device(id) {
                Ok(volume) => {
                    self.follower.prepare_snapshot(&volume);
                    let dropped = volume.dropped_with(snapshot).unwrap_or_else(|_| vec![snapshot]);
                    let each = dropped
                        .into_iter()
                        .map(|snapshot| self.snapshot_space.measure(volume.clone(), snapshot));
                    let measured = tokio::time::timeout(timeout, futures::future::join_all(each));
                    self.spawn_request(
                        reply,
                        measured.map(|bytes| Ok(bytes.ok().and_then(|each| each.into_iter().sum()))),
                    );
                }
                Err(error) => answer(reply, Err(error)),
            },
            Request::ReportVolume(id, reply) => answer(reply, Ok(Box::new(self.report(Some(id))))),
            Request::HandOver(id, reason, reply) => {
                answer(
                    reply,
                    Ok(self.mirrored.as_ref().is_some_and(|mirrored| mirrored.node().hand_over(id, reason))),
                );
            }
            Request::Outlook(reply) => answer(reply, Ok(self.pool.outlook())),
            Request::Recount(reply) => {
                self.spawn_on(reply, async move |thread| {
                    Ok(thread.pool.store().merge_map().await.map_err(|error| error.to_message())?)
                });
            }
            Request::Overcount(reply) => {
                self.spawn_on(reply, async move |thread| Ok(thread.pool.store().overcount_bytes().await))
            }
            Request::BeginGap(id, absence, cloned, reply) => self.spawn_on(reply, async move |thread| {
                Ok(thread.with_window(id)?.begin_gap(absence, &cloned).await?)
            }),
            Request::Shortage(free_bytes, reply) => {
                answer(reply, Ok(self.pool.store().shortage_bytes(free_bytes)))
            }
            Request::Rollbacks(state, reply) => {
                let rollback = |id| {
                    let volume = self.volumes.get(id)?.unit.device()?;
                    if let Some((mark, cursor)) = state.saved_rollback(id) {
                        volume.resume_rollback(mark, cursor);
                    }
                    let status = volume.rollback_status()?;
                    volume
                        .limit_rollback(state.pace(JobKind::Rollback.of(id, status.run())).bytes_per_second);
                    // The rollback may have begun on the other node, or before a restart.
                    self.follower.prepare_snapshot(&volume);
                    Some((id, status))
                };
                answer(reply, Ok(state.volumes().map(|record| record.id).filter_map(rollback).collect()));
            }
            Request::RollbackBytes(id, to, reply) => {
                self.spawn_on(reply, async move |thread| Ok(thread.rollback_bytes(id, to).await?))
            }
            Request::SetPaces(paces, reply) => {
                self.pool.set_paces(paces);
                answer(reply, Ok(()));
            }
            Request::Group(request) => self.handle_group(request),
            Request::Migration(request) => self.handle_migration(request),
            Request::Mark(id, reply) => self.spawn_on(reply, async move |thread| {
                let (_, durable) = thread
                    .device(id)?
                    .append_mark()
                    .ok_or_else(|| EngineError::Failed(gemel_message::message!("volume-mirror-changing")))?;
                durable
                    .await
                    .map_err(|error| EngineError::Failed(gemel_message::ToMessage::to_message(&error)))
            }),
            Request::FreeReplica(id, reply) => {
                self.spawn_on(reply, async move |thread| thread.free_replica(id).await)
            }
            Request::StoredSettings(id, reply) => answer(reply, Ok(self.pool.settings(id))),
            Request::DataEnd(id, reply) => {
                self.spawn_on(reply, async move |thread| Ok(thread.data_end(id).await?))
            }
            Request::Compress(reply) => {
                self.pool.store().begin_compressing();
                answer(reply, Ok(()));
            }
            Request::RepairMap(id, reply) => self.repair_map(id, reply),
            Request::Verify(id, from, reply) => self.spawn_request(reply, self.verify(id, from).map(Ok)),
            Request::PollStarved(id, reply) => {
                answer(reply, self.device(id).map(|volume| volume.poll_starved()))
            }
            change => return Some(change),
        }
        None
    }

    async fn free_replica(&self, id: VolumeId) -> Result<(), EngineError> {
        self.volumes.until_not_mirrored(id).await?;
        self.server.end_sessions_of(id).await;
        self.volumes.close(id).await;
        self.pool.delete_volume(id).await?;
        self.pool.store().release_id(id).await.map_err(|error| EngineError::Failed(error.to_message()))
    }

    fn repair_map(&self, id: VolumeId, reply: Reply<bool>) {
        let Some(mirrored) = self.mirrored.clone() else { return answer(reply, Ok(false)) };
        if self.device(id).is_ok() && mirrored.node().report(id).is_none() {
            // A local volume has no copy to be repaired from.
            let pool = self.pool.clone();
            return self.spawn_request(reply, async move { pool.unblock_merges(id).await.map(|()| false) });
        }
        let is_leaving = mirrored.node().hand_over(id, message!("handover-for-map-repair"));
        // Failback would return the volume before the next request.
        let started = async move {
            while !mirrored.node().resync_damaged_map(id) {
                tokio::time::sleep(HANDOVER_POLL).await;
            }
        };
        let timeout = if is_leaving { HANDOVER_TIMEOUT } else { Duration::ZERO };
        self.spawn_request(reply, tokio::time::timeout(timeout, started).map(|started| Ok(started.is_ok())));
    }
}

const USABLE_POLL: Duration = Duration::from_millis(1);
const HANDOVER_POLL: Duration = Duration::from_millis(50);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
