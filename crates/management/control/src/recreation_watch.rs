//! Repairs the map of a node in a pair if parity cannot. A resync replaces the damaged address ranges (`store::map_repair`).
//!
//! If that is impossible or does not succeed within an hour, the pool is recreated. The node moves its volumes to the other
//! node, shuts down cleanly, and restarts to recreate the pool (`data::lost_pool`).
//!
//! Guarantees: the node shuts down for this only if all of the following hold.
//! - The other node has all data and can serve it alone.
//! - The other node has proved, by a complete scrub of all its disks, that it can read that data.
//! - Nothing exists only on this node, such as a protected set-aside snapshot.
//!
//! The scrub is requested once the other conditions hold, and then daily until it succeeds. After an attempt,
//! successful or not, there is no other for an hour.
//!
//! The data plane verifies again at startup that nothing will be lost, and creates the new pool.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::control::Control;
use gemel_base::units::VolumeId;
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::Config;
use gemel_node::engine::Following;
use gemel_node::engine::PoolReport;
use gemel_node::event_log::EventReporter;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_node::pool_recreation::{
    check_disks, check_peer, check_scrubbed, discount_repaired, report_postponed,
};
use gemel_rpc::management::GetVerificationRequest;
use gemel_store_api::pool::MapDamage;

/// Completes when the process should restart to recreate its pool. Returns the pool's ID.
pub async fn wait_until_needed(
    control: &Control,
    others: &PeerClients,
    config: &Config,
    events: &EventReporter,
) -> String {
    let tried = config.state_dir.join(TRIED_NAME);
    let last = std::fs::metadata(&tried).and_then(|file| file.modified()).ok();
    let age = last.and_then(|at| at.elapsed().ok()).unwrap_or(RETRY_DELAY);
    let not_before = Instant::now() + RETRY_DELAY.saturating_sub(age);
    let (mut reported, mut proof, mut stopped_since) = (Message::default(), None, None);
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Ok(report) = control.data_plane.report().await else { continue };
        let damaged = report.outlook.damaged_maps.clone();
        repair(control, others, &damaged).await;
        if report.pool.map_damage != Some(MapDamage::StopsMerges) {
            stopped_since = None;
            continue;
        }
        // The store needs a moment to find the damaged ranges.
        let delay = if damaged.is_empty() { POLL_INTERVAL } else { RETRY_DELAY };
        if stopped_since.get_or_insert_with(Instant::now).elapsed() < delay || Instant::now() < not_before {
            continue;
        }
        let node = control.core.node();
        let note = || {
            std::fs::write(&tried, "")
                .map_err(|error| Message::plain(format!("{}: {error}", tried.display())))
        };
        let mut configured = config.pool.all_disks();
        configured.retain(|path| !report.pool.former_paths.contains(path));
        let dispensable = is_dispensable(control, others, &configured, &report.pool, &mut proof).await;
        match dispensable.and_then(|()| note()) {
            Ok(()) => {
                let message = message!("pool-recreation-restart", node);
                events.log_info("node-shutdown", message, &[]);
                return report.pool.id.clone();
            }
            Err(reason) if reason != reported => {
                report_postponed(events, node, &reason);
                reported = reason;
            }
            Err(_) => {}
        }
    }
}

/// Starts the repair of these volumes' maps, except where the other node's may be damaged too: it would be the only copy in sync.
async fn repair(control: &Control, others: &PeerClients, volumes: &[VolumeId]) {
    let Some(peer) = others.names().next().filter(|_| !volumes.is_empty()) else { return };
    let Ok(theirs) = others.status(peer).await else { return };
    let Some(pool) = theirs.pools.iter().find(|pool| pool.node == peer.as_str()) else { return };
    let has_intact_map = async |name: String| {
        let answer = others
            .client(peer)
            .await
            .ok()?
            .get_verification(forwarded(GetVerificationRequest { name }))
            .await
            .ok()?;
        Some(answer.metadata().contains_key(MAP_DAMAGE_ELSEWHERE_KEY))
    };
    // A resync cannot replace the rows of a snapshot that only this node has.
    let aside = control.snapshots.set_aside("").await.unwrap_or_default();
    for volume in volumes {
        let name = control.core.state().volume_by_id(*volume).map(|record| record.name.to_string());
        let Some(name) = name.filter(|name| aside.iter().all(|snapshot| snapshot.volume != *name)) else {
            continue;
        };
        if !pool.map_damaged || has_intact_map(name).await == Some(true) {
            // A failure is left to the next time.
            let _ = control
                .data_plane
                .follow(Following { repairable: vec![*volume], ..Following::default() })
                .await;
        }
    }
}

/// Checks that the cluster can do without this node's pool. `proof` describes the last scrub requested from the other
/// node: its start time by that node's clock, and when it was requested.
async fn is_dispensable(
    control: &Control,
    others: &PeerClients,
    configured: &[PathBuf],
    pool: &PoolReport,
    proof: &mut Option<(u64, Instant)>,
) -> Result<(), Message> {
    check_disks(pool, configured)?;
    let aside = control.snapshots.set_aside("").await.map_err(|refusal| refusal.to_message())?;
    if let Some(snapshot) = aside.first() {
        return Err(message!(
            "recreation-snapshot-only-here",
            volume = snapshot.volume,
            snapshot = snapshot.name
        ));
    }
    let peer = others.names().next().ok_or_else(|| message!("recreation-no-other-node"))?;
    let mut theirs = others.status(peer).await?;
    discount_repaired(&mut theirs);
    control.core.look(|state| check_peer(state, control.core.node(), peer, &theirs))?;
    // An older scrub says nothing about more recent damage.
    let since_ms = match *proof {
        Some((began_ms, asked)) if asked.elapsed() < SCRUB_RETRY_INTERVAL => began_ms,
        _ => {
            let began_ms = others.scrub(peer).await?.started_ms;
            *proof = Some((began_ms, Instant::now()));
            began_ms
        }
    };
    check_scrubbed(peer, &theirs, since_ms)
}

/// The metadata by which a node confirms that it has located the damage to its map, and that the volume is not affected.
pub const MAP_DAMAGE_ELSEWHERE_KEY: &str = "gemel-map-damage-elsewhere";
const POLL_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_secs(3600);
/// Marker file in the state directory, written at each attempt.
const TRIED_NAME: &str = "pool-renewal-tried";
const SCRUB_RETRY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
