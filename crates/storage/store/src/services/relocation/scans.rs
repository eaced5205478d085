//! Finds the blocks of segments whose headers are lost. That takes a scan of the whole map, and hours in a large pool, so the
//! cleaner does not wait for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::lock::Mutex;

use gemel_array::SegmentIndex;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::block::Block;
use gemel_store_api::StoreError;

use super::Relocator;

/// A segment and its generation.
type Generation = (SegmentIndex, u64);

/// The scans and their results.
#[derive(Default)]
pub(crate) struct Scans {
    /// `None` until the scan has ended.
    found: RefCell<BTreeMap<Generation, Option<Vec<Block>>>>,
    // One scan runs at a time, because each takes what hosts leave of the disks.
    turn: Mutex<()>,
}

impl Scans {
    /// The blocks that were live in a segment during its scan.
    ///
    /// # Errors
    /// Until the scan has ended. The first call starts it.
    pub(super) fn found_in(
        &self,
        relocator: &Rc<Relocator>,
        segment: SegmentIndex,
    ) -> Result<Vec<Block>, StoreError> {
        let (mut all, key) = (self.found.borrow_mut(), (segment, relocator.segments.get(segment).generation));
        all.retain(|(segment, generation), _| relocator.segments.get(*segment).generation == *generation);
        let found = all.entry(key).or_insert_with(|| {
            relocator.env.runtime.spawn(Box::pin(relocator.clone().scan(key)));
            None
        });
        found.clone().ok_or(StoreError::Medium { volume: VolumeId(0), address: BlockAddress(0) })
    }
}

impl Relocator {
    async fn scan(self: Rc<Self>, key: Generation) {
        let _turn = self.scans.turn.lock().await;
        let inside = self.contents.borrow().map.entries_in(key.0);
        let stopped = self.env.progress.until(|| self.env.is_stopped());
        let futures::future::Either::Left((Ok(inside), _)) =
            futures::future::select(Box::pin(inside), Box::pin(stopped)).await
        else {
            self.scans.found.borrow_mut().remove(&key);
            return;
        };
        if let Some(found) = self.scans.found.borrow_mut().get_mut(&key) {
            *found = Some(inside.into_iter().filter_map(Block::of_entry).collect());
            self.segments.mark_known(key.0);
        }
    }
}
