//! The features of a simulator run. The seed draws each one independently of the others.
//!
//! `SIM_FEATURES=One,Other` replaces the draw, to find out which features a failure needs.

use std::fmt::Debug;

use super::random::{Random, mix};

/// Draws from features that are listed with their chances in percent. Appending to the list changes no earlier draw.
///
/// # Panics
/// If `SIM_FEATURES` names a feature that is not listed.
pub fn draw<F: Copy + Debug>(seed: u64, chances: &[(F, u64)]) -> Vec<F> {
    if let Ok(names) = std::env::var("SIM_FEATURES") {
        let named = |name: &str| {
            let found = chances.iter().find(|(feature, _)| format!("{feature:?}") == name.trim());
            found.unwrap_or_else(|| panic!("unknown feature {name}")).0
        };
        return names.split_terminator(',').map(named).collect();
    }
    let random = Random::new(mix(seed));
    chances.iter().filter(|(_, percent)| random.below(100) < *percent).map(|(feature, _)| *feature).collect()
}
