//! The nexuses of a logical unit: the attached ones with their unit attentions, and the lost ones.
//!
//! A nexus starts with a login ([`LogicalUnit::attach`]) and ends with its loss ([`LogicalUnit::detach`]). The number
//! of lost nexuses that are remembered is bounded ([`limits::LOST_NEXUSES`]).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use super::attention::UnitAttentions;
use super::fence::{HostKey, HostPath};
use super::identity::{ALL_PORTS, InitiatorPort, Nexus, NexusId, TargetPort};
use super::limits;
use super::logical_unit::LogicalUnit;
use super::mutant::{self, Mutant};
use super::operation::Access;
use super::probe::{HostProbe, ProbeRequest};
use super::reservation::state::Registrant;
use super::sense::{AdditionalSense, Sense};
use super::task_set::Drain;
use super::write_access::without_host_id;
use gemel_base::units::VolumeId;
use gemel_throttle::Throttle;
use gemel_volume::device::BlockDevice;

/// The nexuses of one logical unit.
#[derive(Default)]
pub(super) struct Nexuses {
    attached: RefCell<BTreeMap<NexusId, AttachedNexus>>,
    next: Cell<u64>,
    /// Nexuses that were lost, oldest first.
    lost: RefCell<VecDeque<Nexus>>,
}

/// The state of an attached nexus.
struct AttachedNexus {
    nexus: Nexus,
    path: Rc<HostPath>,
    attentions: UnitAttentions,
    /// The name of its target, if that is not the volume's own.
    target: Option<Rc<str>>,
    /// For a session on another node, the callback that reports its pending unit attentions.
    watch: Option<AttentionWatch>,
    /// For a session on this node, what holds its commands back before the task set.
    throttle: Option<(Throttle, VolumeId)>,
    /// For a session on another node, the latest session on this node with the same initiator port and target port.
    twin: Option<NexusId>,
}

/// Called on each change of a nexus's unit attentions, with all that are then pending.
pub type AttentionWatch = Rc<dyn Fn(Vec<AdditionalSense>)>;

impl AttachedNexus {
    fn establish(&mut self, code: AdditionalSense) {
        self.attentions.establish(code);
        self.notify();
    }

    fn clear(&mut self, code: AdditionalSense) {
        self.attentions.clear(code);
        self.notify();
    }

    fn take(&mut self) -> Option<Sense> {
        let taken = self.attentions.take()?;
        self.notify();
        Some(taken)
    }

