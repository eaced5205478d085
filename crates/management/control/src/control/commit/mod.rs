//! Makes plans from the present facts, and commits them.
//!
//! Guarantees: a plan takes effect whole or not at all, and only if the configuration is the one that it has read. Otherwise it is
//! made again. A refusal and a plan that changes nothing are checked in the same way, because this node's state may be behind.

mod pool;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::core::Core;
use super::data_plane::DataPlane;
use super::disks::Disks;
use super::inventory::PoolInventory;
use super::refusal::random_failed;
use super::secrets::Secrets;
use super::snapshots::Snapshots;
use super::{Refusal, now_ms};
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{ToMessage, message};
use gemel_model::facts::Facts;
use gemel_node::engine::Request;
use gemel_peer::quorum::QuorumHandle;
use gemel_plan::disks::PoolAction;
use gemel_plan::questions::{Answers, PendingAnswer, Question, SiteQuestion};
use gemel_plan::{Caller, LocalNode, Plan};

/// The way from a request to the control state.
pub struct Commits {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) secrets: Arc<Secrets>,
    pub(super) disks: Arc<Disks>,
    pub(super) inventory: Arc<PoolInventory>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) has_floating_addresses: bool,
}

/// How a plan is made.
pub struct Terms<'a> {
    pub caller: &'a Caller,
    /// See [`gemel_plan::Planner::IS_ORDERED`].
    pub is_ordered: bool,
    /// Without it, the plan can ask only the pool.
    pub site: Option<&'a (dyn Fn(SiteQuestion) -> PendingAnswer<'a> + Sync)>,
    /// A node's own plans have none.
    pub review: Option<Review<'a>>,
}

/// How the consequences of a plan are judged.
pub struct Review<'a> {
    /// The plan is then not committed.
    pub is_dry_run: bool,
    /// The claims of the caller's earlier dry runs.
    pub claims: Vec<u8>,
    /// Collects the facts of both nodes.
    pub facts: &'a (dyn Fn() -> BoxFuture<'a, Facts> + Sync),
}

impl Terms<'_> {
    /// Those of what a node does by itself.
    pub const NODE: Self = Self { caller: &Caller::NODE, is_ordered: true, site: None, review: None };

    fn is_dry_run(&self) -> bool {
        self.review.as_ref().is_some_and(|review| review.is_dry_run)
    }
}

impl Commits {
    /// Plans and commits what a node does by itself.
    pub async fn carry_out<T: Send>(
        &self,
        planner: impl Fn(&mut Plan) -> Result<T, Refusal> + Sync,
    ) -> Result<T, Refusal> {
        Ok(self.run(&Terms::NODE, planner).await?.1)
    }

    /// Has `planner` fill a plan, and commits that. Returns when this node's pool has what the plan awaits.
    pub async fn run<T: Send>(
        &self,
        terms: &Terms<'_>,
        planner: impl Fn(&mut Plan) -> Result<T, Refusal> + Sync,
    ) -> Result<(Plan, T), Refusal> {
        let mut outcome = None;
        let plan =
            Box::pin(self.repeat(terms, &mut |plan| planner(plan).map(|planned| outcome = Some(planned))))
                .await?;
        if !terms.is_dry_run() {
            plan.events().iter().for_each(|event| self.core.log(event));
            self.await_pool(&plan).await?;
        }
        Ok((plan, outcome.expect("the last plan has an outcome")))
    }

    /// Makes the plan until it has its answers and is concluded, or is refused.
    async fn repeat(
        &self,
        terms: &Terms<'_>,
        planner: &mut (dyn FnMut(&mut Plan) -> Result<(), Refusal> + Send),
    ) -> Result<Plan, Refusal> {
        if terms.is_ordered && !self.core.state().counts_revisions() && self.has_quorum() {
            // The commit reports a failure.
            let _ = self.core.refresh().await;
        }
        let (mut answers, mut change_lock, mut deadline) =
            (Answers::new(getrandom::u64().map_err(random_failed)?), None, None);
        loop {
            if terms.is_ordered && change_lock.is_none() {
                change_lock = Some(self.core.change_lock().await);
            }
            let mut plan = self.begin(terms.caller.clone());
            plan.answers = answers;
            let read = plan.facts.state.clone();
            let concluded = match planner(&mut plan) {
                Ok(()) => self.conclude(&mut plan, terms.review.as_ref()).await,
                Err(Refusal::Unanswered(_)) => Ok(plan.take_reads()),
                Err(refusal) => Err(refusal),
            };
            let mut questions = match concluded {
                Ok(questions) if questions.is_empty() => return Ok(plan),
                Ok(questions) => questions,
                Err(refusal) => {
                    let is_late = Instant::now() > *deadline.get_or_insert(Instant::now() + REPLANNING_TIME);
                    if is_late || !self.is_outdated(&refusal, &read).await {
                        return Err(refusal);
                    }
                    plan.answers.forget_pool(false);
                    Vec::new()
                }
            };
            answers = plan.answers;
            let is_for_site = |question: &Question| matches!(question, Question::Site(_));
            if questions.iter().any(is_for_site) {
                questions.retain(is_for_site);
                if change_lock.take().is_some() {
                    answers.forget_pool(true);
                }
            }
            for question in questions {
                let answering = |question| match (question, terms.site) {
                    (Question::Pool(question), _) => question.put_to(self),
                    (Question::Site(question), Some(site)) => site(question),
                    (Question::Site(_), None) => unreachable!("a node's own plan asks only its pool"),
                };
                // The plan probably ends at the first refusal.
                if !answers.add(question, answering).await {
                    break;
                }
            }
        }
    }

