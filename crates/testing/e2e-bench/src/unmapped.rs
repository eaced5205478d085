//! A host unmaps all of a large volume, as `mkfs` and `fstrim` do. Measures how long it takes to resync a node that was
//! offline, and to undo the unmap with a rollback. Neither moves any data.

use std::path::Path;
use std::time::{Duration, Instant};

use gemel_iscsi::initiator::Command;

use crate::copy::{execute, open};
use crate::suite::{Group, Suite};
use crate::target::Portal;
use crate::{Result, pair};
use gemel_harness::cluster::holds_within;

pub const GROUP: Group = Group { name: NAME, cases: &[], space_gib: || Ok(8), run };
const NAME: &str = "unmapped";

/// The volume that is rolled back too, and one of the size of a datastore.
const VOLUMES: [(&str, u64); 2] = [(NAME, 256 << 30), ("unmapped-large", 8 << 40)];
/// Sectors per UNMAP: the maximum that a volume accepts.
const SECTORS: u32 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(900);

/// Prints a line for each resync, and one for the rollback.
fn run(_: &mut Suite, folder: &Path) -> Result<()> {
    let cluster = pair::start_large(folder);
    for (name, bytes) in VOLUMES {
        let (portal, before) = (pair::volume(&cluster, name, bytes, true), format!("{name}@before"));
        cluster.administer("a", &["snapshot", "create", &before]);
        cluster.stop("b");
        unmap(&portal)?;
        cluster.administer("a", &["snapshot", "create", &format!("{name}@after")]);
        cluster.spawn("b");
        time(bytes, "the offline node is resynced", || cluster.volume("a", name, "state") == "in-sync")?;
        if name == NAME {
            cluster.administer("a", &["snapshot", "rollback", &before, "--confirm", name, "--force"]);
            // Snapshots are refused until the rollback is complete.
            time(bytes, "the rollback is complete", || {
                cluster.gemel("a", &["snapshot", "create", name]).status.success()
            })?;
        }
    }
    Ok(())
}

fn time(bytes: u64, what: &str, is_done: impl FnMut() -> bool) -> Result<()> {
    let start = Instant::now();
    if !holds_within(TIMEOUT, is_done) {
        return Err(format!("timed out waiting until {what}").into());
    }
    println!("{NAME}: {} GiB were unmapped; {what} after {:.1?}", bytes >> 30, start.elapsed());
    Ok(())
}

fn unmap(portal: &Portal) -> Result<()> {
    let mut session = open(portal)?;
    for address in (0..portal.bytes / 512).step_by(SECTORS as usize) {
        let head = [0, 22, 0, 16, 0, 0, 0, 0];
        let list = [head.as_slice(), &address.to_be_bytes(), &SECTORS.to_be_bytes(), &[0; 4]].concat();
        let command = Command::new(&[0x42, 0, 0, 0, 0, 0, 0, 0, 24, 0]).to_lun(portal.endpoint.lun);
        execute(&mut session, command.with_data_out(list.into()))?;
    }
    Ok(())
}
