//! The volumes that the data plane serves. Each is a logical unit on a thin volume in the pool.

mod conversion;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use bytes::Bytes;

use self::conversion::{Mode, Serving};
use super::access::Access;
use super::disk_pool::DiskPool;
use super::reservations::{ReservationSaver, has_sanitize_mark};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::ControlState;
use gemel_message::ToMessage;
use gemel_message::{Message, message};
use gemel_mirror::Coverage;
use gemel_node::control_requests::NewEpoch;
use gemel_node::control_requests::{ControlHandle, ControlRequest};
use gemel_node::engine::ReportScope;
use gemel_node::engine::{EngineError, VolumeReport, VolumeSpec};
use gemel_pair::ServedStore;
use gemel_scsi::asymmetric_access::AccessAuthority;
use gemel_scsi::chunk_semaphore::ChunkSemaphore;
use gemel_scsi::copy::CopyResolver;
use gemel_scsi::identity::{Identity, InitiatorPort, TargetPort};
use gemel_scsi::logical_unit::{LogicalUnit, NodeState, Services};
use gemel_scsi::reservation::{PersistedReservations, ReservationStore, SaveFailed};
use gemel_scsi::space::{PoolSpace, Space};
use gemel_store::Store;
use gemel_throttle::Throttles;
use gemel_volume::device::DeviceGeometry;
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{Volume, VolumeParameters, VolumeServices};

/// A logical unit as the daemon serves it.
pub type Unit = LogicalUnit<Volume<ServedStore<Store>>>;

/// A volume in service.
pub struct ServedVolume {
    pub id: VolumeId,
    /// Its name when it was opened. [`Self::name`] returns the current one.
    name: RefCell<String>,
    /// A deleted volume gives up its target name to a new volume.
    target: RefCell<String>,
    /// Its logical unit, LUN 0 of the target.
    pub unit: Rc<Unit>,
    serving: Rc<Serving>,
}

impl ServedVolume {
    /// Its current name.
    pub fn name(&self) -> String {
        self.name.borrow().clone()
    }

    /// The current iSCSI name of its target.
    pub(crate) fn target(&self) -> String {
        self.target.borrow().clone()
    }
}

/// All volumes in service, by number.
pub struct Volumes {
    served: RefCell<BTreeMap<VolumeId, Rc<ServedVolume>>>,
    pool: Rc<DiskPool>,
    runtime: RuntimeHandle,
    buffers: BufferPool,
    access: Rc<Access>,
    pub(super) control: ControlHandle,
    /// The pool usage at which hosts are warned.
    soft_threshold_percent: u64,
    chunks: ChunkSemaphore,
    pub(crate) throttles: Throttles,
    pub(super) is_in_pair: Cell<bool>,
    /// The volumes that keep all their reservations when they are opened next.
    pub(super) resumed: RefCell<BTreeSet<VolumeId>>,
    /// The volumes of group rollbacks, with their targets.
    suspended: RefCell<BTreeMap<VolumeId, Version>>,
}

impl Volumes {
    /// An empty set of volumes on `pool`.
    pub fn new(
        pool: Rc<DiskPool>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        access: Rc<Access>,
        control: ControlHandle,
        soft_threshold_percent: u64,
    ) -> Rc<Self> {
        let served = RefCell::default();
        let (chunks, throttles) = Default::default();
        Rc::new(Self {
            served,
            pool,
            runtime,
            buffers,
            access,
            control,
            soft_threshold_percent,
            chunks,
            throttles,
            suspended: RefCell::default(),
            is_in_pair: Cell::default(),
            resumed: RefCell::default(),
        })
    }

    /// Opens local volumes and serves them. Returns the names of those that have failed, with the reasons.
    pub(super) async fn open(self: &Rc<Self>, specs: Vec<VolumeSpec>) -> Vec<(String, Message)> {
        let (mut opened, mut failures) = (Vec::new(), Vec::new());
        for spec in specs {
            match self.open_in_pool(&spec).await {
                Ok(first_sequence) => opened.push((spec, first_sequence)),
                Err(error) => failures.push((spec.name, error.to_message())),
            }
        }
        let first_sequences = Vec::from_iter(opened.iter().map(|(spec, first)| (spec.id, *first)));
        let epochs = self.control.ask(|reply| ControlRequest::BeginEpochs(first_sequences, reply)).await;
        for (index, (spec, first_sequence)) in opened.into_iter().enumerate() {
            let name = spec.name.clone();
            let served = async {
                let NewEpoch { number, reservations } =
                    epochs.as_ref().map_err(Message::clone)?[index].clone();
                self.serve(VolumeSpec { reservations, ..spec }, number, first_sequence).await
            };
            failures.extend(served.await.err().map(|error| (name, error.to_message())));
        }
        failures
    }

