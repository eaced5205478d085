//! Stopping nodes, forming a pair, and issuing identities. These plans end in an action of this node, and most need no quorum.

use std::time::Duration;

use crate::cluster::only_in_sync_on;
use crate::volumes::mirrored;
use crate::{Plan, Planner, Refusal};
use gemel_cluster::name::{AlertName, NodeName};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, ToMessage, message};
use gemel_model::failure::Failure;
use gemel_model::impact::{Change, Purpose};
use gemel_node::volume_names::list;
use gemel_peer::joining::service::JoinServiceError;
use gemel_peer::joining::token_store::DEFAULT_VALIDITY;
use gemel_replication::pairing::all_paired;
use gemel_rpc::management as messages;

/// A request that has passed its checks, and that the node now carries out.
pub struct Checked<R>(pub R);

pub struct NewAdministrator(pub NodeName);

pub struct NewJoinToken {
    pub member: NodeName,
    pub validity: Duration,
}

/// The progress of stopping all mirrored volumes, according to the control state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StopProgress {
    /// Stopped, and certified to be identical on both replicas.
    pub on_both: Vec<String>,
    /// In sync, and not stopped yet.
    pub open: Vec<String>,
    /// In sync on only one node, which is given with the name.
    pub alone: Vec<(String, NodeName)>,
}

impl StopProgress {
    pub fn of(state: &ControlState) -> Self {
        let mut progress = Self::default();
        for record in mirrored(state) {
            let name = record.name.to_string();
            if record.in_sync.len() == 1 {
                progress.alone.push((name, record.primary.clone()));
            } else if record.is_certified() {
                progress.on_both.push(name);
            } else {
                progress.open.push(name);
            }
        }
        progress
    }

    /// The message that names the volumes that are in sync on only one node.
    pub fn alone_in_words(&self) -> Message {
        let names: Vec<String> = self.alone.iter().map(|(volume, _)| volume.clone()).collect();
        let node = self.alone.first().map_or("", |(_, node)| node.as_str());
        message!("stop-volumes-on-one-node", volumes = list(&names), node)
    }
}

impl Planner for messages::ShutdownNodeRequest {
    const PURPOSE: Purpose = Purpose::STOPS_NODE;
    const IS_ORDERED: bool = false;
    type Outcome = Checked<Self>;

    fn plan(&self, plan: &mut Plan) -> Result<Checked<Self>, Refusal> {
        let node = plan.node_or_own(&self.node)?;
        if node != plan.node.name {
            return Err(Refusal::Elsewhere(message!("shutdown-on-wrong-node", node)));
        }
        plan.is_urgent = self.force || self.cluster;
        plan.caller.accepts_loss |= self.force;
        if !plan.is_urgent {
            let (facts, state) = (plan.reports()?, plan.state());
            let is_migrating = gemel_jobs::migration::running(&state).next().is_some();
            if let Some(reason) = is_migrating.then(|| facts.dependence_on(&node)).flatten() {
                return Err(Refusal::Impossible(message!("shutdown-node-needed", reason)));
            }
            let stranded = facts.not_taken_over(&node);
            if !stranded.is_empty() {
                return Err(Refusal::Impossible(message!(
                    "shutdown-without-successor",
                    volumes = list(&stranded)
                )));
            }
            if let Some(volumes) = only_in_sync_on(&state, &node) {
                return Err(Refusal::Impossible(message!("shutdown-not-in-sync", node, volumes)));
            }
        }
        plan.act(Some(Change::Fail(vec![Failure::Shutdown(node)])));
        Ok(Checked(self.clone()))
    }
}

/// `force` also allows it if only one of the nodes will be able to start some volume afterwards.
impl Planner for messages::ShutdownClusterRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    const IS_ORDERED: bool = false;
    type Outcome = Checked<Self>;

    fn plan(&self, plan: &mut Plan) -> Result<Checked<Self>, Refusal> {
        let (state, progress) = (plan.state(), StopProgress::of(&plan.state()));
        let gone = state.nodes().map(|(node, _)| node).find(|node| !plan.is_reachable(node));
        let obstacle = match (&plan.quorum, gone) {
            (None, _) => message!("cluster-shutdown-needs-pair"),
            (Some(status), _) if !status.view.has_majority() => message!("cluster-shutdown-needs-quorum"),
            (_, Some(node)) if !self.force => message!("cluster-shutdown-node-unreachable", node),
            _ if !self.force && !progress.alone.is_empty() => {
                message!("cluster-shutdown-not-in-sync", problem = progress.alone_in_words())
            }
            _ => {
                plan.act(Some(Change::Fail(
                    state.nodes().map(|(node, _)| Failure::Node(node.clone())).collect(),
                )));
                return Ok(Checked(*self));
            }
        };
        Err(Refusal::Impossible(obstacle))
    }
}

