//! The policy of a retention window: when to take a recovery point, which ones to drop, and when to close the window.
//!
//! Guarantees: a window is thinned when space is low, and its oldest point goes only when hosts' writes are about to fail; it holds
//! no recovery points while there is no space for them; their number is bounded; and setting the clock forward does not age them.
//! Left to others: carrying out the decisions ([`super`]).

use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_message::Message;
use gemel_model::conditions::WindowFault;
use gemel_store_api::MAX_RECOVERY_POINTS;
use gemel_volume::PruneRule;

/// The current state of a window and of the pool's space.
#[derive(Clone, Copy, Debug)]
pub(super) struct WindowUsage {
    /// Zero if the volume has no window.
    pub window_ms: u64,
    /// The number of recovery points; at least one.
    pub points: u64,
    /// A pool has reached its error threshold, or the volume is near its quota.
    pub is_short: bool,
    /// The space used in the pool.
    pub used_bytes: u64,
}

/// What to do with the existing recovery points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing,
    /// Keep only this many, because space is low.
    Thin(usize),
    Drop(PruneRule),
}

/// What to do when hosts' writes are about to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relief {
    /// Nothing, until the free space has halved again.
    Wait,
    Thin,
    /// Drop the older half.
    Shorten,
    Close,
}

/// The work done so far for a window. Times are on the [`Clocks::uptime_ms`] scale.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    /// A recovery point has been requested in this window.
    has_begun: bool,
    taken_ms: Option<u64>,
    dropped_ms: Option<u64>,
    /// While space is low: when the window was thinned, and the pool's usage at that time.
    thinned: Option<(u64, u64)>,
    /// The steps that have been taken since hosts' writes were about to fail.
    reliefs: u32,
    /// The window is closed because there is no space for recovery points.
    is_closed: bool,
    /// When a lack of space was last seen, and how long space must then be available before a new window begins.
    lacking_ms: u64,
    pause_ms: u64,
    /// The volume's quota at the last look.
    quota_bytes: u64,
    /// Since when taking a recovery point has been failing, and whether that has been reported.
    failing_ms: Option<u64>,
    is_failure_reported: bool,
    past: ExpiryCutoff,
    /// Since when the other node has been out of sync.
    alone_ms: Option<u64>,
    /// The number of consecutive checks at which the other node was resyncing.
    resync_checks: u32,
    /// Whether the volume has been checked for recovery points without a window, and until when those are kept.
    is_checked: bool,
    orphans_until_ms: u64,
}

impl Progress {
    /// Whether a recovery point is due.
    pub(crate) fn is_point_due(&self, clocks: Clocks, interval_ms: u64) -> bool {
        let since = |then_ms: u64| clocks.uptime_ms.saturating_sub(then_ms);
        let interval_ms = self.interval_ms(clocks, interval_ms);
        match self.is_closed {
            true => since(self.lacking_ms) >= self.pause_ms,
            false => self.taken_ms.is_none_or(|taken_ms| since(taken_ms) >= interval_ms),
        }
    }

    /// The interval between recovery points, which is longer than `usual_ms` while the other node lacks them. It doubles
    /// in steps, so that volumes keep taking theirs together.
    pub(crate) fn interval_ms(&self, clocks: Clocks, usual_ms: u64) -> u64 {
        usual_ms.max(match self.alone_ms.map(|then_ms| clocks.uptime_ms.saturating_sub(then_ms)) {
            // A resync replans after each recovery point, so take few of them during a long one.
            _ if self.resync_checks > 1 => MAX_INTERVAL_MS,
            Some(alone_ms) if alone_ms > SOLO_GRACE_MS => {
                let steps = (alone_ms / SOLO_INTERVAL_DIVISOR).div_ceil(SOLO_STEP_MS).next_power_of_two();
                (steps * SOLO_STEP_MS).min(MAX_INTERVAL_MS)
            }
            _ => 0,
        })
    }

