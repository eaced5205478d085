//! `[timeouts]`: how long a node of a pair waits for the other one.

use std::time::Duration;

use serde::Deserialize;

use super::Bounded;
use gemel_pair::Patience;

/// `[timeouts]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TimeoutsConfig {
    /// Silence of the replica after which the primary goes on alone.
    pub replica_ms: Bounded<500, 20_000>,
    /// Silence of the primary after which the replica takes over.
    pub takeover_ms: Bounded<1000, 25_000>,
}

impl TimeoutsConfig {
    /// These, with the timeouts that can't be set.
    #[must_use]
    pub fn patience(&self) -> Patience {
        let [replica, primary] = [self.replica_ms.get(), self.takeover_ms.get()].map(Duration::from_millis);
        Patience { replica, primary, ..Patience::LAN }
    }

    /// What is wrong with them together.
    pub(super) fn conflict(&self) -> Option<String> {
        let least = self.replica_ms.get() + MARGIN_MS;
        (self.takeover_ms.get() < least).then(|| {
            format!(
                "timeouts.takeover_ms has to be at least {least}, {MARGIN_MS} more than timeouts.replica_ms: when only the link \
                 between the nodes fails, the node that serves must decide first"
            )
        })
    }
}

impl Default for TimeoutsConfig {
    fn default() -> Self {
        let Patience { replica, primary, .. } = Patience::LAN;
        Self {
            replica_ms: Bounded::new(replica.as_millis() as u64),
            takeover_ms: Bounded::new(primary.as_millis() as u64),
        }
    }
}

/// Time for the primary's proposal to be committed.
const MARGIN_MS: u64 = 500;
