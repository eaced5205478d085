//! A rig with its open store, for scenarios that write many blocks.

use super::*;

pub(super) struct Pool {
    pub(super) rig: Rig,
    pub(super) store: Store,
}

impl Pool {
    /// A new pool on four disks. Each segment holds 96 blocks.
    pub(super) fn new(segments: u64, configure: impl FnOnce(&mut Rig)) -> Self {
        let mut rig = Rig::with_disk_size(7, 4, (1 << 20) + segments * SEGMENT_BYTES);
        rig.options.defragment = None;
        configure(&mut rig);
        Self { store: rig.open(), rig }
    }

    pub(super) fn world(&self) -> Rc<World> {
        self.rig.world.borrow().clone()
    }

    pub(super) fn capacity_blocks(&self) -> u64 {
        self.store.usage().capacity_bytes / BLOCK_SIZE as u64
    }

    /// Writes blocks of round 1, 256 at a time.
    pub(super) fn write(
        &self,
        volume: VolumeId,
        blocks: impl Iterator<Item = u64>,
    ) -> Result<(), StoreError> {
        Vec::from_iter(blocks).chunks(256).try_for_each(|some| {
            self.append(volume, some.iter().flat_map(|address| rig::writes(*address, 1, 1)).collect())
                .map(drop)
        })
    }

    pub(super) fn append(&self, volume: VolumeId, writes: Vec<BlockWrite>) -> Result<Version, StoreError> {
        let version = self.rig.version();
        self.rig.block_on(async {
            let _prepared = self.store.prepare(volume, &writes).await;
            self.store.append(volume, version, writes).await.map(|()| version)
        })
    }
}