    /// Returns the first sequence number for the volume's writes.
    async fn open_in_pool(&self, spec: &VolumeSpec) -> Result<u64, EngineError> {
        self.until_not_mirrored(spec.id).await?;
        // Otherwise each attempt would begin an epoch.
        saved_reservations(spec)?;
        self.pool.check_label(spec.id, &spec.label)?;
        let first_sequence = self.pool.open_volume(spec.id, spec.is_new, spec.origin).await?;
        self.pool.set_label(spec.id, spec.label.clone()).await?;
        Ok(first_sequence)
    }

    async fn serve(
        self: &Rc<Self>,
        spec: VolumeSpec,
        epoch: u32,
        next_sequence: u64,
    ) -> Result<(), EngineError> {
        if self.pool.volume_record(spec.id).and_then(|record| Coverage::decode(&record))
            == Some(Coverage::Whole)
        {
            self.pool.save_volume_record(spec.id, &[]).await?;
        }
        let parameters = VolumeParameters {
            id: spec.id,
            epoch,
            next_sequence,
            geometry: DeviceGeometry::of_bytes(spec.size_bytes, spec.sector_bytes),
        };
        let services = VolumeServices {
            store: Rc::new(ServedStore::Local(self.pool.store().clone())),
            runtime: self.runtime.clone(),
            pool: self.buffers.clone(),
        };
        let volume = Volume::open(parameters, services);
        if let Some(served) = self.get(spec.id).filter(|served| !served.unit.has_device()) {
            return self.serve_formerly_mirrored(&served, &spec, epoch, volume);
        }
        let serving = Serving::new(Mode::Local, Rc::new(Cell::new(epoch)));
        let is_resumed = self.resumed.borrow_mut().remove(&spec.id);
        let is_marked = spec.reservations.as_deref().is_some_and(has_sanitize_mark);
        serving.sanitize_mark.set(is_marked);
        let saver = self.saver(spec.id, &serving);
        let restored = if is_resumed { saved_reservations(&spec)? } else { restored(&spec, &saver).await? };
        let services = self.services(&spec, &serving);
        let unit =
            LogicalUnit::new(identity(&self.with_both_ports(&spec), &self.pool), volume, services, &restored)
                .map_err(|error| unreadable(&spec, &error))?;
        unit.restore_sanitize_mark(is_marked);
        if let Some(volume) = unit.device() {
            volume.go_on_with_rollback();
        }
        self.pool.store().bind_space(spec.id, true);
        self.add(spec, unit, serving);
        Ok(())
    }

    /// Exports a mirrored volume without a device, which is attached only while this node is the primary. Reservations
    /// are saved under the current value of `epoch`.
    pub fn present(
        self: &Rc<Self>,
        spec: VolumeSpec,
        epoch: Rc<Cell<u32>>,
        access: Rc<dyn AccessAuthority>,
    ) -> Rc<Unit> {
        let serving = Serving::new(Mode::Mirrored(access), epoch);
        let services = self.services(&spec, &serving);
        let unit = LogicalUnit::without_device(
            identity(&spec, &self.pool),
            DeviceGeometry::of_bytes(spec.size_bytes, spec.sector_bytes),
            services,
        );
        self.add(spec, unit.clone(), serving);
        unit
    }

    fn services(
        self: &Rc<Self>,
        spec: &VolumeSpec,
        serving: &Rc<Serving>,
    ) -> Services<Volume<ServedStore<Store>>> {
        Services {
            runtime: self.runtime.clone(),
            reservations: Rc::new(self.saver(spec.id, serving)),
            copies: Rc::new(Resolver { volumes: Rc::downgrade(self) }),
            space: Rc::new(VolumeSpace {
                pool: self.pool.clone(),
                volume: spec.id,
                soft_threshold_percent: self.soft_threshold_percent,
            }),
            access: serving.clone(),
            chunks: self.chunks.clone(),
            node: Rc::new(ThisNode { pool: self.pool.clone(), access: self.access.clone() }),
        }
    }

    fn saver(&self, volume: VolumeId, serving: &Serving) -> ReservationSaver {
        let (epoch, sanitize_mark) = (serving.epoch.clone(), serving.sanitize_mark.clone());
        ReservationSaver { volume, epoch, control: self.control.clone(), sanitize_mark }
    }

