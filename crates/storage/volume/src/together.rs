//! Small writes that arrive together become one append: one version, one message to the replica, one acknowledgement.
//!
//! No write waits for another's lock or space. If any would have to wait, nothing is written.

use futures::FutureExt;

use super::Volume;
use super::blocks::{AppendBuilder, ByteRange, Cursor, Source};
use super::device::{DeviceError, SmallWrite};
use super::range_lock::LockMode;
use super::statistics::OperationKind;
use gemel_store_api::{BlockStore, StoreError};

/// A lone write takes no allocation.
type PerWrite<T> = smallvec::SmallVec<T, 1>;

impl<S: BlockStore + 'static> Volume<S> {
    /// Implements [`BlockDevice::write_together`](super::device::BlockDevice::write_together).
    pub(super) async fn put_together(&self, writes: &[SmallWrite<'_>]) -> Option<Result<(), DeviceError>> {
        let (shared, services) = (&self.shared, &self.shared.services);
        let (_operation, started) = (shared.gate.enter()?, services.runtime.now());
        let ranges = self.disjoint_ranges(writes)?;
        let (mut guards, mut builder) =
            (PerWrite::with_capacity(ranges.len()), AppendBuilder::new(ranges.len()));
        for (range, (_, data, known)) in &ranges {
            builder.known = **known;
            let (blocks, mut source) = (range.blocks(), Source::Data(Cursor::new(data)));
            builder.push_blocks(blocks.start, blocks.end - blocks.start, &mut source, &services.pool);
            guards.push(shared.locks.acquire(blocks, LockMode::Shared).now_or_never()?);
        }
        let changes = builder.finish();
        let _prepared = services.store.prepare(shared.id, &changes).now_or_never()?;
        let result = match self.settle(changes, guards).await {
            Err(StoreError::OutOfSpace) => return None,
            result => result.map_err(|error| self.device_error(error, 0)),
        };
        shared.gate.thawed().await;
        let (latency, mut statistics) =
            (services.runtime.now().since(started), shared.statistics.borrow_mut());
        for (range, _) in &ranges {
            statistics.record(OperationKind::Write, range.length(), latency, result.is_err());
        }
        Some(result)
    }

    /// The writes in address order, if they cover whole blocks and do not overlap.
    fn disjoint_ranges<'a>(
        &self,
        writes: &'a [SmallWrite<'a>],
    ) -> Option<PerWrite<(ByteRange, &'a SmallWrite<'a>)>> {
        let mut ranges = PerWrite::with_capacity(writes.len());
        for write @ (address, data, _) in writes {
            let count = self.whole_logical_blocks(data.iter().map(|piece| piece.len() as u64).sum());
            ranges.push((self.range(*address, count).ok()?.filter(|range| range.is_whole())?, write));
        }
        ranges.sort_unstable_by_key(|(range, _)| range.start());
        let are_disjoint = ranges.windows(2).all(|pair| pair[0].0.blocks().end <= pair[1].0.blocks().start);
        (are_disjoint && !ranges.is_empty()).then_some(ranges)
    }
}