impl Planner for messages::StopVolumesRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    const IS_ORDERED: bool = false;
    type Outcome = Checked<Self>;

    fn plan(&self, plan: &mut Plan) -> Result<Checked<Self>, Refusal> {
        plan.act(None);
        Ok(Checked(*self))
    }
}

impl Planner for messages::TestAlertsRequest {
    const IS_ORDERED: bool = false;
    type Outcome = Checked<Self>;

    fn plan(&self, plan: &mut Plan) -> Result<Checked<Self>, Refusal> {
        let only: Option<AlertName> = (!self.name.is_empty()).then(|| self.name.parse()).transpose()?;
        if !plan.state().alerts().any(|(name, _)| only.as_ref().is_none_or(|only| only == name)) {
            return Err(Refusal::NotFound(match only {
                Some(name) => message!("alert-recipient-not-found", name),
                None => message!("alert-test-no-recipients"),
            }));
        }
        plan.act(None);
        Ok(Checked(self.clone()))
    }
}

impl Planner for messages::CreateAdministratorRequest {
    const IS_ORDERED: bool = false;
    type Outcome = NewAdministrator;

    fn plan(&self, plan: &mut Plan) -> Result<NewAdministrator, Refusal> {
        let name: NodeName = self.name.parse()?;
        if !plan.node.is_in_pair {
            return Err(Refusal::Impossible(message!("identities-need-pair")));
        }
        if plan.state().is_revoked(name.as_str()) {
            return Err(Refusal::Impossible(message!("identity-name-revoked", name)));
        }
        plan.state().check_not_rotating()?;
        plan.check_authority()?;
        plan.act(None);
        Ok(NewAdministrator(name))
    }
}

impl Planner for messages::CreateJoinTokenRequest {
    const IS_ORDERED: bool = false;
    type Outcome = NewJoinToken;

    fn plan(&self, plan: &mut Plan) -> Result<NewJoinToken, Refusal> {
        let name: NodeName = self.name.parse()?;
        let status =
            plan.quorum.clone().ok_or_else(|| Refusal::Impossible(message!("single-node-has-no-members")))?;
        plan.state().check_not_rotating()?;
        if status.peers.iter().all(|peer| peer.name != name) {
            return Err(Refusal::NotFound(
                JoinServiceError::NoSuchSeat { own: plan.node.name.clone(), name }.to_message(),
            ));
        }
        if plan.is_up(&name) {
            return Err(Refusal::Impossible(message!("join-member-in-service", name)));
        }
        plan.act(None);
        let validity =
            if self.valid_seconds == 0 { DEFAULT_VALIDITY } else { Duration::from_secs(self.valid_seconds) };
        Ok(NewJoinToken { member: name, validity })
    }
}

impl Planner for messages::FormPairRequest {
    type Outcome = Checked<Self>;

    fn plan(&self, plan: &mut Plan) -> Result<Checked<Self>, Refusal> {
        let ([peer, witness], path) = plan.pairing(self.clone())?;
        plan.note(message!(
            "pairing-plan-members",
            node = plan.node.name,
            peer,
            witness,
            path = path.display()
        ));
        plan.note(message!("pairing-plan-restart"));
        plan.note(message!("pairing-plan-certificate"));
        plan.note(message!("pairing-plan-next", peer, witness));
        for (remote, _) in all_paired(&plan.state()).filter(|(_, remote)| remote.addresses.is_empty()) {
            plan.note(message!("pairing-plan-remote", remote, peer));
        }
        plan.act(None);
        Ok(Checked(self.clone()))
    }
}

/// Plans the restart as a single node. That needs no majority: while fewer than three vote, the others have none either.
pub(crate) fn undo_pairing(plan: &mut Plan) -> Result<(), Refusal> {
    plan.check_unpairing()?;
    plan.note(message!("pairing-plan-undo", node = plan.node.name));
    plan.note(message!("pairing-plan-restart"));
    let state = plan.state();
    let mirrored = Vec::from_iter(mirrored(&state));
    let purged =
        Vec::from_iter(state.deleted_volumes().filter(|record| !record.in_sync.contains(&plan.node.name)));
    let names = |records: &[&VolumeRecord]| {
        list(&Vec::from_iter(records.iter().map(|record| record.name.to_string())))
    };
    if !mirrored.is_empty() && plan.facts.is_linked {
        return Err(Refusal::Impossible(message!("pairing-undo-mirrored", volumes = names(&mirrored))));
    }
    if let Some(first) = mirrored.first().or(purged.first()) {
        let losses = [
            // Without a majority, this node cannot know whether its last entries were committed.
            (!mirrored.is_empty()).then(|| message!("pairing-undo-may-lose", volumes = names(&mirrored))),
            (!purged.is_empty()).then(|| message!("impact-purged", volumes = names(&purged))),
        ];
        plan.sacrifice(first.id, Message::clauses(losses.into_iter().flatten()));
    }
    plan.act(None);
    Ok(())
}