    /// Records whether the other node is out of sync, and whether it is resyncing.
    pub(crate) fn observe_replica(&mut self, clocks: Clocks, is_behind: bool, is_resyncing: bool) {
        self.alone_ms = is_behind.then(|| self.alone_ms.unwrap_or(clocks.uptime_ms));
        self.resync_checks = if is_resyncing { self.resync_checks.saturating_add(1) } else { 0 };
    }

    /// Records that a recovery point was taken, or that nothing had changed. Returns whether this reopens the window.
    pub fn taken(&mut self, clocks: Clocks) -> bool {
        self.has_begun = true;
        self.taken_ms = Some(clocks.uptime_ms);
        (self.failing_ms, self.is_failure_reported) = (None, false);
        std::mem::replace(&mut self.is_closed, false)
    }

    /// Records a failure to take a recovery point. Returns true once, when it has lasted long enough to report.
    pub fn failed(&mut self, clocks: Clocks) -> bool {
        let since_ms = *self.failing_ms.get_or_insert(clocks.uptime_ms);
        let is_long = clocks.uptime_ms.saturating_sub(since_ms) >= FAILURE_REPORT_DELAY_MS;
        is_long && !std::mem::replace(&mut self.is_failure_reported, true)
    }

    /// Records that a recovery point or a write found no space. Returns whether this closes an open window, in which
    /// case all its recovery points must be dropped.
    pub(crate) fn ran_out_of_space(&mut self, clocks: Clocks) -> bool {
        if !std::mem::replace(&mut self.has_begun, true) {
            // The lack of space may date from long ago. If it persists, the next reply reports it again.
            return false;
        }
        let is_new = !std::mem::replace(&mut self.is_closed, true);
        if is_new {
            let is_again = self.pause_ms > 0
                && clocks.uptime_ms.saturating_sub(self.lacking_ms) < self.pause_ms + MAX_PAUSE_MS;
            self.pause_ms = if is_again { (self.pause_ms * 2).min(MAX_PAUSE_MS) } else { PAUSE_MS };
        }
        self.lacking_ms = clocks.uptime_ms;
        is_new
    }

    /// Records the volume's quota. A closed window is tried again as soon as that is raised or removed.
    pub(crate) fn observe_quota(&mut self, quota_bytes: u64) {
        let before = std::mem::replace(&mut self.quota_bytes, quota_bytes);
        if before > 0 && !(1..=before).contains(&quota_bytes) {
            self.pause_ms = 0;
        }
    }

    /// Whether the window has been disabled since the last look. Its recovery points must go at once: if it were enabled again, the
    /// last of them would stand for the time in between.
    pub fn is_ending(&self, clocks: Clocks, window_ms: u64) -> bool {
        self.has_begun && !self.takes_points(clocks, window_ms)
    }

    /// Records that the window is disabled. If it is enabled again, it begins at once.
    pub fn ended(&mut self) {
        self.dropped_ms.take_if(|_| self.has_begun);
        (self.has_begun, self.is_closed, self.pause_ms) = (false, false, 0);
    }

    /// Records a check of the volume. Recovery points without a window at the first check are orphans: the window's setting
    /// was lost with the cluster's records. Returns whether there are such, which are then kept for a day.
    pub fn finds_orphans(&mut self, clocks: Clocks, has_window: bool, has_unneeded_points: bool) -> bool {
        let has_orphans =
            !std::mem::replace(&mut self.is_checked, true) && !has_window && has_unneeded_points;
        if has_window || has_orphans {
            self.orphans_until_ms = if has_orphans { clocks.uptime_ms + KEEP_ORPHANS_MS } else { 0 };
        }
        has_orphans
    }

    /// Whether recovery points are taken. They go on beside orphans, or the last orphan would stand for all later times once the
    /// window is set again.
    pub(crate) fn takes_points(&self, clocks: Clocks, window_ms: u64) -> bool {
        window_ms > 0 || clocks.uptime_ms < self.orphans_until_ms
    }

