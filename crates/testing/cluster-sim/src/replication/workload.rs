//! One host that changes two volumes in a known order, and the oracle that a replica shows only states that it produced.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use super::{SimVolume, Sites};
use crate::command::append_crc;
use crate::micros;
use gemel_base::runtime::Runtime;
use gemel_base::units::BLOCK_SIZE;
use gemel_volume::device::BlockDevice;

/// The blocks in use: enough for several frames.
pub(super) const BLOCKS: u64 = 200;

/// The number of the write that each block holds; zero for zeros.
pub(super) type Contents = Vec<u64>;

#[derive(Default)]
pub(super) struct Workload {
    /// The contents of both volumes, including the write in flight.
    pub current: RefCell<[Contents; 2]>,
    /// Every state that they have had, with the number of the last write that led to it.
    states: RefCell<BTreeMap<[Contents; 2], u64>>,
    /// The writes that a crash has interrupted, by number, with the states before and after. They may be torn.
    interrupted: RefCell<BTreeMap<u64, [[Contents; 2]; 2]>>,
    writes: Cell<u64>,
    pub is_wanted: Cell<bool>,
    pub is_running: Cell<bool>,
}

impl Workload {
    pub(super) fn reset(&self, contents: [Contents; 2]) {
        self.states.replace([(contents.clone(), self.writes.get())].into());
        self.interrupted.take();
        self.current.replace(contents);
    }

    /// The position of a state in the history.
    pub(super) fn position(&self, contents: &[Contents; 2]) -> Result<u64, String> {
        let states = self.states.borrow();
        let is_between = |[before, after]: &[[Contents; 2]; 2]| {
            let limits = before.iter().flatten().zip(after.iter().flatten());
            contents.iter().flatten().zip(limits).all(|(block, (old, new))| block == old || block == new)
        };
        // A torn write is newer than the state before it, and older than the whole write.
        let torn = || Some(self.interrupted.borrow().iter().rfind(|(_, write)| is_between(write))?.0 - 1);
        states.get(contents).copied().or_else(torn).ok_or_else(|| {
            match (0..2).all(|index| states.keys().any(|state| state[index] == contents[index])) {
                true => "the volumes show different cuts".to_owned(),
                false => "a volume shows a state that its source never had".to_owned(),
            }
        })
    }
}

impl Sites {
    /// Writes to the volumes of one site until that is no longer wanted. Each write is repeated until it is acknowledged.
    pub(super) fn start_host(self: &Rc<Self>, is_third: bool) {
        let sites = self.clone();
        sites.workload.is_wanted.set(true);
        sites.workload.is_running.set(true);
        self.cluster.clock.spawn(Box::pin(async move {
            let (workload, random) = (&sites.workload, &sites.cluster.random);
            while workload.is_wanted.get() {
                let number = workload.writes.get() + 1;
                workload.writes.set(number);
                let (index, first) = (random.index(2), random.below(BLOCKS));
                let count =
                    (1 + random.below(if random.below(3) == 0 { 150 } else { 4 })).min(BLOCKS - first);
                let value = if random.below(5) == 0 { 0 } else { number };
                let before = workload.current.borrow().clone();
                workload.current.borrow_mut()[index][first as usize..][..count as usize].fill(value);
                workload.states.borrow_mut().insert(workload.current.borrow().clone(), number);
                let write = async move |volume: SimVolume| {
                    volume.pin(None);
                    match value {
                        0 => volume.unmap(first * 8, count * 8).await.ok(),
                        _ => volume.write(first * 8, vec![stamp(value, count)]).await.ok(),
                    }
                };
                while sites.on_volume(is_third, index, write).await.is_none() {
                    let states = || [before.clone(), workload.current.borrow().clone()];
                    workload.interrupted.borrow_mut().entry(number).or_insert_with(states);
                    sites.cluster.clock.sleep(micros(1000)).await;
                }
                sites.cluster.clock.sleep(micros(random.below(12_000))).await;
            }
            workload.is_running.set(false);
        }));
    }
}

pub(super) fn stamp(value: u64, blocks: u64) -> Bytes {
    let mut block = value.to_le_bytes().repeat(BLOCK_SIZE / 8);
    append_crc(&mut block, value);
    block.repeat(blocks as usize).into()
}

/// The stamps of whole blocks. A block that is no stamp gets a number that no write has.
pub(super) fn contents_of(pieces: &[Bytes]) -> Contents {
    let value = |block: &[u8]| {
        let value = u64::from_le_bytes(block[..8].try_into().unwrap());
        if block == stamp(value, 1) { value } else { u64::MAX }
    };
    pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE)).map(value).collect()
}
