//! Measures the space that dropping a snapshot would free. That scans the volume's map, so measurements run one at a time,
//! outlast the request that began them, and are remembered.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared};

use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_store_api::SnapshotStore;
use gemel_volume::Volume;

/// The measurements, by snapshot.
#[derive(Default)]
pub(super) struct SnapshotSpace {
    known: RefCell<BTreeMap<(VolumeId, Version), Measurement>>,
    turn: Rc<tokio::sync::Mutex<()>>,
}

struct Measurement {
    neighbours: (Version, Version),
    result: Shared<LocalBoxFuture<'static, Option<Measured>>>,
}

#[derive(Clone, Copy)]
struct Measured {
    bytes: u64,
    /// The result for a volume's last snapshot changes with every write. It is used for ten times as long as it took.
    fresh_until: Instant,
}

impl SnapshotSpace {
    /// The bytes that dropping `snapshot` would free. `None` if they cannot be measured.
    pub(super) fn measure<S: SnapshotStore + 'static>(
        &self,
        volume: Volume<S>,
        snapshot: Version,
    ) -> impl Future<Output = Option<u64>> + use<S> {
        let (key, neighbours) = ((volume.id(), snapshot), volume.neighbours(snapshot).unwrap_or_default());
        let is_fresh =
            |measured: Measured| neighbours.1 != Version::GREATEST || Instant::now() < measured.fresh_until;
        let is_usable = |measurement: &Measurement| {
            measurement.neighbours == neighbours
                && measurement.result.peek().is_none_or(|measured| measured.is_some_and(is_fresh))
        };
        let mut known = self.known.borrow_mut();
        if known.len() >= MAX_KNOWN {
            known.retain(|_, measurement| measurement.result.peek().is_none());
        }
        if !known.get(&key).is_some_and(is_usable) && known.len() < MAX_KNOWN {
            let turn = self.turn.clone();
            let measuring = async move {
                let (_turn, began) = (turn.lock().await, Instant::now());
                let bytes = volume.blocks_held_only_by(snapshot).await.ok()? * BLOCK_SIZE as u64;
                Some(Measured { bytes, fresh_until: Instant::now() + began.elapsed() * 10 })
            };
            let result = measuring.boxed_local().shared();
            gemel_threads::spawn_local(result.clone());
            known.insert(key, Measurement { neighbours, result });
        }
        let result = known.get(&key).map(|measurement| measurement.result.clone());
        async move { Some(result?.await?.bytes) }
    }
}

const MAX_KNOWN: usize = 16_384;
