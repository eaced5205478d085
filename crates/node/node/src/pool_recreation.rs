//! Checks before a node's pool is recreated: the other node has all data, can read it, and can serve it alone.
//!
//! The control thread runs them before it restarts the node to recreate the pool, and the data plane before it formats.

use std::path::{Path, PathBuf};

use super::engine::{DiskState, PoolReport};
use super::event_log::EventReporter;
use super::volume_names::only_on;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_rpc::management::{Pool, PoolState, Scrub, Status, WitnessState};

/// Reports why a pool with a damaged map cannot be recreated yet.
pub fn report_postponed(events: &EventReporter, node: &NodeName, reason: &Message) {
    let message = message!("pool-recreation-postponed", node, reason);
    events.log_warning("pool-not-renewed", message, &[("node", node.to_string())]);
}

/// Checks that the new pool can use exactly the disks of the old one. The next start must not find any others.
pub fn check_disks(pool: &PoolReport, configured: &[PathBuf]) -> Result<(), Message> {
    if pool.disks.iter().any(|disk| !matches!(disk.state, DiskState::Ok | DiskState::Spare)) {
        return Err(message!("recreation-disk-out-of-service"));
    }
    let is_known = |path: &Path| pool.disks.iter().any(|disk| Path::new(&disk.path) == path);
    // This includes an absent disk, which could come back as a member of the old pool.
    match configured.iter().find(|path| !is_known(path)) {
        Some(unused) => Err(message!("recreation-disk-unused", path = unused.display())),
        None => Ok(()),
    }
}

/// Checks that a node has all its disks, and has completed a scrub that found no unreadable data or map damage. The
/// scrub must have started at or after `since_ms`, by that node's clock.
pub fn check_scrubbed(name: &NodeName, status: &Status, since_ms: u64) -> Result<(), Message> {
    let pool = status.pools.first().filter(|pool| pool.state() == PoolState::Ok);
    let pool = pool.ok_or_else(|| message!("recreation-peer-degraded", node = name))?;
    let is_whole = |scrub: &Scrub| {
        !scrub.running && scrub.started_ms >= since_ms && scrub.finished_ms >= scrub.started_ms.max(1)
    };
    if !pool.scrub.as_ref().is_some_and(is_whole) {
        return Err(message!("recreation-peer-not-scrubbed", node = name));
    }
    check_readable(name, status)
}

/// Clears the last scrub's count of unrecoverable blocks in a node's status, if they have all been repaired, overwritten or
/// deleted since. Each node has an alert for as long as any block is unreadable.
pub fn discount_repaired(status: &mut Status) {
    if status.attention.iter().all(|alert| alert.kind != UNREADABLE_ALERT) {
        status.pools.iter_mut().flat_map(|pool| &mut pool.scrub).for_each(|scrub| scrub.unrecoverable = 0);
    }
}

/// Checks that a node knows of no unreadable data in its pool.
pub fn check_readable(name: &NodeName, status: &Status) -> Result<(), Message> {
    let lacks = |pool: &Pool| {
        let unreadable = pool.scrub.as_ref().map_or(0, |scrub| scrub.unrecoverable);
        pool.map_damaged || unreadable > 0
    };
    match status.pools.first() {
        None => Err(message!("recreation-peer-pool-unknown", node = name)),
        Some(pool) if pool.awaited_blocks > 0 => {
            Err(message!("recreation-peer-awaits-blocks", node = name, count = pool.awaited_blocks))
        }
        Some(pool) if lacks(pool) => Err(message!("recreation-peer-unreadable", node = name)),
        Some(_) => Ok(()),
    }
}

