//! The one place that decides whether a call goes ahead, warns or stops.
//!
//! A call runs inside its [`Gate`]. Just before its first change, the model predicts the consequences from the facts of that
//! moment. A change of the control state asks by itself; any other calls [`Core::approve`].
//!
//! A call publishes its claim to space before it collects the facts, and the facts include the other node's claims. Of two calls on
//! two nodes, at least one therefore sees the other. On one node, the change lock orders them.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use super::Core;
use crate::control::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::{Command, Outcome};
use gemel_message::{Message, message};
use gemel_model::facts::Facts;
use gemel_model::impact::{Change, Consequence, Purpose, Verdict};
use gemel_node::volume_names::list;
use gemel_plan::silent_nodes;
use gemel_rpc::intent;
use gemel_rpc::management::Impact;
use gemel_rpc::text::plan;

/// Collects the facts of both nodes.
pub type FactSource = Box<dyn Fn() -> BoxFuture<'static, Facts> + Send + Sync>;

/// One call's purpose, and what has been predicted for it.
pub struct Gate {
    purpose: Purpose,
    scope: Option<Scope>,
    /// The request has a `dry_run` field that is set, so its handler stops by itself.
    is_own_dry_run: bool,
    source: FactSource,
    facts: OnceCell<Facts>,
    has_asked: AtomicBool,
    is_no_change: AtomicBool,
    consequences: Mutex<Vec<Consequence>>,
    notes: Mutex<Vec<Message>>,
    warnings: Mutex<Vec<Message>>,
    claims: Mutex<Vec<Arc<Change>>>,
}

tokio::task_local! {
    static CURRENT: Option<Arc<Gate>>;
}

impl Gate {
    /// The gate of a call. A caller with a `scope` learns no names outside it.
    pub fn new(
        purpose: Purpose,
        scope: Option<Scope>,
        is_own_dry_run: bool,
        source: FactSource,
    ) -> Arc<Self> {
        let (facts, has_asked, consequences, notes, claims) = Default::default();
        Arc::new(Self {
            warnings: Mutex::default(),
            is_no_change: AtomicBool::default(),
            purpose,
            scope,
            is_own_dry_run,
            source,
            facts,
            has_asked,
            consequences,
            notes,
            claims,
        })
    }

    /// Runs the call.
    pub fn around<F: Future>(self: &Arc<Self>, call: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(Some(self.clone()), call)
    }

    /// The consequences that the call was not asked for.
    pub fn warnings(&self) -> Vec<Message> {
        [self.messages(&self.consequences.lock(), Verdict::Warns), self.warnings.lock().clone()].concat()
    }

    /// The same for a plan that the call makes itself, and whether the call would stop.
    pub fn plan_lines(&self) -> Vec<Message> {
        let stops = !accepts_loss() && !self.messages(&self.consequences.lock(), Verdict::Stops).is_empty();
        self.warnings().into_iter().chain(stops.then(|| message!("change-would-stop"))).collect()
    }

    /// Whether the commands at which a dry run has ended would leave the control state as it is.
    pub fn is_no_change(&self) -> bool {
        self.is_no_change.load(Ordering::Relaxed)
    }

    /// The plan of a dry run.
    pub fn impact(&self) -> Impact {
        let consequences = self.consequences.lock();
        let verdict = |consequence: &Consequence| self.purpose.verdict(consequence);
        let encode = |consequence: &Consequence| {
            consequence.encode(self.scope.as_ref(), verdict(consequence) == Verdict::GoesAhead)
        };
        let worst = consequences.iter().map(verdict).max().unwrap_or(Verdict::GoesAhead);
        Impact {
            act: String::new(),
            unchanged: false,
            claims: self
                .claims
                .lock()
                .iter()
                .flat_map(|claim| serde_json::to_vec(&**claim).unwrap_or_default())
                .collect(),
            lines: plan(
                self.notes.lock().iter().cloned().chain(self.facts.get().into_iter().flat_map(silent_nodes)),
                false,
            )
            .lines,
            consequences: consequences.iter().map(encode).collect(),
            verdict: if accepts_loss() { worst.min(Verdict::Warns) } else { worst }.name().to_owned(),
        }
    }

