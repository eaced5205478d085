//! A mirrored volume's logical unit on a node, exported as the data plane does it. Its device is attached when the node
//! starts serving and detached when it stops.
//!
//! The device reports to the oracle which command uses it, and in which service period.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;

use super::oracle::Operation;
use super::room::{DataPlane, Incarnation};
use super::{Cluster, Feature, NAMES, SIZE_BYTES, name};
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::quorum::ProposalError;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_pair::{Hosts, ServedStore};
use gemel_scsi::asymmetric_access::{AccessAuthority, AccessState, ActivationFailed, GroupAccess};
use gemel_scsi::chunk_semaphore::ChunkSemaphore;
use gemel_scsi::copy::NoOtherUnits;
use gemel_scsi::forward::forwarder::ForwardingUnit;
use gemel_scsi::identity::{Identity, TargetPort};
use gemel_scsi::limits::ANSWER_TIME;
use gemel_scsi::logical_unit::{LogicalUnit, NodeState, Services};
use gemel_scsi::reservation::{PersistedReservations, ReservationStore, SaveFailed};
use gemel_scsi::space::{PoolSpace, Space};
use gemel_store::Store;
use gemel_store_api::space::{Headroom, SpaceLimits};
use gemel_volume::Volume;
use gemel_volume::device::{
    AllocationRun, BlockDevice, CompareOutcome, DeviceError, DeviceGeometry, SmallWrite,
};
use gemel_volume::watch::Watch;

pub(super) type Unit = LogicalUnit<Device>;

/// A volume's exported LUN on one node.
pub(super) struct ExportedLun {
    pub unit: Rc<Unit>,
    saver_epoch: Rc<Cell<u32>>,
    pub record: VolumeRecord,
    /// The state of the node that does not serve.
    other: AccessState,
}

/// The portal group of a node.
pub(super) fn portal_group(node: usize) -> u16 {
    node as u16 + 1
}

pub(super) fn target_port(node: usize) -> TargetPort {
    TargetPort { relative_id: portal_group(node), portal_group: portal_group(node) }
}

impl DataPlane {
    pub(super) fn unit(&self, volume: VolumeId) -> Option<Rc<Unit>> {
        self.luns.borrow().get(&volume).map(|lun| lun.unit.clone())
    }

    pub(super) async fn take_state(self: &Rc<Self>, state: &ControlState) {
        let own = self.incarnation().index;
        self.is_awaiting.set(false);
        let is_served =
            |record: &&VolumeRecord| record.redundancy == Redundancy::Mirrored && record.recovery.is_none();
        for record in state.volumes().filter(is_served) {
            if !self.end_local_service(record.id) {
                self.is_awaiting.set(true);
                continue;
            }
            let is_known =
                self.luns.borrow().contains_key(&record.id) && !self.local.borrow().contains_key(&record.id);
            if record.must_unlink_first(is_known) && self.store.origin(record.id).is_some() {
                self.cluster.count_event("links removed at the start");
                if self.store.unlink_clone(record.id).await.is_err() {
                    self.is_awaiting.set(true);
                    continue;
                }
            }
            if self.follow_migration(state, record, is_known).await.is_err() {
                self.is_awaiting.set(true);
                continue;
            }
            if !is_known {
                if let Err(error) = self.create_replica(state, record).await {
                    self.cluster.trace(|| format!("{} cannot export a volume: {error}", NAMES[own]));
                    self.is_awaiting.set(true);
                    continue;
                }
                self.local.borrow_mut().remove(&record.id);
                self.present(record);
            }
            self.update(own, record);
        }
        self.forget_lost(state);
        self.follow_group_rollbacks(state);
        let mut all = state.changed_volumes(None);
        all.extend(self.luns.borrow().keys());
        all.retain(|id| !self.local.borrow().contains_key(id));
        self.node.handle_changes(state, &all);
        self.purge(state).await;
        self.seen_index.set(state.applied_index());
    }

    /// Frees the space of purged volumes, clones first, once they are no longer served.
    async fn purge(&self, state: &ControlState) {
        let incarnation = self.incarnation();
        let node = name(incarnation.index);
        let awaited = state.tombstones().filter(|(_, tombstone)| tombstone.awaiting.contains(&node));
        for volume in Vec::from_iter(awaited.map(|(id, _)| id)).into_iter().rev() {
            let is_served = self.luns.borrow().get(&volume).is_some_and(|lun| lun.unit.has_device());
            if is_served
                || self.store.newest(volume).is_some() && self.store.drop_volume(volume).await.is_err()
            {
                return self.is_awaiting.set(true);
            }
            self.remove_lun(volume);
            drop(incarnation.member.propose(Command::VolumePurged { volume, node: node.clone() }));
        }
    }

