//! Keeps the backlog of a rate-limited volume in the transports, where a command has not taken memory for its data yet.
//!
//! For each [`Class`], a limited volume has a window of half a second of its allowance, which its busy sessions share. A
//! command needs a [`Permit`] to enter it.
//!
//! Guarantees: a session's permits for a window are granted in order. A session that holds none gets one at once, so no host
//! waits for another, and no class for another. While no volume has a limit, no lock is taken.
//!
//! Left to others: the rate itself, which the logical unit enforces on the primary.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use gemel_base::sync::Mutex;
use gemel_base::units::{BLOCK_SIZE, VolumeId};

/// The windows of a node's volumes. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Throttles(Arc<Shared>);

/// One session's access to them. Clones belong to the same session.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    shared: Arc<Shared>,
    session: u64,
    /// Ascending. A lock, because the ordering thread changes what the session's transports read.
    luns: Arc<Mutex<Vec<(u16, VolumeId)>>>,
}

/// The commands that rate limits count. Each class has its own queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// COMPARE AND WRITE of at most one physical block, as cluster file systems use for their locks and heartbeats.
    Lock,
    /// Any larger COMPARE AND WRITE.
    LargeLock,
    /// Reads, writes and all the others.
    Data,
}

/// A command's place in a window, or in the queue for it, until it is dropped.
#[derive(Debug)]
pub struct Permit {
    shared: Arc<Shared>,
    lane: LaneKey,
    number: u64,
    bytes: u64,
    buffered_bytes: u64,
    is_revoked: Arc<AtomicBool>,
    decision: Arc<OnceLock<Decision>>,
}

/// How the wait for a permit has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The command may proceed.
    Granted,
    /// The command must fail with a status on which the host repeats it.
    Refused,
}

