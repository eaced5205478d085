//! `gemeld format`, which creates a new, empty pool on a node's disks, and `gemeld accept-pool`.
//!
//! Guarantees: existing data is destroyed only with `--force`. In a pair it is easy to assume that the other node has
//! everything. So the administrator must also confirm the node's name, and must confirm explicitly if the node holds
//! the only complete copy of a volume.
#![expect(clippy::disallowed_methods, reason = "the service is stopped")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::data;
use super::pool_keys::commands::record_at;
use gemel_array::superblock::{COPY_OFFSETS, SUPERBLOCK_BYTES, Superblock, SuperblockError};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_disk::encrypted::record::RecordError;
use gemel_message::{Message, message};
use gemel_node::config::Config;
use gemel_node::state_directory::StateDirectory;
use gemel_node::volume_names::only_on;
use gemel_peer::quorum;

/// Why the disks were not changed. The message says what to do.
type Failure = Box<dyn std::error::Error>;

/// Creates a new pool, unless the node's state or the disks forbid it. Returns the message to print.
pub fn format(path: &Path, force: bool, confirm: &str) -> Result<String, Failure> {
    let config = Config::load(path)?;
    // Locked while formatting, so that the daemon cannot start.
    let state = StateDirectory::open(&config.state_dir)?;
    let saved = state.control()?;
    let known = saved.as_deref().map(ControlState::decode).transpose();
    let known = known.ok().flatten();
    let volumes = known.as_ref().map_or(0, |known| known.volumes().count());
    let in_pair =
        || quorum::saved_state(&config.state_dir.join(quorum::NODE_DIRECTORY), &config.node).ok().flatten();
    if let Some(known) =
        known.map(std::sync::Arc::new).or_else(|| config.pair.as_ref().and_then(|_| in_pair()))
    {
        gemel_source::check_unused(&known, &config.pool.all_disks())?;
    }
    if volumes > 0 && !force {
        return Err(format!(
            "{} lists {volumes} volumes, and formatting destroys their data; delete them first, or use --force",
            config.state_dir.display()
        )
        .into());
    }
    let warning = layout_warning(&config);
    // Without force, disks that hold anything are refused anyway.
    if force
        && config.pair.is_some()
        && config.pool.disks.iter().chain(&config.pool.fast_disks).any(|disk| holds_pool(disk))
    {
        let log = config.state_dir.join(quorum::NODE_DIRECTORY);
        let only_here = match quorum::saved_state(&log, &config.node) {
            Ok(known) => known.and_then(|known| only_on(&known, &config.node)),
            Err(error) => Some(message!("format-only-copies-unknown", node = config.node, error)),
        };
        let name = format!("{}/{}", config.cluster, config.node);
        allow(&config.node, only_here, &name, confirm).map_err(|refusal| format!("{warning}{refusal}"))?;
    }
    data::format(&config, force)?;
    Ok(format!(
        "{warning}formatted {} disks; gemeld can be started",
        config.pool.disks.len() + config.pool.fast_disks.len()
    ))
}

/// A line that says so if the configuration lists other tiers than the node's last pool had; otherwise empty. Disks that
/// were added to a pool need not be in the configuration.
fn layout_warning(config: &Config) -> String {
    let known = data::disk_registry::DiskRegistry::open(&config.state_dir).map(|registry| registry.pages());
    let Ok(known) = known else { return String::new() };
    let (capacity, fast) = (known.last_paths.len().saturating_sub(known.fast.len()), known.fast.len());
    let (listed, listed_fast) = (config.pool.disks.len(), config.pool.fast_disks.len());
    if capacity == 0 || (capacity, fast) == (listed, listed_fast) {
        return String::new();
    }
    format!(
        "the layout changes: the old pool has {capacity} capacity disks and {fast} fast disks, but pool.disks lists \
         {listed} and pool.fast_disks lists {listed_fast}\n"
    )
}

