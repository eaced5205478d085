//! Decides what a node does in a power failure, from the state of its own UPS and of the other room's. Pure.

use gemel_node::upsd::Supply;
use std::time::Duration;

/// The other room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other {
    /// There is no other node.
    None,
    /// Its node cannot be reached.
    Unreachable,
    /// Its node may have power, but cannot take over what hosts need.
    OutOfSync,
    /// Its node reports this state.
    Reports(Supply),
}

/// A mirrored volume.
#[derive(Clone, Copy, Debug)]
pub struct Mirrored {
    /// It is in sync only on this node.
    pub is_only_here: bool,
    /// A host has access to it.
    pub has_hosts: bool,
}

/// The action to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Do nothing.
    Wait,
    /// Move the volumes to the other node, and shut down this node.
    HandOver,
    /// Warn the hosts, then shut down both nodes so that either can start all volumes.
    StopBoth,
    /// Warn the hosts, then shut down this node. No other node can take over everything.
    StopAlone,
}

impl Other {
    /// The same, given whether this node `has_only_copies` that hosts need ([`strands_hosts`]).
    #[must_use]
    pub fn given(self, has_only_copies: bool) -> Self {
        match self {
            Self::Reports(Supply::Online | Supply::Unknown) if has_only_copies => Self::OutOfSync,
            other => other,
        }
    }
}

/// The action when this room has been in the state `own` for `since`, and the other room is in the state `other`. If
/// both batteries are low, the first node shuts down both; the second node does so if the first does not.
pub fn decide(own: Supply, since: Duration, other: Other, is_first: bool) -> Step {
    if own != Supply::Low || since < LOW_CONFIRMATION {
        return Step::Wait;
    }
    match other {
        Other::OutOfSync if since < RESYNC_TIMEOUT => Step::Wait,
        Other::None | Other::Unreachable | Other::OutOfSync => Step::StopAlone,
        Other::Reports(Supply::Low) if !is_first && since < FIRST_NODE_TIMEOUT => Step::Wait,
        Other::Reports(Supply::Low | Supply::OnBattery) => Step::StopBoth,
        // A room whose power state is unknown is assumed to have power.
        Other::Reports(Supply::Online | Supply::Unknown) => Step::HandOver,
    }
}

/// Whether stopping this node would take a mirrored volume from a host, or stop them all.
pub(crate) fn strands_hosts(volumes: &[Mirrored]) -> bool {
    volumes.iter().any(|volume| volume.is_only_here && volume.has_hosts)
        || !volumes.is_empty() && volumes.iter().all(|volume| volume.is_only_here)
}

/// A low battery must be confirmed by a second poll.
const LOW_CONFIRMATION: Duration = Duration::from_secs(1);
/// A node that has just restarted is in sync by then. The rest of the battery is for shutting down the hosts.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the second node waits for the first one.
const FIRST_NODE_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_node::upsd::{Limits, Reading, SILENCE_ON_BATTERY};

    const LIMITS: Limits = Limits { charge_percent: 20, runtime_seconds: 0 };

    #[test]
    fn a_battery_is_low_when_the_ups_or_a_limit_says_so() {
        let on_battery = Reading { is_on_battery: true, charge_percent: Some(80), ..Reading::default() };
        assert_eq!(Supply::of(on_battery, LIMITS), Supply::OnBattery);
        assert_eq!(Supply::of(Reading { charge_percent: Some(20), ..on_battery }, LIMITS), Supply::Low);
        assert_eq!(Supply::of(Reading { is_low: true, ..on_battery }, LIMITS), Supply::Low);
        let runtime = Limits { charge_percent: 0, runtime_seconds: 300 };
        assert_eq!(Supply::of(Reading { runtime_seconds: Some(299), ..on_battery }, runtime), Supply::Low);
        assert_eq!(Supply::of(Reading { charge_percent: Some(0), ..on_battery }, runtime), Supply::OnBattery);
        // Recharging an empty battery is no reason to stop.
        let charging =
            Reading { is_on_line: true, is_low: true, charge_percent: Some(3), ..Reading::default() };
        assert_eq!(Supply::of(charging, LIMITS), Supply::Online);
        assert_eq!(Supply::of(Reading { is_forced: true, ..charging }, LIMITS), Supply::Low);
        assert_eq!(Supply::of(Reading::default(), LIMITS), Supply::Unknown);
        for supply in [Supply::Online, Supply::OnBattery, Supply::Low, Supply::Unknown] {
            assert_eq!(Supply::named(supply.name()), supply);
        }
    }

    #[test]
    fn a_ups_that_goes_silent_on_battery_counts_as_low() {
        let second = Duration::from_secs(1);
        assert_eq!(Supply::OnBattery.after_silence(second), Supply::OnBattery);
        assert_eq!(Supply::OnBattery.after_silence(SILENCE_ON_BATTERY), Supply::Low);
        assert_eq!(Supply::Low.after_silence(second), Supply::Low);
        assert_eq!(Supply::Online.after_silence(3600 * second), Supply::Unknown);
    }

    #[test]
    fn one_room_hands_over_and_both_stop_together() {
        let long = Duration::from_secs(10);
        let step = |power, other| decide(power, long, other, true);
        for own in [Supply::Online, Supply::OnBattery, Supply::Unknown] {
            for other in [Other::None, Other::Unreachable, Other::Reports(Supply::Low)] {
                assert_eq!(step(own, other), Step::Wait);
            }
        }
        assert_eq!(step(Supply::Low, Other::Reports(Supply::Online)), Step::HandOver);
        assert_eq!(step(Supply::Low, Other::Reports(Supply::Unknown)), Step::HandOver);
        assert_eq!(step(Supply::Low, Other::Reports(Supply::OnBattery)), Step::StopBoth);
        assert_eq!(step(Supply::Low, Other::Unreachable), Step::StopAlone);
        assert_eq!(step(Supply::Low, Other::None), Step::StopAlone);
        assert_eq!(decide(Supply::Low, Duration::ZERO, Other::None, true), Step::Wait, "seen once only");
        // Both are low: the first node acts, and the second only if the first does not.
        let both = Other::Reports(Supply::Low);
        assert_eq!(decide(Supply::Low, long, both, true), Step::StopBoth);
        assert_eq!(decide(Supply::Low, long, both, false), Step::Wait);
        assert_eq!(decide(Supply::Low, FIRST_NODE_TIMEOUT, both, false), Step::StopBoth);
    }

    #[test]
    fn a_partial_resync_strands_the_hosts_of_the_remaining_volumes() {
        let volume = |is_only_here, has_hosts| Mirrored { is_only_here, has_hosts };
        assert!(strands_hosts(&[volume(false, true), volume(true, true)]));
        assert!(strands_hosts(&[volume(true, false)]));
        assert!(!strands_hosts(&[volume(false, true), volume(true, false)]) && !strands_hosts(&[]));
    }

    #[test]
    fn hosts_are_warned_if_the_other_node_can_take_over_nothing() {
        let step = |since, other, has_only_copies| {
            decide(Supply::Low, since, Other::Reports(other).given(has_only_copies), true)
        };
        assert_eq!(step(LOW_CONFIRMATION, Supply::Online, true), Step::Wait);
        assert_eq!(step(RESYNC_TIMEOUT, Supply::Online, true), Step::StopAlone);
        assert_eq!(step(RESYNC_TIMEOUT, Supply::Online, false), Step::HandOver);
        assert_eq!(step(LOW_CONFIRMATION, Supply::OnBattery, true), Step::StopBoth);
    }
}
