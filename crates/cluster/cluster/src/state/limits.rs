//! A volume's IOPS and bandwidth limits, quota and reserved space.

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::{Category, ControlState, Outcome, Rejection};
use crate::name::VolumeName;

/// A volume's limits on shared resources. Zero means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VolumeLimits {
    /// Maximum I/O operations per second.
    pub iops: u64,
    /// Maximum bytes transferred per second.
    pub bytes_per_second: u64,
    /// Maximum space for the volume and its snapshots, excluding parity.
    pub quota_bytes: u64,
    /// Space reserved for the volume in the pools; zero for none.
    pub reserved_bytes: u64,
}

impl VolumeLimits {
    /// Checks that the quota covers the reserved space, and that the limits do not make hosts time out.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        let in_range = |limit: u64, min: u64| limit == 0 || limit >= min;
        if self.quota_bytes > 0 && self.reserved_bytes > self.quota_bytes {
            return Err(Category::Conflict.because(message!("quota-below-reservation")));
        }
        if in_range(self.iops, MIN_IOPS) && in_range(self.bytes_per_second, MIN_BYTES_PER_SECOND) {
            return Ok(());
        }
        Err(Category::Invalid.because(message!(
            "volume-limit-too-low",
            min_iops = MIN_IOPS,
            min_bytes = MIN_BYTES_PER_SECOND
        )))
    }
}

impl ControlState {
    pub(super) fn set_volume_limits(
        &mut self,
        name: &VolumeName,
        limits: VolumeLimits,
    ) -> Result<Outcome, Rejection> {
        limits.check()?;
        Ok(Outcome::of_setting(&mut self.volume_mut(name)?.limits, limits))
    }
}

/// At this rate, a host with a full queue of 128 commands waits a few seconds.
const MIN_IOPS: u64 = 20;
/// At this rate, the largest transfer (8 MiB) takes eight seconds.
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;
