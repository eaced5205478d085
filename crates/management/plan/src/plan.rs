//! A plan while it is being made: the facts, the commands so far with the state that they lead to, and what to tell the caller.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::Refusal;
use crate::disks::PoolAction;
use crate::questions::{Answers, Open, Question};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::user::Role;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::{Message, message};
use gemel_model::conditions::members::is_in_service;
use gemel_model::conditions::volumes::state_of;
use gemel_model::facts::Facts;
use gemel_model::impact::Shortage;
use gemel_model::impact::{Change, Consequence, Purpose, Verdict};
use gemel_node::engine::EngineReport;
use gemel_peer::quorum::QuorumStatus;
use gemel_rpc::management::VolumeState;
use gemel_rpc::management::{self as messages, Impact};

/// A request that changes something.
pub trait Planner {
    /// What it may take away without being confirmed.
    const PURPOSE: Purpose = Purpose::HARMLESS;

    /// Whether it is answered only once it is in force for the hosts of both nodes.
    const CHANGES_ACCESS: bool = false;

    /// Whether it waits for this node's other changes. One that must work while they are stuck does not.
    const IS_ORDERED: bool = true;

    /// Whether it reads or compares secrets.
    const READS_SECRETS: bool = false;

    /// Its response, or what remains to be done or read after the commit.
    type Outcome;

    /// Adds the request's changes to a plan.
    ///
    /// # Errors
    /// If the request is refused. The plan is then of no further use.
    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal>;

    /// Adds those of several requests, and asks the questions of all at once.
    ///
    /// # Errors
    /// If one is refused.
    fn plan_all(requests: &[Self], plan: &mut Plan) -> Result<Vec<Self::Outcome>, Refusal>
    where
        Self: Sized,
    {
        gemel_replication::all(requests.iter().map(|request| request.plan(plan)))
    }
}

/// The changes of one call.
pub struct Plan {
    /// The facts before the changes. They have the nodes' reports only if those were gathered.
    pub facts: Facts,
    pub node: LocalNode,
    pub caller: Caller,
    /// What it may take away without being confirmed.
    pub purpose: Purpose,
    /// The members as this node of a pair sees them.
    pub quorum: Option<Arc<QuorumStatus>>,
    pub answers: Answers,
    pub(crate) open: Open,
    /// Whether it goes ahead without waiting for the nodes' reports.
    pub is_urgent: bool,
    /// Why a part of the request is refused. The rest is carried out, and then the call fails.
    pub shortfall: Option<Refusal>,
    /// The state after `commands`.
    state: Arc<ControlState>,
    commands: Vec<Command>,
    is_changed: bool,
    is_to_confirm: bool,
    /// What its action does, if it has one.
    action: Option<Change>,
    pool_action: Option<PoolAction>,
    awaited: BTreeSet<VolumeId>,
    events: Vec<Event>,
    notes: Vec<Message>,
    warnings: Vec<Message>,
    consequences: Vec<Consequence>,
    /// Losses that stop it, whatever its purpose.
    objections: Vec<Consequence>,
    /// The refusals for some of the consequences, in place of the usual one.
    refusals: Vec<Message>,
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
    /// Whether the other node has forwarded the call. Only that one knows the role.
    pub is_forwarded: bool,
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
    pub const NODE: Self = Self {
        role: Role::Administrator,
        scope: None,
        needs_user: false,
        accepts_loss: true,
        is_forwarded: false,
    };
}

