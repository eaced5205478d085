//! Full pools. While faults are injected, a local volume on each node takes the free space and gives some of it back.
//! The nodes report their space to each other, as the daemon does.
//!
//! A refused write must have no later effect. Once the space is back, all resyncs and rollbacks must end.

use std::ops::Range;
use std::rc::Rc;

use super::room::DataPlane;
use super::{NAMES, micros};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_cluster::state::volume::Redundancy;
use gemel_store_api::space::Headroom;
use gemel_store_api::{BlockStore, BlockWrite, Extent, StoreError};

/// The local volume, which the control state does not know.
pub(super) const FILLER: VolumeId = VolumeId(1000);

const FILLER_BLOCK: [u8; BLOCK_SIZE] = [0xf1; BLOCK_SIZE];

impl DataPlane {
    /// Runs until the incarnation ends.
    pub(super) async fn report_space(self: Rc<Self>) {
        let incarnation = self.incarnation();
        let peer = 1 - incarnation.index;
        loop {
            let reporting = self
                .cluster
                .incarnation(peer)
                .filter(|other| incarnation.member.is_linked_to(peer) && !other.world.is_paused());
            let room = reporting.and_then(|other| other.data()?.store.room());
            incarnation.world.sleep(micros(2000)).await;
            self.store.set_peer_room(room.map(|room| Headroom {
                free_bytes: room.free_bytes.saturating_sub(room.margin_bytes()),
                ..room
            }));
            for (volume, lun) in &*self.luns.borrow() {
                if lun.record.redundancy == Redundancy::Mirrored {
                    self.store.set_on_both(*volume, lun.record.in_sync.len() == 2);
                }
            }
        }
    }

    /// Runs until the incarnation ends.
    pub(super) async fn fill_and_empty(self: Rc<Self>) {
        let (incarnation, random) = (self.incarnation(), &self.cluster.random);
        if self.store.newest(FILLER).is_none()
            && self.store.put_volume(FILLER, Version::default(), &[]).await.is_err()
        {
            return;
        }

        // Each incarnation has its own addresses.
        let (mut end, mut is_empty) = (incarnation.number << 20, self.store.volume_used_bytes(FILLER) == 0);
        loop {
            incarnation.world.sleep(micros(random.below(100_000))).await;
            if !self.cluster.has_faults.get() {
                let all = BlockWrite::Hole { address: BlockAddress(0), count: end };
                is_empty = is_empty || self.append_to_filler(vec![all]).await.is_ok();
            } else if random.coin() {
                let last = BlockWrite::Hole { address: BlockAddress(end - 256), count: 256 };
                drop(self.append_to_filler(vec![last]).await);
            } else {
                is_empty = false;
                for count in [256, 32, 4] {
                    while self.cluster.has_faults.get() {
                        if self.write_filler(end..end + count).await.is_err() {
                            break;
                        }
                        end += count;
                    }
                }
            }
            self.cluster
                .trace(|| format!("the pool of {} has {:?}", NAMES[incarnation.index], self.store.usage()));
        }
    }

    pub(super) async fn write_filler(&self, blocks: Range<u64>) -> Result<(), StoreError> {
        let data = AlignedBuf::copy_of(&FILLER_BLOCK).freeze();
        let checksum = Crc32::of(&data);
        let write =
            |block| BlockWrite::Data(Extent::with_checksums(BlockAddress(block), data.clone(), &[checksum]));
        self.append_to_filler(blocks.map(write).collect()).await
    }

    async fn append_to_filler(&self, writes: Vec<BlockWrite>) -> Result<(), StoreError> {
        let version = Version { epoch: 1, sequence: self.cluster.oracle.tick() };
        self.store.append(FILLER, version, writes).await
    }
}
