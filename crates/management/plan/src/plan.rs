//! A plan while it is being made: the facts, the commands so far with the state that they lead to, and what to tell the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Refusal;
use crate::disks::PoolAction;
use gemel_authentication::key::Key;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::user::{PasswordHash, Role};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::{Message, message};
use gemel_model::facts::Facts;
use gemel_model::impact::{Change, Consequence, Purpose, Verdict};
use gemel_node::config::Config;
use gemel_node::engine::{EngineReport, VolumeSnapshot};
use gemel_node::internal_requests::PoolOutlook;
use gemel_peer::quorum::QuorumStatus;
use gemel_rpc::management::{self as messages, Impact, Member, Pool};

/// A request that changes something.
pub trait Planner {
    /// What it may take away without being confirmed.
    const PURPOSE: Purpose = Purpose::HARMLESS;

    /// Whether it is answered only once it is in force for the hosts of both nodes.
    const CHANGES_ACCESS: bool = false;

    /// Its response, or what remains to be done or read after the commit.
    type Outcome;

    /// Adds the request's changes to a plan.
    ///
    /// # Errors
    /// If the request is refused. The plan is then of no further use.
    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal>;
}

/// The changes of one call.
pub struct Plan {
    /// The facts before the changes. They have the nodes' reports only if those were gathered.
    pub facts: Facts,
    pub node: LocalNode,
    pub caller: Caller,
    pub input: Input,
    /// The state after `commands`.
    state: Arc<ControlState>,
    commands: Vec<Command>,
    is_changed: bool,
    /// What its action does, if it has one.
    action: Option<Change>,
    pool_action: Option<PoolAction>,
    awaited: BTreeSet<VolumeId>,
    events: Vec<Event>,
    notes: Vec<Message>,
    warnings: Vec<Message>,
    consequences: Vec<Consequence>,
    /// The refusal for one of the consequences, in place of the usual one.
    objection: Option<Message>,
}

/// The node that makes a plan.
#[derive(Clone)]
pub struct LocalNode {
    pub name: NodeName,
    pub is_in_pair: bool,
    pub has_floating_addresses: bool,
}

#[derive(Clone)]
pub struct Caller {
    pub role: Role,
    /// A caller with a scope learns no names outside it.
    pub scope: Option<Scope>,
    /// Whether its interface is of no use without an administrator among the users. The command line needs none.
    pub needs_user: bool,
    pub accepts_loss: bool,
}

/// What is gathered only for the requests that need it.
#[derive(Clone, Default)]
pub struct Input {
    /// A new random key.
    pub key: Option<Key>,
    /// The hash of the request's password.
    pub password: Option<PasswordHash>,
    /// This machine's time zone.
    pub time_zone: Option<String>,
    /// The number of each connected initiator's sessions, on the nodes where it has any.
    pub sessions: BTreeMap<String, BTreeMap<NodeName, u32>>,
    /// The snapshot that the request names.
    pub snapshot: Option<VolumeSnapshot>,
    /// This node's data plane.
    pub report: Box<EngineReport>,
    pub outlook: Arc<PoolOutlook>,
    /// The other node's pool, if that node responds.
    pub other_pool: Option<Pool>,
    /// The members as this node of a pair sees them, and as the other one does.
    pub quorum: Option<Arc<QuorumStatus>>,
    pub other_members: Vec<Member>,
    /// What would stop with each node.
    pub stop_warnings: BTreeMap<NodeName, Message>,
    /// The disks that predict their own failure.
    pub failing_paths: BTreeSet<String>,
    /// The pool's capacity without the disks that the request names.
    pub shrunk_capacity_bytes: Option<u64>,
    pub config: Option<Config>,
}

/// An entry for the event log, which is written after the commit.
pub struct Event {
    pub kind: &'static str,
    pub message: Message,
    pub evidence: Vec<(&'static str, String)>,
    pub is_warning: bool,
}

impl Caller {
    /// A node that acts by itself.
    pub const NODE: Self =
        Self { role: Role::Administrator, scope: None, needs_user: false, accepts_loss: true };
}

impl Plan {
    pub fn new(facts: Facts, node: LocalNode, caller: Caller) -> Self {
        Self {
            state: facts.state.clone(),
            facts,
            node,
            caller,
            input: Input::default(),
            commands: Vec::new(),
            is_changed: false,
            action: None,
            pool_action: None,
            awaited: BTreeSet::new(),
            events: Vec::new(),
            notes: Vec::new(),
            warnings: Vec::new(),
            consequences: Vec::new(),
            objection: None,
        }
    }

