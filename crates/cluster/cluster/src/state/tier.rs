//! A volume's tier policy in the control state. It applies on each node whose pool has a fast tier.

use gemel_message::{Message, message};

use super::{ControlState, Outcome, Rejection};
use crate::name::VolumeName;
pub use gemel_store_api::pool::TierPolicy as Tier;

/// Reads a policy's [name](Tier::name), or a synonym.
pub fn parse(text: &str) -> Result<Tier, Message> {
    match text.trim().to_ascii_lowercase().as_str() {
        "auto" => Ok(Tier::Auto),
        "fast" | "ssd" | "flash" => Ok(Tier::Fast),
        "capacity" | "hdd" => Ok(Tier::Capacity),
        _ => Err(message!("volume-tier-invalid", tier = text.escape_debug())),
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
            assert_eq!(parse(tier.name()), Ok(tier));
        }
        for (text, tier) in [("SSD", Tier::Fast), (" flash ", Tier::Fast), ("hdd", Tier::Capacity)] {
            assert_eq!(parse(text), Ok(tier), "{text}");
        }
        let error = parse("tape").unwrap_err().to_string();
        assert_eq!(error, "\"tape\" is not a tier policy: use auto, fast or capacity");
    }
}
