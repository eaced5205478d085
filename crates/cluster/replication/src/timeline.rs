//! The recovery points of replicas, with the amount that each has changed. A sudden rise shows when an encryption began.
//!
//! The amounts come from this cluster's own block map, so the source cannot falsify them. They are counted on demand, and cached.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::runs::{Changes, QUERY_BLOCKS, Run};
use crate::{BLOCK_BYTES, Failure, Replicator, Site, SiteVolume, points};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::replication::ReceivedPoint;

/// The complete recovery points of each volume, oldest first.
pub type Timelines = BTreeMap<VolumeId, Vec<Arrival>>;

/// A recovery point of one volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Arrival {
    /// The point, with the time that its source has claimed.
    pub point: ReceivedPoint,
    /// When it arrived, by this cluster's clock.
    pub unix_ms: u64,
    /// What differs from the point before it, once that is counted.
    pub changed_bytes: Option<u64>,
}

/// The amounts that are counted.
#[derive(Default)]
pub(crate) struct Amounts {
    known: RefCell<BTreeMap<VolumeId, BTreeMap<Interval, u64>>>,
    is_counting: Cell<bool>,
}

/// A point, and the one before it.
type Interval = (Version, Option<Version>);

impl<S: Site> Replicator<S> {
    /// The points of those volumes that this node serves. With `counts`, it counts for a moment, and goes on for the next call.
    pub async fn timelines(self: Rc<Self>, volumes: Vec<VolumeId>, counts: bool) -> Timelines {
        let (mut all, mut due, amounts) = (Timelines::new(), Vec::new(), &self.amounts);
        self.site.state(|state| amounts.known.borrow_mut().retain(|id, _| state.replication(*id).is_some()));
        for id in volumes {
            let Ok(arrivals) = self.arrivals(id).await else { continue };
            let mut known = amounts.known.borrow_mut();
            let before = known.remove(&id).unwrap_or_default();
            for (interval, own) in intervals(&arrivals).into_iter().zip(&arrivals) {
                match before.get(&interval) {
                    Some(bytes) => drop(known.entry(id).or_default().insert(interval, *bytes)),
                    None => due.push((own.unix_ms, id, interval)),
                }
            }
            all.insert(id, arrivals);
        }
        if counts && !due.is_empty() && !amounts.is_counting.replace(true) {
            self.runtime.spawn(Box::pin(self.clone().count(due)));
            let deadline = self.after(1);
            while amounts.is_counting.get() && self.runtime.now() < deadline {
                self.runtime.sleep(self.second / 50).await;
            }
        }
        for (id, arrivals) in &mut all {
            for (interval, own) in intervals(arrivals).into_iter().zip(arrivals) {
                own.changed_bytes =
                    amounts.known.borrow().get(id).and_then(|known| known.get(&interval).copied());
            }
        }
        all
    }

    async fn arrivals(&self, id: VolumeId) -> Result<Vec<Arrival>, Failure> {
        let (record, own) = self.record(id)?;
        self.site.state(|state| self.check_served(state, &record))?;
        let is_complete = |point: &ReceivedPoint| {
            own.replica().is_none() || Some(point.version) <= own.shown().map(|shown| shown.version)
        };
        let arrival = |snapshot: &crate::Snapshot| {
            Some(Arrival {
                point: points::as_received(snapshot).filter(is_complete)?,
                unix_ms: snapshot.1.taken_unix_ms,
                changed_bytes: None,
            })
        };
        let mut all = Vec::from_iter(self.site.volume(id)?.snapshots().await?.iter().filter_map(arrival));
        correct_times(&mut all, self.now_ms());
        Ok(all)
    }

    /// The newest come first.
    async fn count(self: Rc<Self>, mut due: Vec<(u64, VolumeId, Interval)>) {
        due.sort();
        let deadline = self.after(COUNT_SECONDS);
        while let Some((_, id, (at, base))) = due.pop().filter(|_| self.runtime.now() < deadline) {
            let (Ok(volume), Ok((record, _))) = (self.site.volume(id), self.record(id)) else { continue };
            let add = async |sum: u64, (blocks, _): Run| Ok(sum + (blocks.end - blocks.start) * BLOCK_BYTES);
            let changes = Changes::new(&volume, Some(at), base, record.size_bytes / BLOCK_BYTES)
                .pieces(0, QUERY_BLOCKS);
            if let Ok(bytes) = changes.try_fold(0, add).await {
                self.amounts.known.borrow_mut().entry(id).or_default().insert((at, base), bytes);
            }
        }
        self.amounts.is_counting.set(false);
    }
}

/// A time in the future, or before that of an earlier point, is from a wrong clock. That point had arrived by the time of the next.
fn correct_times(arrivals: &mut [Arrival], now_ms: u64) {
    let (mut latest_ms, mut wrong) = (0, Vec::new());
    for (index, own) in arrivals.iter().enumerate() {
        match points::age_ms(own.unix_ms, now_ms).and(points::age_ms(latest_ms, own.unix_ms)) {
            Some(_) => latest_ms = latest_ms.max(own.unix_ms),
            None => wrong.push(index),
        }
    }
    for index in wrong.into_iter().rev() {
        let (own_ms, next_ms) = (arrivals[index].unix_ms, arrivals.get(index + 1).map(|next| next.unix_ms));
        // If the clock is behind now, the future times are right, and stay.
        arrivals[index].unix_ms = next_ms.unwrap_or(u64::MAX).min(own_ms.max(now_ms));
    }
}

fn intervals(arrivals: &[Arrival]) -> Vec<Interval> {
    let versions = || arrivals.iter().map(|arrival| arrival.point.version);
    versions().zip([None].into_iter().chain(versions().map(Some))).collect()
}

/// The counting stops if nobody asks again.
const COUNT_SECONDS: u32 = 30;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_with_an_impossible_time_counts_as_arriving_with_the_next() {
        let corrected = |minutes: &[u64]| {
            let point =
                ReceivedPoint { name: String::new(), version: Default::default(), cut: None, unix_ms: 0 };
            let arrival = |minute: &u64| Arrival {
                point: point.clone(),
                unix_ms: minute * 60_000,
                changed_bytes: None,
            };
            let mut all = Vec::from_iter(minutes.iter().map(arrival));
            correct_times(&mut all, 30 * 60_000);
            Vec::from_iter(all.iter().map(|arrival| arrival.unix_ms / 60_000))
        };
        assert_eq!(corrected(&[10, 900, 901, 20, 902]), [10, 20, 20, 20, 902]);
        assert_eq!(corrected(&[10, 1, 2, 20, 3]), [10, 20, 20, 20, 30]);
        assert_eq!(corrected(&[40, 50]), [40, 50]);
    }
}
