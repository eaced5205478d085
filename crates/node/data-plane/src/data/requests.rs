//! Answers the control thread's requests. Each runs in a task of its own, because writes that wait for space depend on some of them.

use std::rc::Rc;
use std::sync::Arc;

use super::DataThread;
use gemel_base::units::VolumeId;
use gemel_message::{Message, ToMessage, argument};
use gemel_node::engine::{EngineError, EngineReport, Recount, Reply, ReportScope, Request, Room, RoomQuery};
use gemel_node::sessions::SessionsReport;
use gemel_pair::ForceRefused;

impl DataThread {
    pub(super) fn handle(self: &Rc<Self>, request: Request) {
        match request {
            Request::Follow(following, reply) => self.follow(following, reply),
            Request::Report(scope, reply) => answer(reply, Box::new(self.report(scope))),
            Request::Room(query, reply) if let Some(recount) = query.recount => {
                self.spawn(reply, async move |thread| thread.recount(recount, query).await);
            }
            Request::Room(query, reply) => answer(reply, self.room(query)),
            Request::ListSnapshots(id, timeout, reply) => {
                self.spawn(reply, async move |thread| thread.snapshots(id, timeout).await);
            }
            Request::RecoveryPoints(id, ending, reply) => {
                self.spawn(reply, async move |thread| thread.recovery_points(id, ending).await);
            }
            Request::Ranges(query, runs, reply) => {
                self.spawn(reply, async move |thread| thread.ranges(query, runs).await)
            }
            Request::Read(id, view, blocks, reply) => {
                self.spawn(reply, async move |thread| thread.read(id, view, blocks).await);
            }
            Request::RollbackBytes(id, to, reply) => {
                self.spawn(reply, async move |thread| Ok(thread.rollback_bytes(id, to).await?));
            }
            Request::Verify(id, from, reply) => {
                self.spawn(reply, async move |thread| Ok(thread.verify(id, from).await));
            }
            Request::Survey(id, compared, reply) => {
                self.spawn(reply, async move |thread| thread.survey(id, compared).await);
            }
            Request::Write(id, block, data, reply) => {
                self.spawn(reply, async move |thread| thread.write(id, block, data).await);
            }
            Request::ClearBeyondEnd(id, size_bytes, reply) => {
                self.spawn(reply, async move |thread| thread.follower.clear_beyond_end(id, size_bytes).await);
            }
            Request::Copy(id, step, source, reply) => {
                self.spawn(reply, async move |thread| thread.copy(id, step, source).await);
            }
            Request::TakeSnapshots(wanted, in_step, reply) => {
                self.spawn(reply, async |thread| thread.take_snapshots(wanted, in_step).await);
            }
            Request::DropSnapshot(id, snapshot, now_ms, reply) => {
                self.spawn(reply, async move |thread| thread.drop_snapshot(id, snapshot, now_ms).await);
            }
            Request::TakeRecoveryPoint(id, point, cloned, reply) => {
                self.spawn(reply, async move |thread| thread.take_recovery_point(id, point, &cloned).await);
            }
            Request::DropRecoveryPoints(id, rule, needed, reply) => {
                self.spawn(reply, async move |thread| thread.drop_recovery_points(id, rule, &needed).await);
            }
            Request::Cut(cut, reply) => answer(reply, self.cut(cut)),
            Request::RollBack(id, to, before, reply) => {
                self.spawn(reply, async move |thread| thread.roll_back(id, to, before).await);
            }
            Request::RollBackGroup(id, now_ms, reply) => {
                self.spawn(reply, async move |thread| Ok(thread.advance_rollback(id, now_ms).await));
            }
            Request::ChangePrimary(id, reason, reply) => {
                self.spawn(reply, async move |thread| thread.change_primary(id, reason).await);
            }
            Request::ClearReservations(id, reply) => {
                self.spawn(reply, async move |thread| thread.volumes.clear_reservations(id).await);
            }
            Request::ChangeDisks(change, is_dry_run, reply) => {
                self.spawn_in_turn(reply, async move |thread| match is_dry_run {
                    true => thread.pool.check_disks(&change).await,
                    false => thread.pool.change_disks(change).await,
                })
            }
            Request::ExpandPool(request, parity, reply) => {
                self.spawn_in_turn(reply, async move |thread| thread.pool.expand(request, parity).await);
            }
            Request::ShrinkPool(slots, is_dry_run, reply) => {
                self.spawn_in_turn(reply, async move |thread| thread.pool.shrink(&slots, is_dry_run).await);
            }
            Request::Upkeep(change, reply) => {
                self.spawn_in_turn(reply, async move |thread| thread.pool.change_upkeep(change).await);
            }
            Request::Stop(how_long, reply) => {
                if let Some((mirrored, how_long)) = self.mirrored.as_ref().zip(how_long) {
                    mirrored.node().stop_on_purpose(how_long);
                }
                answer(reply, ());
            }
        }
    }

