//! Alerts about what is configured but cannot work.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_node::faults::{FaultKind, FaultsBySubject};
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};

use super::NodeView;
use crate::attention::Kind;

impl NodeView<'_> {
    pub(super) fn fault_alerts(&self) -> Vec<Attention> {
        let (Self { state, node, report, .. }, mut faults) = (*self, self.observed.faults.clone());
        if report.nvme_portals.is_empty() && !report.is_silent {
            let is_here =
                |record: &&VolumeRecord| record.redundancy == Redundancy::Mirrored || record.primary == *node;
            let mapped = state.live_volumes().filter(is_here).filter(|record| state.is_nvme(record.id));
            let names = Vec::from_iter(mapped.map(|record| record.name.to_string()));
            if !names.is_empty() {
                let reason = message!("fault-no-nvme-portal", volumes = list(&names));
                faults.insert((FaultKind::Unavailable, "nvme.portals".to_owned()), reason);
            }
        }
        let alert = |((fault, subject), reason): (&(FaultKind, String), &Message)| {
            let (kind, action) = match fault {
                FaultKind::Unavailable => (Kind::FeatureUnavailable, message!("action-repair-feature", node)),
                FaultKind::Expiring => (Kind::CertificateExpires, message!("action-renew-certificate", node)),
                FaultKind::StartBlocked | FaultKind::KeyFileAbsent => {
                    (Kind::StartBlocked, message!("action-check-config", node))
                }
                FaultKind::LowMemory | FaultKind::LostWrites => return None,
            };
            let severity =
                if *fault == FaultKind::KeyFileAbsent { Severity::Info } else { Severity::Warning };
            let message = fault_message(node, *fault, subject, reason);
            Some(kind.item(severity, subject, message, action))
        };
        faults.iter().filter_map(alert).collect()
    }
}

/// The notices of a node with these faults. It `lacks_parity` if its pool has less than its configuration or its size calls for.
pub fn notices_of_node(node: &NodeName, lacks_parity: bool, faults: &FaultsBySubject) -> Vec<Attention> {
    let notice = |kind: Kind, message, action| Attention {
        node: node.to_string(),
        ..kind.item(Severity::Info, "", message, action)
    };
    let parity = lacks_parity.then(|| {
        notice(
            Kind::PoolSingleParity,
            message!("status-single-parity", node),
            message!("action-add-second-parity"),
        )
    });
    let memory = faults.get(&(FaultKind::LowMemory, String::new()));
    let memory =
        memory.map(|reason| notice(Kind::MemoryTooSmall, reason.clone(), message!("action-lower-memory")));
    parity.into_iter().chain(memory).collect()
}

/// The text of a node's fault.
pub fn fault_message(node: &NodeName, fault: FaultKind, subject: &str, reason: &Message) -> Message {
    match fault {
        FaultKind::Unavailable => message!("status-feature-unavailable", node, subject, reason),
        FaultKind::LowMemory | FaultKind::LostWrites => reason.clone(),
        FaultKind::Expiring => message!("status-certificate-expires", node, reason),
        FaultKind::StartBlocked | FaultKind::KeyFileAbsent => {
            message!("status-start-blocked", node, reason)
        }
    }
}
