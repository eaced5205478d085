//! Has the pool of a node of a pair made anew when its map is damaged for good, without an administrator: this node hands over, stops in
//! order, and starts again with that task (`data::lost_pool`).
//!
//! Guarantees: it stops for that only while the other node has everything, has proved by a whole scrub over all its disks that it can
//! give it back, and can serve alone; and while nothing is on this node that the other one is not given, such as a protected snapshot
//! that was set aside. The other node is asked for that scrub when everything else is so, and once a day until it proves it. After a
//! try, whatever became of it, there is none for an hour.
//!
//! Left to others: the proof, at the start, that nothing is lost, and the new pool.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::control::Control;
use gemel_node::config::Config;
use gemel_node::engine::PoolReport;
use gemel_node::event_log::EventReporter;
use gemel_node::others::Others;
use gemel_node::pool_renewal::{check_disks, check_peer, check_proof, tell_refused};
use gemel_store_api::pool::MapDamage;

/// Completes when the process is to end, and to start again for making the pool anew whose identity this gives.
pub async fn wanted(control: &Control, others: &Others, config: &Config, events: &EventReporter) -> String {
    let tried = config.state_dir.join(TRIED_NAME);
    let last = std::fs::metadata(&tried).and_then(|file| file.modified()).ok();
    let age = last.and_then(|at| at.elapsed().ok()).unwrap_or(AFTER_A_TRY);
    tokio::time::sleep(AFTER_A_TRY.saturating_sub(age)).await;
    let (mut told, mut proof) = (String::new(), None);
    loop {
        tokio::time::sleep(BETWEEN_LOOKS).await;
        let Ok(report) = control.report().await else { continue };
        if report.pool.map_damage != Some(MapDamage::StopsMerges) {
            continue;
        }
        let node = control.node();
        let note = || std::fs::write(&tried, "").map_err(|error| format!("{}: {error}", tried.display()));
        let dispensable = is_dispensable(control, others, &config.pool.disks, &report.pool, &mut proof).await;
        match dispensable.and_then(|()| note()) {
            Ok(()) => {
                let message = format!(
                    "node {node} hands over and starts again, to make its pool anew, whose map is damaged for good"
                );
                events.info("node-shutdown", message, &[]);
                return report.pool.id.clone();
            }
            Err(reason) if reason != told => {
                tell_refused(events, node, &reason);
                told = reason;
            }
            Err(_) => {}
        }
    }
}

/// Whether everybody can do without this node's pool; else why not. `proof` is when the last scrub began that the other node was asked for,
/// by its clock, and when it was asked.
async fn is_dispensable(
    control: &Control,
    others: &Others,
    configured: &[PathBuf],
    pool: &PoolReport,
    proof: &mut Option<(u64, Instant)>,
) -> Result<(), String> {
    check_disks(pool, configured)?;
    let aside = control.set_aside("").await.map_err(|refusal| refusal.to_string())?;
    if let Some(snapshot) = aside.first() {
        return Err(format!("snapshot {}@{} is on this node alone", snapshot.volume, snapshot.name));
    }
    let peer = others.names().next().ok_or("there is no other node")?;
    let theirs = others.status(peer).await?;
    control.look(|state| check_peer(state, control.node(), peer, &theirs))?;
    // Older ones say nothing of what was damaged since.
    let since_ms = match *proof {
        Some((began_ms, asked)) if asked.elapsed() < BETWEEN_SCRUBS => began_ms,
        _ => {
            let began_ms = others.scrub(peer).await?.started_ms;
            *proof = Some((began_ms, Instant::now()));
            began_ms
        }
    };
    check_proof(peer, &theirs, since_ms)
}

const BETWEEN_LOOKS: Duration = Duration::from_secs(10);
const AFTER_A_TRY: Duration = Duration::from_secs(3600);
/// File in the state directory that was written at the last try.
const TRIED_NAME: &str = "pool-renewal-tried";
const BETWEEN_SCRUBS: Duration = Duration::from_secs(24 * 3600);
