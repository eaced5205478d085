//! The node and the disks on which the scenarios run.

use super::*;

/// Simulated disks, a node that uses them, and a volume whose blocks record the round in which they were written.
pub(super) struct Rig {
    pub(super) executor: Executor,
    pub(super) world: RefCell<Rc<World>>,
    pub(super) media: Vec<Rc<SimulatedMedium>>,
    pub(super) events: Rc<RefCell<Vec<Event>>>,
    pub(super) sequence: Cell<u64>,
    pub(super) options: StoreOptions,
    /// Whether the disks that have left the pool are still connected after a restart.
    pub(super) keeps_former_disks: bool,
    joined: Cell<u8>,
}

impl Rig {
    pub(super) fn new(seed: u64, disks: usize) -> Self {
        Self::with_disk_size(seed, disks, DISK_BYTES)
    }

    pub(super) fn with_disk_size(seed: u64, disks: usize, bytes: u64) -> Self {
        let executor = Executor::new(seed);
        let world = RefCell::new(executor.world("node"));
        let medium = |n: u64| SimulatedMedium::new(&format!("disk{n}"), bytes, seed * 100 + n);
        let media = (0..disks as u64).map(medium).collect();
        let (events, sequence, joined) = Default::default();
        // The options that nodes use.
        let options = StoreOptions { defragment: Some(IdleThreshold::default()), ..StoreOptions::default() };
        let rig =
            Self { executor, world, media, events, sequence, options, keeps_former_disks: false, joined };
        let options = FormatOptions {
            segment_bytes: Some(SEGMENT_BYTES),
            overwrite_foreign: false,
            ..FormatOptions::default()
        };
        rig.block_on(Array::format(&rig.disks(&[]), &options, POOL, LOG_KEY)).unwrap();
        rig
    }

    /// Replaces a failed disk and waits until the rebuild is complete.
    pub(super) fn replace(&mut self, store: &Store, slot: u8, medium: Rc<SimulatedMedium>) {
        self.join(store, slot, &medium);
        self.wait_until_rebuilt(store);
        self.media[usize::from(slot)] = medium;
    }

    pub(super) fn join(&self, store: &Store, slot: u8, medium: &Rc<SimulatedMedium>) {
        let disk: Rc<dyn Disk> = SimulatedDisk::open(medium, self.world.borrow().clone());
        let identity = Uuid([100 + self.joined.replace(self.joined.get() + 1); 16]);
        self.block_on(store.array().replace(Slot(slot), disk, identity, false)).unwrap();
    }

    pub(super) fn wait_until_rebuilt(&self, store: &Store) {
        while !store.array().is_whole() || store.array().is_replacing() {
            self.wait(Duration::from_millis(100));
        }
    }

    pub(super) fn disks(&self, missing: &[usize]) -> Vec<Rc<dyn Disk>> {
        let present = self.media.iter().enumerate().filter(|(n, _)| !missing.contains(n));
        let world = self.world.borrow();
        let open = |(_, medium)| -> Rc<dyn Disk> { SimulatedDisk::open(medium, world.clone()) };
        present.map(open).collect()
    }

    pub(super) fn open(&self) -> Store {
        self.open_without(&[]).unwrap()
    }

    pub(super) fn open_without(&self, missing: &[usize]) -> Result<Store, PoolError> {
        let store = self.block_on(self.opening(missing))?;
        if store.volumes().is_empty() {
            self.block_on(store.put_volume(VOLUME, Version { epoch: 1, sequence: 0 }, b"volume")).unwrap();
        }
        Ok(store)
    }