    pub(super) fn remove_lun(&self, volume: VolumeId) {
        self.forwarding.front.remove(volume);
        self.luns.borrow_mut().remove(&volume);
    }

    /// Creates a volume's logical unit, unless it has one.
    pub(super) fn present(self: &Rc<Self>, record: &VolumeRecord) {
        if self.unit(record.id).is_some() {
            return;
        }
        let incarnation = self.incarnation();
        let identity = Identity {
            volume: record.name.to_string(),
            uuid: [record.id.0 as u8; 16],
            target_name: format!("iqn.2026-11.io.gemel:demo:{}", record.name),
            target_ports: (0..2).map(target_port).collect(),
            revision: *b"0.1 ",
            physical_block_bytes: 4096,
            non_rotating: true,
        };
        let saver_epoch = Rc::new(Cell::new(record.epoch));
        let saver = ReservationSaver {
            incarnation: Rc::downgrade(&incarnation),
            volume: record.id,
            epoch: saver_epoch.clone(),
        };
        let authority =
            Rc::new(Authority { index: incarnation.index, volume: record.id, data: Rc::downgrade(self) });
        let services = Services {
            runtime: incarnation.world.clone(),
            reservations: Rc::new(saver),
            copies: Rc::new(NoOtherUnits),
            space: Rc::new(UnlimitedSpace),
            access: authority.clone(),
            node: authority,
            chunks: ChunkSemaphore::default(),
        };
        let unit = LogicalUnit::without_device(identity, geometry(record), services);
        let forwarding: Rc<dyn ForwardingUnit> = unit.clone();
        let other = match self.cluster.has(Feature::Forwarding) {
            true => AccessState::ActiveNonOptimized,
            false => AccessState::Standby,
        };
        let lun = ExportedLun { unit, saver_epoch, record: record.clone(), other };
        self.luns.borrow_mut().insert(record.id, lun);
        self.forwarding.front.add(record.id, Rc::downgrade(&forwarding));
    }

    pub(super) fn update(&self, own: usize, record: &VolumeRecord) {
        let mut luns = self.luns.borrow_mut();
        let Some(lun) = luns.get_mut(&record.id) else { return };
        lun.saver_epoch.set(record.epoch);
        let is_moved = lun.record.primary != record.primary;
        lun.record = record.clone();
        if !lun.unit.has_device() {
            if let Err(error) = lun.unit.learn_reservations(&reservations(record)) {
                self.cluster.fail(format!("reservations cannot be read: {error}"));
            }
            if is_moved || record.primary != name(own) {
                lun.unit.set_access_states(&lun.access(primary_of(record), AccessState::ActiveOptimized));
            }
        }
    }
}

pub(super) fn geometry(record: &VolumeRecord) -> DeviceGeometry {
    DeviceGeometry::of_bytes(SIZE_BYTES, record.sector.bytes())
}

fn primary_of(record: &VolumeRecord) -> usize {
    super::member_named(&record.primary)
}

fn reservations(record: &VolumeRecord) -> PersistedReservations {
    match record.reservations.encoded.as_slice() {
        [] => PersistedReservations::default(),
        encoded => serde_json::from_slice(encoded).unwrap(),
    }
}

impl ExportedLun {
    /// The access states of both portal groups, with `state` for the serving node.
    fn access(&self, serving: usize, state: AccessState) -> Vec<GroupAccess> {
        let group = |node: usize| GroupAccess {
            portal_group: portal_group(node),
            state: if node == serving { state } else { self.other },
            preferred: node == primary_of(&self.record),
        };
        (0..2).map(group).collect()
    }
}

/// Gives hosts access to the volumes that the node serves.
pub(super) struct HostAccess {
    pub incarnation: Weak<Incarnation>,
    pub luns: Rc<RefCell<BTreeMap<VolumeId, ExportedLun>>>,
}