    fn notify(&self) {
        if let Some(watch) = &self.watch {
            watch(self.attentions.pending());
        }
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Attaches a nexus when an initiator logs in. Its first unit attention reports a power on, or a nexus loss if it
    /// was attached before. Its host is never probed.
    pub fn attach(&self, nexus: Nexus) -> NexusId {
        self.attach_through(nexus, None, None)
    }

    /// Like [`Self::attach`], for a session with this shared target, and these probes.
    pub(super) fn attach_through(
        &self,
        nexus: Nexus,
        target: Option<Rc<str>>,
        probe: Option<HostProbe>,
    ) -> NexusId {
        let id = self.attach_nexus(nexus.clone(), target, probe, None);
        for earlier in self.twins_of(id) {
            self.set_twin(earlier, id);
            // Requests that the device already has are ordered before those of the new session.
            drop(self.tasks.abort_nexus(earlier));
        }
        if let Some(path) = self.forwarding() {
            path.attach(id, nexus, self.take_attentions(id));
        }
        id
    }

    /// `relay` passes probes to the other node.
    pub(super) fn attach_nexus(
        &self,
        nexus: Nexus,
        target: Option<Rc<str>>,
        probe: Option<HostProbe>,
        relay: Option<Box<dyn Fn(ProbeRequest)>>,
    ) -> NexusId {
        let path = HostPath::new(self.host_key(&nexus), probe, relay);
        let id = NexusId(self.nexuses.next.get());
        self.nexuses.next.set(id.0 + 1);
        let mut lost = self.nexuses.lost.borrow_mut();
        let returns = lost.iter().position(|known| *known == nexus);
        let code = match returns {
            Some(index) => {
                lost.remove(index);
                AdditionalSense::NEXUS_LOSS_OCCURRED
            }
            None => AdditionalSense::POWER_ON_RESET,
        };
        let mut attentions = UnitAttentions::default();
        attentions.establish(code);
        let attached =
            AttachedNexus { nexus, path, attentions, target, watch: None, throttle: None, twin: None };
        self.nexuses.attached.borrow_mut().insert(id, attached);
        id
    }

    /// Call this when initiators may belong to other hosts than before.
    pub fn hosts_changed(&self) {
        for attached in self.nexuses.attached.borrow().values() {
            let host = self.host_key(&attached.nexus);
            if attached.path.host.replace(host) != host {
                self.fence.reset();
            }
        }
    }

    fn host_key(&self, nexus: &Nexus) -> HostKey {
        let initiator = without_host_id(&nexus.initiator.name);
        HostKey::of(self.services.node.host_of(initiator).as_deref().unwrap_or(initiator))
    }

    pub(super) fn host_path(&self, nexus: NexusId) -> Option<Rc<HostPath>> {
        self.nexuses.attached.borrow().get(&nexus).map(|attached| attached.path.clone())
    }

    /// The sessions of the same I_T nexus on the other node. They exist for a moment when a floating address moves.
    pub(super) fn twins_of(&self, id: NexusId) -> Vec<NexusId> {
        let nexuses = self.nexuses.attached.borrow();
        // All paths of an NVMe host have one name.
        let Some(own) = nexuses.get(&id).filter(|entry| entry.nexus.target_port.relative_id != ALL_PORTS)
        else {
            return Vec::new();
        };
        let is_twin = |other: &AttachedNexus| {
            other.watch.is_some() != own.watch.is_some()
                && other.nexus.target_port.relative_id == own.nexus.target_port.relative_id
                && other.nexus.initiator == own.nexus.initiator
        };
        nexuses.iter().filter(|(_, other)| is_twin(other)).map(|(id, _)| *id).collect()
    }

    pub(super) fn set_twin(&self, forwarded: NexusId, own: NexusId) {
        if let Some(attached) = self.nexuses.attached.borrow_mut().get_mut(&forwarded) {
            attached.twin = Some(own);
        }
    }

    /// Whether a forwarded nexus must start no command, because its host may have repeated that command in a session on
    /// this node (I16). A later login here reinstates the session. An earlier one holds it back until that has ended.
    pub(super) fn is_superseded(&self, forwarded: NexusId) -> bool {
        let nexuses = self.nexuses.attached.borrow();
        let twin = nexuses.get(&forwarded).and_then(|attached| attached.twin);
        twin.is_some_and(|twin| twin > forwarded || nexuses.contains_key(&twin))
    }

    /// Ends a nexus on logout, connection loss or session reinstatement, and aborts its tasks. The session may be
    /// reinstated once the drain has completed.
    pub fn detach(&self, nexus: NexusId) -> Drain {
        let is_own = !self.is_forwarded(nexus);
        if let Some(attached) = self.nexuses.attached.borrow_mut().remove(&nexus) {
            let mut lost = self.nexuses.lost.borrow_mut();
            if lost.len() == limits::LOST_NEXUSES {
                lost.pop_front();
            }
            lost.push_back(attached.nexus);
            self.fence.path_lost(&attached.path);
        }
        if let Some(path) = self.forwarding().filter(|_| is_own) {
            path.detach(nexus);
        }
        self.reservations.nexus_lost(nexus);
        self.copy_results.borrow_mut().nexus_lost(nexus);
        self.tokens.nexus_lost(nexus);
        if mutant::is(Mutant::NexusLossAbortsNothing) {
            return self.tasks.abort_nexus(NexusId(u64::MAX));
        }
        self.tasks.abort_nexus(nexus)
    }

    pub(super) fn set_throttle(&self, nexus: NexusId, throttle: Throttle, volume: VolumeId) {
        if let Some(attached) = self.nexuses.attached.borrow_mut().get_mut(&nexus) {
            attached.throttle = Some((throttle, volume));
        }
    }

    /// Extends an abort to the commands that this node's transports hold back for the affected nexuses (I16).
    pub(super) fn revoke_permits(&self, is_affected: impl Fn(NexusId) -> bool) {
        let nexuses = self.nexuses.attached.borrow();
        let affected = nexuses.iter().filter(|(id, _)| is_affected(**id));
        for (throttle, volume) in affected.filter_map(|(_, attached)| attached.throttle.as_ref()) {
            throttle.revoke(*volume);
        }
    }

    pub(super) fn is_attached(&self, nexus: NexusId) -> bool {
        self.nexuses.attached.borrow().contains_key(&nexus)
    }

    pub(super) fn attached_nexuses(&self) -> Vec<NexusId> {
        self.nexuses.attached.borrow().keys().copied().collect()
    }

    /// Applies `look` to a nexus, if it is attached.
    pub(super) fn with_nexus<T>(&self, nexus: NexusId, look: impl FnOnce(&Nexus) -> T) -> Option<T> {
        self.nexuses.attached.borrow().get(&nexus).map(|attached| look(&attached.nexus))
    }

    /// The attached nexuses of a registrant: one, or none.
    pub(super) fn nexuses_of(&self, registrant: &Registrant) -> Vec<NexusId> {
        let nexuses = self.nexuses.attached.borrow();
        let matching =
            nexuses.iter().filter(|(_, attached)| Registrant::from(&attached.nexus) == *registrant);
        matching.map(|(id, _)| *id).collect()
    }

    /// The attached ports of the initiator called `name`.
    pub(super) fn initiator_ports(&self, name: &str) -> Vec<InitiatorPort> {
        let nexuses = self.nexuses.attached.borrow();
        let ports = nexuses.values().map(|attached| &attached.nexus.initiator);
        ports.filter(|port| port.name == name).cloned().collect()
    }

    /// Whether the reservations allow `initiator` this kind of `access` through any of its ports.
    pub(super) fn initiator_has_access(&self, initiator: &InitiatorPort, access: Access) -> bool {
        let same = |other: &InitiatorPort| other.name == initiator.name;
        if let Some(holder) = self.reservations.reserved_by()
            && !self.with_nexus(holder, |nexus| same(&nexus.initiator)).unwrap_or(false)
        {
            return false;
        }
        let state = self.reservations.persistent();
        let stranger = Registrant { initiator: initiator.clone(), relative_target_port: 0 };
        state.permits(&stranger, access)
            || state
                .registrations()
                .any(|(registrant, _)| same(&registrant.initiator) && state.permits(registrant, access))
    }

    /// The name of the shared target that `nexus` came in through, if any.
    pub(super) fn shared_target(&self, nexus: NexusId) -> Option<String> {
        self.nexuses.attached.borrow().get(&nexus)?.target.as_deref().map(str::to_owned)
    }

    /// The port that `nexus` came in through.
    pub(super) fn target_port(&self, nexus: NexusId) -> TargetPort {
        let nexuses = self.nexuses.attached.borrow();
        // A nexus that is detached while its task runs gets no response, so any port will do.
        nexuses.get(&nexus).map_or(TargetPort { relative_id: 1, portal_group: 1 }, |n| n.nexus.target_port)
    }

    /// Establishes a unit attention for one nexus.
    pub(super) fn attention(&self, nexus: NexusId, code: AdditionalSense) {
        if let Some(attached) = self.nexuses.attached.borrow_mut().get_mut(&nexus) {
            attached.establish(code);
        }
    }

    /// Establishes a unit attention for all nexuses.
    pub(super) fn attention_to_all(&self, code: AdditionalSense) {
        for attached in self.nexuses.attached.borrow_mut().values_mut() {
            attached.establish(code);
        }
    }

    /// Establishes a unit attention for all nexuses but the one that caused it.
    pub(super) fn attention_to_others(&self, cause: NexusId, code: AdditionalSense) {
        for (id, attached) in self.nexuses.attached.borrow_mut().iter_mut() {
            if *id != cause {
                attached.establish(code);
            }
        }
    }

    pub(super) fn clear_attention(&self, nexus: NexusId, code: AdditionalSense) {
        if let Some(attached) = self.nexuses.attached.borrow_mut().get_mut(&nexus) {
            attached.clear(code);
        }
    }

    /// Establishes a unit attention for the nexuses of sessions at this node.
    pub(super) fn attention_to_own(&self, code: AdditionalSense) {
        let mut nexuses = self.nexuses.attached.borrow_mut();
        nexuses.values_mut().filter(|attached| attached.watch.is_none()).for_each(|one| one.establish(code));
    }

    pub(super) fn has_attention(&self, nexus: NexusId) -> bool {
        self.nexuses.attached.borrow().get(&nexus).is_some_and(|attached| !attached.attentions.is_empty())
    }

    /// The unit attentions of a nexus, here and on the serving node.
    pub(super) fn pending_attentions(&self, nexus: NexusId) -> Vec<AdditionalSense> {
        let here = self.nexuses.attached.borrow().get(&nexus).map(|attached| attached.attentions.pending());
        here.into_iter()
            .chain(self.forwarding().map(|path| path.pending_attentions(nexus)))
            .flatten()
            .collect()
    }

    /// Whether the session of a nexus is at another node.
    pub(super) fn is_forwarded(&self, nexus: NexusId) -> bool {
        self.nexuses.attached.borrow().get(&nexus).is_some_and(|attached| attached.watch.is_some())
    }

    pub(super) fn watch_attentions(&self, nexus: NexusId, watch: AttentionWatch) {
        if let Some(attached) = self.nexuses.attached.borrow_mut().get_mut(&nexus) {
            attached.watch = Some(watch);
        }
    }

    /// The attached nexuses of sessions at this node.
    pub(super) fn own_nexuses(&self) -> Vec<(NexusId, Nexus)> {
        let nexuses = self.nexuses.attached.borrow();
        let own = nexuses
            .iter()
            .filter(|(_, attached)| attached.watch.is_none() || mutant::is(Mutant::ForwardedAgain));
        own.map(|(id, attached)| (*id, attached.nexus.clone())).collect()
    }

    pub(super) fn take_attention(&self, nexus: NexusId) -> Option<Sense> {
        self.nexuses.attached.borrow_mut().get_mut(&nexus)?.take()
    }
}
