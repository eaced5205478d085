//! Chooses the node that holds the floating addresses. The data plane acts on the choice, and the model predicts it.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};

/// The node that is the `primary` of the most mirrored volumes, or the first by name in a tie.
pub fn holder<'a>(
    state: &'a ControlState,
    primary: impl Fn(&'a VolumeRecord) -> &'a NodeName,
) -> Option<&'a NodeName> {
    chosen(state.nodes().map(|(name, _)| name), &Vec::from_iter(counted(state).map(primary)))
}

/// Whether a new mirrored volume with this `primary` would move the addresses.
pub fn is_moved_by_new_volume(state: &ControlState, primary: &NodeName) -> bool {
    let primaries = Vec::from_iter(counted(state).map(|record| &record.primary).chain([primary]));
    chosen(state.nodes().map(|(name, _)| name), &primaries) != holder(state, |record| &record.primary)
}

fn counted(state: &ControlState) -> impl Iterator<Item = &VolumeRecord> {
    let mirrored = state.volumes().filter(|record| record.redundancy == Redundancy::Mirrored);
    mirrored.filter(|record| !record.is_deleted() || state.counts_deleted_for_addresses())
}

fn chosen<'a>(nodes: impl Iterator<Item = &'a NodeName>, primaries: &[&NodeName]) -> Option<&'a NodeName> {
    let count = |node: &NodeName| primaries.iter().filter(|primary| **primary == node).count();
    nodes.min_by_key(|node| (std::cmp::Reverse(count(node)), (*node).clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::volume::SectorSize;
    use gemel_cluster::state::{ClusterUuid, Command};

    fn apply(state: &mut ControlState, command: Command) {
        state.apply(state.applied_index() + 1, command).unwrap();
    }

    /// A pair whose node b serves the only volume.
    fn pair(format: u32) -> (ControlState, [NodeName; 2]) {
        let (mut state, nodes) =
            (ControlState::in_format(format), ["a", "b"].map(|name| name.parse::<NodeName>().unwrap()));
        let (name, uuid) = ("site".parse().unwrap(), ClusterUuid([1; 16]));
        apply(&mut state, Command::CreateCluster { name, uuid, created_unix_ms: 1 });
        for name in nodes.clone() {
            apply(&mut state, Command::AddNode { name });
        }
        let create = Command::CreateVolume {
            name: "data".parse().unwrap(),
            size_bytes: 1 << 20,
            sector: SectorSize::new(512, 4096).unwrap(),
            redundancy: Redundancy::Mirrored,
            primary: nodes[1].clone(),
            created_unix_ms: 1,
        };
        apply(&mut state, create);
        (state, nodes)
    }

    #[test]
    fn a_deleted_volume_counts_only_before_format_23() {
        let (mut state, [a, b]) = pair(22);
        let name = "data".parse().unwrap();
        apply(&mut state, Command::TrashVolume { name, force: false, deleted_unix_ms: 2 });
        assert_eq!(holder(&state, |record| &record.primary), Some(&b));
        apply(&mut state, Command::RaiseFormat { format: 23 });
        assert_eq!(holder(&state, |record| &record.primary), Some(&a));
    }

    #[test]
    fn a_new_volume_that_causes_a_tie_moves_the_addresses() {
        let (state, [a, b]) = pair(23);
        assert!(is_moved_by_new_volume(&state, &a) && !is_moved_by_new_volume(&state, &b));
    }

    #[test]
    fn the_node_that_serves_most_is_chosen_and_the_first_of_equals() {
        let [a, b]: [NodeName; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        let nodes = || [&a, &b].into_iter();
        assert_eq!(chosen(nodes(), &[]), Some(&a));
        assert_eq!(chosen(nodes(), &[&b]), Some(&b));
        assert_eq!(chosen(nodes(), &[&b, &a]), Some(&a));
        assert_eq!(chosen(nodes(), &[&b, &a, &b]), Some(&b));
    }
}
