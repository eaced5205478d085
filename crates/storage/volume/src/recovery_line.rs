//! Chooses a *recovery line*: one recovery point for each volume of a group, such that if one of them contains a write, they
//! contain every write that was acknowledged before it began.
//!
//! That holds if the cut of each point is within the horizon of every other ([`super::cuts`]). Times prove nothing here.

use super::RecoveryPoint;
use gemel_base::units::Version;

/// The number of a cut for each of the two nodes.
pub type CutNumbers = [u64; 2];

/// A recovery point, with its order among those of other volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Candidate {
    /// Identifies it.
    pub version: Version,
    pub taken_unix_ms: u64,
    /// The node that took it: 0 or 1.
    pub node: usize,
    /// That node's cut.
    pub cut: u64,
    /// These cuts were taken before any write that the point lacks was acknowledged.
    pub horizon: CutNumbers,
}

/// The newest recovery line, as an index into each volume's candidates, which are oldest first. `None` if there is none.
pub fn recovery_line(volumes: &[&[Candidate]]) -> Option<Vec<usize>> {
    let horizons: Vec<_> = volumes.iter().map(|points| horizons(points)).collect();
    let mut line: Vec<usize> =
        volumes.iter().map(|points| points.len().checked_sub(1)).collect::<Option<_>>()?;
    loop {
        let common = [0, 1]
            .map(|node| horizons.iter().zip(&line).map(|(of_volume, index)| of_volume[*index][node]).min());
        let within = |(points, index): (&&[Candidate], &usize)| {
            points[..=*index].iter().rposition(|point| Some(point.cut) <= common[point.node])
        };
        let earlier: Vec<usize> = volumes.iter().zip(&line).map(within).collect::<Option<_>>()?;
        if earlier == line {
            return Some(line);
        }
        line = earlier;
    }
}

/// A point's horizon includes its own cut, and the horizon of every earlier point.
fn horizons(points: &[Candidate]) -> Vec<CutNumbers> {
    let mut horizon = CutNumbers::default();
    let next = |point: &Candidate| {
        horizon = newest_of(horizon, point.horizon);
        horizon[point.node] = horizon[point.node].max(point.cut);
        horizon
    };
    points.iter().map(next).collect()
}

pub(super) fn newest_of(one: CutNumbers, other: CutNumbers) -> CutNumbers {
    [one[0].max(other[0]), one[1].max(other[1])]
}

/// The points to drop so that at most about `keep` remain. Every volume keeps the points on both sides of the same round
/// times: the first is part of a recovery line, and the second has its horizon.
pub(super) fn surplus_points(points: &[RecoveryPoint], keep: usize) -> Vec<RecoveryPoint> {
    let surplus = |shift: u32| {
        let period = |point: &RecoveryPoint| point.times.taken_unix_ms >> shift;
        let is_inner = |three: &&[RecoveryPoint]| {
            three.iter().all(|point| !point.times.begins_gap() && period(point) == period(&three[0]))
        };
        Vec::from_iter(points.windows(3).filter(is_inner).map(|three| three[1]))
    };
    (0..63).map(surplus).find(|dropped| points.len() - dropped.len() <= keep).unwrap_or_else(|| surplus(63))
}
