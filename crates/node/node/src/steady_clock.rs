//! A clock for protections that last until a date. It follows the system clock, but never advances faster than real
//! time.
//!
//! Guarantee: setting the system clock forward, manually or through a forged time server, does not shorten a
//! protection. Time during which the machine is off cannot be measured and does not count, so protections last that
//! much longer.
//!
//! A protection that is created after such a jump or pause is not lengthened by it. This clock records by how much the system
//! clock was ahead at each time (a [`Lead`]), and measures the protection from there. In a pair, either node may have dated the
//! protection, so a lead counts only as far as the other node's clock has confirmed it.
//!
//! When the system clock goes back, either the old or the new time may be wrong. This clock therefore keeps running and
//! records a [`Setback`]. Only protections created during the setback are measured from the earlier time. No protection
//! expires while the system clock is before its date.
//!
//! A new state directory can only start from the system clock, which may be set to any time. A protection that is older
//! than this clock therefore restarts with it: its full duration has to elapse here.
//!
//! `gemel_control::control` reports changes of the system clock.

use std::sync::Arc;

use super::state_directory::{StateDirectory, StateError};
use gemel_base::clocks::SteadyTime;
use gemel_base::sync::Mutex;

/// The clock of a node.
pub struct SteadyClock {
    records: Arc<StateDirectory>,
    // A lock because calls may run on several threads. Held only while the clock is read.
    last: Mutex<Reading>,
    boot: u64,
}

#[derive(Clone)]
struct Reading {
    time: SteadyTime,
    setbacks: Vec<Setback>,
    /// In the order of their times.
    leads: Vec<Lead>,
    /// In a pair, by how much the other node's system clock was last known to be ahead of this clock.
    peer_ahead_ms: Option<u64>,
}

/// By how much the system clock was ahead of this clock, from a time of the system clock until the next lead.
#[derive(Clone, Copy)]
struct Lead {
    from_ms: u64,
    ahead_ms: u64,
}

/// A period, in system clock time, during which the system clock was behind this clock.
#[derive(Clone, Copy)]
struct Setback {
    from_ms: u64,
    until_ms: u64,
    behind_ms: u64,
}

impl SteadyClock {
    /// Resumes from the saved state, or starts from the system clock if there is none. `boot` identifies the current
    /// boot, and `uptime_ms` is the time since then. A node that has a peer must call [`Self::note_peer_clock`] regularly.
    ///
    /// # Errors
    /// [`StateError`] if the state directory fails.
    pub fn open(
        has_peer: bool,
        records: Arc<StateDirectory>,
        boot: u64,
        wall_ms: u64,
        uptime_ms: u64,
    ) -> Result<Self, StateError> {
        // Releases that did not save this value started the clock before anything else.
        let began_ms = records.number(BEGAN)?.unwrap_or(0);
        let saved = match (records.number(CLOCK)?, records.number(UPTIME)?, records.number(BOOT)?) {
            (Some(unix_ms), Some(at_ms), Some(of)) if of == boot => {
                SteadyTime { unix_ms, uptime_ms: at_ms, began_ms }
            }
            (Some(unix_ms), ..) => SteadyTime { unix_ms, uptime_ms, began_ms },
            _ => SteadyTime { unix_ms: wall_ms, uptime_ms, began_ms: wall_ms },
        };
        let mut setbacks = Vec::new();
        for index in 0..records.number(SETBACKS)?.unwrap_or(0) {
            let [from, until, behind] =
                setback_names(index).map(|name| records.number(&name).map(Option::unwrap_or_default));
            setbacks.push(Setback { from_ms: from?, until_ms: until?, behind_ms: behind? });
        }
        let mut leads = Vec::new();
        for index in 0..records.number(LEADS)?.unwrap_or(0) {
            let [from, ahead] =
                lead_names(index).map(|name| records.number(&name).map(Option::unwrap_or_default));
            leads.push(Lead { from_ms: from?, ahead_ms: ahead? });
        }
        let peer_ahead_ms = has_peer.then(|| leads.last().map_or(0, |lead| lead.ahead_ms));
        let clock =
            Self { records, last: Mutex::new(Reading { time: saved, setbacks, leads, peer_ahead_ms }), boot };
        clock.read(wall_ms, uptime_ms);
        clock.save()?;
        Ok(clock)
    }

