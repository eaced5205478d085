//! Plans the moves that give both nodes about the same load.

use std::collections::BTreeMap;

use super::mirrored;
use crate::{Plan, Planner, Refusal};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_rpc::management::{IoLoad, RebalanceVolumesRequest, VolumeMove};

/// The moves to carry out, each as a call of its own.
pub struct Moves(pub Vec<VolumeMove>);

/// Refuses unless both nodes are in service and every mirrored volume is in sync.
///
/// # Errors
/// With the obstacle.
pub fn check_balanceable(state: &ControlState, is_linked: bool) -> Result<[NodeName; 2], Refusal> {
    let in_service = state.nodes().filter(|(_, node)| !node.is_in_maintenance && is_linked);
    let nodes = <[NodeName; 2]>::try_from(Vec::from_iter(in_service.map(|(name, _)| name.clone())));
    let nodes = nodes.map_err(|_| Refusal::Impossible(message!("rebalance-needs-both-nodes")))?;
    match mirrored(state).find(|record| record.in_sync.len() < 2) {
        Some(record) => Err(Refusal::Impossible(message!("rebalance-not-in-sync", volume = record.name))),
        None => Ok(nodes),
    }
}

/// No volume moves to a node with which one of its hosts has no session, or that could not serve all of it.
impl Planner for RebalanceVolumesRequest {
    const IS_ORDERED: bool = false;
    type Outcome = Moves;

    fn plan(&self, plan: &mut Plan) -> Result<Moves, Refusal> {
        let state = plan.state();
        let nodes = check_balanceable(&state, plan.facts.is_linked)?;
        let (loads, facts, tied) = (plan.loads()?, plan.reports()?, plan.tied_volumes()?);
        let cost = |load: &IoLoad| {
            load.read_iops
                + load.write_iops
                + (load.read_bytes_per_second + load.write_bytes_per_second) / BYTES_PER_COMMAND
        };
        let loads: BTreeMap<&str, u64> = loads.iter().map(|load| (load.name.as_str(), cost(load))).collect();
        let records: Vec<_> = state.live_volumes().collect();
        let volumes = records.iter().map(|record| Placed {
            node: usize::from(record.primary == nodes[1]),
            load: loads.get(record.name.as_str()).copied().unwrap_or(0),
            is_movable: facts.can_serve(&nodes[usize::from(record.primary == nodes[0])], record)
                && record.home.is_none()
                && record.import.is_none()
                && !tied.contains(&record.id),
        });
        let moves = self::plan(&Vec::from_iter(volumes)).into_iter().map(|index| {
            let to = &nodes[usize::from(records[index].primary == nodes[0])];
            VolumeMove { volume: records[index].name.to_string(), to: to.to_string(), error: String::new() }
        });
        plan.act(None);
        Ok(Moves(moves.collect()))
    }
}

#[derive(Clone, Copy)]
struct Placed {
    /// 0 or 1.
    node: usize,
    load: u64,
    is_movable: bool,
}

/// The volumes to move, all from the busier node, heaviest first. An idle volume may be busy tomorrow, so every volume also
/// counts with a share of the whole load. Nothing moves if the nodes differ by less than a tenth.
fn plan(volumes: &[Placed]) -> Vec<usize> {
    let base =
        volumes.iter().map(|volume| volume.load).sum::<u64>() / (2 * volumes.len().max(1) as u64) + MIN_LOAD;
    let weight = |index: usize| volumes[index].load + base;
    let sums = [0, 1]
        .map(|node| (0..volumes.len()).filter(|index| volumes[*index].node == node).map(weight).sum::<u64>());
    let (busier, mut excess) = (usize::from(sums[1] > sums[0]), sums[0].abs_diff(sums[1]));
    if excess * 10 < sums[0] + sums[1] {
        return Vec::new();
    }
    let mut moves: Vec<usize> = (0..volumes.len())
        .filter(|index| volumes[*index].node == busier && volumes[*index].is_movable)
        .collect();
    moves.sort_by_key(|index| std::cmp::Reverse(weight(*index)));
    // A move may overshoot, if it still removes a quarter of the difference.
    moves.retain(|index| {
        let shift = 2 * weight(*index);
        let is_gain = shift * 4 <= excess * 7;
        excess = if is_gain { excess.saturating_sub(shift) } else { excess };
        is_gain
    });
    moves
}

/// The bytes that cost a node about as much as one command.
const BYTES_PER_COMMAND: u64 = 32 << 10;
/// Commands per second below which a volume's load says nothing.
const MIN_LOAD: u64 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    fn on(node: usize, loads: &[u64]) -> Vec<Placed> {
        loads.iter().map(|load| Placed { node, load: *load, is_movable: true }).collect()
    }

    #[test]
    fn idle_volumes_are_split_by_number_and_busy_ones_by_load() {
        assert_eq!(plan(&on(1, &[0; 200])).len(), 100);
        assert_eq!(plan(&on(0, &[9000, 8000, 0, 0])), [0, 2]);
        assert_eq!(plan(&on(0, &[1000, 1000, 3000, 1000])), [2]);
    }

    #[test]
    fn a_balanced_pair_and_volumes_with_a_home_are_left_alone() {
        assert!(plan(&[]).is_empty() && plan(&on(0, &[5000])).is_empty());
        assert!(plan(&[on(0, &[0; 105]), on(1, &[0; 95])].concat()).is_empty());
        assert!(plan(&[on(0, &[0; 2]), on(1, &[0])].concat()).is_empty());
        let mut volumes = on(0, &[100; 4]);
        (volumes[0].is_movable, volumes[1].is_movable) = (false, false);
        assert_eq!(plan(&volumes), [2, 3]);
    }
}
