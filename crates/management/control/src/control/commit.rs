//! Makes plans from the present facts, and commits them.
//!
//! Guarantees: a plan takes effect whole or not at all, and only if the configuration is the one that it has read. Otherwise it is
//! made again. A refusal and a plan that changes nothing are checked in the same way, because this node's state may be behind.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::core::Core;
use super::data_plane::DataPlane;
use super::gate::aside;
use super::secrets::Secrets;
use super::snapshots::Snapshots;
use super::{Refusal, now_ms};
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{ToMessage, message};
use gemel_model::facts::Facts;
use gemel_model::impact::{Change, Purpose};
use gemel_node::engine::{EngineError, Request};
use gemel_peer::quorum::QuorumHandle;
use gemel_plan::disks::PoolAction;
use gemel_plan::{Caller, LocalNode, Plan};
use gemel_rpc::intent;

/// The way from a request to the control state.
pub struct Commits {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) secrets: Arc<Secrets>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) has_floating_addresses: bool,
}

/// How the consequences of a plan are judged.
pub struct Review<'a> {
    pub purpose: Purpose,
    /// The plan is then not committed.
    pub is_dry_run: bool,
    /// Collects the facts of both nodes.
    pub facts: &'a (dyn Fn() -> BoxFuture<'a, Facts> + Sync),
}

impl Commits {
    /// Plans and commits what a node does by itself.
    pub async fn carry_out<T>(
        &self,
        planner: impl Fn(&mut Plan) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let attempt = |mut plan| {
            let outcome = planner(&mut plan);
            std::future::ready((plan, outcome))
        };
        Ok(self.run(&Caller::NODE, None, attempt).await?.1)
    }

    /// Has `attempt` fill a plan, and commits that. Returns when this node's pool has what the plan awaits.
    pub async fn run<T, F: Future<Output = (Plan, Result<T, Refusal>)>>(
        &self,
        caller: &Caller,
        review: Option<&Review<'_>>,
        attempt: impl Fn(Plan) -> F,
    ) -> Result<(Plan, T), Refusal> {
        let change_lock = self.core.change_lock().await;
        let (deadline, is_dry_run) =
            (Instant::now() + REPLANNING_TIME, review.is_some_and(|review| review.is_dry_run));
        if !self.core.state().counts_revisions() && self.has_quorum() {
            // The commit reports a failure.
            let _ = self.core.refresh().await;
        }
        let (plan, outcome) = loop {
            let (mut plan, outcome) = attempt(self.begin(caller.clone())).await;
            let read = plan.facts.state.clone();
            let concluded = match outcome {
                Ok(outcome) => self.conclude(&mut plan, review).await.map(|()| outcome),
                refused => refused,
            };
            match concluded {
                Ok(outcome) => break (plan, outcome),
                Err(refusal) if Instant::now() < deadline && self.is_outdated(&refusal, &read).await => {}
                Err(refusal) => return Err(refusal),
            }
        };
        if !is_dry_run {
            self.log(&plan);
            drop(change_lock);
            self.await_pool(&plan).await?;
        }
        Ok((plan, outcome))
    }

    /// An empty plan, with the facts that this node has without asking.
    pub(super) fn begin(&self, caller: Caller) -> Plan {
        let mut facts = Facts::new(self.core.state(), now_ms());
        facts.is_linked = self.core.are_all_reachable();
        let (name, is_in_pair) = (self.core.node.clone(), self.core.quorum().is_some());
        let mut plan = Plan::new(
            facts,
            LocalNode { name, is_in_pair, has_floating_addresses: self.has_floating_addresses },
            caller,
        );
        plan.input.quorum = self.core.quorum().map(QuorumHandle::status);
        plan
    }

    /// Lets an empty plan read and compare secrets. One that cannot be opened differs from every other one.
    pub fn open_secrets(&self, plan: &mut Plan) {
        plan.read_state(plan.state().with_secrets(|placed| _ = self.secrets.open(placed)).into());
    }

    /// Gives a plan the snapshot that it is to clone.
    pub async fn find_snapshot(&self, plan: &mut Plan, volume: &str, name: &str) -> Result<(), Refusal> {
        let volume = volume.parse()?;
        let (id, size_bytes) = self.core.find(&volume)?;
        let snapshot = self.snapshots.snapshot_named(id, &volume, name).await?;
        self.snapshots.check_snapshot_fits(&volume, size_bytes, &snapshot).await?;
        plan.input.snapshot = Some(snapshot);
        Ok(())
    }

    async fn conclude(&self, plan: &mut Plan, review: Option<&Review<'_>>) -> Result<(), Refusal> {
        let mut commands = plan.commands().to_vec();
        if self.core.quorum().is_some() {
            commands
                .iter_mut()
                .try_for_each(|command| command.seal_secrets(|placed| self.secrets.seal(placed)))?;
        }
        let (revision, change) = (plan.facts.state.revision(), plan.change());
        let claim = change.claim().map(Arc::new);
        match review {
            Some(Review { is_dry_run: true, .. }) if plan.needs_quorum() && !self.has_quorum() => {
                return Err(ProposalError::NotProposed.into());
            }
            Some(review @ Review { is_dry_run: true, .. }) => {
                // A real change is checked while it is made.
                if let Some(PoolAction::Disks(change)) = plan.pool_action() {
                    self.data_plane.ask(|reply| Request::CheckDisks(change.clone(), reply)).await?;
                }
                return self.assess(plan, review).await;
            }
            Some(review) => {
                self.core.claims.lock().extend(claim.as_ref().map(Arc::downgrade));
                if !review.purpose.intends_all() {
                    self.assess(plan, review).await?;
                }
                plan.check_consent(review.purpose)?;
            }
            // It may be a step of a call that has no plan.
            None if let Change::Commands(commands) = &change => self.core.approve_first(commands).await?,
            None => self.core.approve(change).await?,
        }
        if plan.needs_quorum() {
            self.prepare(&plan.facts.state, &commands).await?;
            self.commit(revision, commands).await?;
        }
        match plan.pool_action().cloned() {
            Some(action) => self.change_pool(action).await,
            None => Ok(()),
        }
    }

