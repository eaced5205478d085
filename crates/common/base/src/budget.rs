//! Limits the memory that commands use for their data and execution, over all connections of a node.
//!
//! Each connection can always use its guaranteed amount. Anything beyond that comes from one shared limit. So data
//! never takes more than `limit + connections x guarantee`, and a connection with small demands is never blocked by
//! those with large ones. When the limit is exhausted, connections queue and are woken in order. Commands that cannot
//! wait bypass the queue, and a quarter of the limit is reserved for them, so that neither group starves the other. A
//! charge is released when it is dropped.
//!
//! Connections on different threads may share a budget. A connection that stays within its guarantee takes no lock.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::Waker;

use crate::sync::Mutex;

/// Memory for commands, of all connections together.
#[derive(Clone)]
pub struct DataBudget(Arc<Shared>);

struct Shared {
    limit_bytes: u64,
    guarantee_bytes: u64,
    /// A lock, because connections on several threads draw from one limit.
    usage: Mutex<Usage>,
    /// Follows from `usage`. Every command reads it.
    is_short: AtomicBool,
    next_member: AtomicU64,
}

#[derive(Default)]
struct Usage {
    /// Bytes taken from the shared limit: the connections' usage beyond their guarantees.
    used_bytes: u64,
    /// The part of `used_bytes` that bypassed the queue.
    bypassed_bytes: u64,
    /// The queue of waiting connections. Each appears at most once.
    waiting: VecDeque<(u64, Waker)>,
    /// Counts the changes after which a refused request may succeed.
    releases: u64,
}

impl DataBudget {
    /// A budget of `limit_bytes` to share, and `guarantee_bytes` for each connection.
    pub fn new(limit_bytes: u64, guarantee_bytes: u64) -> Self {
        let (usage, is_short, next_member) = Default::default();
        Self(Arc::new(Shared { limit_bytes, guarantee_bytes, usage, is_short, next_member }))
    }

    /// Bytes taken out of the shared limit.
    pub fn used_bytes(&self) -> u64 {
        self.0.usage.lock().used_bytes
    }

    /// Largest charge that can ever be granted.
    pub fn largest_charge(&self) -> u64 {
        self.0.limit_bytes.saturating_add(self.0.guarantee_bytes)
    }

    /// Creates one connection's share. `waker` tells it to retry after a refusal.
    pub fn member(&self, waker: Waker) -> MemberBudget {
        let (shared, number) = (self.0.clone(), self.0.next_member.fetch_add(1, Relaxed));
        let (held_bytes, refused_at, is_waiting) = Default::default();
        MemberBudget {
            member: Arc::new(Member { shared, number, held_bytes, refused_at, is_waiting }),
            waker,
        }
    }
}

/// The kind of memory request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChargeKind {
    /// For a command that can wait and has not waited yet.
    New,
    /// For a waiting command, after the connection was woken.
    Waiting,
    /// For a command that cannot wait, because its unsolicited data is already arriving.
    Unsolicited,
}

/// One connection's part of a [`DataBudget`].
#[derive(Debug)]
pub struct MemberBudget {
    member: Arc<Member>,
    waker: Waker,
}

/// Only the thread that runs the connection uses these fields. They are atomic so that the connection can move.
struct Member {
    shared: Arc<Shared>,
    number: u64,
    held_bytes: AtomicU64,
    /// [`Usage::releases`] at the last refusal.
    refused_at: AtomicU64,
    /// Whether the connection is in the queue.
    is_waiting: AtomicBool,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Member({} bytes held)", self.held_bytes.load(Relaxed))
    }
}

impl MemberBudget {
    /// Takes `bytes`, or returns `None` if they are not available. The caller then either queues ([`Self::wait`]) or
    /// does without.
    pub fn try_charge(&self, bytes: u64, claim: ChargeKind) -> Option<Charge> {
        let member = &self.member;
        let held = member.held_bytes.load(Relaxed);
        let growth = member.share_of(held + bytes) - member.share_of(held);
        let passed = if growth > 0 { member.take_shared(growth, claim)? } else { 0 };
        member.held_bytes.store(held + bytes, Relaxed);
        Some(Charge { member: member.clone(), bytes, passed })
    }