    /// A time, in Unix milliseconds, that has certainly passed, whichever setting of the system clock was correct.
    /// `wall_ms` is the system clock's current time, and `uptime_ms` the time since boot.
    pub fn read(&self, wall_ms: u64, uptime_ms: u64) -> u64 {
        let Reading { time, setbacks, .. } = self.advance(wall_ms, uptime_ms);
        let behind_ms = setbacks.iter().map(|setback| setback.behind_ms).max().unwrap_or(0);
        time.unix_ms.saturating_sub(behind_ms).min(wall_ms)
    }

    /// The time to compare with the expiry of a protection that was created at `made_ms`.
    pub fn read_for(&self, made_ms: u64, wall_ms: u64, uptime_ms: u64) -> u64 {
        let Reading { time, setbacks, leads, .. } = self.advance(wall_ms, uptime_ms);
        // The protection read the system clock slightly before or after this clock did.
        let is_during = |setback: &&Setback| {
            (setback.from_ms.saturating_sub(TOLERANCE_MS)..=setback.until_ms + 2 * TOLERANCE_MS)
                .contains(&made_ms)
        };
        let during =
            setbacks.iter().filter(is_during).map(|setback| time.unix_ms.saturating_sub(setback.behind_ms));
        let lead_ms = if made_ms < time.began_ms { 0 } else { lead_at(&leads, made_ms) };
        during.fold((time.since(made_ms) + lead_ms).min(wall_ms), u64::min)
    }

    /// How far the system clock is ahead of this clock.
    pub fn lag_ms(&self, wall_ms: u64, uptime_ms: u64) -> u64 {
        wall_ms.saturating_sub(self.advance(wall_ms, uptime_ms).time.unix_ms)
    }

    /// Records that the other node's system clock has just shown `peer_ms`.
    pub fn note_peer_clock(&self, peer_ms: u64, wall_ms: u64, uptime_ms: u64) {
        self.advance(wall_ms, uptime_ms);
        let mut last = self.last.lock();
        last.peer_ahead_ms = Some(peer_ms.saturating_sub(last.time.unix_ms));
        last.note_lead(wall_ms);
    }

    fn advance(&self, wall_ms: u64, uptime_ms: u64) -> Reading {
        let mut last = self.last.lock();
        let run_on = last.time.advanced(u64::MAX, uptime_ms);
        if run_on.unix_ms.saturating_sub(wall_ms) <= TOLERANCE_MS {
            last.time = last.time.advanced(wall_ms, uptime_ms);
        } else {
            last.time = run_on;
            last.note_setback(wall_ms, run_on.unix_ms - wall_ms);
        }
        last.note_lead(wall_ms);
        last.clone()
    }

    /// Saves the last reading. Time between this and a power-off does not count.
    ///
    /// # Errors
    /// [`StateError`] if the state directory fails.
    pub fn save(&self) -> Result<(), StateError> {
        let Reading { time, setbacks, leads, .. } = self.last.lock().clone();
        let names: Vec<_> = (0..setbacks.len() as u64)
            .flat_map(setback_names)
            .chain((0..leads.len() as u64).flat_map(lead_names))
            .collect();
        let values =
            setbacks.iter().flat_map(|setback| [setback.from_ms, setback.until_ms, setback.behind_ms]);
        let values = values.chain(leads.iter().flat_map(|lead| [lead.from_ms, lead.ahead_ms]));
        let mut numbers: Vec<_> = names.iter().map(String::as_str).zip(values).collect();
        numbers.extend([
            (CLOCK, time.unix_ms),
            (UPTIME, time.uptime_ms),
            (BOOT, self.boot),
            (BEGAN, time.began_ms),
            (LEADS, leads.len() as u64),
            (SETBACKS, setbacks.len() as u64),
        ]);
        self.records.save_numbers(&numbers)
    }
}

