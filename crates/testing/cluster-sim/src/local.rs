//! Serves local volumes, and passes their logical units to and from mirrored service, as the data plane does.

use std::rc::Rc;

use gemel_base::buffer::BufferPool;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::volume::{Redundancy, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Outcome};
use gemel_mirror::Coverage;
use gemel_pair::{Hosts, ServedStore};
use gemel_store_api::{BlockStore, StoreError};
use gemel_volume::{Volume, VolumeParameters, VolumeServices};

use super::room::{DataPlane, recorded_coverage};
use super::unit::{HostAccess, geometry};
use super::{micros, name};

/// How a local volume is served.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LocalService {
    Open,
    /// It has become mirrored, and its local I/O is ending.
    Draining,
    /// Its logical unit waits for the replica.
    Idle,
}

impl DataPlane {
    pub(super) fn may_serve(&self, volume: VolumeId) -> bool {
        self.serves_locally(volume) || self.node.may_serve(volume)
    }

    pub(super) fn serves_locally(&self, volume: VolumeId) -> bool {
        self.local.borrow().get(&volume) == Some(&LocalService::Open)
    }

    /// Whether the pool has all of a volume.
    pub(super) fn is_whole(&self, volume: VolumeId) -> bool {
        self.is_local_copy(volume) || recorded_coverage(&self.store, volume) == Coverage::Whole
    }

    pub(super) fn is_local_copy(&self, volume: VolumeId) -> bool {
        self.store.volume_record(volume).is_some_and(|(record, _)| record.is_empty())
    }

    /// Runs until the incarnation ends.
    pub(super) async fn open_local_volumes(self: Rc<Self>) {
        let incarnation = self.incarnation();
        loop {
            incarnation.world.sleep(micros(self.cluster.random.below(3000))).await;
            let state = incarnation.member.state();
            let is_due = |record: &&VolumeRecord| {
                (record.redundancy, &record.primary) == (Redundancy::Local, &name(incarnation.index))
                    && record.recovery.is_none()
                    && !self.node.has_replica(record.id)
                    && !self.serves_locally(record.id)
            };
            for record in state.live_volumes().filter(is_due) {
                if let Err(error) = self.open_local(&state, record).await {
                    self.cluster.trace(|| format!("local volume {} stays offline: {error}", record.id.0));
                }
            }
        }
    }

    async fn open_local(
        self: &Rc<Self>,
        state: &ControlState,
        record: &VolumeRecord,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let (incarnation, id) = (self.incarnation(), record.id);
        if self.store.newest(id).is_none() && record.epoch == 0 {
            let origin = record.inherited_origin().map(|origin| (origin.volume, origin.version()));
            match origin.or(state.source_origin(id)) {
                Some((origin, at)) => {
                    self.store.clone_volume(id, Version::default(), &[], origin, at).await?
                }
                None => self.store.put_volume(id, Version::default(), &[]).await?,
            }
        }
        self.attach_source(state, id);
        let next_sequence = self.store.newest(id).ok_or("the pool lacks it")?.sequence + 1;
        let begin = Command::BeginEpoch {
            volume: id,
            expected_epoch: record.epoch,
            transition: Transition::Restart,
            primary: record.primary.clone(),
            in_sync: record.in_sync.clone(),
            first_sequence: next_sequence,
            reason: "it was reopened".to_owned(),
        };
        let Some(Ok(Outcome::EpochBegun { epoch })) = incarnation.clone().propose(begin).await else {
            return Err("no epoch has begun".into());
        };
        if recorded_coverage(&self.store, id) == Coverage::Whole {
            self.save_record(id, &[]).await?;
        }
        let services = VolumeServices {
            store: Rc::new(ServedStore::Local(self.store.clone())),
            runtime: incarnation.world.clone(),
            pool: BufferPool::new(1 << 20),
        };
        let volume =
            Volume::open(VolumeParameters { id, epoch, next_sequence, geometry: geometry(record) }, services);
        let committed = incarnation.member.state();
        let reservations = committed.volume_by_id(id).ok_or("it is gone")?.reservations.clone();
        let record = VolumeRecord { epoch, reservations, ..record.clone() };
        self.present(&record);
        self.update(incarnation.index, &record);
        self.suspend_units();
        self.store.set_local(id);
        self.local.borrow_mut().insert(id, LocalService::Open);
        self.host_access().attach(&record, volume.clone()).await?;
        volume.go_on_with_rollback();
        self.cluster.count_event("local volumes opened");
        Ok(())
    }

    /// Begins to end a volume's local service. Returns whether it has ended.
    pub(super) fn end_local_service(self: &Rc<Self>, id: VolumeId) -> bool {
        if self.serves_locally(id) {
            self.local.borrow_mut().insert(id, LocalService::Draining);
            let device = self.unit(id).and_then(|unit| unit.device());
            let (own, detached) = (self.clone(), self.host_access().detach(id));
            self.incarnation().world.spawn(Box::pin(async move {
                detached.await;
                if let Some(device) = device {
                    device.volume().close().await;
                }
                // An error means that the store no longer accepts writes.
                let _ = own.store.flush().await;
                own.local.borrow_mut().insert(id, LocalService::Idle);
            }));
        }
        self.local.borrow().get(&id) != Some(&LocalService::Draining)
    }

    /// Records that the only copy of a volume that was local is a complete replica.
    pub(super) async fn adopt_local_copy(&self, record: &VolumeRecord) -> Result<(), StoreError> {
        if self.is_local_copy(record.id) && record.in_sync.iter().eq([&name(self.incarnation().index)]) {
            self.save_record(record.id, &Coverage::Whole.encode()).await?;
        }
        Ok(())
    }

    async fn save_record(&self, id: VolumeId, record: &[u8]) -> Result<(), StoreError> {
        let (_, before) = self.store.volume_record(id).ok_or(StoreError::Offline)?;
        self.store.put_volume(id, Version { sequence: before.sequence + 1, ..before }, record).await
    }

    fn host_access(&self) -> HostAccess {
        HostAccess { incarnation: Rc::downgrade(&self.incarnation()), luns: self.luns.clone() }
    }
}
