//! What a controller has told its host, and the asynchronous events for what has changed since (NVMe 1.4 section 5.2).
//!
//! An event is reported once, and again only after the host has read its log page.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::discovery::Record;
use crate::limits;
use crate::status::Status;
use gemel_base::signal::Signal;
use gemel_scsi::asymmetric_access::AccessState;
use gemel_scsi::sense::AdditionalSense;
use gemel_scsi::session::{Presence, Session};
use gemel_volume::device::BlockDevice;

#[derive(Default)]
pub(crate) struct Events {
    pub(super) state: RefCell<State>,
    changed: Signal,
}

#[derive(Default)]
pub(super) struct State {
    /// The feature Asynchronous Event Configuration.
    pub(super) enabled: u32,
    /// The events by log page: those that have occurred, and those that were reported.
    pending: BTreeSet<u8>,
    masked: BTreeSet<u8>,
    requests: usize,
    is_over: bool,
    pub(super) namespaces: BTreeMap<u32, Namespace>,
    pub(super) changed_namespaces: BTreeSet<u32>,
    /// New namespaces, with the time until they are announced again. If Linux finds another volume at a known identifier, it
    /// removes the old one, and adds the new one only in its next scan.
    repeats: BTreeMap<u32, Duration>,
    /// Namespaces that Identify could not describe. Linux asks again only after a notice.
    pub(super) withheld: BTreeSet<u32>,
    pub(super) records: Vec<Record>,
    /// Counts the changes of the ANA states, or of the records.
    pub(super) generation: u64,
    /// Reservation notifications: their number, type and namespace.
    pub(super) notifications: VecDeque<(u64, u8, u32)>,
    notified: u64,
    /// The feature Reservation Notification Mask, by namespace.
    pub(super) notification_masks: BTreeMap<u32, u32>,
}

#[derive(Clone, Copy)]
pub(super) struct Namespace {
    /// Its UUID, its blocks and whether it is read-only, when it was last online.
    attributes: Option<([u8; 16], u64, bool)>,
    pub(super) ana_state: u8,
    pub(super) changes: u64,
}

