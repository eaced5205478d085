//! The conditions of what is configured but does not work, and of the state directory.

use std::path::Path;

use crate::attention::Kind;
use crate::facts::Facts;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_node::last_errors::Attempt;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};

impl Facts {
    pub(super) fn feature_alerts(&self) -> Vec<Attention> {
        let (node, own) = (&self.node, &self.own);
        let mut errors = own.errors.clone();
        errors.extend(
            self.missing_nvme_portal().map(|reason| ((Attempt::Use, "nvme.portals".to_owned()), reason)),
        );
        let failed = errors.iter().filter_map(|((attempt, subject), reason)| {
            of_error(node, &own.state_dir, (*attempt, subject), reason)
        });
        let damaged = own.damaged_files.iter().map(|path| {
            let path = path.display().to_string();
            let message = message!("status-records-lost", node, path);
            Kind::FeatureUnavailable.item(Severity::Warning, &path, message, message!("action-records-lost"))
        });
        failed.chain(damaged).map(|alert| self.own(alert)).collect()
    }

    fn missing_nvme_portal(&self) -> Option<Message> {
        let (state, report) = (&self.state, &self.own.report);
        let is_here =
            |record: &&VolumeRecord| record.redundancy == Redundancy::Mirrored || record.primary == self.node;
        let mapped = state.live_volumes().filter(is_here).filter(|record| record.is_nvme);
        (report.nvme_portals.is_empty() && !report.is_silent).then_some(())?;
        let names = Vec::from_iter(mapped.map(|record| record.name.to_string()));
        (!names.is_empty()).then(|| message!("fault-no-nvme-portal", volumes = list(&names)))
    }

    /// The notices of a node that has less parity or memory than its configuration or its size calls for.
    pub(super) fn pool_notices(&self) -> Vec<Attention> {
        let (node, outlook) = (&self.node, &self.own.report.outlook);
        let lacks_parity = self.own.wants_double_parity.unwrap_or(outlook.is_large) && outlook.parity[0] == 1;
        let parity = lacks_parity.then(|| {
            Kind::PoolSingleParity.item(
                Severity::Info,
                "",
                message!("status-single-parity", node),
                message!("action-add-second-parity"),
            )
        });
        let memory = self.own.errors.get(&(Attempt::FitMemory, String::new()));
        let memory = memory.map(|reason| {
            Kind::MemoryTooSmall.item(Severity::Info, "", reason.clone(), message!("action-lower-memory"))
        });
        parity.into_iter().chain(memory).collect()
    }
}

/// The condition that the error of an attempt raises, unless it has a place of its own.
pub fn of_error(
    node: &NodeName,
    state_dir: &Path,
    (attempt, subject): (Attempt, &str),
    reason: &Message,
) -> Option<Attention> {
    use Severity::{Error, Info, Warning};
    let (blocked, check) =
        (|| message!("status-start-blocked", node, reason), || message!("action-check-config", node));
    Some(match attempt {
        Attempt::Use => {
            let message = message!("status-feature-unavailable", node, subject, reason);
            Kind::FeatureUnavailable.item(Warning, subject, message, message!("action-repair-feature", node))
        }
        Attempt::CheckExpiry => {
            let message = message!("status-certificate-expires", node, reason);
            Kind::CertificateExpires.item(
                Warning,
                subject,
                message,
                message!("action-renew-certificate", node),
            )
        }
        Attempt::LoadFiles => Kind::StartBlocked.item(Warning, subject, blocked(), check()),
        // It may be kept elsewhere on purpose.
        Attempt::FindKeyFile => Kind::StartBlocked.item(Info, subject, blocked(), check()),
        Attempt::WriteState => {
            let message =
                message!("status-state-directory-unwritable", node, path = state_dir.display(), reason);
            Kind::StateUnwritable.item(
                Error,
                node.as_str(),
                message,
                message!("action-repair-system-disk", node),
            )
        }
        Attempt::FollowSchedules => {
            Kind::SnapshotFailed.item(Warning, "", reason.clone(), message!("action-check-schedule"))
        }
        Attempt::FitMemory | Attempt::FindWrites => return None,
    })
}