    /// An empty plan, with the facts that this node has without asking.
    pub(crate) fn begin(&self, caller: Caller) -> Plan {
        let mut facts = Facts::new(self.core.state(), self.core.node.clone(), now_ms());
        facts.is_linked = self.core.are_all_reachable();
        let (name, is_in_pair) = (self.core.node.clone(), self.core.quorum().is_some());
        let mut plan = Plan::new(
            facts,
            LocalNode { name, is_in_pair, has_floating_addresses: self.has_floating_addresses },
            caller,
        );
        plan.quorum = self.core.quorum().map(QuorumHandle::status);
        plan
    }

    /// Lets an empty plan read and compare secrets. One that cannot be opened differs from every other one.
    pub fn open_secrets(&self, plan: &mut Plan) {
        plan.read_state(plan.state().with_secrets(|placed| _ = self.secrets.open(placed)).into());
    }

    /// Judges a plan, and commits it. Returns the steps that have to be taken first, if there are any.
    async fn conclude(&self, plan: &mut Plan, review: Option<&Review<'_>>) -> Result<Vec<Question>, Refusal> {
        let mut commands = plan.commands().to_vec();
        if self.core.quorum().is_some() {
            commands
                .iter_mut()
                .try_for_each(|command| command.seal_secrets(|placed| self.secrets.seal(placed)))?;
        }
        let (revision, claim) = (plan.facts.state.revision(), plan.change().claim().map(Arc::new));
        match review {
            Some(Review { is_dry_run: true, .. }) if plan.needs_quorum() && !self.has_quorum() => {
                return Err(ProposalError::NotProposed.into());
            }
            Some(review @ Review { is_dry_run: true, .. }) => {
                // A real change is checked while it is made.
                if let Some(PoolAction::Disks(change)) = plan.pool_action() {
                    self.data_plane.ask(|reply| Request::ChangeDisks(change.clone(), true, reply)).await?;
                }
                return self.assess(plan, review).await.map(|()| Vec::new());
            }
            Some(review) => {
                // Before the facts are collected, which include the other node's claims. So of two calls, one sees the other.
                self.core.claims.lock().extend(claim.as_ref().map(Arc::downgrade));
                if !plan.purpose.intends_all() && !plan.is_urgent {
                    self.assess(plan, review).await?;
                }
                plan.check_consent()?;
            }
            None => {}
        }
        let steps = plan.take_steps();
        if plan.needs_quorum() && !steps.is_empty() && !self.has_quorum() {
            return Err(ProposalError::NotProposed.into());
        }
        if steps.is_empty() {
            if plan.needs_quorum() {
                self.commit(revision, commands).await?;
            }
            if let Some(action) = plan.pool_action().cloned() {
                self.change_pool(action).await?;
            }
        }
        Ok(steps)
    }

    async fn change_pool(&self, action: PoolAction) -> Result<(), Refusal> {
        match action {
            PoolAction::Disks(change) => {
                self.data_plane.ask(|reply| Request::ChangeDisks(change, false, reply)).await?
            }
            PoolAction::Upkeep(change) => {
                if change.compresses {
                    // The pool must know which volumes are compressed.
                    self.data_plane.catch_up().await?;
                }
                self.data_plane.ask(|reply| Request::Upkeep(change, reply)).await?;
            }
            PoolAction::Shrink(slots) => {
                self.data_plane.ask(|reply| Request::ShrinkPool(slots, false, reply)).await?;
                self.core.set_ending(gemel_jobs::JobKind::Shrink, self.core.node.as_str(), "done");
            }
            PoolAction::CancelShrink => {
                self.data_plane.ask(|reply| Request::ShrinkPool(Vec::new(), false, reply)).await?;
                self.core.set_ending(gemel_jobs::JobKind::Shrink, self.core.node.as_str(), "cancelled");
            }
        }
        Ok(())
    }

    async fn assess(&self, plan: &mut Plan, review: &Review<'_>) -> Result<(), Refusal> {
        let revision = plan.facts.state.revision();
        if plan.needs_reports() {
            plan.facts = (review.facts)().await;
            if plan.facts.state.revision() != revision {
                return Err(Rejection::StalePlan.into());
            }
        }
        plan.facts.grant_claims_except(&self.core.node);
        plan.facts.grant(gemel_plan::decode_claims(&review.claims));
        plan.assess()
    }

    async fn commit(&self, revision: u64, commands: Vec<Command>) -> Result<(), Refusal> {
        self.note_clones(&commands, true);
        let (state, batch) = (self.core.state(), Command::Batch(commands.clone()));
        let entries = match state.counts_revisions() {
            true => vec![Command::Commit { revision, commands: commands.clone() }],
            false if state.check_format(&batch).is_ok() => vec![batch],
            false => commands.clone(),
        };
        match self.core.apply(entries).await {
            Err(Refusal::Unknown(error)) => Err(Refusal::Unknown(match commands.last() {
                Some(Command::ResizeVolume { name, size_bytes, .. })
                    if let Some(record) = state.volume_by_key(name) =>
                {
                    message!("resize-outcome-unknown", error, volume = record.name, bytes = size_bytes)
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
            // A transfer changes its record, but not the configuration.
            Refusal::Stale(_) => return !std::ptr::eq(&*self.core.state(), read),
            Refusal::NotFound(_) | Refusal::Exists(_) | Refusal::Impossible(_) | Refusal::Invalid(_) => {
                read.counts_revisions() && self.has_quorum() && self.core.refresh().await.is_ok()
            }
            _ => false,
        };
        is_behind && self.core.state().revision() != read.revision()
    }

    async fn await_pool(&self, plan: &Plan) -> Result<(), Refusal> {
        let Err(refusal) = self.data_plane.store_labels(plan.awaited_volumes()).await else { return Ok(()) };
        match self.data_plane.headroom().await {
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
