//! This node's part in migrations: it keeps their sources attached to the pool, and takes the steps that are due.
//!
//! Each migration has a task, so that one source does not hold up another. Progress is saved every few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until};

use super::Migrations;
use crate::control::Refusal;
use crate::control::core::has_copy;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::{MigrationCommand, MigrationSettings, Phase, Position};
use gemel_message::{Message, ToMessage, message};
use gemel_migration::{Step, StepError};
use gemel_node::engine::Request;
use gemel_node::internal_requests::MigrationRequest;
use gemel_source::{Condition, Source};

/// A migration that has a task.
#[derive(Default)]
pub(super) struct Running {
    pub(super) source: Option<Source>,
    /// Why its last step has failed.
    pub(super) failure: Option<Message>,
}

/// One task's view of its migration.
struct Task<'a> {
    service: &'a Migrations,
    volume: VolumeId,
    settings: &'a MigrationSettings,
    source: Source,
    turns: &'a Semaphore,
}

impl Migrations {
    /// Runs until the task is cancelled.
    pub async fn run(&self) {
        tokio::join!(self.run_tasks(), self.find_orphans());
    }

    async fn run_tasks(&self) {
        let turns = Semaphore::new(MAX_STEPS);
        let (mut tasks, mut ticks) = (FuturesUnordered::new(), tokio::time::interval(POLL));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(volume) = tasks.next() => drop(self.observed.lock().running.remove(&volume)),
                _ = ticks.tick() => {}
            }
            let (state, running) = (self.core.state(), &mut self.observed.lock().running);
            for volume in state.migrations().keys().copied().filter(|id| self.wanted(&state, *id).is_some()) {
                running.entry(volume).or_insert_with(|| {
                    tasks.push(self.follow(volume, &turns));
                    Running::default()
                });
            }
        }
    }

    async fn find_orphans(&self) {
        loop {
            sleep(ORPHAN_INTERVAL).await;
            let (before, links, after) = (self.core.state(), self.links().await, self.core.state());
            let is_orphan = |id: &VolumeId| self.wanted(&before, *id).or(self.wanted(&after, *id)).is_none();
            self.observed.lock().orphans =
                links.into_iter().flat_map(BTreeMap::into_keys).filter(is_orphan).collect();
        }
    }

    /// The settings of a migration in which this node takes part.
    pub(super) fn wanted<'a>(
        &self,
        state: &'a ControlState,
        volume: VolumeId,
    ) -> Option<&'a MigrationSettings> {
        let own = state.migrations().get(&volume).filter(|own| own.is_active())?;
        has_copy(state.volume_by_id(volume)?, &self.core.node).then_some(&own.settings)
    }

    /// Works on a migration until it ends, and starts again whenever its settings change.
    async fn follow(&self, volume: VolumeId, turns: &Semaphore) -> VolumeId {
        while let Some(settings) = self.core.look(|state| self.wanted(state, volume).cloned()) {
            let changed = async {
                while self.core.look(|state| self.wanted(state, volume) == Some(&settings)) {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                () = changed => {}
                Err(refusal) = self.work(volume, &settings, turns) => self.note_failure(volume, refusal).await,
            }
        }
        // This fails only during a shutdown.
        let _ = self.attach(volume, None).await;
        self.report_end(volume);
        volume
    }

    async fn work(
        &self,
        volume: VolumeId,
        settings: &MigrationSettings,
        turns: &Semaphore,
    ) -> Result<(), Refusal> {
        let source = Source::open(self.access(settings).await?, settings.identity.clone());
        self.attach(volume, Some(source.clone())).await?;
        let task = Task { service: self, volume, settings, source, turns };
        loop {
            match task.take_phase().await {
                Ok(()) => sleep(POLL).await,
                Err(refusal) => self.note_failure(volume, refusal).await,
            }
        }
    }

    async fn attach(&self, volume: VolumeId, source: Option<Source>) -> Result<(), Refusal> {
        self.observed.lock().running.insert(volume, Running { source: source.clone(), failure: None });
        let source = source.map(|source| Box::new(source) as _);
        Ok(self
            .data_plane
            .ask(|reply| Request::Migration(MigrationRequest::Attach(volume, source, reply)))
            .await?)
    }

    async fn note_failure(&self, volume: VolumeId, refusal: Refusal) {
        self.set_failure(volume, Some(refusal.to_message()));
        sleep(RETRY).await;
    }

    fn set_failure(&self, volume: VolumeId, failure: Option<Message>) {
        self.observed.lock().running.entry(volume).or_default().failure = failure;
    }
}