    async fn change_pool(&self, action: PoolAction) -> Result<(), Refusal> {
        match action {
            PoolAction::Disks(change) => {
                self.data_plane.ask(|reply| Request::ChangeDisks(change, reply)).await?
            }
            PoolAction::Compress => {
                self.data_plane.catch_up().await?;
                self.data_plane.ask(Request::Compress).await?;
            }
            PoolAction::Shrink(slots) => {
                self.data_plane.ask(|reply| Request::ShrinkPool(slots, false, reply)).await?;
                self.core.set_ending(gemel_jobs::JobKind::Shrink, self.core.node.as_str(), "done");
            }
        }
        Ok(())
    }

    async fn assess(&self, plan: &mut Plan, review: &Review<'_>) -> Result<(), Refusal> {
        let revision = plan.facts.state.revision();
        if plan.change().needs_reports(&plan.facts.state) {
            plan.facts = aside((review.facts)()).await;
            if plan.facts.state.revision() != revision {
                return Err(Rejection::StalePlan.into());
            }
        }
        plan.facts.grant_claims_except(&self.core.node);
        if review.is_dry_run {
            plan.facts.grant(gemel_plan::decode_claims(&intent::claims()));
        }
        plan.assess()
    }

    /// Ensures that the space by which a volume grows reads as zeros. An earlier shrink may have left data there.
    async fn prepare(&self, state: &ControlState, commands: &[Command]) -> Result<(), Refusal> {
        for command in commands {
            if let Command::ResizeVolume { name, size_bytes, .. } = command
                && let Some(record) = state.volume(name).filter(|record| record.size_bytes < *size_bytes)
            {
                let prepared =
                    self.data_plane.ask(|reply| Request::PrepareGrowth(record.id, *size_bytes, reply));
                prepared.await.map_err(|error| match error {
                    // It is being opened, or closed for a move.
                    EngineError::NoSuchVolume(_) => {
                        Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = name))
                    }
                    error => error.into(),
                })?;
            }
        }
        Ok(())
    }

    async fn commit(&self, revision: u64, commands: Vec<Command>) -> Result<(), Refusal> {
        self.note_clones(&commands, true);
        let (state, batch) = (self.core.state(), Command::Batch(commands.clone()));
        let entries = match state.counts_revisions() {
            true => vec![Command::Commit { revision, commands: commands.clone() }],
            false if state.check_format(&batch).is_ok() => vec![batch],
            false => commands.clone(),
        };
        match aside(self.core.apply(entries)).await {
            Err(Refusal::Unknown(error)) => Err(Refusal::Unknown(match commands.last() {
                Some(Command::ResizeVolume { name, size_bytes, .. }) => {
                    message!("resize-outcome-unknown", error, volume = name, bytes = size_bytes)
                }
                _ => error,
            })),
            known => {
                self.note_clones(&commands, false);
                known.map(drop)
            }
        }
    }

    /// Keeps the snapshots of clones while these may still be recorded.
    fn note_clones(&self, commands: &[Command], are_pending: bool) {
        for command in commands {
            if let Command::CloneVolume { origin, snapshot, expected_epoch, .. } = command {
                self.snapshots.note_cloning((*origin, *snapshot), are_pending.then_some(*expected_epoch));
            }
        }
    }

    /// Whether a refusal may be due only to a state that is no longer the newest.
    async fn is_outdated(&self, refusal: &Refusal, read: &ControlState) -> bool {
        let is_behind = match refusal {
            Refusal::Stale(_) => true,
            Refusal::NotFound(_) | Refusal::Exists(_) | Refusal::Impossible(_) | Refusal::Invalid(_) => {
                read.counts_revisions() && self.has_quorum() && self.core.refresh().await.is_ok()
            }
            _ => false,
        };
        is_behind && self.core.state().revision() != read.revision()
    }

    fn log(&self, plan: &Plan) {
        for event in plan.events() {
            match event.is_warning {
                true => self.core.events.log_warning(event.kind, event.message.clone(), &event.evidence),
                false => self.core.events.log_info(event.kind, event.message.clone(), &event.evidence),
            }
        }
    }

    async fn await_pool(&self, plan: &Plan) -> Result<(), Refusal> {
        let Err(refusal) = self.data_plane.store_labels(plan.awaited_volumes()).await else { return Ok(()) };
        match self.data_plane.ask(Request::FreeSpace).await {
            // An offline pool follows the records when it is opened.
            Ok(None) => Ok(()),
            // In no category that makes a caller repeat the request.
            _ => Err(Refusal::Unknown(refusal.to_message())),
        }
    }

    fn has_quorum(&self) -> bool {
        self.core.quorum().is_none_or(|quorum| quorum.status().view.has_majority())
    }
}

/// How long other changes may keep overtaking a plan.
const REPLANNING_TIME: Duration = Duration::from_secs(20);