    /// What is wrong with the window. `failure` is the last reason why a recovery point was not taken.
    pub fn fault(&self, clocks: Clocks, failure: Option<&Message>) -> Option<WindowFault> {
        match failure {
            _ if self.is_closed => Some(WindowFault::Closed),
            _ if clocks.uptime_ms < self.orphans_until_ms => Some(WindowFault::Lost),
            Some(reason) if self.is_failure_reported => Some(WindowFault::Stuck(reason.clone())),
            _ => None,
        }
    }

    /// Records that recovery points were dropped.
    pub fn dropped(&mut self, clocks: Clocks) {
        self.dropped_ms = Some(clocks.uptime_ms);
    }

    /// Records that the window was thinned. Returns whether this is the first time since space became low.
    pub fn thinned(&mut self, clocks: Clocks, used_bytes: u64) -> bool {
        self.thinned.replace((clocks.uptime_ms, used_bytes)).is_none()
    }

    /// The next step for a window. There is one for each of the `halvings` of the last free space, so hosts that stop writing cost nothing more.
    pub fn relief(&mut self, halvings: Option<u32>) -> Relief {
        let due = halvings.map_or(0, |halvings| halvings + 1);
        let is_due = self.reliefs < due;
        self.reliefs = due.min(self.reliefs + 1);
        match self.reliefs {
            _ if due > MAX_RELIEFS || due > 0 && self.is_closed => Relief::Close,
            _ if !is_due => Relief::Wait,
            1 => Relief::Thin,
            _ => Relief::Shorten,
        }
    }

    /// Decides which recovery points to drop.
    pub fn due(&mut self, clocks: Clocks, look: WindowUsage) -> Due {
        let oldest_ms = self.past.before_ms(clocks, look.window_ms);
        let is_past = |then_ms: Option<u64>, pause_ms: u64| {
            then_ms.is_none_or(|then_ms| clocks.uptime_ms.saturating_sub(then_ms) >= pause_ms)
        };
        if look.is_short {
            self.orphans_until_ms = 0;
        } else if clocks.uptime_ms < self.orphans_until_ms {
            return match look.points >= THINNING_THRESHOLD {
                true => Due::Drop(PruneRule::EverySecond),
                false => Due::Nothing,
            };
        }
        if look.window_ms == 0 || self.is_closed {
            return match is_past(self.dropped_ms, CLEANUP_INTERVAL_MS) {
                true => Due::Drop(PruneRule::All),
                false => Due::Nothing,
            };
        }
        // Thinning frees nothing of a sudden overwrite, so it is repeated only while the usage grows.
        let has_grown =
            |(then_ms, used): (u64, u64)| look.used_bytes > used && is_past(Some(then_ms), RECOUNT_MS);
        if !look.is_short {
            self.thinned = None;
        } else if look.points > MIN_POINTS as u64 && self.thinned.is_none_or(has_grown) {
            return Due::Thin(MIN_POINTS.max(look.points as usize / 2));
        }
        if look.points >= THINNING_THRESHOLD {
            return Due::Drop(PruneRule::EverySecond);
        }
        match is_past(self.dropped_ms, (look.window_ms / DROPS_PER_WINDOW).min(MAX_DROP_INTERVAL_MS)) {
            true => Due::Drop(PruneRule::Before(oldest_ms)),
            false => Due::Nothing,
        }
    }
}

