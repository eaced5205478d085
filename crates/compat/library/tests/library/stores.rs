//! A caller's own store and link, which have only the released traits, work with the library's generic types.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use gemel_library::base::buffer::BufferPool;
use gemel_library::base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_library::mirror::{
    Coverage, FromReplica, Mirror, ReplicaLink, Requirement, StoredVersions, ToReplica,
};
use gemel_library::sim::executor::Executor;
use gemel_library::sim::memory_store::MemoryStore;
use gemel_library::store::interface::{BlockRun, BlockStore, BlockWrite, Prepared, StoreError};
use gemel_library::volume::device::{BlockDevice, DeviceGeometry};
use gemel_library::volume::{Volume, VolumeParameters, VolumeServices};

#[test]
fn a_volume_on_a_callers_store_is_mirrored_block_by_block() {
    let (executor, id, start) = (Executor::new(1), VolumeId(1), Version::default());
    let (runtime, link) = (executor.world("node"), Rc::new(Sent::default()));
    let local = Rc::new(MemoryStore::new(runtime.clone(), Duration::ZERO));
    let mirror =
        Mirror::new(local, runtime.clone(), id, 1, StoredVersions::all_through(start), Requirement::Local);
    mirror.connected(link.clone());
    let (_, stream) = link.0.take()[0].belongs_to();
    mirror.received(FromReplica::Ready { volume: id, stream, durable: start, coverage: Coverage::Whole });

    let geometry = DeviceGeometry::of_bytes(1 << 20, 4096);
    let services = VolumeServices { store: Rc::new(Minimal(mirror)), runtime, pool: BufferPool::new(0) };
    let volume = Volume::open(VolumeParameters { id, epoch: 1, next_sequence: 1, geometry }, services);
    let data = Bytes::from_iter((1..=3).flat_map(|number| [number; BLOCK_SIZE]));
    executor.block_on(volume.write(5, vec![data.clone()])).unwrap().unwrap();
    assert_eq!(executor.block_on(volume.read(5, 3)).unwrap().unwrap().concat(), data);

    let received = ToReplica::decode(&link.0.take()[0].encode().concat().into());
    let Ok(ToReplica::Write { writes, .. }) = received else { panic!("{received:?}") };
    assert_eq!(Vec::from_iter(writes.iter().map(BlockWrite::blocks)), [5..6, 6..7, 7..8]);
}

/// Has only the required methods.
struct Minimal<S>(S);

impl<S: BlockStore> BlockStore for Minimal<S> {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        assert!(
            writes
                .iter()
                .all(|write| matches!(write, BlockWrite::Data { data, .. } if data.len() == BLOCK_SIZE))
        );
        self.0.start_append(volume, version, writes)
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        self.0.prepare(volume, writes).await
    }

    async fn read(
        &self,
        volume: VolumeId,
        first: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.0.read(volume, first, count).await
    }

    async fn allocation(
        &self,
        volume: VolumeId,
        first: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.0.allocation(volume, first, count, limit).await
    }

    async fn flush(&self) -> Result<(), StoreError> {
        self.0.flush().await
    }
}

#[derive(Default)]
struct Sent(RefCell<Vec<ToReplica>>);

impl ReplicaLink for Sent {
    fn send(&self, message: ToReplica) {
        self.0.borrow_mut().push(message);
    }

    fn knows_every_write(&self) -> bool {
        true
    }

    fn heals_history(&self) -> bool {
        true
    }
}
