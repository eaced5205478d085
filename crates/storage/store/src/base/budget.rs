//! The share of the disks' time that background work gets.

use std::cell::Cell;
use std::time::Duration;

use gemel_base::runtime::RuntimeHandle;
use gemel_store_api::pool::RebuildPriority;

/// The budget of background work.
#[derive(Default)]
pub(crate) struct Budget {
    pub(crate) priority: Cell<RebuildPriority>,
}

impl Budget {
    /// Pauses after a step of a rebuild, or of other work at its priority.
    pub(crate) async fn pause(&self, runtime: &RuntimeHandle, worked: Duration) {
        let pause = match self.priority.get() {
            RebuildPriority::High => return,
            RebuildPriority::Normal => worked / 2,
            RebuildPriority::Low => worked * 4,
        };
        runtime.sleep(pause.min(MAX_PAUSE)).await;
    }
}

const MAX_PAUSE: Duration = Duration::from_secs(1);