/// The count at which recovery points are thinned out. It is more than a window normally holds, and leaves headroom for
/// new ones during the thinning.
const THINNING_THRESHOLD: u64 = MAX_RECOVERY_POINTS as u64 * 15 / 16;
/// Maximum recovery points that a resync copies: redundancy matters more than a fine-grained window.
pub(super) const MAX_RESYNC_POINTS: usize = 1024;
/// How long the other node may be down before recovery points are taken less often. Enough for a server to reboot.
const SOLO_GRACE_MS: u64 = 600_000;
/// After that, the interval is the downtime divided by this number. After a day, the node still lacks fewer recovery
/// points than a resync copies.
const SOLO_INTERVAL_DIVISOR: u64 = 64;
const SOLO_STEP_MS: u64 = 15_000;
/// The maximum interval between recovery points, which also applies during a resync.
const MAX_INTERVAL_MS: u64 = 900_000;
/// How many times expired recovery points are dropped per window length. A window can exceed its length by one such
/// step.
const DROPS_PER_WINDOW: u64 = 64;
const MAX_DROP_INTERVAL_MS: u64 = 900_000;
/// How often a volume without a window is checked for recovery points that clones no longer need.
const CLEANUP_INTERVAL_MS: u64 = 10_000;
const KEEP_ORPHANS_MS: u64 = 86_400_000;
/// What a lack of space thins a window to.
pub(super) const MIN_POINTS: usize = 128;
/// Map merges account for freed space gradually, so thinning is repeated only after this time.
const RECOUNT_MS: u64 = 60_000;
const MAX_RELIEFS: u32 = 4;
/// How long space must be available before a new window begins: initially, and at most, if windows keep closing for
/// lack of space.
const PAUSE_MS: u64 = 600_000;
const MAX_PAUSE_MS: u64 = 86_400_000;
/// How long taking recovery points must fail before that is reported.
const FAILURE_REPORT_DELAY_MS: u64 = 60_000;

#[cfg(test)]
mod tests {
    use super::*;

    const BEGIN: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// The clocks at `uptime_ms`, with a system clock that is `ahead_ms` fast.
    fn clocks(uptime_ms: u64, ahead_ms: u64) -> Clocks {
        let steady_ms = BEGIN + uptime_ms;
        Clocks { unix_ms: steady_ms + ahead_ms, steady_ms, uptime_ms }
    }

    fn look() -> WindowUsage {
        WindowUsage { window_ms: 8 * HOUR, points: 100, is_short: false, used_bytes: 90 }
    }

    #[test]
    fn a_closed_window_reopens_after_space_has_been_available_for_a_while() {
        let mut progress = Progress::default();
        assert!(progress.is_point_due(clocks(0, 0), 900));
        assert!(!progress.taken(clocks(0, 0)));
        assert!(!progress.is_point_due(clocks(500, 0), 900) && progress.is_point_due(clocks(900, 0), 900));
        assert!(progress.ran_out_of_space(clocks(1000, 0)), "all recovery points are dropped");
        assert!(!progress.ran_out_of_space(clocks(5000, 0)), "the window is already closed");
        assert!(!progress.is_point_due(clocks(4000 + PAUSE_MS, 0), 900));
        // Recovery points that could not be dropped at once are dropped later.
        assert_eq!(progress.due(clocks(6000, 0), look()), Due::Drop(PruneRule::All));
        assert!(progress.is_point_due(clocks(5000 + PAUSE_MS, 0), 900));
        assert!(progress.taken(clocks(5000 + PAUSE_MS, 0)), "a new window");
        // If space runs out again soon, the pause is longer.
        assert!(progress.ran_out_of_space(clocks(2 * PAUSE_MS, 0)));
        assert!(!progress.is_point_due(clocks(3 * PAUSE_MS, 0), 900));
        assert!(progress.is_point_due(clocks(4 * PAUSE_MS, 0), 900));
        progress.ended();
        assert!(
            progress.is_point_due(clocks(2 * PAUSE_MS, 0), 900),
            "a window that is set again begins at once"
        );
        assert!(!progress.ran_out_of_space(clocks(2 * PAUSE_MS, 0)), "the lack of space predates the window");
        assert!(progress.is_point_due(clocks(4 * PAUSE_MS, 0), 900));
    }

    #[test]
    fn a_disabled_window_drops_its_recovery_points_at_once() {
        let (mut progress, off) = (Progress::default(), WindowUsage { window_ms: 0, ..look() });
        progress.taken(clocks(0, 0));
        progress.dropped(clocks(0, 0));
        assert!(!progress.is_ending(clocks(1000, 0), HOUR) && progress.is_ending(clocks(1000, 0), 0));
        progress.ended();
        assert_eq!(progress.due(clocks(1000, 0), off), Due::Drop(PruneRule::All));
        progress.dropped(clocks(1000, 0));
        progress.ended();
        assert!(!progress.is_ending(clocks(2000, 0), 0));
        assert_eq!(progress.due(clocks(2000, 0), off), Due::Nothing);
    }

