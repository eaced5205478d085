//! The `[timeouts]` section: how long a node of a pair waits for the other node.

use std::time::Duration;

use serde::Deserialize;

use super::Bounded;
use gemel_pair::Timeouts;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimeoutsConfig {
    /// How long the primary waits for an unresponsive replica before it suspends mirroring.
    pub replica_ms: Bounded<500, 20_000>,
    /// How long the replica waits for an unresponsive primary before it fails over.
    pub takeover_ms: Bounded<1000, 25_000>,
}

impl TimeoutsConfig {
    /// These timeouts, combined with those that are not configurable.
    pub fn to_timeouts(&self) -> Timeouts {
        let [replica, primary] = [self.replica_ms.get(), self.takeover_ms.get()].map(Duration::from_millis);
        Timeouts { replica, primary, ..Timeouts::LAN }
    }

    /// Describes a conflict between the two timeouts, if there is one.
    pub(super) fn conflict(&self) -> Option<String> {
        let min_ms = self.replica_ms.get() + MARGIN_MS;
        (self.takeover_ms.get() < min_ms).then(|| {
            format!(
                "timeouts.takeover_ms must be at least {min_ms} ({MARGIN_MS} more than timeouts.replica_ms), so that the \
                 primary decides first when only the link between the nodes fails"
            )
        })
    }
}

impl Default for TimeoutsConfig {
    fn default() -> Self {
        let Timeouts { replica, primary, .. } = Timeouts::LAN;
        Self {
            replica_ms: Bounded::new(replica.as_millis() as u64),
            takeover_ms: Bounded::new(primary.as_millis() as u64),
        }
    }
}

/// Time for the primary's proposal to be committed.
const MARGIN_MS: u64 = 500;