impl Reading {
    fn note_lead(&mut self, wall_ms: u64) {
        // No lead applies to such a time, so a boot with an unset clock can keep them all.
        if wall_ms < self.time.began_ms {
            return;
        }
        // The earlier of the two system clocks counts.
        let wall_ms = wall_ms.min(self.time.unix_ms.saturating_add(self.peer_ahead_ms.unwrap_or(u64::MAX)));
        let (ahead_ms, leads) = (wall_ms.saturating_sub(self.time.unix_ms), &mut self.leads);
        // The system clock will show these times again, and only its last pass counts.
        leads.retain(|lead| lead.from_ms <= wall_ms);
        if leads.last().map_or(0, |lead| lead.ahead_ms).abs_diff(ahead_ms) <= MIN_LEAD_STEP_MS {
            return;
        }
        // The two most similar neighbours get the smaller of their leads, which shortens no protection.
        let step = |index: &usize| leads[*index].ahead_ms.abs_diff(leads[index - 1].ahead_ms);
        if let Some(index) = (1..leads.len()).min_by_key(step).filter(|_| leads.len() >= MAX_LEADS) {
            let removed = leads.remove(index);
            leads[index - 1].ahead_ms = leads[index - 1].ahead_ms.min(removed.ahead_ms);
        }
        leads.push(Lead { from_ms: wall_ms, ahead_ms });
    }

    fn note_setback(&mut self, wall_ms: u64, behind_ms: u64) {
        // The system clock gains on this clock while the machine is off, so the same setback looks smaller afterwards.
        let distance = |setback: &Setback| (setback.behind_ms + TOLERANCE_MS).checked_sub(behind_ms);
        let is_full = self.setbacks.len() >= MAX_SETBACKS;
        let nearest = self.setbacks.iter_mut().min_by_key(|setback| distance(setback).unwrap_or(u64::MAX));
        match nearest
            .filter(|setback| is_full || distance(setback).is_some_and(|gained| gained <= MAX_OFF_MS))
        {
            Some(setback) => {
                (setback.from_ms, setback.until_ms) =
                    (setback.from_ms.min(wall_ms), setback.until_ms.max(wall_ms));
                setback.behind_ms = setback.behind_ms.max(behind_ms);
            }
            None => self.setbacks.push(Setback { from_ms: wall_ms, until_ms: wall_ms, behind_ms }),
        }
    }
}

/// How far the system clock was at least ahead when it showed `made_ms`.
fn lead_at(leads: &[Lead], made_ms: u64) -> u64 {
    let (earlier, later) = leads.split_at(leads.partition_point(|lead| lead.from_ms <= made_ms));
    // A protection that was created just before a jump was noticed counts from that moment. Other times that the jump skipped
    // do not: the other node may yet create protections at them.
    let noticed = later.first().filter(|lead| lead.from_ms - made_ms <= 2 * TOLERANCE_MS);
    let noticed = noticed.map_or(0, |lead| lead.ahead_ms.saturating_sub(lead.from_ms - made_ms));
    earlier.last().map_or(0, |lead| lead.ahead_ms).max(noticed)
}

fn lead_names(index: u64) -> [String; 2] {
    ["from", "ahead"].map(|field| format!("steady-clock-lead-{index}-{field}-ms"))
}

fn setback_names(index: u64) -> [String; 3] {
    ["from", "until", "behind"].map(|field| format!("steady-clock-setback-{index}-{field}-ms"))
}

/// A smaller step back is a correction, which this clock follows. The clock is also read once per such interval.
const TOLERANCE_MS: u64 = 60_000;
/// Maximum time that a machine is assumed to be off during one setback.
const MAX_OFF_MS: u64 = 7 * 86_400_000;
const MAX_SETBACKS: usize = 16;
const MAX_LEADS: usize = 64;
/// Allows for the clocks not being read at the same instant.
const MIN_LEAD_STEP_MS: u64 = 1000;