    pub(super) fn opening(
        &self,
        missing: &[usize],
    ) -> impl Future<Output = Result<Store, PoolError>> + 'static {
        let (disks, world, events) = (self.disks(missing), self.world.borrow().clone(), self.events.clone());
        let sink = Rc::new(move |event| events.borrow_mut().push(event));
        let (options, keeps_former_disks) = (self.options.clone(), self.keeps_former_disks);
        async move {
            let (array, _) =
                Array::open(disks, world.clone(), BufferPool::new(1 << 20), sink.clone()).await?;
            if !keeps_former_disks {
                array.remove_former_disks();
            }
            Ok(Store::open(array, world, options, sink).await?.0)
        }
    }

    /// Starts opening the pool in the background.
    pub(super) fn start_opening(&self) -> futures::channel::oneshot::Receiver<()> {
        let (done, outcome) = futures::channel::oneshot::channel();
        let opening = self.opening(&[]);
        self.world.borrow().spawn(Box::pin(async move {
            let _store = opening.await;
            let _ = done.send(());
        }));
        outcome
    }

    pub(super) fn cut_power(&self) {
        self.world.borrow().crash();
        self.media.iter().for_each(|medium| medium.crash());
        *self.world.borrow_mut() = self.executor.world("node");
    }

    pub(super) fn restart(&self, store: Store) -> Store {
        self.cut_power();
        drop(store);
        self.open()
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.executor.block_on(future).unwrap()
    }

    pub(super) fn wait(&self, duration: Duration) {
        self.executor.run_for(duration).unwrap();
    }

    /// Waits until the pool has made its counts exact by itself.
    pub(super) fn wait_for_counts(&self) {
        self.wait(Duration::from_secs(2));
    }

    pub(super) fn version(&self) -> Version {
        self.sequence.set(self.sequence.get() + 1);
        Version { epoch: 1, sequence: self.sequence.get() }
    }

    pub(super) fn append(
        &self,
        store: &Store,
        address: u64,
        count: u64,
        round: u64,
    ) -> impl Future<Output = Result<(), StoreError>> + 'static {
        store.append(VOLUME, self.version(), writes(address, count, round))
    }

    pub(super) fn write(&self, store: &Store, address: u64, count: u64, round: u64) {
        let _prepared = self.block_on(store.prepare(VOLUME, &writes(address, count, round)));
        self.block_on(self.append(store, address, count, round)).unwrap();
    }

    /// Copies the first `count` blocks of the first volume to `volume` by sharing, without writing data.
    pub(super) fn share(&self, store: &Store, volume: VolumeId, address: u64, count: u64) {
        let found = self.block_on(store.share(VOLUME, BlockAddress(0), count)).unwrap();
        let (blocks, _held) = found.expect("the blocks are contiguous");
        let shared = BlockWrite::Shared { address: BlockAddress(address), blocks };
        self.block_on(store.append(volume, self.version(), vec![shared])).unwrap();
    }

    /// In which round a block was written; 0 when it is zeros.
    pub(super) fn read_round(&self, store: &Store, address: u64) -> Result<u64, StoreError> {
        let data = self.block_on(store.read(VOLUME, BlockAddress(address), 1))?.concat();
        let field = |at: usize| u64::from_le_bytes(data[at..at + 8].try_into().unwrap());
        let round = field(8);
        assert!(field(0) == if round == 0 { 0 } else { address }, "another block's data");
        Ok(round)
    }

    /// All batch headers on the media, with disk and byte offset.
    pub(super) fn headers(&self) -> Vec<(BatchHeader, usize, u64)> {
        let mut headers = Vec::new();
        for (slot, medium) in self.media.iter().enumerate() {
            for offset in (1 << 20..medium.size_bytes()).step_by(BLOCK_SIZE) {
                let first = medium.peek(offset..offset + BLOCK_SIZE as u64);
                let Some(blocks) = BatchHeader::peek_blocks(&first) else { continue };
                let bytes = medium.peek(offset..offset + (blocks * BLOCK_SIZE) as u64);
                let header = BatchHeader::decode(&bytes).ok().map(|(header, _)| header);
                headers
                    .extend(header.filter(|header| header.kind == BatchKind::Log).map(|h| (h, slot, offset)));
            }
        }
        headers
    }

    /// Disk and byte offset of every copy of a block that was written in `round`.
    pub(super) fn find_block(&self, address: u64, round: u64) -> Vec<(usize, u64)> {
        let mut wanted = [0; 16];
        wanted[..8].copy_from_slice(&address.to_le_bytes());
        wanted[8..].copy_from_slice(&round.to_le_bytes());
        let places = self.media.iter().enumerate().flat_map(|(slot, medium)| {
            (1 << 20..medium.size_bytes()).step_by(BLOCK_SIZE).map(move |offset| (slot, offset))
        });
        places.filter(|(slot, at)| self.media[*slot].peek(*at..*at + 16) == wanted).collect()
    }
}

pub(super) fn writes(address: u64, count: u64, round: u64) -> Vec<BlockWrite> {
    let write = |address: u64| {
        let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
        data[..8].copy_from_slice(&address.to_le_bytes());
        data[8..16].copy_from_slice(&round.to_le_bytes());
        let data = data.freeze();
        BlockWrite::block(BlockAddress(address), data)
    };
    (address..address + count).map(write).collect()
}