    pub(super) fn spawn<T: 'static>(
        self: &Rc<Self>,
        reply: Reply<T>,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<T, EngineError> + 'static,
    ) {
        let thread = self.clone();
        gemel_threads::spawn_local(async move { drop(reply.send(work(thread).await)) });
    }

    /// The same after the earlier changes of volumes and disks.
    fn spawn_in_turn<T: 'static>(
        self: &Rc<Self>,
        reply: Reply<T>,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<T, EngineError> + 'static,
    ) {
        self.spawn(reply, async |thread| {
            let _turn = thread.changes.lock().await;
            work(thread.clone()).await
        });
    }

    fn report(&self, scope: ReportScope) -> EngineReport {
        let hosts = match scope {
            ReportScope::Sessions => self.server.sessions(),
            ReportScope::Load => SessionsReport { load: self.server.take_load(), ..Default::default() },
            _ => return self.report_pool_and_volumes(scope),
        };
        EngineReport { hosts, ..EngineReport::default() }
    }

    fn report_pool_and_volumes(&self, scope: ReportScope) -> EngineReport {
        let mut report = EngineReport {
            engine: self.engine,
            volumes: self.volumes.report(scope),
            pool: self.pool.report(),
            performance: self.pool.performance(),
            failures: self.reconciler.failures(),
            resize_failures: self.follower.resize_failures.borrow().clone(),
            ..EngineReport::default()
        };
        if let ReportScope::One(id) = scope {
            report.snapshot_records = self.pool.store().snapshot_summary(id).records;
            report.set_aside = self.set_aside(id);
        } else {
            report.outlook = Arc::new(self.pool.outlook());
        }
        report.performance.threads = self.thread_times.busy(self.pool.polled());
        if let Some(mirrored) = &self.mirrored {
            report.volumes.iter_mut().for_each(|volume| volume.part = mirrored.node().report(volume.id));
            report.performance.mirror_latency = mirrored.node().mirror_latency();
        }
        report.mirror = self.connections.as_ref().map(|connections| connections.status().to_peer);
        self.server.report(&mut report);
        report
    }

    async fn recount(&self, recount: Recount, query: RoomQuery) -> Result<Room, EngineError> {
        let store = self.pool.store();
        let overcount_bytes = match recount {
            Recount::Bound => store.overcount_bytes().await,
            Recount::Exact => {
                store.merge_map().await.map(|()| Some(0)).map_err(|error| error.to_message())?
            }
        };
        Ok(Room { overcount_bytes, ..self.room(query) })
    }

    fn room(&self, RoomQuery { wanted_bytes, relieved, .. }: RoomQuery) -> Room {
        let store = self.pool.store();
        Room {
            headroom: store.room(),
            shortage_bytes: if wanted_bytes > 0 { store.shortage_bytes(wanted_bytes) } else { 0 },
            is_starved: relieved.is_some_and(|id| self.device(id).is_ok_and(|volume| volume.poll_starved())),
            overcount_bytes: None,
        }
    }

    async fn change_primary(&self, id: VolumeId, reason: Option<Message>) -> Result<bool, EngineError> {
        let forced = match (&self.mirrored, reason) {
            (mirrored, Some(reason)) => {
                return Ok(mirrored.as_ref().is_some_and(|mirrored| mirrored.node().hand_over(id, reason)));
            }
            (Some(mirrored), None) => mirrored.node().force(id).await,
            (None, None) => Err(ForceRefused::Unknown),
        };
        forced.map(|()| true).map_err(|error| EngineError::Failed(argument!(error)))
    }
}

/// The receiver is gone if the call was cancelled.
fn answer<T>(reply: Reply<T>, value: T) {
    let _ = reply.send(Ok(value));
}