impl HostAccess {
    fn attach_volume(&self, record: &VolumeRecord, volume: Volume<ServedStore<Store>>) -> Result<(), String> {
        let luns = self.luns.borrow();
        let (lun, incarnation) =
            (luns.get(&record.id).ok_or("no exported LUN")?, self.incarnation.upgrade().ok_or("no node")?);
        incarnation.cluster.check_epoch(&incarnation, record.id, record.epoch);
        let period = incarnation.cluster.oracle.begin_service(record.id);
        incarnation.cluster.trace(|| {
            format!("{} serves volume {} in epoch {}", NAMES[incarnation.index], record.id.0, record.epoch)
        });
        let device = Device { volume, period, cluster: incarnation.cluster.clone() };
        let data = incarnation.data().ok_or("no data plane")?;
        data.forwarding.front.serves_itself(record.id);
        let attached = lun.unit.attach_device(device, &reservations(&lun.record));
        lun.unit.set_access_states(&lun.access(incarnation.index, AccessState::ActiveOptimized));
        data.store.bind_space(record.id, true);
        if record.redundancy == Redundancy::Mirrored {
            data.forwarding.service.serve(record.id, &lun.unit);
        }
        attached.map_err(|error| error.to_string())
    }
}

impl Hosts<Store> for HostAccess {
    fn attach(
        &self,
        record: &VolumeRecord,
        volume: Volume<ServedStore<Store>>,
    ) -> LocalBoxFuture<'static, Result<(), gemel_message::Message>> {
        Box::pin(std::future::ready(
            self.attach_volume(record, volume).map_err(gemel_message::Message::plain),
        ))
    }

    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()> {
        let luns = self.luns.borrow();
        let (Some(lun), Some(incarnation)) = (luns.get(&volume), self.incarnation.upgrade()) else {
            return Box::pin(std::future::ready(()));
        };
        incarnation
            .cluster
            .trace(|| format!("{} stops serving volume {}", NAMES[incarnation.index], volume.0));
        lun.unit.set_access_states(&lun.access(incarnation.index, AccessState::Transitioning));
        let detached = lun.unit.detach_device();
        if let Some(data) = incarnation.data() {
            data.store.bind_space(volume, false);
            data.forwarding.service.stop(volume);
            data.forwarding.front.begin(volume);
        }
        detached
    }

    fn permitted(&self, volume: VolumeId) {
        if let Some(lun) = self.luns.borrow().get(&volume) {
            lun.unit.look_again();
        }
    }
}

struct Authority {
    index: usize,
    volume: VolumeId,
    data: Weak<DataPlane>,
}

impl AccessAuthority for Authority {
    fn is_local(&self, group: u16) -> bool {
        group == portal_group(self.index)
    }

    fn may_serve(&self) -> bool {
        self.data.upgrade().is_some_and(|data| data.may_serve(self.volume))
    }

    fn is_movable(&self) -> bool {
        true
    }

    fn is_moved_by_hosts(&self) -> bool {
        false
    }

    fn activate(&self, _: u16) -> LocalBoxFuture<'_, Result<(), ActivationFailed>> {
        Box::pin(std::future::ready(Err(ActivationFailed("only the simulator moves volumes".to_owned()))))
    }
}

impl NodeState for Authority {
    fn is_store_stuck(&self) -> bool {
        self.data.upgrade().is_some_and(|data| data.incarnation().member.store.get() == StoreHealth::Stuck)
    }

    fn answer_time(&self) -> Duration {
        ANSWER_TIME / 100
    }
}

/// Keeps reservations in the control state.
struct ReservationSaver {
    incarnation: Weak<Incarnation>,
    volume: VolumeId,
    epoch: Rc<Cell<u32>>,
}

impl ReservationStore for ReservationSaver {
    fn save(&self, state: PersistedReservations) -> LocalBoxFuture<'_, Result<(), SaveFailed>> {
        Box::pin(async move {
            let failed = |why: String| SaveFailed(why.into());
            let incarnation =
                self.incarnation.upgrade().ok_or_else(|| failed("the node is down".to_owned()))?;
            let mut epoch = self.epoch.get();
            loop {
                let known = incarnation.member.state();
                let record = known.volume_by_id(self.volume).ok_or_else(|| failed("no volume".to_owned()))?;
                let present = record.epoch_of_server(
                    epoch,
                    &name(incarnation.index),
                    Some(incarnation.member.incarnation_id),
                );
                let present = present.ok_or_else(|| failed("it is not served here any more".to_owned()))?;
                if present > epoch {
                    incarnation
                        .cluster
                        .count_event("reservation saves in an epoch unknown to the data plane");
                }
                epoch = present;
                let command = Command::SaveReservations {
                    volume: self.volume,
                    epoch,
                    expected_revision: Some(record.reservations.revision),
                    registration_count: state.registrations.len() as u32,
                    encoded: serde_json::to_vec(&state).unwrap(),
                };
                match incarnation.clone().propose(command).await {
                    Some(Ok(_)) => return Ok(()),
                    Some(Err(ProposalError::Rejected(Rejection::StaleReservations { .. }))) => {
                        incarnation.cluster.count_event("conflicting reservation saves");
                    }
                    Some(Err(ProposalError::Rejected(Rejection::StaleEpoch { .. }))) => {}
                    other => return Err(failed(format!("{other:?}"))),
                }
            }
        })
    }
}

