//! The third site: a single node with its own disks and control state.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::SimVolume;
use crate::{Feature, micros, pool};
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::volume::Transition;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome, Rejection};
use gemel_disk::Disk;
use gemel_pair::ServedStore;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::StoreError;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::World;
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;
use gemel_volume::device::DeviceGeometry;
use gemel_volume::{Volume, VolumeParameters, VolumeServices};

/// What survives a crash, and the running process.
pub(super) struct ThirdSite {
    media: Vec<Rc<SimulatedMedium>>,
    options: StoreOptions,
    features: Vec<Feature>,
    is_formatted: Cell<bool>,
    pub state: RefCell<ControlState>,
    pub world: RefCell<Option<Rc<World>>>,
    store: RefCell<Option<Rc<Store>>>,
    volumes: RefCell<BTreeMap<VolumeId, SimVolume>>,
}

impl ThirdSite {
    pub(super) fn new(seed: u64, features: &[Feature], random: &Random) -> Self {
        let create = Command::CreateCluster {
            name: "dr".parse().unwrap(),
            uuid: ClusterUuid([9; 16]),
            created_unix_ms: 1,
        };
        Self {
            media: (0..3)
                .map(|disk| SimulatedMedium::new(&format!("d{disk}"), 65 << 20, random.next()))
                .collect(),
            options: StoreOptions {
                forget_holes_through: StoreOptions::default().forget_holes_through,
                ..pool::options(seed, features, random)
            },
            features: features.to_vec(),
            is_formatted: Cell::new(false),
            state: RefCell::new(
                ControlState::founded([create, Command::AddNode { name: "d".parse().unwrap() }]).unwrap(),
            ),
            world: RefCell::default(),
            store: RefCell::default(),
            volumes: RefCell::default(),
        }
    }

    /// Opens the pool and its volumes.
    pub(super) async fn open(&self, world: &Rc<World>) {
        let disks = || {
            self.media
                .iter()
                .map(|medium| SimulatedDisk::open(medium, world.clone()) as Rc<dyn Disk>)
                .collect::<Vec<_>>()
        };
        if !self.is_formatted.get() {
            let segment_bytes = Some(if self.options.map_memory_bytes == 0 { 1 << 17 } else { 1 << 20 });
            let options =
                FormatOptions { segment_bytes, overwrite_foreign: true, ..FormatOptions::default() };
            Array::format(&disks(), &options, Uuid([9; 16]), LogKey([9; 16])).await.unwrap();
        }
        let sink = Rc::new(|_| {});
        let (array, _) =
            Array::open(disks(), world.clone(), BufferPool::new(1 << 20), sink.clone()).await.unwrap();
        let (store, _) = Store::open(array, world.clone(), self.options.clone(), sink).await.unwrap();
        store.use_keyed_checksums([8; 32]).await;
        pool::configure(&store, &self.features);
        self.is_formatted.set(true);
        self.store.replace(Some(Rc::new(store)));
        let known: Vec<_> = self.state.borrow().volumes().map(|record| record.id).collect();
        for id in known {
            self.serve(world, id).await;
        }
        self.purge().await;
    }

    pub(super) fn crash(&self) -> bool {
        let Some(world) = self.world.take() else { return false };
        world.crash();
        self.media.iter().for_each(|medium| medium.crash());
        drop((self.volumes.take(), self.store.take()));
        true
    }

    pub(super) fn volume(&self, id: VolumeId) -> Option<SimVolume> {
        self.volumes.borrow().get(&id).cloned()
    }

    /// Saves a change to the control state, and serves a volume that it creates.
    pub(super) async fn apply(&self, world: &Rc<World>, command: Command) -> Result<(), Rejection> {
        world.sleep(micros(world.random() % 300)).await;
        if let Outcome::VolumeCreated { id } = self.change(command)? {
            self.serve(world, id).await;
        }
        self.purge().await;
        Ok(())
    }

    /// The space of all volumes and their snapshots.
    pub(super) fn used_bytes(&self) -> u64 {
        self.store.borrow().as_ref().map_or(0, |store| store.usage().used_bytes)
    }

    pub(super) async fn recount(&self) {
        let store = self.store.borrow().clone().unwrap();
        store.merge_map().await.unwrap();
    }

    /// Frees the space of purged volumes, clones first.
    async fn purge(&self) {
        let purged: Vec<_> = self.state.borrow().tombstones().map(|(id, _)| id).collect();
        let store = self.store.borrow().clone().unwrap();
        for volume in purged.into_iter().rev() {
            let served = self.volumes.borrow_mut().remove(&volume);
            if let Some(served) = served {
                served.close().await;
            }
            let dropped = store.drop_volume(volume).await;
            assert!(matches!(dropped, Ok(()) | Err(StoreError::NoSuchVolume(_))), "{dropped:?}");
            self.change(Command::VolumePurged { volume, node: "d".parse().unwrap() }).unwrap();
        }
    }

    pub(super) fn change(&self, command: Command) -> Result<Outcome, Rejection> {
        let mut state = self.state.borrow_mut();
        let index = state.applied_index() + 1;
        state.apply(index, command)
    }

    async fn serve(&self, world: &Rc<World>, id: VolumeId) {
        let store = self.store.borrow().clone().unwrap();
        let record = self.state.borrow().volume_by_id(id).cloned().unwrap();
        match record.inherited_origin() {
            _ if store.newest(id).is_some() => {}
            None => store.put_volume(id, Version::default(), &[]).await.unwrap(),
            Some(of) => {
                store.clone_volume(id, Version::default(), &[], of.volume, of.version()).await.unwrap()
            }
        }
        let next_sequence = (store.newest(id).unwrap().sequence + 1).max(record.latest_start());
        let begin = Command::BeginEpoch {
            volume: id,
            expected_epoch: record.epoch,
            transition: Transition::Restart,
            primary: record.primary,
            in_sync: record.in_sync,
            first_sequence: next_sequence,
            reason: String::new(),
        };
        self.change(begin).unwrap();
        let geometry = DeviceGeometry::of_bytes(record.size_bytes, record.sector.bytes());
        let (store, pool) = (Rc::new(ServedStore::Local(store)), BufferPool::new(1 << 20));
        let parameters = VolumeParameters { id, epoch: record.epoch + 1, next_sequence, geometry };
        let volume = Volume::open(parameters, VolumeServices { store, runtime: world.clone(), pool });
        volume.go_on_with_rollback();
        self.volumes.borrow_mut().insert(id, volume);
    }
}