    fn messages(&self, consequences: &[Consequence], least: Verdict) -> Vec<Message> {
        let chosen = consequences.iter().filter(|consequence| self.purpose.verdict(consequence) >= least);
        chosen.map(|consequence| consequence.message(self.scope.as_ref())).collect()
    }
}

/// A call's gate and intent, for work that another thread does for it.
pub struct Delegation(Option<Arc<Gate>>, intent::Carried);

impl Delegation {
    /// Those of this task.
    pub fn current() -> Self {
        Self(CURRENT.try_with(Clone::clone).ok().flatten(), intent::Carried::current())
    }

    /// Runs the work as a part of the call.
    pub fn around<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self.0, self.1.around(work))
    }
}

impl Core {
    /// Refuses a change that would lose what the call was not asked to destroy. A dry run ends here.
    pub(crate) async fn approve(&self, change: Change) -> Result<(), Refusal> {
        let gate = CURRENT.try_with(Clone::clone).ok().flatten();
        if let Some(gate) = &gate {
            Box::pin(self.judge(gate, &change)).await?;
        }
        if !gate.is_some_and(|gate| gate.is_own_dry_run) {
            intent::before_change().await;
        }
        Ok(())
    }

    /// Whether a change is sure to take nothing away.
    pub(crate) async fn is_harmless(&self, change: &Change) -> bool {
        let Some(gate) = CURRENT.try_with(Clone::clone).ok().flatten() else { return true };
        gate.facts.get_or_init(|| aside((gate.source)())).await.impact(change).is_ok_and(|all| all.is_empty())
    }

    /// How much of `wanted` the call may write to a volume now, without a loss that would stop it.
    /// The error names the losses of the smallest amount.
    pub(crate) async fn allowance(
        &self,
        volume: VolumeId,
        wanted: RangeInclusive<u64>,
    ) -> Result<u64, Message> {
        let Some(gate) = CURRENT.try_with(Clone::clone).ok().flatten().filter(|_| !accepts_loss()) else {
            return Ok(*wanted.end());
        };
        let (facts, mut bytes) = (aside((gate.source)()).await, *wanted.end());
        loop {
            let consequences = facts.impact(&Change::Grow(vec![(volume, bytes)])).unwrap_or_default();
            match gate.messages(&consequences, Verdict::Stops) {
                losses if losses.is_empty() => return Ok(bytes),
                losses if bytes == *wanted.start() => {
                    return Err(Message::clauses(losses.into_iter().take(MAX_NAMED_LOSSES)));
                }
                _ => bytes = (bytes / 4).max(*wanted.start()),
            }
        }
    }

    /// Tells the plan of a dry run about data that the call is meant to discard.
    pub(crate) fn announce_discard(&self, volume: VolumeId, what: Message) {
        let records = self.state().shared_volume(volume).into_iter().cloned().collect();
        announce(Consequence::discarding(records, what));
    }

    /// Like [`Self::approve`], for a change of a volume whose only loss is data that the facts do not list.
    pub(crate) async fn approve_discard(
        &self,
        volume: VolumeId,
        loss: Option<Message>,
    ) -> Result<(), Refusal> {
        if let Some((gate, losses)) = CURRENT.try_with(Clone::clone).ok().flatten().zip(loss) {
            if !(gate.is_own_dry_run || intent::is_dry_run() || accepts_loss()) {
                return Err(Refusal::Impossible(message!("change-would-lose", losses)));
            }
            let records = self.state().shared_volume(volume).into_iter().cloned().collect();
            gate.consequences.lock().push(Consequence::discarding(records, losses));
        }
        self.approve(Change::Commands(Vec::new())).await
    }

    /// Tells the plan of a dry run about volumes that a later step of the call destroys.
    pub fn announce_destruction(&self, names: &[String]) {
        let state = self.state();
        for record in names.iter().filter_map(|name| state.volume(&name.parse().ok()?)) {
            self.announce_discard(
                record.id,
                message!("impact-destroyed", volumes = list(&[record.name.to_string()])),
            );
        }
    }

    /// Approves the first commands of a call. Later ones complete or undo what was approved.
    pub(crate) async fn approve_first(&self, commands: &[Command]) -> Result<(), Refusal> {
        let is_first = |gate: &Option<Arc<Gate>>| {
            gate.as_ref().is_some_and(|gate| !gate.has_asked.load(Ordering::Relaxed))
        };
        if CURRENT.try_with(is_first).unwrap_or(false) {
            self.approve(Change::Commands(commands.to_vec())).await?;
        }
        intent::before_change().await;
        Ok(())
    }