/// Lets the next start use an older copy of the node's pool.
pub fn accept_pool(path: &Path, confirm: &str) -> Result<String, Failure> {
    let config = Config::load(path)?;
    let name = format!("{}/{}", config.cluster, config.node);
    if confirm != name {
        return Err(format!(
            "all writes that these disks lack will be permanently lost. To continue: gemeld accept-pool --confirm {name}"
        )
        .into());
    }
    let _locked = StateDirectory::open(&config.state_dir)?;
    data::disk_registry::DiskRegistry::accept_older_pool(&config.state_dir)?;
    Ok("the next start will accept an older copy of this node's pool".to_owned())
}

/// Checks that `confirm` allows destroying the pool of `node`, whose full name is `name`. `only_here` describes data
/// that may have no other copy.
fn allow(node: &NodeName, only_here: Option<Message>, name: &str, confirm: &str) -> Result<(), String> {
    let (wanted, reason) = match only_here {
        None => (
            name.to_owned(),
            format!(
                "this destroys the pool of node {node}, which then resyncs from the other node. To continue"
            ),
        ),
        Some(only_here) => (
            format!("{name}/{ONLY_COPY}"),
            format!(
                "{only_here}. That data would be permanently lost. Start gemeld on both nodes and wait until \
                 `gemel status` shows that every volume is in sync; export the volumes that were created with --local. \
                 To format anyway and lose that data"
            ),
        ),
    };
    if confirm == wanted {
        Ok(())
    } else {
        Err(format!("{reason}: gemeld format --force --confirm {wanted}"))
    }
}

/// Whether a disk belongs to a pool. False for an unreadable disk, which formatting rejects anyway.
fn holds_pool(disk: &Path) -> bool {
    let is_encrypted = record_at(disk).is_ok_and(|found| !matches!(found, Err(RecordError::None)));
    let is_in_clear = |offset: u64| {
        superblock_at(disk, offset)
            .is_ok_and(|found| !matches!(found, Err(SuperblockError::Blank | SuperblockError::Foreign)))
    };
    is_encrypted || COPY_OFFSETS.into_iter().any(is_in_clear)
}

fn superblock_at(disk: &Path, offset: u64) -> io::Result<Result<Superblock, SuperblockError>> {
    let mut bytes = [0; SUPERBLOCK_BYTES];
    File::open(disk)?.read_exact_at(&mut bytes, offset)?;
    Ok(Superblock::decode(&bytes))
}

/// The suffix that confirms destroying the only copy of a volume.
const ONLY_COPY: &str = "only-copy";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_in_a_pair_needs_the_node_name() {
        let node: NodeName = "b".parse().unwrap();
        let refused = allow(&node, None, "demo/b", "").unwrap_err();
        assert!(refused.ends_with("--confirm demo/b"), "{refused}");
        assert!(allow(&node, None, "demo/b", "demo/a").is_err());
        assert_eq!(allow(&node, None, "demo/b", "demo/b"), Ok(()));
    }

    #[test]
    fn destroying_the_only_copy_needs_explicit_confirmation() {
        let node: NodeName = "b".parse().unwrap();
        let only_here = || Some("node b alone has all data of volume mail".into());
        let refused = allow(&node, only_here(), "demo/b", "demo/b").unwrap_err();
        assert!(refused.contains("volume mail") && refused.ends_with("demo/b/only-copy"), "{refused}");
        assert_eq!(allow(&node, only_here(), "demo/b", "demo/b/only-copy"), Ok(()));
    }

    #[test]
    fn blank_and_foreign_disks_hold_no_pool() {
        let place = tempfile::tempdir().unwrap();
        let disk = place.path().join("disk");
        for byte in [0, 0x5a] {
            std::fs::write(&disk, vec![byte; 1 << 20]).unwrap();
            assert!(!holds_pool(&disk));
        }
        assert!(!holds_pool(&place.path().join("none")));
    }
}