    #[test]
    fn a_larger_quota_reopens_a_closed_window_at_once() {
        for (quota_bytes, is_due) in [(5, false), (10, false), (20, true), (0, true)] {
            let mut progress = Progress::default();
            progress.observe_quota(10);
            progress.taken(clocks(0, 0));
            progress.ran_out_of_space(clocks(1000, 0));
            progress.observe_quota(quota_bytes);
            assert_eq!(progress.is_point_due(clocks(2000, 0), 900), is_due);
        }
    }

    #[test]
    fn low_space_only_thins_a_window_and_only_while_the_usage_grows() {
        let mut progress = Progress::default();
        let mut due = |uptime_ms, points, used_bytes| {
            let now = clocks(uptime_ms, 0);
            progress.dropped(now);
            let due = progress.due(now, WindowUsage { is_short: true, points, used_bytes, ..look() });
            if due != Due::Nothing {
                progress.thinned(now, used_bytes);
            }
            due
        };
        assert_eq!(due(0, 100, 90), Due::Nothing);
        assert_eq!(due(0, 1000, 90), Due::Thin(500));
        assert_eq!(due(5000, 500, 91), Due::Nothing, "it is being counted");
        assert_eq!(due(HOUR, 500, 90), Due::Nothing);
        assert_eq!(due(HOUR, 200, 91), Due::Thin(MIN_POINTS));
    }

    #[test]
    fn a_window_that_lacks_space_is_thinned_then_shortened_then_closed() {
        use Relief::{Close, Shorten, Thin, Wait};
        let mut progress = Progress::default();
        progress.taken(clocks(0, 0));
        let steps = [0, 0, 0, 2, 2, 2, 3, 4].map(|halvings| progress.relief(Some(halvings)));
        assert_eq!(steps, [Thin, Wait, Wait, Shorten, Shorten, Wait, Shorten, Close]);
        assert_eq!([None, Some(0)].map(|halvings| progress.relief(halvings)), [Wait, Thin]);
    }

    #[test]
    fn recovery_points_whose_window_was_lost_are_kept_for_a_day_or_until_space_is_short() {
        let (mut progress, lost) = (Progress::default(), WindowUsage { window_ms: 0, ..look() });
        assert!(progress.finds_orphans(clocks(0, 0), false, true));
        assert_eq!(progress.due(clocks(23 * HOUR, 0), lost), Due::Nothing);
        let short = WindowUsage { is_short: true, ..lost };
        assert_eq!(progress.due(clocks(HOUR, 0), short), Due::Drop(PruneRule::All));
        assert_eq!(progress.due(clocks(24 * HOUR, 0), lost), Due::Drop(PruneRule::All));
        // The window is set again, and then turned off.
        for has_window in [true, false] {
            assert!(!progress.finds_orphans(clocks(HOUR, 0), has_window, true));
        }
        assert_eq!(progress.due(clocks(HOUR, 0), lost), Due::Drop(PruneRule::All));
    }

    #[test]
    fn recovery_points_go_on_for_as_long_as_those_of_a_lost_window_are_kept() {
        let (mut progress, lost) = (Progress::default(), WindowUsage { window_ms: 0, ..look() });
        assert!(!progress.takes_points(clocks(0, 0), 0));
        progress.finds_orphans(clocks(0, 0), false, true);
        assert_eq!([23, 24].map(|hours| progress.takes_points(clocks(hours * HOUR, 0), 0)), [true, false]);
        let many = WindowUsage { points: THINNING_THRESHOLD, ..lost };
        assert_eq!(progress.due(clocks(HOUR, 0), many), Due::Drop(PruneRule::EverySecond));
        progress.due(clocks(HOUR, 0), WindowUsage { is_short: true, ..lost });
        assert!(!progress.takes_points(clocks(HOUR, 0), 0));
    }

