//! Lists the data of a range in which some lookups fail.

use std::ops::Range;

use gemel_base::runtime::yield_now;
use gemel_base::units::BlockAddress;
use gemel_store_api::source::SourceLink;
use gemel_store_api::{BlockRun, StoreError};

use super::{Attempt, Stop, Tree, VisibleBlock};
use crate::Lineage;
use crate::lsm::cache::{HashMap, Pins};
use crate::lsm::storage::TableStorage;

impl<S: TableStorage> Tree<S> {
    /// Implements [`crate::lsm::LsmMap::salvage`]. It halves each part that fails, and reads an unreadable block only once.
    pub(in crate::lsm) async fn salvage(
        &self,
        lineage: &Lineage,
        blocks: Range<u64>,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let mut attempt =
            Attempt { tree: self, pins: Pins::new(self.cache.clone(), true), bad: HashMap::default() };
        let source = lineage.views().find_map(|view| SourceLink::of_origin((view.volume, view.at)));
        let source_blocks = source.map_or(0, |link| link.blocks);
        let (mut runs, mut parts, mut work) = (Vec::new(), Vec::new(), 0);
        let mut next = blocks.start;
        while !parts.is_empty() || next < blocks.end {
            let part = parts.pop().unwrap_or_else(|| {
                let part = next..blocks.end.min(next + BLOCKS_PER_SLICE);
                next = part.end;
                part
            });
            let count = part.end - part.start;
            let shown = attempt.shown(&self.state.borrow(), lineage, part.clone());
            match shown {
                Ok(all) => {
                    let has_data = |(block, shown): &(u64, VisibleBlock)| match shown {
                        VisibleBlock::Nothing => *block < source_blocks,
                        VisibleBlock::Entry(_, entry) => entry.value.is_mapped(),
                        VisibleBlock::Extent(..) | VisibleBlock::InExtent => true,
                    };
                    part.zip(all).filter(has_data).for_each(|(block, _)| add(&mut runs, block, true));
                }
                Err(Stop::Missing(missing)) => {
                    attempt.fetch(missing).await;
                    parts.push(part);
                }
                Err(Stop::Failed(StoreError::Medium { .. })) if count == 1 => {
                    add(&mut runs, part.start, false)
                }
                Err(Stop::Failed(StoreError::Medium { .. })) => {
                    let middle = part.start + count / 2;
                    parts.extend([middle..part.end, part.start..middle]);
                }
                Err(Stop::Failed(error)) => return Err(error),
            }
            work += count;
            if work >= BLOCKS_PER_SLICE {
                work = 0;
                yield_now().await;
            }
        }
        Ok(runs)
    }
}

fn add(runs: &mut Vec<BlockRun>, block: u64, mapped: bool) {
    match runs.last_mut() {
        Some(last) if last.mapped == mapped && (!mapped || last.address.0 + last.count == block) => {
            last.count = block + 1 - last.address.0;
        }
        _ => runs.push(BlockRun { address: BlockAddress(block), count: 1, mapped }),
    }
}

/// Blocks looked up before yielding to other tasks.
const BLOCKS_PER_SLICE: u64 = 4096;
