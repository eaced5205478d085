//! A volume's tier policy in the control state. It applies on each node whose pool has a fast tier.

use std::str::FromStr;

use gemel_message::{Message, message};
use serde::{Deserialize, Serialize};

use super::{ControlState, Outcome, Rejection};
use crate::name::VolumeName;
use gemel_store_api::pool::TierPolicy;

/// The stored form of [`TierPolicy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Tier {
    /// Data moves between the tiers according to its use.
    #[default]
    Auto,
    /// Data is kept on the fast tier.
    Fast,
    /// Data is kept off the fast tier.
    Capacity,
}

impl Tier {
    /// Its name in the API and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Fast => "fast",
            Self::Capacity => "capacity",
        }
    }
}

impl FromStr for Tier {
    type Err = Message;

    fn from_str(text: &str) -> Result<Self, Message> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "fast" | "ssd" | "flash" => Ok(Self::Fast),
            "capacity" | "hdd" => Ok(Self::Capacity),
            _ => Err(message!("volume-tier-invalid", tier = text.escape_debug())),
        }
    }
}

impl From<Tier> for TierPolicy {
    fn from(tier: Tier) -> Self {
        match tier {
            Tier::Auto => Self::Auto,
            Tier::Fast => Self::Fast,
            Tier::Capacity => Self::Capacity,
        }
    }
}

impl ControlState {
    pub(super) fn set_volume_tier(&mut self, volume: &VolumeName, tier: Tier) -> Result<Outcome, Rejection> {
        Ok(Outcome::of_setting(&mut self.volume_mut(volume)?.tier, tier))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_their_synonyms_are_parsed() {
        for tier in [Tier::Auto, Tier::Fast, Tier::Capacity] {
            assert_eq!(tier.name().parse(), Ok(tier));
        }
        for (text, tier) in [("SSD", Tier::Fast), (" flash ", Tier::Fast), ("hdd", Tier::Capacity)] {
            assert_eq!(text.parse(), Ok(tier), "{text}");
        }
        let error = "tape".parse::<Tier>().unwrap_err().to_string();
        assert_eq!(error, "\"tape\" is not a tier policy: use auto, fast or capacity");
    }
}
