//! Retention windows in the world: moments that are taken and dropped while everything goes wrong. To the oracle a moment is a
//! snapshot: it shows what was there between the question and the answer, on both nodes, until somebody wants it dropped.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::{Known, State, UnderWay};
use crate::Cluster;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::{SnapshotStore, moment_record};
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{Moment, SnapshotError, Surplus, Volume};

impl Cluster {
    /// Takes a moment of a volume, if there is anything new in it. Whether one is known to be there.
    pub(in super::super) async fn take_moment(&self, volume: VolumeId) -> Option<Moment> {
        let served = self.served(volume)?;
        let (asked, now_ms) = (self.oracle.tick(), self.clock.now().0 / 1000);
        let taking = self.with_served(&served, move |volume| async move {
            let is_taken = volume.take_moment(now_ms, &[]).await?;
            Ok(volume.moments()?.last().copied().filter(|_| is_taken))
        });
        let moment = taking.await?.ok()??;
        self.meet("moments taken");
        let name = record(moment).name;
        self.tell(|| format!("{name} of volume {} is taken: {:?}", volume.0, moment.version));
        self.snapshots.known.borrow_mut().push(Rc::new(Known {
            volume,
            name,
            asked,
            turn: served.turn,
            acknowledged: Cell::new(Some(self.oracle.tick())),
            state: Cell::new(State::There),
            is_cloned: Cell::default(),
            under_way: Cell::default(),
            ended_requests: Cell::default(),
            asked_in: Cell::default(),
            version: Cell::new(Some(moment.version)),
            seen: RefCell::default(),
        }));
        Some(moment)
    }

    /// Drops moments of a volume that no clone needs. How many it were, when that was acknowledged.
    pub(in super::super) async fn drop_moments(&self, volume: VolumeId, surplus: Surplus) -> Option<usize> {
        let served = self.served(volume)?;
        let all = self.snapshots.known.borrow().clone();
        let own = || all.iter().filter(|known| known.volume == volume);
        let needed: Vec<Version> =
            own().filter(|known| known.is_cloned.get()).filter_map(|known| known.version.get()).collect();
        // Also those that an earlier request may have dropped: a look at the list can find them before this one has its turn.
        let may_be_there = |known: &Known| matches!(known.state.get(), State::There | State::DropAsked);
        let may_go = own().filter(|known| known.name.starts_with("moment") && may_be_there(known));
        self.tell(|| format!("moments of volume {} are to be dropped: {surplus:?}", volume.0));
        let under_way: Vec<UnderWay> = may_go
            .filter(|known| !known.is_cloned.get())
            .map(|known| {
                // Which of them it was shows the next time that somebody looks.
                known.state.set(State::DropAsked);
                UnderWay::new(known, &served)
            })
            .collect();
        let dropping = self.with_served(&served, move |volume| async move {
            let _under_way = under_way;
            volume.drop_moments(surplus, &needed).await
        });
        let dropped = dropping.await?.ok()?;
        self.tell(|| format!("{dropped} moments of volume {} are dropped", volume.0));
        if dropped > 0 {
            self.meet("moments dropped");
        }
        Some(dropped)
    }
}

/// All snapshots of a volume, moments included.
pub(super) async fn list<S: SnapshotStore + 'static>(
    volume: Volume<S>,
) -> Result<Vec<(Version, SnapshotRecord)>, SnapshotError> {
    let moments = {
        let _held = volume.hold_snapshots().await.ok_or(SnapshotError::Closed)?;
        volume.moments()?
    };
    let mut all = volume.snapshots().await?;
    all.extend(moments.into_iter().map(|moment| (moment.version, record(moment))));
    Ok(all)
}

fn record(moment: Moment) -> SnapshotRecord {
    SnapshotRecord::decode(&moment_record(moment.times)).expect("a moment's record is one")
}
