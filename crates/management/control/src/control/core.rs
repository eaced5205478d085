//! The replicated state, as every service uses it: reading it, changing it, and the checks that need nothing else.
//!
//! Guarantees: a command is durable when `apply` returns; a refused command changes nothing.

use std::sync::{Arc, Weak};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, MutexGuard};

use super::Refusal;
use super::machine::{Machine, applied};
use crate::opaque::Opaque;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_jobs::JobKind;
use gemel_message::{Message, message};
use gemel_model::conditions::members::is_in_service;
use gemel_model::impact::Change;
use gemel_node::event_log::EventReporter;
use gemel_node::remembered::Remembered;
use gemel_node::state_directory::StateDirectory;
use gemel_peer::quorum::{PeerStatus, QuorumHandle};
pub(super) use gemel_plan::{clamp, volumes::has_copy, volumes::mirrored};

/// The control state, and what every change of it needs.
pub struct Core {
    pub(super) node: NodeName,
    /// Writes to the event log.
    pub events: Opaque<EventReporter>,
    pub(super) records: Opaque<Arc<StateDirectory>>,
    machine: Opaque<Machine>,
    // Several calls issue commands concurrently, and each must be applied and take effect as a unit.
    changing: Mutex<()>,
    /// How jobs end whose results do not show that, by name, newest last.
    endings: Remembered<Vec<(String, String, Option<u32>)>>,
    /// Wakes those who wait for a change on a single node.
    applied: tokio::sync::watch::Sender<()>,
    /// How far the runner is with each job.
    pub(super) progress: gemel_jobs::Progress,
    /// The space that running calls are about to take. Their commits own these.
    pub(super) claims: gemel_base::sync::Mutex<Vec<Weak<Change>>>,
}

impl Core {
    pub(super) fn new(
        node: NodeName,
        machine: Machine,
        records: Arc<StateDirectory>,
        events: EventReporter,
    ) -> Self {
        Self {
            node,
            events: events.into(),
            endings: Remembered::load(records.path(), "endings.json"),
            records: records.into(),
            machine: machine.into(),
            changing: Mutex::default(),
            claims: Default::default(),
            applied: Default::default(),
            progress: Default::default(),
        }
    }