struct UnlimitedSpace;

impl PoolSpace for UnlimitedSpace {
    fn space(&self) -> Space {
        let pool = Headroom { capacity_bytes: 1 << 30, free_bytes: 1 << 30 };
        Space {
            rooms: SpaceLimits { pool, ..SpaceLimits::default() },
            volume_used_bytes: 0,
            threshold_percent: 1,
        }
    }
}

/// A volume during one service period.
pub(super) struct Device {
    volume: Volume<ServedStore<Store>>,
    period: u64,
    cluster: Rc<Cluster>,
}

impl Device {
    pub(super) fn volume(&self) -> &Volume<ServedStore<Store>> {
        &self.volume
    }

    pub(super) fn period(&self) -> u64 {
        self.period
    }

    /// A command that lacks space has no effect after that.
    fn note_error(&self, using: &DeviceUse, error: &DeviceError) {
        if let (DeviceError::OutOfSpace, [operation]) = (error, &using.0[..]) {
            self.cluster.count_event("writes refused for lack of space");
            self.cluster.oracle.rule_out(operation);
        }
    }

    /// Records that the commands that are executing start using the device.
    fn begin(&self) -> DeviceUse {
        let operations = self.cluster.oracle.executing();
        for operation in &operations {
            self.cluster.begin_use(operation, self.volume.id(), self.period);
        }
        DeviceUse(operations)
    }
}

/// A use of the device, until it is dropped.
struct DeviceUse(Vec<Rc<Operation>>);

impl Drop for DeviceUse {
    fn drop(&mut self) {
        for operation in &self.0 {
            operation.uses.set(operation.uses.get() - 1);
        }
    }
}

impl BlockDevice for Device {
    fn geometry(&self) -> DeviceGeometry {
        self.volume.geometry()
    }

    async fn read(&self, address: u64, count: u64) -> Result<Vec<Bytes>, DeviceError> {
        self.volume.read(address, count).await
    }

    async fn read_cached(&self, address: u64, count: u64, mode: ReadMode) -> Result<Fetched, DeviceError> {
        self.volume.read_cached(address, count, mode).await
    }

    async fn write(&self, address: u64, data: Vec<Bytes>) -> Result<(), DeviceError> {
        let using = self.begin();
        let before = self.volume.latest_version();
        self.volume.write(address, data).await.inspect_err(|error| self.note_error(&using, error))?;
        self.cluster.record_acknowledgement(self.volume.id(), before);
        Ok(())
    }

    async fn write_together(&self, writes: &[SmallWrite<'_>]) -> Option<Result<(), DeviceError>> {
        let _use = self.begin();
        self.volume.write_together(writes).await
    }

    async fn write_same(&self, address: u64, count: u64, pattern: Bytes) -> Result<(), DeviceError> {
        let _use = self.begin();
        self.volume.write_same(address, count, pattern).await
    }

    async fn compare_and_write(
        &self,
        address: u64,
        compare: Bytes,
        data: Bytes,
    ) -> Result<CompareOutcome, DeviceError> {
        let using = self.begin();
        self.volume
            .compare_and_write(address, compare, data)
            .await
            .inspect_err(|error| self.note_error(&using, error))
    }

    async fn unmap(&self, address: u64, count: u64) -> Result<(), DeviceError> {
        let using = self.begin();
        self.volume.unmap(address, count).await.inspect_err(|error| self.note_error(&using, error))
    }

    async fn flush(&self) -> Result<(), DeviceError> {
        self.volume.flush().await
    }

    async fn share(&self, start: u64, source: &Self, from: u64, length: u64) -> Result<bool, DeviceError> {
        let _use = self.begin();
        self.volume.share(start, &source.volume, from, length).await
    }

    async fn watch(&self, ranges: &[Range<u64>]) -> Result<Option<Watch>, DeviceError> {
        self.volume.watch(ranges).await
    }

    async fn allocation(
        &self,
        address: u64,
        count: u64,
        limit: usize,
    ) -> Result<Vec<AllocationRun>, DeviceError> {
        self.volume.allocation(address, count, limit).await
    }
}
