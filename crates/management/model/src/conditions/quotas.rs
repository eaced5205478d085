//! Alerts for volumes that approach their quota. At the quota, writes that need new space fail, and hosts pause the
//! workloads on the volume. The volume's primary raises the alert.

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::size::show as show_size;

use crate::attention::Kind;
use crate::facts::Facts;

/// A volume's quota usage, including its snapshots, in bytes before parity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUse {
    pub volume: VolumeId,
    pub name: String,
    /// The space that it uses.
    pub used_bytes: u64,
    pub quota_bytes: u64,
}

impl Facts {
    /// Alerts for volumes that are near their quota or have reached it.
    pub(super) fn quota_alerts(&self) -> Vec<Attention> {
        let item = |quota: QuotaUse| {
            let severity = match quota.percent() {
                100.. => Severity::Error,
                WARNING_PERCENT.. => Severity::Warning,
                _ => return None,
            };
            let name = &quota.name;
            let action = raise_quota(&self.state, quota.volume, name);
            Some(Kind::VolumeQuota.item(severity, name, quota.message(), action))
        };
        QuotaUse::all(&self.state, &self.node, &self.own.report).into_iter().filter_map(item).collect()
    }
}

impl QuotaUse {
    /// That of each volume that `node` serves and that has a quota.
    pub fn all(state: &ControlState, node: &NodeName, report: &EngineReport) -> Vec<Self> {
        let is_bounded = |record: &&VolumeRecord| record.primary == *node && record.quota_in_effect() > 0;
        let quota_use = |record: &VolumeRecord| {
            let served = report.volume(record.id)?;
            Some(Self {
                volume: record.id,
                name: record.name.to_string(),
                used_bytes: served.used_bytes + served.snapshot_bytes,
                quota_bytes: record.quota_in_effect(),
            })
        };
        state.live_volumes().filter(is_bounded).filter_map(quota_use).collect()
    }

    /// The percentage of the quota in use; 100 as soon as a large write no longer fits.
    pub fn percent(&self) -> u8 {
        let left = self.quota_bytes.saturating_sub(self.used_bytes);
        if left < LARGE_WRITE_BYTES.min(self.quota_bytes / 16) || left == 0 {
            return 100;
        }
        u8::try_from(u128::from(self.used_bytes) * 100 / u128::from(self.quota_bytes)).unwrap_or(100)
    }

    /// Whether a background copy may add `bytes`. It leaves the last part of a quota to hosts and recovery points.
    pub fn admits_copy(&self, bytes: u64) -> bool {
        bytes == 0 || self.used_bytes + bytes < self.quota_bytes / 100 * u64::from(WARNING_PERCENT)
    }

    /// The usage as a message.
    pub fn message(&self) -> Message {
        let (volume, quota) = (&self.name, show_size(self.quota_bytes));
        match self.percent() {
            100.. => message!("status-quota-reached", volume, quota),
            percent => message!("status-quota-usage", volume, percent, quota),
        }
    }
}

/// The advice names the clones, because the recovery points that they keep are in no list.
pub(crate) fn raise_quota(state: &ControlState, id: VolumeId, volume: &str) -> Message {
    let action = message!("action-raise-quota", volume);
    let clones = Vec::from_iter(state.clones(id).map(|clone| clone.name.to_string()));
    match clones.is_empty() {
        true => action,
        false => {
            message!("action-or-remove-clones", action, clones = gemel_node::volume_names::list(&clones))
        }
    }
}

/// The quota usage at which a warning is raised.
pub const WARNING_PERCENT: u8 = 90;
/// The size of a large write from a host.
const LARGE_WRITE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quota_is_reached_when_a_large_write_does_not_fit() {
        let taken = |used_bytes: u64| {
            let name = "x".to_owned();
            QuotaUse { volume: VolumeId(1), name, used_bytes, quota_bytes: 1 << 30 }
        };
        let all = 1 << 30;
        assert_eq!([0, all / 10 * 9 + 10, all - (1 << 20)].map(|used| taken(used).percent()), [0, 90, 99]);
        assert_eq!([all - (1 << 20) + 1, all, all * 2].map(|used| taken(used).percent()), [100; 3]);
        assert_eq!(taken(all / 2).message(), "volume x uses 50 % of its 1G quota");
        assert!(taken(all).message().starts_with("volume x has reached its 1G quota: "));
    }
}
