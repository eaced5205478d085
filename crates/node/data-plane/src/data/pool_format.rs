//! The newest pool format that all members of a cluster read. New pools get it, and no pool is written in a newer one.

use gemel_array::superblock as pool;
use gemel_cluster::state::ControlState;
use gemel_node::config::Config;
use gemel_peer::quorum::{NODE_DIRECTORY, saved_state};

/// For members that all read this format of the control state.
pub(super) fn of_control_format(format: u32) -> u32 {
    match format {
        22.. => pool::KEYED_FORMAT,
        21 => pool::LARGE_FORMAT,
        17.. => pool::EXPANSION_FORMAT,
        11.. => pool::SHARING_FORMAT,
        _ => pool::MIN_FORMAT,
    }
}

/// For a node of a pair. Until it has joined, it knows nothing of the other members, and has no data to store either.
pub(super) fn of_cluster(state: &ControlState) -> u32 {
    state.cluster().map_or(pool::MIN_FORMAT, |_| of_control_format(state.format()))
}

/// According to a node's state directory. An outdated state is safe, because a cluster's format only rises.
pub(super) fn of_stopped_node(config: &Config) -> u32 {
    if config.pair.is_none() {
        return pool::FORMAT_VERSION;
    }
    let saved = saved_state(&config.state_dir.join(NODE_DIRECTORY), &config.node);
    saved.ok().flatten().map_or(pool::MIN_FORMAT, |state| of_cluster(&state))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_gets_the_newest_pool_that_it_reads() {
        assert_eq!([15, 19, 21, 23].map(of_control_format), [4, 5, 7, pool::FORMAT_VERSION]);
    }

    #[test]
    fn a_node_that_has_not_joined_assumes_the_oldest_members() {
        assert_eq!(of_cluster(&ControlState::new()), pool::MIN_FORMAT);
    }
}
