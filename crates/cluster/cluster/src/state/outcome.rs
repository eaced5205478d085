//! What an accepted command did.

use gemel_base::units::VolumeId;

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The state changed.
    Changed,
    /// The state was already as requested.
    Unchanged,
    /// A volume was created.
    VolumeCreated { id: VolumeId },
    /// A volume was deleted: every node now purges it.
    VolumeDeleted { id: VolumeId },
    /// An epoch began.
    EpochBegun { epoch: u32 },
    /// Reservations were saved.
    ReservationsSaved { revision: u64 },
    /// The volume is open to all initiators. The caller should warn about that.
    OpenToEveryone {
        /// Whether this command opened it.
        is_new: bool,
    },
}

impl Outcome {
    /// Whether the command has changed the state.
    pub fn is_change(&self) -> bool {
        !matches!(self, Self::Unchanged | Self::OpenToEveryone { is_new: false })
    }

    /// Assigns `value` to `field`, and tells whether that has changed it.
    pub(super) fn of_setting<T: PartialEq>(field: &mut T, value: T) -> Self {
        Self::of(std::mem::replace(field, value) != *field)
    }

    pub(super) fn of(is_changed: bool) -> Self {
        if is_changed { Self::Changed } else { Self::Unchanged }
    }
}