impl Plan {
    pub fn new(facts: Facts, node: LocalNode, caller: Caller) -> Self {
        Self {
            state: facts.state.clone(),
            facts,
            node,
            caller,
            purpose: Purpose::HARMLESS,
            quorum: None,
            answers: Answers::default(),
            open: Open::default(),
            is_urgent: false,
            shortfall: None,
            commands: Vec::new(),
            is_changed: false,
            is_to_confirm: false,
            action: None,
            pool_action: None,
            awaited: BTreeSet::new(),
            events: Vec::new(),
            notes: Vec::new(),
            warnings: Vec::new(),
            consequences: Vec::new(),
            objections: Vec::new(),
            refusals: Vec::new(),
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

    /// Adds commands that are valid only together.
    pub(crate) fn apply_together(&mut self, commands: Vec<Command>) -> Result<(), Rejection> {
        self.is_changed |=
            apply(Arc::make_mut(&mut self.state), Command::Batch(commands.clone()))?.is_change();
        self.commands.extend(commands);
        Ok(())
    }

    /// Has the commit confirm that the configuration is the newest, although nothing changes.
    pub(crate) fn confirm_state(&mut self) {
        self.is_to_confirm = true;
    }

    /// Leaves the commands so far to its action, which plans them again.
    pub(crate) fn postpone(&mut self) {
        self.action = Some(self.change());
        (self.commands, self.is_changed, self.events, self.awaited) = Default::default();
        self.state = self.facts.state.clone();
    }

    /// The state that a further command would lead to.
    pub(crate) fn state_after(&self, command: &Command) -> Result<ControlState, Refusal> {
        let mut next = ControlState::clone(&self.state);
        apply(&mut next, command.clone())?;
        Ok(next)
    }

    /// The first of the pools of these nodes that a change does not fit into. Refuses if the space of one is unknown.
    pub(crate) fn shortage(
        &mut self,
        change: &Change,
        nodes: &[NodeName],
    ) -> Result<Option<Shortage>, Refusal> {
        let mut facts = Facts::clone(&*self.reports()?);
        facts.state = self.facts.state.clone();
        match nodes.iter().find(|node| !facts.knows_space(node)) {
            Some(node) => Err(Refusal::Impossible(message!("pool-space-unknown", node))),
            None => Ok(facts.shortages(change)?.into_iter().find(|shortage| nodes.contains(&shortage.node))),
        }
    }

    /// The commands so far and a further one.
    pub(crate) fn change_with(&self, further: Option<Command>) -> Change {
        Change::Commands(self.commands.iter().cloned().chain(further).collect())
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

    pub(crate) fn add_event(&mut self, event: Event) {
        self.events.push(event);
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
        if self.refusals.last() != Some(&refusal) {
            self.refusals.push(refusal);
        }
    }

    /// Adds the loss of data that the facts do not list.
    pub(crate) fn discard(&mut self, volume: VolumeId, what: Message) {
        self.consequences.push(self.discarding(volume, what));
    }

    /// The same for a loss that the caller has to accept.
    pub(crate) fn sacrifice(&mut self, volume: VolumeId, what: Message) {
        self.objections.push(self.discarding(volume, what));
    }

    fn discarding(&self, volume: VolumeId, what: Message) -> Consequence {
        Consequence::discarding(self.facts.state.shared_volume(volume).into_iter().cloned().collect(), what)
    }

    /// Ends a host's formatting of a volume, because it has finished or something else is about to write.
    pub(crate) fn end_formatting(&mut self, volume: &VolumeName) -> Result<(), Refusal> {
        if self.state.is_formatting(volume) {
            self.apply(Command::Hosts(HostCommand::SetFormatting {
                volume: self.key(volume)?,
                owner: None,
            }))?;
        }
        Ok(())
    }

    /// How commands name the volume that has this name now.
    pub(crate) fn key(&self, name: &VolumeName) -> Result<gemel_cluster::state::VolumeKey, Rejection> {
        Ok(self.state.key(self.state.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?))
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
        self.served(self.volume(name)?)
    }

    pub(crate) fn served(&self, record: Arc<VolumeRecord>) -> Result<Arc<VolumeRecord>, Refusal> {
        if record.primary != self.node.name {
            let message =
                message!("volume-served-by-other-node", volume = record.name, node = record.primary);
            return Err(Refusal::Elsewhere(message));
        }
        Ok(record)
    }

    /// The same as [`Self::volume`], also for a deleted volume that is retained for its snapshots.
    pub(crate) fn snapshot_source(&self, name: &VolumeName) -> Result<Arc<VolumeRecord>, Refusal> {
        let found = self.state.snapshot_source(name).and_then(|record| self.state.shared_volume(record.id));
        Ok(found.cloned().ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?)
    }

    /// The named node, or else this one.
    pub(crate) fn node_or_own(&self, name: &str) -> Result<NodeName, Refusal> {
        let node = if name.is_empty() { self.node.name.clone() } else { name.parse()? };
        match self.state.nodes().any(|(known, _)| *known == node) {
            true => Ok(node),
            false => Err(Rejection::NoSuchNode(node).into()),
        }
    }

    /// Whether another member is in service, as this node or the witness sees it.
    pub(crate) fn is_up(&self, member: &NodeName) -> bool {
        let is_node = self.state.nodes().any(|(node, _)| node == member);
        self.quorum.as_ref().is_some_and(|status| {
            is_in_service(status, member) || is_node && status.view.is_told_of_other_node
        })
    }

    pub(crate) fn is_offline(&self, record: &VolumeRecord, report: &EngineReport) -> bool {
        state_of(record, &self.node.name, report, &self.facts.own.served_by_other, &|| {
            self.is_up(&record.primary)
        }) == VolumeState::Offline
    }

    pub(crate) fn is_reachable(&self, node: &NodeName) -> bool {
        *node == self.node.name || self.facts.is_linked
    }

    /// The commands to commit. There are none if they would change nothing.
    pub fn commands(&self) -> &[Command] {
        if self.is_changed { &self.commands } else { &[] }
    }

    /// Whether only a quorum can carry it out, or confirm that it changes nothing.
    pub fn needs_quorum(&self) -> bool {
        let is_postponed = matches!(&self.action, Some(Change::Commands(commands)) if !commands.is_empty());
        !self.commands.is_empty()
            || self.is_to_confirm
            || is_postponed
            || matches!(self.action, Some(Change::Move(..)))
    }

    /// The reads that it has asked for in vain.
    pub fn take_reads(&mut self) -> Vec<Question> {
        std::mem::take(&mut self.open.reads)
    }

    /// The steps that are due before its commit.
    pub fn take_steps(&mut self) -> Vec<Question> {
        std::mem::take(&mut self.open.steps)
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

    /// The commands, and what its action does beside them.
    fn changes(&self) -> impl Iterator<Item = Change> + use<> {
        std::iter::once(self.change()).chain(self.action.clone().filter(|_| self.is_changed))
    }

    /// Whether its consequences may depend on more than the control state.
    pub fn needs_reports(&self) -> bool {
        self.changes().any(|change| change.needs_reports(&self.facts.state))
    }

    /// Adds the consequences that the model finds.
    ///
    /// # Errors
    /// If the state rejects the commands as a whole.
    pub fn assess(&mut self) -> Result<(), Refusal> {
        for change in self.changes() {
            self.consequences.splice(..0, self.facts.impact(&change)?);
        }
        Ok(())
    }

    /// Refuses a plan that loses what its call was not asked to destroy, unless the caller accepts that.
    ///
    /// # Errors
    /// With the losses.
    pub fn check_consent(&self) -> Result<(), Refusal> {
        let losses = self.consequences_from(Verdict::Stops);
        if losses.is_empty() || self.caller.accepts_loss {
            return Ok(());
        }
        Err(Refusal::Impossible(match &self.refusals[..] {
            [only] => only.clone(),
            _ => message!("change-would-lose", losses = named_losses(losses)),
        }))
    }

    /// The warnings of the reply, with the consequences that the call was not asked for.
    pub fn warnings(&self) -> Vec<Message> {
        [self.warnings.clone(), self.consequences_from(Verdict::Warns)].concat()
    }

    /// The answer to a dry run.
    pub fn impact(&self) -> Impact {
        let verdicts = self.verdicts().map(|(_, verdict)| verdict);
        let worst = verdicts.chain(self.warnings.first().map(|_| Verdict::Warns)).max();
        let worst = worst.unwrap_or(Verdict::GoesAhead);
        let encode = |(consequence, verdict): (&Consequence, _)| {
            consequence.encode(self.caller.scope.as_ref(), verdict == Verdict::GoesAhead)
        };
        let change = self.change();
        let silent = silent_nodes(&self.facts).filter(|_| self.needs_reports());
        let lines = self.warnings.iter().chain(&self.notes).cloned().chain(silent);
        Impact {
            act: String::new(),
            unchanged: !self.is_changed && self.action.is_none(),
            claims: change.claim().and_then(|claim| serde_json::to_vec(&claim).ok()).unwrap_or_default(),
            lines: gemel_rpc::text::plan(lines, false).lines,
            consequences: self.verdicts().map(encode).collect(),
            verdict: if self.caller.accepts_loss { worst.min(Verdict::Warns) } else { worst }
                .name()
                .to_owned(),
        }
    }

    /// The response of a call that answers with its plan.
    pub fn description(&self, is_dry_run: bool) -> messages::Plan {
        if !is_dry_run {
            return gemel_rpc::text::plan(self.notes.clone(), self.is_changed || self.action.is_some());
        }
        let stop = self.check_consent().err().map(|_| message!("change-would-stop"));
        let lines = self.notes.iter().cloned().chain(self.warnings()).chain(stop);
        let Impact { verdict, claims, .. } = self.impact();
        messages::Plan { verdict, claims, ..gemel_rpc::text::plan(lines, false) }
    }

    fn verdicts(&self) -> impl Iterator<Item = (&Consequence, Verdict)> {
        let judged =
            self.consequences.iter().map(|consequence| (consequence, self.purpose.verdict(consequence)));
        self.objections.iter().map(|loss| (loss, Verdict::Stops)).chain(judged)
    }

    fn consequences_from(&self, least: Verdict) -> Vec<Message> {
        let chosen = self.verdicts().filter(|(_, verdict)| *verdict >= least);
        chosen.map(|(consequence, _)| consequence.message(self.caller.scope.as_ref())).collect()
    }
}

impl Event {
    pub(crate) fn with(&mut self, key: &'static str, value: impl ToString) -> &mut Self {
        self.evidence.push((key, value.to_string()));
        self
    }
}

/// The first few of these losses.
pub fn named_losses(losses: impl IntoIterator<Item = Message>) -> Message {
    Message::clauses(losses.into_iter().take(MAX_NAMED_LOSSES))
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

fn apply(state: &mut ControlState, command: Command) -> Result<Outcome, Rejection> {
    state.check_format(&command)?;
    state.apply(state.applied_index() + 1, command)
}

/// An error travels in a header, whose size clients limit.
const MAX_NAMED_LOSSES: usize = 6;