    /// Loads a fact from the state directory.
    pub(crate) fn remembered<T: Default + Serialize + DeserializeOwned + Send + 'static>(
        &self,
        name: &str,
    ) -> Remembered<T> {
        Remembered::load(self.records.path(), name)
    }

    pub(super) fn record_of(&self, name: &VolumeName) -> Result<VolumeRecord, Rejection> {
        let found = self.state().volume(name).cloned();
        found.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))
    }

    /// Whether the witness reports that the other node is up and able to serve, even if this node cannot reach it.
    pub(super) fn witness_reaches_other_node(&self) -> bool {
        self.quorum().is_some_and(|quorum| quorum.status().view.is_told_of_other_node)
    }

    /// Why a volume's epoch began.
    pub(crate) fn epoch_reason(&self, record: &VolumeRecord) -> Message {
        // A local volume begins an epoch only when it is opened.
        if record.redundancy != gemel_cluster::state::volume::Redundancy::Mirrored {
            let reopened = message!("epoch-reason-reopened", node = record.primary);
            if reopened.as_str() == record.reason {
                return reopened;
            }
        }
        self.quorum().map_or_else(|| record.reason_message(), |quorum| quorum.epoch_reason(record))
    }

    /// Whether a member can be given work. This node always can. One that waits for a vote has a link, but receives no control
    /// state and answers no call.
    pub fn is_reachable(&self, node: &NodeName) -> bool {
        *node == self.node || self.is_in_service(node)
    }

    /// Whether another member is reachable, and has a vote.
    pub(super) fn is_in_service(&self, member: &NodeName) -> bool {
        self.quorum().is_some_and(|quorum| is_in_service(&quorum.status(), member))
    }

    pub fn are_all_reachable(&self) -> bool {
        self.state().nodes().all(|(node, _)| self.is_reachable(node))
    }

    pub fn peer(&self, name: &NodeName) -> Option<PeerStatus> {
        let status = self.quorum()?.status();
        status.peers.iter().find(|peer| peer.name == *name).cloned()
    }

    /// Applies `commands` and makes them durable. A single node applies all or none; a pair applies them in order and stops at
    /// the first refusal.
    pub(super) async fn apply(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, Refusal> {
        self.machine.apply(commands).await.inspect(|_| self.applied.send_replace(()))
    }

    /// The space that this node's running calls are about to take.
    pub(super) fn claims(&self) -> Vec<Change> {
        let mut claims = self.claims.lock();
        claims.retain(|claim| claim.strong_count() > 0);
        claims.iter().filter_map(|claim| Some(Change::clone(&*claim.upgrade()?))).collect()
    }

    pub(super) fn log(&self, event: &gemel_plan::Event) {
        match event.is_warning {
            true => self.events.log_warning(event.kind, event.message.clone(), &event.evidence),
            false => self.events.log_info(event.kind, event.message.clone(), &event.evidence),
        }
    }

    /// Completes when the state may have changed after this call.
    pub(super) fn changed(&self) -> impl Future<Output = ()> + use<> {
        let (mut applied, mut states) = (self.applied.subscribe(), self.quorum().map(QuorumHandle::watch));
        states.iter_mut().for_each(tokio::sync::watch::Receiver::mark_unchanged);
        async move {
            tokio::select! {
                Some(()) = async { states.as_mut()?.changed().await.ok() } => {}
                _ = applied.changed() => {}
            }
        }
    }

    /// Records how a job counts once it no longer runs: as `done` or `cancelled`, or by the disk with this ID.
    pub(super) fn set_ending(&self, kind: JobKind, subject: &str, ending: &str) {
        if self.ending(kind, subject).as_deref() != Some(ending) {
            let (name, volume) = (gemel_jobs::name_of(kind, subject), self.volume_of_job(kind, subject));
            self.endings.update(|all| {
                all.retain(|(other, ..)| *other != name);
                all.drain(..all.len().saturating_sub(MAX_ENDINGS));
                all.push((name, ending.to_owned(), volume));
            });
        }
    }

    /// `None` also if another volume has taken the name since.
    pub(super) fn ending(&self, kind: JobKind, subject: &str) -> Option<String> {
        let (name, volume) = (gemel_jobs::name_of(kind, subject), self.volume_of_job(kind, subject));
        let all = self.endings.lock();
        let found =
            all.iter().find(|(other, _, number)| *other == name && (volume.is_none() || *number == volume));
        found.map(|(_, ending, _)| ending.clone())
    }

    /// The number of the volume that a job of this name concerns now.
    fn volume_of_job(&self, kind: JobKind, subject: &str) -> Option<u32> {
        let name = subject.parse().ok().filter(|_| kind <= JobKind::GroupRollback)?;
        self.state().volume(&name).map(|record| record.id.0)
    }

    /// This node and its runner's progress, as the records of jobs need them.
    pub(super) fn worker(&self) -> (&NodeName, &gemel_jobs::Progress) {
        (&self.node, &self.progress)
    }

    /// Applies one command and makes it durable. Returns whether anything has changed.
    pub(super) async fn change(&self, command: Command) -> Result<bool, Refusal> {
        Ok(changed(&self.apply(vec![command]).await?))
    }

    /// Applies all of `commands` or none. Returns whether anything has changed.
    pub(super) async fn apply_together(&self, commands: Vec<Command>) -> Result<bool, Refusal> {
        let commands = if commands.len() > 1 { vec![Command::Batch(commands)] } else { commands };
        Ok(changed(&self.apply(commands).await?))
    }

    /// Waits until this node's copy has every change that the cluster has acknowledged so far.
    pub async fn refresh(&self) -> Result<(), Refusal> {
        // It changes nothing, and never waits for the format to be raised.
        let nothing = Command::RecordWatermarks { watermarks: Default::default() };
        self.machine.apply(Vec::from_iter(self.quorum().map(|_| nothing))).await.map(drop)
    }

    /// Checks whether `command` would be accepted, without applying it.
    pub(super) fn check(&self, command: Command) -> Result<(), Refusal> {
        applied(&self.state(), vec![command]).map(drop)
    }

    /// This node's copy of the state, as it is now.
    pub fn state(&self) -> Arc<ControlState> {
        self.machine.state()
    }

    pub fn node(&self) -> &NodeName {
        &self.node
    }

    /// The quorum of a pair.
    pub fn quorum(&self) -> Option<&QuorumHandle> {
        self.machine.quorum()
    }

    /// Reads this node's copy of the control state.
    pub fn look<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        look(&self.state())
    }

    /// Whether a node belongs to the cluster.
    pub fn is_member(&self, node: &NodeName) -> bool {
        self.state().nodes().any(|(name, _)| name == node)
    }

    /// The portal group of this node.
    pub fn portal_group_tag(&self) -> u16 {
        self.look(|state| {
            let own = state.nodes().find(|(name, _)| **name == self.node);
            own.map_or(1, |(_, node)| node.portal_group_tag)
        })
    }

    /// Takes the change lock, which serializes management commands.
    pub(super) async fn change_lock(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    /// The message that the data plane is not responding.
    pub(super) fn not_responding_message(&self) -> Message {
        gemel_model::conditions::nodes::not_responding(&self.node)
    }

    /// Waits, with a timeout, until a volume's record satisfies `is_wanted`. Always false on a single node.
    pub async fn wait_for_volume(
        &self,
        name: &VolumeName,
        is_wanted: impl Fn(&VolumeRecord) -> bool,
    ) -> bool {
        let Some(quorum) = self.quorum() else { return false };
        quorum.state_becomes(PRIMARY_CHANGE_TIMEOUT, |state| state.volume(name).is_some_and(&is_wanted)).await
    }

    /// The same for a volume that may be deleted.
    pub(super) async fn wait_for_record(
        &self,
        id: VolumeId,
        is_wanted: impl Fn(&VolumeRecord) -> bool,
    ) -> bool {
        let Some(quorum) = self.quorum() else { return false };
        quorum
            .state_becomes(PRIMARY_CHANGE_TIMEOUT, |state| state.volume_by_id(id).is_some_and(&is_wanted))
            .await
    }

    /// The node that serves a volume.
    pub fn primary_of(&self, name: &str) -> Option<NodeName> {
        let name: VolumeName = name.parse().ok()?;
        self.state().volume(&name).map(|record| record.primary.clone())
    }

    /// The same, also for a deleted volume that is retained for its snapshots.
    pub fn primary_of_source(&self, name: &str) -> Option<NodeName> {
        let name: VolumeName = name.parse().ok()?;
        self.state().snapshot_source(&name).map(|record| record.primary.clone())
    }

    /// A volume that this node serves, which may be deleted and retained for its snapshots.
    pub(super) fn find_source(&self, name: &VolumeName) -> Result<VolumeRecord, Refusal> {
        self.look(|state| self.served_here(name, state.snapshot_source(name)).cloned())
    }

    /// The ID and size of a volume that this node serves.
    pub(super) fn find(&self, name: &VolumeName) -> Result<(VolumeId, u64), Refusal> {
        self.look(|state| {
            self.served_here(name, state.volume(name)).map(|record| (record.id, record.size_bytes))
        })
    }

    fn served_here<'a>(
        &self,
        name: &VolumeName,
        record: Option<&'a VolumeRecord>,
    ) -> Result<&'a VolumeRecord, Refusal> {
        let record = record.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        if record.primary != self.node {
            let message = message!("volume-served-by-other-node", volume = name, node = record.primary);
            return Err(Refusal::Elsewhere(message));
        }
        Ok(record)
    }
}

/// Whether idempotent commands changed anything.
pub(super) fn changed(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(Outcome::is_change)
}

const MAX_ENDINGS: usize = 1024;
/// Timeout for a change of a volume's primary.
const PRIMARY_CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);