    fn add(&self, spec: VolumeSpec, unit: Rc<Unit>, serving: Rc<Serving>) {
        unit.share_sanitize_mark(serving.sanitize_mark.clone());
        self.apply_access(spec.id, &unit);
        unit.set_suspended(self.rollback_target(spec.id).is_some());
        let served =
            ServedVolume { id: spec.id, name: RefCell::default(), target: RefCell::default(), unit, serving };
        self.served.borrow_mut().insert(served.id, Rc::new(served));
        self.configure(&spec);
    }

    /// The underlying pool.
    pub fn pool(&self) -> &Rc<DiskPool> {
        &self.pool
    }

    /// Gives a volume in service the settings in `spec`.
    pub(super) fn configure(&self, spec: &VolumeSpec) {
        let Some(served) = self.get(spec.id) else { return };
        served.name.replace(spec.name.clone());
        served.target.replace(spec.target.clone());
        served.unit.set_target_name(spec.target.clone());
        served.unit.rate_limiter().set(spec.limits);
        self.throttles.set(spec.id, spec.limits.operations_per_second, spec.limits.bytes_per_second);
        self.pool.store().set_space_rule(spec.id, spec.space);
        self.pool.store().set_tier_policy(spec.id, spec.tier);
    }

    pub(crate) fn apply_access(&self, id: VolumeId, unit: &Unit) {
        unit.set_write_access(self.access.write_access(id));
        unit.hosts_changed();
        if unit.device().is_some_and(|volume| volume.pin(self.access.pinned(id))) {
            unit.contents_changed();
        }
    }

    /// Suspends the volumes of group rollbacks, and no others.
    pub(super) fn follow_group_rollbacks(&self, state: &ControlState) {
        let targets = state.group_rollbacks().values().flat_map(|rollback| &rollback.plan.targets);
        let before = self.suspended.replace(targets.map(|(id, target)| (*id, *target)).collect());
        let now = self.suspended.borrow();
        for served in before.keys().chain(now.keys()).filter_map(|id| self.get(*id)) {
            served.unit.set_suspended(now.contains_key(&served.id));
        }
    }

    /// The target of a volume that a group rollback has suspended.
    pub(super) fn rollback_target(&self, id: VolumeId) -> Option<Version> {
        self.suspended.borrow().get(&id).copied()
    }

    /// The access rules.
    pub(super) fn access(&self) -> &Rc<Access> {
        &self.access
    }

    /// Removes all reservations and registrations of a volume that this node serves.
    pub async fn clear_reservations(&self, id: VolumeId) -> Result<(), EngineError> {
        let served = self.get(id).ok_or(EngineError::NoSuchVolume(id))?;
        match served.unit.clear_reservations().await {
            Ok(true) => Ok(()),
            Ok(false) => Err(EngineError::NotServedHere(served.name())),
            Err(error) => Err(EngineError::Failed(Message::plain(format!("{error}: {}", error.0)))),
        }
    }

    /// Stops serving a volume after its I/O has drained. The caller ends its sessions.
    pub async fn close(&self, id: VolumeId) {
        let served = self.served.borrow_mut().remove(&id);
        self.throttles.set(id, 0, 0);
        if let Some(device) = served.and_then(|served| served.unit.device()) {
            device.close().await;
        }
    }

    /// The volume with this number.
    pub fn get(&self, id: VolumeId) -> Option<Rc<ServedVolume>> {
        self.served.borrow().get(&id).cloned()
    }

    /// The volume of a target. A purged volume may still be open when its successor of the same name is.
    pub(crate) fn of_target(&self, target: &str) -> Option<Rc<ServedVolume>> {
        self.served.borrow().values().rfind(|served| *served.target.borrow() == target).cloned()
    }

    pub fn all(&self) -> Vec<Rc<ServedVolume>> {
        self.served.borrow().values().cloned().collect()
    }

    /// The served volumes that are being rolled back.
    pub(super) fn rolling_back(&self) -> Vec<Rc<Volume<ServedStore<Store>>>> {
        let served = self.served.borrow();
        let devices = served.values().filter_map(|served| served.unit.device());
        devices.filter(|volume| volume.rollback_progress().is_some()).collect()
    }

