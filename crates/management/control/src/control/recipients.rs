//! Reads the alert recipients.

use std::sync::Arc;

use super::core::Core;
use super::secrets::Secrets;
use gemel_cluster::name::AlertName;
use gemel_cluster::state::alert::AlertTarget;
use gemel_plan::recipients::message;
use gemel_rpc::management as messages;

pub struct Recipients {
    pub(super) core: Arc<Core>,
    pub(super) secrets: Arc<Secrets>,
}

impl Recipients {
    pub fn alerts(&self) -> Vec<messages::Alert> {
        self.alert_targets().iter().map(|(name, target)| message(name, target)).collect()
    }

    /// The alert recipients with their secrets opened. A secret that cannot be opened stays sealed.
    pub(crate) fn alert_targets(&self) -> Vec<(AlertName, AlertTarget)> {
        let state = self.core.state();
        let targets = state.alerts().map(|(name, target)| {
            let mut target = target.clone();
            // The delivery reports a secret that is still sealed.
            let _ = target.change_secrets(name, |placed| self.secrets.open(placed));
            (name.clone(), target)
        });
        targets.collect()
    }
}