/// Keys of the saved numbers.
const CLOCK: &str = "steady-clock-unix-ms";
const UPTIME: &str = "steady-clock-uptime-ms";
const BOOT: &str = "steady-clock-boot";
const BEGAN: &str = "steady-clock-began-unix-ms";
const LEADS: &str = "steady-clock-leads";
const SETBACKS: &str = "steady-clock-setbacks";

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BEGIN: u64 = 1_800_000_000_000;

    fn open(place: &std::path::Path, boot: u64, wall_ms: u64, uptime_ms: u64) -> SteadyClock {
        let records = Arc::new(StateDirectory::open(place).unwrap());
        SteadyClock::open(false, records, boot, wall_ms, uptime_ms).unwrap()
    }

    #[test]
    fn a_clock_that_is_set_forward_brings_nothing_nearer() {
        let place = tempfile::tempdir().unwrap();
        let clock = open(place.path(), 1, BEGIN, 0);
        assert_eq!(clock.read(BEGIN + HOUR, HOUR), BEGIN + HOUR);
        let forged = BEGIN + 10 * 365 * 24 * HOUR;
        assert_eq!(clock.read(forged, HOUR + 5), BEGIN + HOUR + 5);
        assert_eq!(clock.read(forged, 3 * HOUR), BEGIN + 3 * HOUR);
        // Nor does a process restart, during which time passes, or a reboot, whose duration is unknown.
        clock.save().unwrap();
        drop(clock);
        let clock = open(place.path(), 1, forged, 4 * HOUR);
        assert_eq!(clock.read(forged, 4 * HOUR), BEGIN + 4 * HOUR);
        drop(clock);
        let clock = open(place.path(), 2, forged, 9 * HOUR);
        assert_eq!(clock.read(forged, 10 * HOUR), BEGIN + 5 * HOUR);
        // A corrected system clock is followed as long as it is not ahead.
        assert_eq!(clock.read(BEGIN + 4 * HOUR, 10 * HOUR), BEGIN + 4 * HOUR);
        assert_eq!(clock.read(BEGIN + 7 * HOUR, 11 * HOUR), BEGIN + 5 * HOUR);
    }

    #[test]
    fn a_clock_that_was_wrong_from_the_start_is_corrected() {
        let place = tempfile::tempdir().unwrap();
        let clock = open(place.path(), 1, BEGIN + 1000 * HOUR, 0);
        assert_eq!(clock.read(BEGIN, 10), BEGIN);
        assert_eq!(clock.read(BEGIN + 1000 * HOUR + 20, 20), BEGIN + 10);
        assert_eq!(
            clock.read_for(BEGIN + 10, BEGIN + 1000 * HOUR + 30, 30),
            BEGIN + 20,
            "a promise made since"
        );
    }

    #[test]
    fn a_new_state_directory_brings_nothing_nearer() {
        let made_ms = BEGIN - 24 * HOUR;
        let forged = BEGIN + 70 * 365 * 24 * HOUR;
        let place = tempfile::tempdir().unwrap();
        let clock = open(place.path(), 1, forged, 0);
        assert_eq!(clock.read_for(made_ms, forged, 0), made_ms, "all of its time is still to pass");
        assert_eq!(clock.read_for(made_ms, forged + HOUR, HOUR), made_ms + HOUR);
        clock.save().unwrap();
        drop(clock);
        // Nor does a restart, a corrected clock, or one that is set back before the protection and then forward again.
        let clock = open(place.path(), 2, forged + 2 * HOUR, 0);
        assert_eq!(clock.read_for(made_ms, forged + 3 * HOUR, HOUR), made_ms + 2 * HOUR);
        assert_eq!(clock.read_for(made_ms, BEGIN, HOUR), made_ms + 2 * HOUR);
        assert_eq!(clock.read_for(made_ms, forged + 9 * HOUR, 2 * HOUR), made_ms + 3 * HOUR);
        assert_eq!(clock.read_for(made_ms, made_ms - HOUR, 2 * HOUR), made_ms - HOUR);
        assert!(clock.read_for(made_ms, forged + 99 * HOUR, 4 * HOUR) <= made_ms + 5 * HOUR);
    }

    #[test]
    fn a_start_with_the_clock_behind_makes_nothing_last_longer() {
        for behind_ms in [2 * HOUR, 30 * 24 * HOUR, 3650 * 24 * HOUR] {
            let place = tempfile::tempdir().unwrap();
            drop(open(place.path(), 1, BEGIN, 0));
            let clock = open(place.path(), 1, BEGIN + HOUR - behind_ms, HOUR);
            let made_meanwhile = BEGIN + HOUR - behind_ms;
            assert_eq!(clock.read_for(BEGIN, made_meanwhile, HOUR), made_meanwhile, "nothing ends meanwhile");
            drop(clock);
            let clock = open(place.path(), 1, BEGIN + 2 * HOUR, 2 * HOUR);
            for made_ms in [BEGIN, BEGIN + 2 * HOUR] {
                assert_eq!(clock.read_for(made_ms, BEGIN + 3 * HOUR, 3 * HOUR), BEGIN + 3 * HOUR);
                assert_eq!(clock.read_for(made_ms, BEGIN + 999 * HOUR, 3 * HOUR), BEGIN + 3 * HOUR);
            }
            assert_eq!(clock.read_for(made_meanwhile, BEGIN + 3 * HOUR, 3 * HOUR), made_meanwhile + 2 * HOUR);
        }
    }

    #[test]
    fn a_clock_of_an_older_release_goes_on() {
        let place = tempfile::tempdir().unwrap();
        let records = StateDirectory::open(place.path()).unwrap();
        records.save_numbers(&[(CLOCK, BEGIN), (UPTIME, HOUR), (BOOT, 1)]).unwrap();
        drop(records);
        let clock = open(place.path(), 1, BEGIN + HOUR, 2 * HOUR);
        assert_eq!(clock.read_for(BEGIN - HOUR, BEGIN + HOUR, 2 * HOUR), BEGIN + HOUR);
    }

    #[test]
    fn a_protection_lasts_its_period_whatever_jumps_and_pauses_came_before() {
        let (place, forged) = (tempfile::tempdir().unwrap(), 2 * BEGIN);
        drop(open(place.path(), 0, BEGIN - 9600 * HOUR, 0));
        // The machine runs for one hour of each day, more often than leads are kept.
        let days = MAX_LEADS as u64 + 6;
        for day in 0..days {
            let made_ms = BEGIN + day * 24 * HOUR;
            let clock = open(place.path(), day + 1, made_ms, 0);
            assert_eq!(clock.read_for(made_ms, made_ms + HOUR, HOUR), made_ms + HOUR);
            assert_eq!(clock.read_for(made_ms, forged, HOUR), made_ms + HOUR, "a later jump gains nothing");
            clock.save().unwrap();
        }
        let clock = open(place.path(), 0, forged, 0);
        assert_eq!(clock.read_for(BEGIN, forged, 0), BEGIN + days * HOUR);
        for day in 0..days {
            let made_ms = BEGIN + day * 24 * HOUR;
            assert!(clock.read_for(made_ms, forged, 0) <= made_ms + (days - day) * HOUR);
        }
        assert!(clock.last.lock().leads.len() <= MAX_LEADS);
    }

    #[test]
    fn a_lead_counts_only_as_far_as_the_other_node_confirms_it() {
        let jump = 240 * HOUR;
        for peer_ahead_ms in [None, Some(0), Some(HOUR), Some(jump)] {
            let place = tempfile::tempdir().unwrap();
            let start = |wall_ms, uptime_ms| {
                let records = Arc::new(StateDirectory::open(place.path()).unwrap());
                SteadyClock::open(true, records, 1, wall_ms, uptime_ms).unwrap()
            };
            let clock = start(BEGIN, 0);
            clock.read(BEGIN + jump, 0);
            if let Some(ahead_ms) = peer_ahead_ms {
                clock.note_peer_clock(BEGIN + ahead_ms, BEGIN + jump, 0);
            }
            clock.save().unwrap();
            drop(clock);
            // Ten days later, the other node creates a protection.
            let (made_ms, wall_ms) = (BEGIN + jump + peer_ahead_ms.unwrap_or(0), BEGIN + 2 * jump);
            let clock = start(wall_ms, jump);
            assert_eq!(clock.read_for(made_ms, wall_ms + HOUR, jump + HOUR), made_ms + HOUR);
        }
    }

    #[test]
    fn a_boot_with_an_unset_clock_keeps_the_leads() {
        let (place, made_ms) = (tempfile::tempdir().unwrap(), BEGIN + 100 * HOUR);
        drop(open(place.path(), 1, BEGIN, 0));
        drop(open(place.path(), 2, made_ms, 0));
        let clock = open(place.path(), 3, 0, 0);
        assert_eq!(clock.read_for(made_ms, made_ms + HOUR, HOUR), made_ms + HOUR);
    }

    #[test]
    fn a_jump_counts_only_for_the_times_that_the_system_clock_then_showed() {
        let place = tempfile::tempdir().unwrap();
        let (clock, ahead) = (open(place.path(), 1, BEGIN, 0), BEGIN + 100 * HOUR);
        assert_eq!(clock.read_for(ahead - 500, ahead, 0), ahead - 500, "created before the jump was noticed");
        assert_eq!(clock.read_for(ahead - 500, ahead + HOUR, HOUR), ahead - 500 + HOUR);
        assert_eq!(
            clock.read_for(BEGIN + HOUR, ahead + HOUR, HOUR),
            BEGIN + HOUR,
            "created by the other node"
        );
        // The clock is corrected, reaches the same time by itself, and is set forward again.
        clock.read(BEGIN + HOUR, HOUR);
        assert_eq!(clock.read_for(ahead, 2 * BEGIN, 101 * HOUR), ahead + HOUR);
    }
}