    /// The status of volumes, without session counts.
    pub(super) fn report(&self, scope: ReportScope) -> Vec<VolumeReport> {
        let report = |served: &Rc<ServedVolume>| {
            let device = served.unit.device();
            let summary = self.pool.store().snapshot_summary(served.id);
            // Internal snapshots of replicas and rollbacks are not counted.
            let is_listed = |record: &&Bytes| !SnapshotRecord::is_hidden(record);
            let stored = summary.kept_since_unix_ms;
            VolumeReport {
                id: served.id,
                name: served.name(),
                sessions: 0,
                commands: device.as_ref().map_or(0, |device| device.in_flight_count() as u64),
                used_bytes: self.pool.store().volume_used_bytes(served.id),
                snapshots: summary.records.iter().filter(is_listed).count() as u64,
                moments: summary.moment_count as u64,
                kept_since_unix_ms: device.as_ref().map_or(stored, |device| device.kept_since(stored)),
                snapshot_bytes: self.pool.store().volume_snapshot_bytes(served.id),
                rollback: device.as_ref().and_then(|device| device.rollback_status()),
                source: self
                    .pool
                    .store()
                    .source_link(served.id)
                    .map(|link| (link, self.pool.store().has_source(served.id))),
                is_local: self.is_local(served.id),
                part: None,
                reserved_by: served.unit.reserved_by(),
                statistics: device.map(|device| device.statistics()).unwrap_or_default(),
            }
        };
        match scope {
            ReportScope::None | ReportScope::Sessions | ReportScope::Load => Vec::new(),
            ReportScope::One(id) => self.get(id).iter().map(report).collect(),
            ReportScope::All => self.served.borrow().values().map(report).collect(),
        }
    }
}

fn identity(spec: &VolumeSpec, pool: &DiskPool) -> Identity {
    Identity {
        volume: spec.name.clone(),
        uuid: spec.uuid,
        target_name: spec.target.clone(),
        target_ports: spec.portal_groups.iter().map(|&tag| target_port(tag)).collect(),
        revision: REVISION,
        physical_block_bytes: spec.physical_sector_bytes,
        non_rotating: !pool.is_rotational(),
    }
}

/// The target port of a portal group; there is one for each node.
pub fn target_port(portal_group: u16) -> TargetPort {
    TargetPort { relative_id: portal_group, portal_group }
}

/// Product revision level: the version of the package, in the four characters that INQUIRY has.
const REVISION: [u8; 4] = *b"0.1 ";

/// The initial reservations of a volume. The saved state is from an earlier process of the only node, and its exit
/// counts as a power loss, which clears reservations unless APTPL is set (SPC-4 section 5.13.5). The remaining state is
/// saved, so that cleared registrations are no longer counted.
async fn restored(spec: &VolumeSpec, store: &ReservationSaver) -> Result<PersistedReservations, EngineError> {
    let saved = saved_reservations(spec)?;
    let left = saved.clone().after_power_loss();
    if left != saved {
        let failed = |error: SaveFailed| EngineError::Failed(Message::plain(format!("{error}: {}", error.0)));
        store.save(left.clone()).await.map_err(failed)?;
    }
    Ok(left)
}

fn saved_reservations(spec: &VolumeSpec) -> Result<PersistedReservations, EngineError> {
    let saved = spec.reservations.as_deref().map(serde_json::from_slice).transpose();
    Ok(saved.map_err(|error| unreadable(spec, &error))?.unwrap_or_default())
}

/// Serving a volume without its reservations would admit hosts that another host has fenced.
fn unreadable(spec: &VolumeSpec, error: &dyn std::error::Error) -> EngineError {
    EngineError::Failed(message!("volume-reservations-unreadable", volume = spec.name, error))
}

/// Resolves the logical units of a third-party copy, among those that the initiator may access.
struct Resolver {
    volumes: Weak<Volumes>,
}

impl CopyResolver<Volume<ServedStore<Store>>> for Resolver {
    fn resolve(&self, initiator: &InitiatorPort, naa: &[u8; 16]) -> Option<Rc<Unit>> {
        let volumes = self.volumes.upgrade()?;
        let found = volumes.all().into_iter().find(|served| served.unit.identity().naa() == *naa)?;
        volumes.access.may_use(&initiator.name, found.id).then(|| found.unit.clone())
    }
}

/// The space available to a volume: in its pool, in the other node's pool, and under its quota.
struct VolumeSpace {
    pool: Rc<DiskPool>,
    volume: VolumeId,
    soft_threshold_percent: u64,
}

impl PoolSpace for VolumeSpace {
    fn space(&self) -> Space {
        Space {
            rooms: self.pool.store().rooms(self.volume),
            volume_used_bytes: self.pool.store().volume_used_bytes(self.volume),
            threshold_percent: 100 - self.soft_threshold_percent,
        }
    }
}

struct ThisNode {
    pool: Rc<DiskPool>,
    access: Rc<Access>,
}

impl NodeState for ThisNode {
    fn host_of(&self, initiator: &str) -> Option<String> {
        self.access.hosts.borrow().get(initiator).cloned()
    }

    fn is_store_stuck(&self) -> bool {
        self.pool.health() == StoreHealth::Stuck
    }
}