    /// Joins the queue.
    pub fn wait(&self) {
        let member = &self.member;
        if member.is_waiting.swap(true, Relaxed) {
            return;
        }
        let may_retry = member.shared.update(|usage| {
            usage.waiting.push_back((member.number, self.waker.clone()));
            // Another thread may have released memory since the refusal, and found no connection to wake.
            usage.waiting.len() == 1 && usage.releases != member.refused_at.load(Relaxed)
        });
        if may_retry {
            self.waker.wake_by_ref();
        }
    }

    /// Leaves the queue, and wakes the next connection if this one was first.
    pub fn stop_waiting(&self) {
        let member = &self.member;
        if !member.is_waiting.swap(false, Relaxed) {
            return;
        }
        let next = member.shared.update(|usage| {
            let was_first = usage.waiting.front().is_some_and(|(number, _)| *number == member.number);
            usage.waiting.retain(|(number, _)| *number != member.number);
            was_first.then(|| usage.note_release()).flatten()
        });
        next.into_iter().for_each(Waker::wake);
    }

    /// Whether memory is so low that the connection should accept fewer commands.
    pub fn is_short(&self) -> bool {
        self.member.shared.is_short.load(Relaxed)
    }
}

impl Drop for MemberBudget {
    fn drop(&mut self) {
        self.stop_waiting();
    }
}

impl Member {
    /// This connection's usage of the shared limit while it holds `held` bytes.
    fn share_of(&self, held: u64) -> u64 {
        held.saturating_sub(self.shared.guarantee_bytes)
    }

    /// Takes `bytes` from the shared limit, and returns how many of them bypassed the queue.
    fn take_shared(&self, bytes: u64, claim: ChargeKind) -> Option<u64> {
        let limit = self.shared.limit_bytes;
        self.shared.update(|usage| {
            let is_turn = match usage.waiting.front() {
                Some((number, _)) => claim == ChargeKind::Waiting && *number == self.number,
                None => true,
            };
            let (free, kept) = (limit - usage.used_bytes, limit / 4 - usage.bypassed_bytes);
            let room = match claim {
                ChargeKind::Unsolicited if !is_turn => free.min(kept),
                _ if !is_turn => 0,
                // A waiter leaves the reserve free for commands that cannot wait, unless nothing else is in use.
                ChargeKind::Waiting if usage.used_bytes > 0 => free.saturating_sub(kept),
                _ => free,
            };
            if bytes > room {
                self.refused_at.store(usage.releases, Relaxed);
                return None;
            }
            let passed = if is_turn { 0 } else { bytes };
            usage.used_bytes += bytes;
            usage.bypassed_bytes += passed;
            Some(passed)
        })
    }
}

impl Shared {
    fn update<T>(&self, change: impl FnOnce(&mut Usage) -> T) -> T {
        let mut usage = self.usage.lock();
        let result = change(&mut usage);
        self.is_short
            .store(!usage.waiting.is_empty() || usage.used_bytes > self.limit_bytes / 4 * 3, Relaxed);
        result
    }
}

impl Usage {
    /// Returns the waker of the first connection in the queue, to be woken outside the lock.
    fn note_release(&mut self) -> Option<Waker> {
        self.releases += 1;
        self.waiting.front().map(|(_, waker)| waker.clone())
    }
}

