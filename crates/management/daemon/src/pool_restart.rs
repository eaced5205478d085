//! Decides when a node whose pool is offline should restart: as soon as the pool would open again.
//!
//! Disks that have come back are taken only at a start, and so is a damaged map repaired once writes have stopped.

use std::time::Duration;

use gemel_control::control::Control;
use gemel_data_plane::data::pool_check;
use gemel_message::message;
use gemel_node::config::Config;
use gemel_node::event_log::EventReporter;

/// Completes when the node should restart. If it `has_restarted` by itself before, the same fault may be back, so it waits longer.
pub(crate) async fn wait_until_due(
    control: &Control,
    config: &Config,
    events: &EventReporter,
    has_restarted: bool,
) {
    if has_restarted {
        tokio::time::sleep(MIN_UPTIME).await;
    }
    let mut had_failed = false;
    loop {
        tokio::time::sleep(INTERVAL).await;
        // One interval lets the alert go out, and the other node take over.
        if !std::mem::replace(&mut had_failed, control.data_plane.has_pool_failed().await) {
            continue;
        }
        let (own, state) = (config.clone(), control.core.look(Clone::clone));
        if tokio::task::spawn_blocking(move || pool_check::would_start(&own, &state)).await.unwrap_or(false) {
            return events.log_info(
                "node-restarting",
                message!("node-restarts-for-pool", node = config.node),
                &[],
            );
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(5);
const MIN_UPTIME: Duration = Duration::from_secs(60);