    #[test]
    fn thinning_leaves_headroom_for_new_recovery_points() {
        let mut progress = Progress::default();
        let look = WindowUsage { window_ms: 720 * HOUR, points: THINNING_THRESHOLD, ..look() };
        assert_eq!(progress.due(clocks(0, 0), look), Due::Drop(PruneRule::EverySecond));
        assert!(THINNING_THRESHOLD < MAX_RECOVERY_POINTS as u64 - 1000);
        for (hours, step) in [(1, 1), (8, 1), (9, 2), (24, 3), (168, 21), (720, 90)] {
            let seconds = hours * 3600;
            assert_eq!(gemel_volume::recovery_point_interval_seconds(seconds), step);
            assert!(
                (seconds + seconds / DROPS_PER_WINDOW) / step < THINNING_THRESHOLD,
                "a normal window is not thinned"
            );
        }
    }

    #[test]
    fn only_a_long_resync_slows_recovery_points() {
        let mut progress = Progress::default();
        progress.taken(clocks(0, 0));
        let mut is_due = |is_resyncing, uptime_ms| {
            progress.observe_replica(clocks(uptime_ms, 0), true, is_resyncing);
            progress.is_point_due(clocks(uptime_ms, 0), 900)
        };
        assert!(is_due(true, 5000) && !is_due(true, 10_000) && is_due(true, MAX_INTERVAL_MS));
        assert!(is_due(false, MAX_INTERVAL_MS - 1));
    }

    #[test]
    fn a_day_of_downtime_stays_within_the_resync_limit() {
        let (mut progress, mut taken) = (Progress::default(), Vec::new());
        for second in 0..=24 * 3600 {
            let now = clocks(second * 1000, 0);
            progress.observe_replica(now, true, false);
            if progress.is_point_due(now, 900) {
                progress.taken(now);
                taken.push(second);
            }
        }
        assert!(taken[..=600].iter().copied().eq(0..=600), "each second, at first");
        assert!(taken.len() < MAX_RESYNC_POINTS, "{}", taken.len());
        assert!(taken.windows(2).all(|pair| pair[1] > 3600 || pair[1] - pair[0] <= 60));
        let back = clocks(taken[taken.len() - 1] * 1000 + 1000, 0);
        progress.observe_replica(back, false, false);
        assert!(progress.is_point_due(back, 900));
    }

    #[test]
    fn a_clock_that_is_set_forward_drops_nothing() {
        let mut progress = Progress::default();
        let mut oldest = |uptime_ms, ahead_ms| progress.past.before_ms(clocks(uptime_ms, ahead_ms), 8 * HOUR);
        assert_eq!(oldest(HOUR, 0), BEGIN - 7 * HOUR);
        let forward = 100 * HOUR;
        assert_eq!(oldest(2 * HOUR, forward), BEGIN - 6 * HOUR);
        assert_eq!(oldest(9 * HOUR, forward), BEGIN + HOUR);
        // By now, all remaining recovery points were taken with the current clock setting.
        assert_eq!(oldest(10 * HOUR, forward), BEGIN + forward + 2 * HOUR);
        // The clock is corrected, then set forward again.
        assert_eq!(oldest(11 * HOUR, 0), BEGIN + 3 * HOUR);
        assert_eq!(oldest(12 * HOUR, forward), BEGIN + 4 * HOUR);
    }

    #[test]
    fn a_lasting_failure_is_reported_once() {
        let mut progress = Progress::default();
        assert!(!progress.failed(clocks(0, 0)) && !progress.failed(clocks(FAILURE_REPORT_DELAY_MS - 1, 0)));
        assert!(
            progress.failed(clocks(FAILURE_REPORT_DELAY_MS, 0))
                && !progress.failed(clocks(FAILURE_REPORT_DELAY_MS * 2, 0))
        );
        progress.taken(clocks(FAILURE_REPORT_DELAY_MS * 2, 0));
        assert!(!progress.failed(clocks(FAILURE_REPORT_DELAY_MS * 4, 0)));
    }
}