impl Events {
    /// Takes the namespaces as they are, without an event.
    pub(super) fn start<D: BlockDevice + 'static>(
        &self,
        session: &Session<D>,
        host: &str,
        portal_group: u16,
    ) {
        self.refresh(session, host, portal_group);
        let mut state = self.state.borrow_mut();
        state.pending.clear();
        state.changed_namespaces.clear();
    }

    pub(super) fn refresh<D: BlockDevice + 'static>(
        &self,
        session: &Session<D>,
        host: &str,
        portal_group: u16,
    ) {
        let state = &mut *self.state.borrow_mut();
        let (mut former, pending) = (std::mem::take(&mut state.namespaces), state.pending.len());
        for lun in
            session.inventory().luns().into_iter().take_while(|lun| u32::from(*lun) < limits::NAMESPACES)
        {
            let id = u32::from(lun) + 1;
            let before = former.remove(&id);
            let presence = session.inventory().find(lun);
            let is_due = state.withheld.contains(&id)
                && matches!(&presence, Presence::Online(_, unit) if unit.is_up_to_date());
            let (attributes, ana_state) = match presence {
                Presence::Online(_, unit) => (
                    Some((unit.identity().uuid, unit.geometry().block_count, unit.is_read_only_for(host))),
                    ana_state(unit.access_state(portal_group)),
                ),
                _ => (before.and_then(|seen| seen.attributes), INACCESSIBLE),
            };
            if before.is_none_or(|seen| seen.attributes.map(|known| known.0) != attributes.map(|now| now.0)) {
                state.repeats.insert(id, REPEAT_DELAY);
            }
            if is_due || before.is_none_or(|seen| seen.attributes != attributes) {
                state.withheld.remove(&id);
                state.changed_namespaces.insert(id);
                state.pending.insert(CHANGED_NAMESPACES);
            }
            let is_changed = before.is_none_or(|seen| seen.ana_state != ana_state);
            state.generation += u64::from(is_changed);
            // A host that hears of a transition stops using the path, although its commands would only wait.
            state.pending.extend((is_changed && ana_state != CHANGE).then_some(ANA));
            let changes = before.map_or(0, |seen| seen.changes) + u64::from(is_changed);
            state.namespaces.insert(id, Namespace { attributes, ana_state, changes });
        }
        state.pending.extend((!former.is_empty()).then_some(CHANGED_NAMESPACES));
        state.generation += u64::from(!former.is_empty());
        state.notification_masks.retain(|id, _| !former.contains_key(id));
        state.changed_namespaces.extend(former.into_keys());
        if state.pending.len() > pending {
            self.changed.notify();
        }
    }

    /// Repeats the notices that are due after `elapsed` more.
    pub(super) fn pass(&self, elapsed: Duration) {
        let State { repeats, changed_namespaces, pending, .. } = &mut *self.state.borrow_mut();
        repeats.retain(|id, left| {
            *left = left.saturating_sub(elapsed);
            if left.is_zero() {
                changed_namespaces.insert(*id);
                pending.insert(CHANGED_NAMESPACES);
                self.changed.notify();
            }
            !left.is_zero()
        });
    }

    pub(super) fn set_records(&self, records: Vec<Record>) {
        let mut state = self.state.borrow_mut();
        if state.generation == 0 || state.records != records {
            let is_first = state.generation == 0;
            (state.records, state.generation) = (records, state.generation + 1);
            state.pending.extend((!is_first).then_some(DISCOVERY));
            self.changed.notify();
        }
    }

    /// Turns a unit attention into a reservation notification, if it is one.
    pub(crate) fn note_attention(&self, namespace: u32, code: AdditionalSense) {
        let Some(kind) = notification_type(code) else { return };
        let state = &mut *self.state.borrow_mut();
        if state.notification_masks.get(&namespace).is_none_or(|mask| mask & 1 << kind == 0) {
            state.notified += 1;
            if state.notifications.len() < limits::NOTIFICATIONS {
                state.notifications.push_back((state.notified, kind, namespace));
            }
            state.pending.insert(RESERVATIONS);
            self.changed.notify();
        }
    }

    pub(super) fn enable(&self, events: u32) {
        self.state.borrow_mut().enabled = events;
        self.changed.notify();
    }

    /// The host has read a log page.
    pub(super) fn acknowledge(&self, page: u8) {
        let mut state = self.state.borrow_mut();
        state.masked.remove(&page);
        if page != RESERVATIONS || state.notifications.is_empty() {
            state.pending.remove(&page);
        }
        self.changed.notify();
    }

    pub(super) fn end(&self) {
        self.state.borrow_mut().is_over = true;
        self.changed.notify();
    }

    /// Asynchronous Event Request: the result for the next event, or `None` once the controller has ended.
    pub(super) async fn next(&self) -> Result<Option<u64>, Status> {
        if self.state.borrow().requests == limits::EVENT_REQUESTS {
            return Err(Status::EVENT_REQUEST_LIMIT_EXCEEDED);
        }
        self.state.borrow_mut().requests += 1;
        self.changed.until(|| self.state.borrow().is_over || self.state.borrow().due().is_some()).await;
        let mut state = self.state.borrow_mut();
        state.requests -= 1;
        let due = state.due().filter(|_| !state.is_over);
        state.masked.extend(due.map(|(page, _)| page));
        Ok(due.map(|(page, kind)| u64::from(page) << 16 | kind))
    }
}

impl State {
    /// The log page of an event to report, and its information and type.
    fn due(&self) -> Option<(u8, u64)> {
        self.pending.difference(&self.masked).find_map(|page| {
            let (bit, kind) = match *page {
                CHANGED_NAMESPACES => (NAMESPACE_NOTICES, 0x0002),
                ANA => (ANA_NOTICES, 0x0302),
                DISCOVERY => (DISCOVERY_NOTICES, 0xf002),
                _ => (0, 0x0006),
            };
            (self.enabled & bit == bit).then_some((*page, kind))
        })
    }
}

/// The type of the reservation notification that a unit attention stands for.
pub(super) fn notification_type(code: AdditionalSense) -> Option<u8> {
    match code {
        AdditionalSense::REGISTRATIONS_PREEMPTED => Some(1),
        AdditionalSense::RESERVATIONS_RELEASED => Some(2),
        AdditionalSense::RESERVATIONS_PREEMPTED => Some(3),
        _ => None,
    }
}

fn ana_state(state: AccessState) -> u8 {
    match state {
        AccessState::ActiveOptimized => 1,
        AccessState::ActiveNonOptimized => 2,
        AccessState::Standby | AccessState::Unavailable => INACCESSIBLE,
        AccessState::Transitioning => CHANGE,
    }
}

const REPEAT_DELAY: Duration = Duration::from_secs(3);
/// Log pages.
pub(super) const CHANGED_NAMESPACES: u8 = 0x04;
pub(super) const ANA: u8 = 0x0c;
pub(super) const DISCOVERY: u8 = 0x70;
pub(super) const RESERVATIONS: u8 = 0x80;
/// The bits that announce and enable events.
pub(super) const NAMESPACE_NOTICES: u32 = 1 << 8;
pub(super) const ANA_NOTICES: u32 = 1 << 11;
pub(super) const DISCOVERY_NOTICES: u32 = 1 << 31;
/// ANA states.
const INACCESSIBLE: u8 = 3;
const CHANGE: u8 = 0xf;