impl Task<'_> {
    /// A deleted volume takes no more space.
    fn due(&self) -> Option<(Phase, Position)> {
        let (core, volume) = (&self.service.core, self.volume);
        let state = core.state();
        let is_used = !state.volume_by_id(volume)?.is_deleted() || state.may_be_needed(volume);
        state.migration_step(volume, &core.node).filter(|_| is_used)
    }

    /// Works on the current phase for as long as that is due and possible.
    async fn take_phase(&self) -> Result<(), Refusal> {
        let (service, volume, end) = (self.service, self.volume, self.settings.identity.link().blocks);
        let Some((phase, mut position)) = self.due() else {
            service.set_failure(volume, None);
            return Ok(());
        };
        let mut saved_at = Instant::now();
        while self.due().is_some_and(|(due, from)| (due, from.epoch) == (phase, position.epoch)) {
            let Some(next) = self.step(phase, position, end).await? else { break };
            position = next;
            if position.block >= end || saved_at.elapsed() >= SAVE_INTERVAL {
                let node = service.core.node.clone();
                service
                    .core
                    .change(MigrationCommand::Advance { volume, node, phase, position }.into())
                    .await?;
                service.set_failure(volume, None);
                saved_at = Instant::now();
            }
        }
        Ok(())
    }

    /// Returns the new position, or `None` if the step has to wait.
    async fn step(&self, phase: Phase, from: Position, end: u64) -> Result<Option<Position>, Refusal> {
        let (Migrations { core, data_plane, .. }, volume) = (self.service, self.volume);
        if phase == Phase::Unlinking {
            let is_done =
                data_plane.ask(|reply| Request::Migration(MigrationRequest::Unlink(volume, reply))).await?;
            return Ok(is_done.then_some(Position { block: end, ..from }));
        }
        match self.source.condition() {
            _ if from.block >= end => return Ok(Some(from)),
            _ if phase == Phase::Checking => {}
            Condition::Ready => {}
            Condition::Shared(_) if self.settings.is_forced => {}
            _ => return Ok(None),
        }
        let room_bytes = if phase == Phase::Copying { data_plane.room_for_copies().await } else { u64::MAX };
        if room_bytes == 0 {
            return Err(Refusal::Impossible(message!("detach-waits-for-space", node = core.node)));
        }
        let limit =
            Some(self.settings.limit_bytes_per_second / BLOCK_SIZE as u64).filter(|blocks| *blocks > 0);
        // The steps that run at once must fit together.
        let most = (room_bytes / (MAX_STEPS * BLOCK_SIZE) as u64).clamp(MIN_STEP_BLOCKS, MAX_STEP_BLOCKS);
        let step = Step {
            blocks: from.block..end,
            max_blocks: limit.map_or(most, |blocks| (blocks / 4).clamp(1, most)),
            compares: phase == Phase::Comparing,
            accepts_bad_areas: self.settings.is_forced,
        };
        let (began, turn, source) =
            (Instant::now(), self.turns.acquire().await, Box::new(self.source.clone()));
        let mut stepping = std::pin::pin!(
            data_plane.ask(|reply| Request::Migration(MigrationRequest::Step(volume, source, step, reply)))
        );
        let in_time = tokio::time::timeout(MAX_TURN, &mut stepping).await;
        drop(turn);
        let stepped = match in_time {
            Ok(stepped) => stepped?,
            Err(_) => stepping.await?,
        };
        let reason = match stepped {
            None => return Ok(None),
            Some(Ok(done)) => {
                if let Some(limit) = limit {
                    sleep_until(began + Duration::from_secs_f64(done.read_blocks as f64 / limit as f64))
                        .await;
                }
                return Ok(Some(Position {
                    block: done.next,
                    unreadable_blocks: from.unreadable_blocks + done.unreadable_blocks,
                    ..from
                }));
            }
            Some(Err(StepError::Differs(block))) => {
                return core.change(MigrationCommand::Differs { volume, block }.into()).await.map(|_| None);
            }
            Some(Err(StepError::BadArea(block))) => {
                message!("migration-bad-area", offset = block * BLOCK_SIZE as u64)
            }
            Some(Err(StepError::Source(reason))) => reason,
            Some(Err(StepError::Store(error))) => error.to_message(),
        };
        Err(Refusal::Impossible(reason))
    }
}

/// Steps at once, each with up to 16 MiB of buffers.
const MAX_STEPS: usize = 4;
/// 128 MiB.
const MAX_STEP_BLOCKS: u64 = 32 << 10;
const MIN_STEP_BLOCKS: u64 = 16;
const POLL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(2);
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
const ORPHAN_INTERVAL: Duration = Duration::from_secs(3);
/// A source that hangs keeps the others waiting no longer than this.
const MAX_TURN: Duration = Duration::from_secs(15);