/// Checks that `peer`, whose status is `theirs`, has all data and can serve it alone.
pub fn check_peer(
    state: &ControlState,
    own: &NodeName,
    peer: &NodeName,
    theirs: &Status,
) -> Result<(), Message> {
    if let Some(only_here) = only_on(state, own) {
        return Err(only_here);
    }
    // After a forced promotion, a node's set-aside snapshots are known only once it is in sync again.
    let mut behind = state.volumes().filter(|record| !record.in_sync.contains(own));
    if let Some(record) = behind.find(|record| !record.forks.is_empty()) {
        return Err(message!("recreation-may-lose-snapshots", node = own, volume = record.name));
    }
    if state.nodes().any(|(name, node)| name == peer && node.is_in_maintenance) {
        return Err(message!("recreation-peer-in-maintenance", node = peer));
    }
    match theirs.witness.as_ref().map(|witness| witness.state()) {
        Some(WitnessState::Up) => Ok(()),
        _ => Err(message!("recreation-peer-without-witness", node = peer)),
    }
}

const UNREADABLE_ALERT: &str = "data-unrecoverable";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::DiskReport;
    use gemel_base::units::VolumeId;
    use gemel_cluster::state::volume::{Redundancy, SectorSize, Transition, Watermark};
    use gemel_cluster::state::{ClusterUuid, Command};
    use gemel_rpc::management::{Attention, Witness};

    const WITNESS: Witness = Witness { state: WitnessState::Up as i32, room: String::new() };

    /// Why node a is still needed for volume x after these commands.
    fn refusal(redundancy: Redundancy, more: &[Command], witness: Option<Witness>) -> String {
        let name = |node: &str| -> NodeName { node.parse().unwrap() };
        let commands = [
            Command::CreateCluster {
                name: "demo".parse().unwrap(),
                uuid: ClusterUuid([7; 16]),
                created_unix_ms: 1,
            },
            Command::AddNode { name: name("a") },
            Command::AddNode { name: name("b") },
            Command::CreateVolume {
                name: "x".parse().unwrap(),
                size_bytes: 1 << 30,
                sector: SectorSize::Emulated512,
                redundancy,
                primary: name("a"),
                created_unix_ms: 5,
            },
        ];
        let state = ControlState::founded(commands.into_iter().chain(more.iter().cloned())).unwrap();
        let theirs = Status { witness, ..Status::default() };
        check_peer(&state, &name("a"), &name("b"), &theirs).err().unwrap_or_default().to_string()
    }

    fn epoch(expected_epoch: u32, transition: Transition, in_sync: &[&str]) -> Command {
        Command::BeginEpoch {
            volume: VolumeId(1),
            expected_epoch,
            transition,
            primary: "a".parse().unwrap(),
            in_sync: in_sync.iter().map(|node| node.parse().unwrap()).collect(),
            first_sequence: u64::from(expected_epoch) * 10 + 1,
            reason: String::new(),
        }
    }

    #[test]
    fn a_pool_is_recreated_only_if_the_other_node_has_all_data_and_can_serve() {
        use Redundancy::{Local, Mirrored};
        use Transition::{Restart, Shrink};
        let began = epoch(0, Restart, &["a", "b"]);
        assert_eq!(refusal(Mirrored, std::slice::from_ref(&began), Some(WITNESS)), "");
        assert!(refusal(Local, &[], Some(WITNESS)).contains("only up-to-date copy of volume x"));
        let alone = [began, epoch(1, Shrink, &["a"])];
        assert!(refusal(Mirrored, &alone, Some(WITNESS)).contains("only up-to-date copy of volume x"));
        // Node a may have protected snapshots that have not been recovered yet.
        let forced = Command::ForcePrimary {
            volume: VolumeId(1),
            expected_epoch: 2,
            primary: "b".parse().unwrap(),
            kept_through: Watermark { epoch: 1, sequence: 7 },
            forced_unix_ms: 9,
        };
        let forced = [&alone[..], &[forced]].concat();
        assert!(refusal(Mirrored, &forced, Some(WITNESS)).contains("that volume x has discarded"));
        let maintenance = Command::SetMaintenance { node: "b".parse().unwrap(), is_on: true };
        assert!(refusal(Mirrored, &[maintenance], Some(WITNESS)).contains("in maintenance"));
        for witness in [None, Some(Witness { state: WitnessState::Down.into(), ..WITNESS })] {
            assert!(refusal(Mirrored, &[], witness).contains("cannot reach the witness"));
        }
    }

    #[test]
    fn the_other_node_has_to_prove_that_it_can_read_everything() {
        let refusal = |state: PoolState, map_damaged, scrub: Scrub| {
            let pool = Pool { state: state.into(), map_damaged, scrub: Some(scrub), ..Pool::default() };
            let status = Status { pools: vec![pool], ..Status::default() };
            check_scrubbed(&"b".parse().unwrap(), &status, 5).err().unwrap_or_default()
        };
        // Damage to data that is no longer live does not matter.
        let whole = Scrub { started_ms: 5, finished_ms: 9, found: 2, ..Scrub::default() };
        assert_eq!(refusal(PoolState::Ok, false, whole.clone()), "");
        for state in [PoolState::Degraded, PoolState::Rebuilding, PoolState::Offline] {
            assert!(refusal(state, false, whole.clone()).contains("is missing a disk"));
        }
        assert!(refusal(PoolState::Ok, true, whole.clone()).contains("unreadable blocks"));
        let unreadable = Scrub { unrecoverable: 1, ..whole.clone() };
        assert!(refusal(PoolState::Ok, false, unreadable).contains("unreadable blocks"));
        let awaiting = Pool { awaited_blocks: 1, ..Pool::default() };
        let awaiting = Status { pools: vec![awaiting], ..Status::default() };
        assert!(check_readable(&"b".parse().unwrap(), &awaiting).is_err());
        let unproven = [
            Scrub::default(),
            Scrub { running: true, ..whole.clone() },
            Scrub { started_ms: 4, ..whole.clone() },
            Scrub { started_ms: 10, ..whole },
        ];
        for scrub in unproven {
            assert!(refusal(PoolState::Ok, false, scrub).contains("has not completed a scrub"));
        }
    }

    #[test]
    fn blocks_that_were_repaired_after_the_scrub_do_not_count() {
        let check = |alert: &str, awaited_blocks| {
            let scrub = Some(Scrub { unrecoverable: 3, ..Scrub::default() });
            let mut status = Status {
                pools: vec![Pool { scrub, awaited_blocks, ..Pool::default() }],
                attention: vec![Attention { kind: alert.to_owned(), ..Attention::default() }],
                ..Status::default()
            };
            discount_repaired(&mut status);
            check_readable(&"b".parse().unwrap(), &status)
        };
        assert_eq!(check("not-redundant", 0), Ok(()));
        assert!(check("not-redundant", 1).is_err());
        let refusal = check(UNREADABLE_ALERT, 0).unwrap_err();
        assert!(refusal.contains("gemel pool scrub start --node b"), "{refusal}");
    }

    #[test]
    fn a_new_pool_has_the_disks_of_the_old_one() {
        let place = tempfile::tempdir().unwrap();
        let [one, other, gone] = ["one", "other", "gone"].map(|name| place.path().join(name));
        [&one, &other].into_iter().for_each(|path| std::fs::write(path, "").unwrap());
        let pool = |states: &[DiskState]| {
            let disk = |(path, state): (&PathBuf, &DiskState)| DiskReport {
                path: path.display().to_string(),
                state: *state,
                ..DiskReport::default()
            };
            PoolReport {
                disks: [&one, &other].into_iter().zip(states).map(disk).collect(),
                ..PoolReport::default()
            }
        };
        let whole = pool(&[DiskState::Ok, DiskState::Spare]);
        assert_eq!(check_disks(&whole, std::slice::from_ref(&one)), Ok(()));
        assert!(check_disks(&whole, &[one.clone(), gone]).unwrap_err().contains("gone is not in use"));
        for state in [DiskState::Failed, DiskState::Missing, DiskState::Rebuilding] {
            assert!(check_disks(&pool(&[DiskState::Ok, state]), &[]).is_err(), "{state:?}");
        }
        let refused = check_disks(&pool(&[DiskState::Ok]), &[one, other]).unwrap_err();
        assert!(refused.contains("other is not in use"), "{refused}");
    }
}