/// Bytes taken from a budget, until dropped.
#[derive(Debug)]
pub struct Charge {
    member: Arc<Member>,
    bytes: u64,
    /// Bytes that it took from the limit while bypassing the queue.
    passed: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let member = &self.member;
        let held = member.held_bytes.load(Relaxed);
        member.held_bytes.store(held - self.bytes, Relaxed);
        let freed = member.share_of(held) - member.share_of(held - self.bytes);
        // Wake even if nothing was freed for others: the first in the queue may be this connection, which is now back
        // within its guarantee.
        if freed > 0 || self.passed > 0 || member.is_waiting.load(Relaxed) {
            let first = member.shared.update(|usage| {
                usage.used_bytes -= freed;
                usage.bypassed_bytes -= self.passed;
                usage.note_release()
            });
            first.into_iter().for_each(Waker::wake);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Counter(AtomicU64);

    impl Counter {
        fn get(&self) -> u64 {
            self.0.load(Relaxed)
        }
    }

    impl std::task::Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn counter() -> (Arc<Counter>, Waker) {
        let count = Arc::new(Counter::default());
        (count.clone(), count.into())
    }

    #[test]
    fn a_release_between_a_refusal_and_the_wait_is_not_missed() {
        let budget = DataBudget::new(10, 0);
        let (holder, (woken, waker)) = (budget.member(counter().1), counter());
        let late = budget.member(waker);
        let held = holder.try_charge(10, ChargeKind::New).unwrap();
        assert!(late.try_charge(10, ChargeKind::New).is_none());
        std::thread::spawn(move || drop(held)).join().unwrap();
        late.wait();
        assert_eq!(woken.get(), 1);
    }

    #[test]
    fn a_queue_that_empties_between_a_refusal_and_the_wait_is_not_missed() {
        let budget = DataBudget::new(10, 0);
        let (first, (woken, waker)) = (budget.member(counter().1), counter());
        let late = budget.member(waker);
        first.wait();
        assert!(late.try_charge(1, ChargeKind::New).is_none());
        first.stop_waiting();
        late.wait();
        assert_eq!(woken.get(), 1);
    }

    #[test]
    fn the_guarantee_is_always_there_and_the_limit_never_exceeded() {
        let budget = DataBudget::new(100, 10);
        let (greedy, modest) = (budget.member(counter().1), budget.member(counter().1));
        let held = greedy.try_charge(110, ChargeKind::New).unwrap();
        assert_eq!(budget.used_bytes(), 100);
        assert!(greedy.try_charge(1, ChargeKind::New).is_none());
        assert!(modest.try_charge(11, ChargeKind::New).is_none());
        let small = modest.try_charge(10, ChargeKind::New).unwrap();
        assert!(modest.try_charge(1, ChargeKind::New).is_none());
        drop(held);
        assert_eq!(budget.used_bytes(), 0);
        assert!(modest.try_charge(100, ChargeKind::New).is_some());
        drop(small);
        assert_eq!(budget.used_bytes(), 0);
        assert!(budget.member(counter().1).try_charge(111, ChargeKind::New).is_none());
    }

    #[test]
    fn waiters_are_served_in_order() {
        let budget = DataBudget::new(100, 0);
        let (first_woken, wake) = counter();
        let first = budget.member(wake);
        let (second_woken, wake) = counter();
        let second = budget.member(wake);
        let held = first.try_charge(60, ChargeKind::New).unwrap();
        assert!(second.try_charge(80, ChargeKind::New).is_none());
        second.wait();
        second.wait();
        assert!(first.try_charge(10, ChargeKind::New).is_none(), "the second is first in line");
        first.wait();
        drop(held);
        assert_eq!((first_woken.get(), second_woken.get()), (0, 1));
        assert!(
            second.try_charge(80, ChargeKind::New).is_none(),
            "its own newer commands come after the one that waits"
        );
        let held = second.try_charge(80, ChargeKind::Waiting).unwrap();
        second.stop_waiting();
        assert_eq!(first_woken.get(), 1);
        drop(held);
        assert!(first.try_charge(10, ChargeKind::Waiting).is_some());
    }

    #[test]
    fn a_connection_that_ends_leaves_the_queue() {
        let budget = DataBudget::new(10, 0);
        let (gone, (woken, wake)) = (budget.member(counter().1), counter());
        let waiting = budget.member(wake);
        let held = waiting.try_charge(10, ChargeKind::New).unwrap();
        gone.wait();
        waiting.wait();
        drop(gone);
        assert_eq!(woken.get(), 1);
        drop(held);
        assert!(waiting.try_charge(10, ChargeKind::Waiting).is_some());
    }

    #[test]
    fn unsolicited_data_bypasses_the_queue_within_its_reserve() {
        let budget = DataBudget::new(100, 0);
        let (reader, writer) = (budget.member(counter().1), budget.member(counter().1));
        let held = reader.try_charge(70, ChargeKind::New).unwrap();
        assert!(reader.try_charge(40, ChargeKind::New).is_none());
        reader.wait();
        assert!(writer.try_charge(10, ChargeKind::New).is_none());
        let first = writer.try_charge(20, ChargeKind::Unsolicited).unwrap();
        drop(held);
        assert!(writer.try_charge(10, ChargeKind::Unsolicited).is_none(), "a quarter is all that passes");
        drop(first);
        assert!(writer.try_charge(25, ChargeKind::Unsolicited).is_some());
        assert!(reader.try_charge(70, ChargeKind::Waiting).is_some());
        let _passed = writer.try_charge(10, ChargeKind::Unsolicited).unwrap();
        assert!(reader.try_charge(76, ChargeKind::Waiting).is_none(), "the rest of the quarter is kept");
        assert!(reader.try_charge(75, ChargeKind::Waiting).is_some());
    }
}
