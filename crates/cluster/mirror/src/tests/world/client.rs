//! The simulation's clients and oracle.

use super::node::Primary;
use super::*;
use gemel_volume::device::DeviceError;

impl Primary {
    /// Runs a client for as long as it is served.
    pub(super) async fn work(self: Rc<Self>, client: u64) {
        let (cluster, world) = (self.incarnation.cluster.clone(), self.incarnation.world.clone());
        while !cluster.is_ending.get() {
            let first = world.random() % BLOCKS;
            let count = 1 + world.random() % (BLOCKS - first).min(12);
            let index = (client * BLOCKS + first) as usize;
            if world.random() % 3 == 0 {
                world.sleep(micros(world.random() % 900)).await;
            }
            let is_served = match world.random() % 9 {
                0..3 => self.check_read(index, count).await,
                8 => self.copy(client, first, count.min(BLOCKS / 2)).await,
                kind => self.write(index, count, kind == 3).await,
            };
            if !is_served {
                return;
            }
        }
    }

    /// Reads other clients' blocks. Data of an in-flight write must persist once it has been read.
    pub(super) async fn observe(self: Rc<Self>) {
        let (cluster, world) = (self.incarnation.cluster.clone(), self.incarnation.world.clone());
        while !cluster.is_ending.get() {
            world.sleep(micros(world.random() % 300)).await;
            let index = (world.random() % (CLIENTS * BLOCKS)) as usize;
            let before = cluster.oracle.borrow()[index].clone();
            let submitted_before = cluster.submitted.borrow()[index].len();
            let Ok(pieces) = self.volume.read(address_of(index), 1).await else { return };
            let stamp = u64::from_le_bytes(pieces[0][..8].try_into().unwrap());
            let possible = &mut cluster.oracle.borrow_mut()[index];
            // A slow read may return a write that both began and was overwritten meanwhile.
            let is_concurrent = cluster.submitted.borrow()[index][submitted_before..].contains(&stamp);
            if !before.contains(&stamp) && !possible.contains(&stamp) && !is_concurrent {
                cluster.fail(format!("block {index} shows {stamp}, not one of {before:?} or {possible:?}"));
            }
            let in_flight = cluster.in_flight.borrow()[index];
            if stamp > 0 && in_flight == Some(stamp) {
                *possible = vec![stamp];
            }
        }
    }

    pub(super) async fn check_read(&self, index: usize, count: u64) -> bool {
        let cluster = &self.incarnation.cluster;
        let Ok(pieces) = self.volume.read(address_of(index), count).await else { return false };
        let data = pieces.concat();
        cluster.note(|totals| totals.reads += 1);
        for (index, block) in (index..).zip(data.chunks(BLOCK_SIZE)) {
            let stamp = u64::from_le_bytes(block[..8].try_into().unwrap());
            let possible = &mut cluster.oracle.borrow_mut()[index];
            if !possible.contains(&stamp) {
                let epoch = self.epoch.get();
                cluster.fail(format!("block {index} is {stamp}, not one of {possible:?}, in epoch {epoch}"));
            }
            *possible = vec![stamp];
        }
        true
    }

    pub(super) async fn write(&self, index: usize, count: u64, unmaps: bool) -> bool {
        let stamps = (0..count).map(|_| if unmaps { 0 } else { self.incarnation.cluster.stamp() }).collect();
        // A range that reaches a client's last block extends to the next client's first block, making a large hole.
        let behind = if (index as u64 + count).is_multiple_of(BLOCKS) { APART - BLOCKS } else { 0 };
        self.alter(index, stamps, async |stamps| match unmaps {
            true => self.volume.unmap(address_of(index), count + behind).await,
            false => {
                self.volume.write(address_of(index), stamps.iter().map(|stamp| block(*stamp)).collect()).await
            }
        })
        .await
    }

    /// Copies blocks within a client's range as a host's offloaded copy does, sharing them where possible.
    async fn copy(&self, client: u64, from: u64, count: u64) -> bool {
        let to = if from + 2 * count <= BLOCKS { from + count } else { 0 };
        let [from, to] = [from, to].map(|block| (client * BLOCKS + block) as usize);
        let count = count.min(from.abs_diff(to) as u64);
        if count == 0 || !self.check_read(from, count).await {
            return count == 0;
        }
        let cluster = &self.incarnation.cluster;
        let stamps = (from..from + count as usize).map(|index| cluster.oracle.borrow()[index][0]).collect();
        self.alter(to, stamps, async |stamps| {
            let bytes = |blocks| blocks * BLOCK_SIZE as u64;
            let [start, source] = [to, from].map(|index| bytes(address_of(index)));
            if self.volume.share(start, &self.volume, source, bytes(count)).await? {
                cluster.note(|totals| totals.shares += 1);
                return Ok(());
            }
            self.volume.write(address_of(to), stamps.iter().map(|stamp| block(*stamp)).collect()).await
        })
        .await
    }

    /// Runs `change`, which gives blocks new stamps.
    async fn alter(
        &self,
        index: usize,
        stamps: Vec<u64>,
        change: impl AsyncFnOnce(&[u64]) -> Result<(), DeviceError>,
    ) -> bool {
        let cluster = &self.incarnation.cluster;
        let indices = index..index + stamps.len();
        for (index, stamp) in indices.clone().zip(&stamps) {
            cluster.oracle.borrow_mut()[index].push(*stamp);
            cluster.submitted.borrow_mut()[index].push(*stamp);
            cluster.note_write(self.turn, index, *stamp);
            cluster.in_flight.borrow_mut()[index] = Some(*stamp);
        }
        if change(&stamps).await.is_err() {
            return false;
        }
        if self.is_stopped.get() {
            cluster.fail("a write was acknowledged behind the end".to_owned());
        }
        cluster.note(|totals| totals.writes += 1);
        for (index, stamp) in indices.zip(stamps) {
            cluster.oracle.borrow_mut()[index] = vec![stamp];
            cluster.in_flight.borrow_mut()[index] = None;
        }
        true
    }
}

impl Cluster {
    fn stamp(&self) -> u64 {
        self.next_stamp.set(self.next_stamp.get() + 1);
        self.next_stamp.get()
    }
}

pub(super) fn address_of(index: usize) -> u64 {
    let (client, block) = (index as u64 / BLOCKS, index as u64 % BLOCKS);
    client * APART + block
}

pub(super) fn block(stamp: u64) -> Bytes {
    let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
    data[..8].copy_from_slice(&stamp.to_le_bytes());
    data.freeze()
}