    /// The space that this node's running calls are about to take.
    pub(in crate::control) fn claims(&self) -> Vec<Change> {
        let mut claims = self.claims.lock();
        claims.retain(|claim| claim.strong_count() > 0);
        claims.iter().filter_map(|claim| Some(Change::clone(&*claim.upgrade()?))).collect()
    }

    async fn judge(&self, gate: &Gate, change: &Change) -> Result<(), Refusal> {
        let is_dry_run = gate.is_own_dry_run || intent::is_dry_run();
        let lacks_quorum = || self.quorum().is_some_and(|quorum| !quorum.status().view.has_majority());
        let needs_quorum =
            matches!(change, Change::Commands(all) if !all.is_empty()) || matches!(change, Change::Move(..));
        if is_dry_run && needs_quorum && lacks_quorum() {
            return Err(ProposalError::NotProposed.into());
        }
        if gate.purpose.intends_all() && !is_dry_run {
            return Ok(());
        }
        if let Some(claim) = change.claim().map(Arc::new) {
            self.claims.lock().extend((!is_dry_run).then(|| Arc::downgrade(&claim)));
            gate.claims.lock().push(claim);
        }
        let mut facts = match change.needs_reports(&self.state()) {
            true => gate.facts.get_or_init(|| aside((gate.source)())).await.clone(),
            false => Facts::new(self.state(), now_ms()),
        };
        facts.state = self.state();
        facts.grant_claims_except(&self.node);
        if is_dry_run {
            facts.grant(gemel_plan::decode_claims(&intent::claims()));
        }
        let consequences = match facts.impact(change) {
            // This node's copy of the state may be behind. The quorum decides.
            Err(_) if !is_dry_run => return Ok(()),
            predicted => predicted?,
        };
        let losses = gate.messages(&consequences, Verdict::Stops);
        if !losses.is_empty() && !is_dry_run && !accepts_loss() {
            let losses = Message::clauses(losses.into_iter().take(MAX_NAMED_LOSSES));
            return Err(Refusal::Impossible(message!("change-would-lose", losses)));
        }
        gate.consequences.lock().extend(consequences);
        if is_dry_run && let Change::Commands(commands) = change {
            let outcomes = super::applied(&self.state(), commands.clone()).map(|(_, outcomes)| outcomes);
            let is_no_change =
                outcomes.is_ok_and(|all| all.iter().all(|outcome| *outcome == Outcome::Unchanged));
            gate.is_no_change.store(is_no_change, Ordering::Relaxed);
        }
        // Only now: a call may try something else after a refusal.
        gate.has_asked.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Adds a consequence to the plan of a dry run.
pub(crate) fn announce(consequence: Consequence) {
    if let Some(gate) = CURRENT.try_with(Clone::clone).ok().flatten().filter(|_| intent::is_dry_run()) {
        gate.consequences.lock().push(consequence);
    }
}

/// Adds a line to the plan of a dry run.
pub(crate) fn note(line: Message) {
    if let Some(gate) = CURRENT.try_with(Clone::clone).ok().flatten() {
        gate.notes.lock().push(line);
    }
}

/// Adds a warning to the call's reply, and to its plan.
pub(crate) fn warn(line: Message) {
    if let Some(gate) = CURRENT.try_with(Clone::clone).ok().flatten() {
        gate.notes.lock().push(line.clone());
        gate.warnings.lock().push(line);
    }
}

/// The caller's scope.
pub(crate) fn scope() -> Option<Scope> {
    CURRENT.try_with(|gate| gate.as_ref()?.scope.clone()).ok().flatten()
}

/// Runs housekeeping that the node would do without the call. It is not judged, and no dry run ends in it.
pub fn aside<F: Future>(work: F) -> impl Future<Output = F::Output> {
    intent::aside(CURRENT.scope(None, work))
}

fn accepts_loss() -> bool {
    intent::current().is_some_and(|intent| intent.accepts_loss)
}

/// An error travels in a header, whose size clients limit.
const MAX_NAMED_LOSSES: usize = 6;