    /// Replaces the state of an empty plan by a newer one, or by one with its secrets opened.
    pub fn read_state(&mut self, state: Arc<ControlState>) {
        self.state = state;
        self.facts.state = self.state.clone();
    }

    /// The state after the commands so far. What depends on the number of the log entry differs from the committed state.
    pub fn state(&self) -> Arc<ControlState> {
        self.state.clone()
    }

    /// Adds a command. Returns whether it changes anything.
    ///
    /// # Errors
    /// If the state rejects it.
    pub fn apply(&mut self, command: Command) -> Result<bool, Refusal> {
        let is_changed = apply(Arc::make_mut(&mut self.state), command.clone())?.is_change();
        self.is_changed |= is_changed;
        self.commands.push(command);
        Ok(is_changed)
    }

    /// The state that a further command would lead to.
    pub(crate) fn state_after(&self, command: &Command) -> Result<ControlState, Refusal> {
        let mut next = ControlState::clone(&self.state);
        apply(&mut next, command.clone())?;
        Ok(next)
    }

    /// Says that the outcome is an action, which is carried out after the commit.
    pub(crate) fn act(&mut self, effect: Option<Change>) {
        self.action = Some(effect.unwrap_or(Change::Commands(Vec::new())));
    }

    /// The same for an action that is a part of the commit.
    pub(crate) fn change_pool(&mut self, action: PoolAction, effect: Option<Change>) {
        self.pool_action = Some(action);
        self.act(effect);
    }

    /// Has the call return only when this node's pool has stored a volume's label, and the volume has its size.
    pub(crate) fn await_pool(&mut self, volume: VolumeId) {
        self.awaited.insert(volume);
    }

    pub(crate) fn log(&mut self, kind: &'static str, message: Message) -> &mut Event {
        self.events.push_mut(Event { kind, message, evidence: Vec::new(), is_warning: false })
    }

    /// Adds a line for a dry run, and for a response that is a [`messages::Plan`].
    pub(crate) fn note(&mut self, line: Message) {
        self.notes.push(line);
    }

    /// Adds lines that the reply shows too.
    pub(crate) fn warn(&mut self, lines: impl IntoIterator<Item = Message>) {
        self.warnings.extend(lines);
    }

    /// Adds a loss that the model does not find, with the refusal for a caller who has not accepted it.
    pub(crate) fn object(&mut self, loss: Consequence, refusal: Message) {
        self.consequences.push(loss);
        self.objection = Some(refusal);
    }

    /// The volume with this name, unless it is deleted.
    ///
    /// # Errors
    /// If there is none.
    pub fn volume(&self, name: &str) -> Result<Arc<VolumeRecord>, Refusal> {
        let name: VolumeName = name.parse()?;
        let found = self.state.volume(&name).and_then(|record| self.state.shared_volume(record.id));
        Ok(found.cloned().ok_or(Rejection::NoSuchVolume(name))?)
    }

    /// The same, if this node is its primary.
    pub(crate) fn served_volume(&self, name: &str) -> Result<Arc<VolumeRecord>, Refusal> {
        let record = self.volume(name)?;
        if record.primary != self.node.name {
            let message = message!("volume-served-by-other-node", volume = name, node = record.primary);
            return Err(Refusal::Elsewhere(message));
        }
        Ok(record)
    }

    pub(crate) fn is_reachable(&self, node: &NodeName) -> bool {
        *node == self.node.name || self.facts.is_linked
    }

    pub(crate) fn key(&self) -> Result<Key, Refusal> {
        gathered(self.input.key.clone())
    }

    /// The commands to commit. There are none if they would change nothing.
    pub fn commands(&self) -> &[Command] {
        if self.is_changed { &self.commands } else { &[] }
    }

    /// Whether only a quorum can carry it out, or confirm that it changes nothing.
    pub fn needs_quorum(&self) -> bool {
        !self.commands.is_empty() || matches!(self.action, Some(Change::Move(..)))
    }

    pub fn pool_action(&self) -> Option<&PoolAction> {
        self.pool_action.as_ref()
    }

    pub fn awaited_volumes(&self) -> Vec<VolumeId> {
        self.awaited.iter().copied().collect()
    }

    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// All of it, for the model.
    pub fn change(&self) -> Change {
        let batch = Command::Batch(self.commands().to_vec());
        match &self.action {
            Some(effect) if !self.is_changed => effect.clone(),
            // A stored format may have no batches, and cannot be raised until a lost member is removed.
            _ if self.state.check_format(&batch).is_err() => Change::Commands(self.commands().to_vec()),
            _ => Change::Commands(vec![batch]),
        }
    }

