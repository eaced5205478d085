//! Retention windows in the control state: how far back a volume can be restored to any second.

use std::num::NonZeroU32;

use super::{ControlState, Outcome, Rejection};
use crate::name::VolumeName;

/// The length of a retention window, in seconds.
pub type RetentionSeconds = NonZeroU32;

impl ControlState {
    pub(super) fn set_retention_window(
        &mut self,
        volume: &VolumeName,
        seconds: Option<RetentionSeconds>,
    ) -> Result<Outcome, Rejection> {
        check(seconds)?;
        let record = self.volume_mut(volume)?;
        let before = std::mem::replace(&mut record.retention_seconds, seconds);
        let has_ended_former = seconds.is_none() && record.former_policies.window.take().is_some();
        Ok(Outcome::of(before != seconds || has_ended_former))
    }
}

pub(super) fn check(seconds: Option<RetentionSeconds>) -> Result<(), Rejection> {
    if seconds.is_none_or(|seconds| (MIN_SECONDS..=MAX_SECONDS).contains(&seconds.get())) {
        return Ok(());
    }
    Err(Rejection::BadSetting {
        name: "retention_seconds",
        least: MIN_SECONDS.into(),
        most: MAX_SECONDS.into(),
    })
}

/// A minute.
const MIN_SECONDS: u32 = 60;
/// Thirty days.
const MAX_SECONDS: u32 = 30 * 86_400;