#[derive(Debug, Default)]
struct Shared {
    /// A lock, because transports run on several threads.
    state: Mutex<State>,
    has_limits: AtomicBool,
    next_number: AtomicU64,
    buffered_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    windows: BTreeMap<VolumeId, Load>,
    /// None is empty.
    lanes: BTreeMap<LaneKey, Lane>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneKey {
    volume: VolumeId,
    class: Class,
    session: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    commands: u64,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Lane {
    granted: Load,
    /// How many of the granted permits are revoked.
    revoked_commands: u64,
    /// Shared by the permits that were requested since the last revocation.
    is_revoked: Arc<AtomicBool>,
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    bytes: u64,
    decision: Arc<OnceLock<Decision>>,
    waker: Waker,
}

impl Class {
    pub const ALL: [Self; 3] = [Self::Lock, Self::LargeLock, Self::Data];

    /// The class of a COMPARE AND WRITE whose two halves have `bytes` together.
    pub fn of_lock(bytes: u64) -> Self {
        if bytes <= 2 * BLOCK_SIZE as u64 { Self::Lock } else { Self::LargeLock }
    }
}

impl Throttles {
    /// Sets a volume's limits. Zero means unlimited.
    pub fn set(&self, volume: VolumeId, operations_per_second: u64, bytes_per_second: u64) {
        let half = |rate: u64| if rate == 0 { u64::MAX } else { rate.div_ceil(2) };
        let mut state = self.0.state.lock();
        if (operations_per_second, bytes_per_second) == (0, 0) {
            state.windows.remove(&volume);
        } else {
            let commands = half(operations_per_second).min(MAX_WINDOW.commands);
            state
                .windows
                .insert(volume, Load { commands, bytes: half(bytes_per_second).min(MAX_WINDOW.bytes) });
        }
        self.0.has_limits.store(!state.windows.is_empty(), Relaxed);
    }

    /// The throttle of a new session, which has no LUNs yet.
    pub fn session(&self) -> Throttle {
        Throttle {
            shared: self.0.clone(),
            session: self.0.next_number.fetch_add(1, Relaxed),
            luns: Arc::default(),
        }
    }
}

impl Throttle {
    /// Sets the volumes by LUN, ascending. Commands that wait for a LUN that has gone must not reach its next volume.
    pub fn set_luns(&self, luns: &[(u16, VolumeId)]) {
        let former = std::mem::replace(&mut *self.luns.lock(), luns.to_vec());
        for (_, volume) in former.iter().filter(|entry| luns.binary_search(entry).is_err()) {
            self.revoke(*volume);
        }
    }

    /// The permit for a command that transfers `bytes`, or `None` if it needs none. `counted` returns its LUN and class if limits
    /// count such a command. `waker` tells of a later decision, and must not call back.
    pub fn request(
        &self,
        counted: impl FnOnce() -> Option<(u16, Class)>,
        bytes: u64,
        waker: &Waker,
    ) -> Option<Permit> {
        let (lun, class) = self.shared.has_limits.load(Relaxed).then(counted)??;
        let luns = self.luns.lock();
        let volume = luns[luns.binary_search_by_key(&lun, |(number, _)| *number).ok()?].1;
        let mut state = self.shared.state.lock();
        let key = LaneKey { volume, class, session: self.session };
        let share = state.share(key)?;
        let (lane, number) =
            (state.lanes.entry(key).or_default(), self.shared.next_number.fetch_add(1, Relaxed));
        let decision = Arc::new(OnceLock::new());
        if lane.waiting.is_empty() && lane.is_below(share) {
            lane.grant(bytes, &decision);
        } else {
            lane.waiting.insert(number, Waiter { bytes, decision: decision.clone(), waker: waker.clone() });
        }
        Some(Permit {
            shared: self.shared.clone(),
            lane: key,
            number,
            bytes,
            buffered_bytes: 0,
            is_revoked: lane.is_revoked.clone(),
            decision,
        })
    }

    /// Revokes the session's permits for a volume, granted or not, and refuses the commands that wait.
    pub fn revoke(&self, volume: VolumeId) {
        let mut state = self.shared.state.lock();
        for key in self.lanes(volume) {
            let Some(lane) = state.lanes.get_mut(&key) else { continue };
            std::mem::take(&mut lane.is_revoked).store(true, Relaxed);
            lane.revoked_commands = lane.granted.commands;
            for waiter in std::mem::take(&mut lane.waiting).into_values() {
                waiter.decision.get_or_init(|| Decision::Refused);
                waiter.waker.wake();
            }
        }
    }

    /// Whether a command of the session still holds a permit for the volume that was granted and then revoked.
    pub fn has_revoked(&self, volume: VolumeId) -> bool {
        self.shared.has_limits.load(Relaxed) && {
            let state = self.shared.state.lock();
            self.lanes(volume)
                .iter()
                .filter_map(|key| state.lanes.get(key))
                .any(|lane| lane.revoked_commands > 0)
        }
    }

    fn lanes(&self, volume: VolumeId) -> [LaneKey; Class::ALL.len()] {
        Class::ALL.map(|class| LaneKey { volume, class, session: self.session })
    }
}

impl Permit {
    pub fn class(&self) -> Class {
        self.lane.class
    }

    /// `None` while the command must wait.
    pub fn decision(&self) -> Option<Decision> {
        self.decision.get().copied()
    }

    /// Whether the command must fail like a refused one. Transports check this when they deliver it.
    pub fn is_revoked(&self) -> bool {
        self.is_revoked.load(Relaxed)
    }

    /// Counts data that arrives for a waiting command without being asked for. Returns false if all such data of the node
    /// would exceed `max_bytes`.
    pub fn try_buffer(&mut self, bytes: u64, max_bytes: u64) -> bool {
        let add = |sum: u64| Some(sum + bytes).filter(|sum| *sum <= max_bytes);
        let fits = self.shared.buffered_bytes.try_update(Relaxed, Relaxed, add).is_ok();
        self.buffered_bytes += if fits { bytes } else { 0 };
        fits
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shared.buffered_bytes.fetch_sub(self.buffered_bytes, Relaxed);
        let mut state = self.shared.state.lock();
        let share = state.share(self.lane);
        let Some(lane) = state.lanes.get_mut(&self.lane) else { return };
        lane.waiting.remove(&self.number);
        if self.decision() == Some(Decision::Granted) {
            lane.revoked_commands -= u64::from(self.is_revoked());
            lane.granted.commands -= 1;
            lane.granted.bytes -= self.bytes;
        }
        while share.is_none_or(|share| lane.is_below(share))
            && let Some((_, next)) = lane.waiting.pop_first()
        {
            lane.grant(next.bytes, &next.decision);
            next.waker.wake();
        }
        if lane.granted.commands == 0 {
            state.lanes.remove(&self.lane);
        }
    }
}

impl State {
    /// One session's part of a volume's window. It is never zero.
    fn share(&self, key: LaneKey) -> Option<Load> {
        let window = self.windows.get(&key.volume)?;
        let all = LaneKey { session: 0, ..key }..=LaneKey { session: u64::MAX, ..key };
        let sessions = self.lanes.range(all).count().max(1) as u64;
        Some(Load { commands: window.commands.div_ceil(sessions), bytes: window.bytes.div_ceil(sessions) })
    }
}

impl Lane {
    fn is_below(&self, share: Load) -> bool {
        self.granted.commands < share.commands && self.granted.bytes < share.bytes
    }

    fn grant(&mut self, bytes: u64, decision: &OnceLock<Decision>) {
        self.granted.commands += 1;
        self.granted.bytes += bytes;
        decision.get_or_init(|| Decision::Granted);
    }
}

/// A small part of a node's command memory, and of what it may forward.
const MAX_WINDOW: Load = Load { commands: 256, bytes: 8 << 20 };

#[cfg(test)]
mod tests {
    use super::Decision::{Granted, Refused};
    use super::*;

    const VOLUME: VolumeId = VolumeId(7);

    fn session(throttles: &Throttles, commands: usize) -> (Throttle, Vec<Permit>) {
        let throttle = throttles.session();
        throttle.set_luns(&[(0, VolumeId(1)), (3, VOLUME)]);
        assert!(throttle.request(|| Some((0, Class::Data)), 100, Waker::noop()).is_none());
        let permits = (0..commands)
            .map(|_| throttle.request(|| Some((3, Class::Data)), 100, Waker::noop()).unwrap())
            .collect();
        (throttle, permits)
    }

    fn decisions(permits: &[Permit]) -> Vec<Option<Decision>> {
        permits.iter().map(Permit::decision).collect()
    }

    #[test]
    fn sessions_share_a_window_until_its_limit_is_lifted() {
        for (operations, bytes) in [(4, 0), (0, 400)] {
            let throttles = Throttles::default();
            throttles.set(VOLUME, operations, bytes);
            let ((_, mut first), (_, second)) = (session(&throttles, 5), session(&throttles, 2));
            assert_eq!(decisions(&first), [Some(Granted), Some(Granted), None, None, None]);
            assert_eq!(decisions(&second), [Some(Granted), None]);
            first.drain(..2);
            assert_eq!(decisions(&first), [Some(Granted), None, None]);
            throttles.set(VOLUME, 0, 0);
            first.remove(0);
            assert_eq!(decisions(&first), [Some(Granted); 2]);
            drop((first, second));
            assert!(throttles.0.state.lock().lanes.is_empty());
        }
    }

    #[test]
    fn a_lock_passes_the_backlog_and_is_revoked_with_it() {
        let throttles = Throttles::default();
        throttles.set(VOLUME, 2, 0);
        let (throttle, backlog) = session(&throttles, 3);
        let locks = [Class::LargeLock, Class::LargeLock, Class::Lock, Class::Lock]
            .map(|class| throttle.request(|| Some((3, class)), 100, Waker::noop()).unwrap());
        assert_eq!(decisions(&locks), [Some(Granted), None, Some(Granted), None]);
        throttle.revoke(VOLUME);
        drop(backlog);
        assert!(throttle.has_revoked(VOLUME) && locks.iter().all(Permit::is_revoked));
    }

    #[test]
    fn waiting_commands_do_not_reach_the_next_volume_of_their_lun() {
        let throttles = Throttles::default();
        throttles.set(VOLUME, 2, 0);
        let (throttle, permits) = session(&throttles, 2);
        throttle.set_luns(&[(3, VOLUME)]);
        assert_eq!(decisions(&permits), [Some(Granted), None]);
        throttle.set_luns(&[(3, VolumeId(8))]);
        assert_eq!(decisions(&permits), [Some(Granted), Some(Refused)]);
    }
}