    /// Adds the consequences that the model finds.
    ///
    /// # Errors
    /// If the state rejects the commands as a whole.
    pub fn assess(&mut self) -> Result<(), Refusal> {
        self.consequences.splice(..0, self.facts.impact(&self.change())?);
        Ok(())
    }

    /// Refuses a plan that loses what its call was not asked to destroy, unless the caller accepts that.
    ///
    /// # Errors
    /// With the losses.
    pub fn check_consent(&self, purpose: Purpose) -> Result<(), Refusal> {
        let losses = self.consequences_from(purpose, Verdict::Stops);
        if losses.is_empty() || self.caller.accepts_loss {
            return Ok(());
        }
        let losses = Message::clauses(losses.into_iter().take(MAX_NAMED_LOSSES));
        Err(Refusal::Impossible(
            self.objection.clone().unwrap_or_else(|| message!("change-would-lose", losses)),
        ))
    }

    /// The warnings of the reply, with the consequences that the call was not asked for.
    pub fn warnings(&self, purpose: Purpose) -> Vec<Message> {
        [self.warnings.clone(), self.consequences_from(purpose, Verdict::Warns)].concat()
    }

    /// The answer to a dry run.
    pub fn impact(&self, purpose: Purpose) -> Impact {
        let verdicts = self.consequences.iter().map(|consequence| purpose.verdict(consequence));
        let worst = verdicts.chain(self.warnings.first().map(|_| Verdict::Warns)).max();
        let worst = worst.unwrap_or(Verdict::GoesAhead);
        let encode = |consequence: &Consequence| {
            consequence.encode(self.caller.scope.as_ref(), purpose.verdict(consequence) == Verdict::GoesAhead)
        };
        let change = self.change();
        let silent = silent_nodes(&self.facts).filter(|_| change.needs_reports(&self.facts.state));
        let lines = self.warnings.iter().chain(&self.notes).cloned().chain(silent);
        Impact {
            act: String::new(),
            unchanged: !self.is_changed && self.action.is_none(),
            claims: change.claim().and_then(|claim| serde_json::to_vec(&claim).ok()).unwrap_or_default(),
            lines: gemel_rpc::text::plan(lines, false).lines,
            consequences: self.consequences.iter().map(encode).collect(),
            verdict: if self.caller.accepts_loss { worst.min(Verdict::Warns) } else { worst }
                .name()
                .to_owned(),
        }
    }

    /// The response of a call that answers with its plan.
    pub fn description(&self, purpose: Purpose, is_dry_run: bool) -> messages::Plan {
        if !is_dry_run {
            return gemel_rpc::text::plan(self.notes.clone(), true);
        }
        let stop = self.check_consent(purpose).err().map(|_| message!("change-would-stop"));
        let lines = self.notes.iter().cloned().chain(self.warnings(purpose)).chain(stop);
        let Impact { verdict, claims, .. } = self.impact(purpose);
        messages::Plan { verdict, claims, ..gemel_rpc::text::plan(lines, false) }
    }

    fn consequences_from(&self, purpose: Purpose, least: Verdict) -> Vec<Message> {
        let chosen = self.consequences.iter().filter(|consequence| purpose.verdict(consequence) >= least);
        chosen.map(|consequence| consequence.message(self.caller.scope.as_ref())).collect()
    }
}

impl Event {
    pub(crate) fn with(&mut self, key: &'static str, value: impl ToString) -> &mut Self {
        self.evidence.push((key, value.to_string()));
        self
    }
}

/// What a prediction from these facts leaves out.
pub fn silent_nodes(facts: &Facts) -> impl Iterator<Item = Message> {
    let silent = facts.nodes.iter().filter(|(_, node)| node.pool.is_none());
    silent.map(|(node, _)| message!("impact-node-silent", node))
}

/// The claims of earlier dry runs, from the sequence of JSON values in their [`Impact`]s.
pub fn decode_claims(encoded: &[u8]) -> impl Iterator<Item = Change> {
    serde_json::Deserializer::from_slice(encoded).into_iter().map_while(|change| Change::claim(&change.ok()?))
}

/// A part of the [`Input`] that the request's call has to gather.
pub(crate) fn gathered<T>(input: Option<T>) -> Result<T, Refusal> {
    input.ok_or_else(|| Refusal::Broken(Message::plain("an input of the plan was not gathered")))
}

fn apply(state: &mut ControlState, command: Command) -> Result<Outcome, Rejection> {
    state.check_format(&command)?;
    state.apply(state.applied_index() + 1, command)
}

/// An error travels in a header, whose size clients limit.
const MAX_NAMED_LOSSES: usize = 6;
