//! Infers what initiators have lost between two reservation states, when the actions in between ran on another node.

use super::state::{PersistentState, Registrant};
use crate::sense::AdditionalSense;

impl PersistentState {
    /// The unit attentions that the actions since `before` would have established, as far as the result shows:
    /// - A missing registration was preempted, or cleared if none is left. An initiator that removed its own
    ///   registration through a port of the other node (ALL_TG_PT) gets the same unit attention.
    /// - A reservation that gave other registrants access was released if it is missing or has another type.
    pub(crate) fn lost_since(&self, before: &Self) -> Vec<(Registrant, AdditionalSense)> {
        let is_cleared = self.registrations().next().is_none();
        let gone = before.registrations().filter(|(registrant, _)| !self.is_registered(registrant));
        let code = if is_cleared {
            AdditionalSense::RESERVATIONS_PREEMPTED
        } else {
            AdditionalSense::REGISTRATIONS_PREEMPTED
        };
        let mut lost: Vec<_> = gone.map(|(registrant, _)| (registrant.clone(), code)).collect();
        let held = before.reservation().filter(|held| held.kind.allows_registrants());
        if held.is_some_and(|held| self.reservation().is_none_or(|now| now.kind != held.kind)) {
            let stayed = before.registrations().filter(|(registrant, _)| self.is_registered(registrant));
            let released = AdditionalSense::RESERVATIONS_RELEASED;
            lost.extend(stayed.map(|(registrant, _)| (registrant.clone(), released)));
        }
        lost
    }
}
