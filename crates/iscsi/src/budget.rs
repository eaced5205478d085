//! Limits the memory that commands use for their data and execution, over all connections of a node.
//!
//! Each connection can always use its guaranteed amount. Anything beyond that comes from one shared limit. So data
//! never takes more than `limit + connections x guarantee`, and a connection with small demands is never blocked by
//! those with large ones. When the limit is exhausted, connections queue and are woken in order. Commands that cannot
//! wait bypass the queue, and a quarter of the limit is reserved for them, so that neither group starves the other. A
//! charge is released when it is dropped.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// Called when a waiting connection may retry. It must only record that, and must not call back.
pub type Wake = Rc<dyn Fn()>;

/// Memory for commands, of all connections together.
#[derive(Clone)]
pub struct DataBudget(Rc<Shared>);

struct Shared {
    limit_bytes: u64,
    guarantee_bytes: u64,
    /// Bytes taken from the shared limit: the connections' usage beyond their guarantees.
    used_bytes: Cell<u64>,
    /// The part of `used_bytes` that bypassed the queue.
    bypassed_bytes: Cell<u64>,
    /// The queue of waiting connections. Each appears at most once.
    waiting: RefCell<VecDeque<(u64, Wake)>>,
    next_member: Cell<u64>,
}

impl DataBudget {
    /// A budget of `limit_bytes` to share, and `guarantee_bytes` for each connection.
    #[must_use]
    pub fn new(limit_bytes: u64, guarantee_bytes: u64) -> Self {
        Self(Rc::new(Shared {
            limit_bytes,
            guarantee_bytes,
            used_bytes: Cell::new(0),
            bypassed_bytes: Cell::new(0),
            waiting: RefCell::default(),
            next_member: Cell::new(0),
        }))
    }

    /// Bytes taken out of the shared limit.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.0.used_bytes.get()
    }

    /// Largest charge that can ever be granted.
    #[must_use]
    pub fn largest_charge(&self) -> u64 {
        self.0.limit_bytes.saturating_add(self.0.guarantee_bytes)
    }

    /// Creates one connection's share. `wake` tells it to retry after a refusal.
    #[must_use]
    pub(super) fn member(&self, wake: Wake) -> MemberBudget {
        let number = self.0.next_member.get();
        self.0.next_member.set(number + 1);
        MemberBudget(Rc::new(Member { shared: self.0.clone(), number, held_bytes: Cell::new(0), wake }))
    }
}

impl std::fmt::Debug for DataBudget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "DataBudget({} of {} bytes used)", self.used_bytes(), self.0.limit_bytes)
    }
}

/// The kind of memory request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChargeKind {
    /// For a command that can wait and has not waited yet.
    New,
    /// For a waiting command, after the connection was woken.
    Waiting,
    /// For a command that cannot wait, because its unsolicited data is already arriving.
    Unsolicited,
}

/// One connection's part of a [`DataBudget`].
#[derive(Debug)]
pub(super) struct MemberBudget(Rc<Member>);

struct Member {
    shared: Rc<Shared>,
    number: u64,
    held_bytes: Cell<u64>,
    wake: Wake,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Member({} bytes held)", self.held_bytes.get())
    }
}

impl MemberBudget {
    /// Takes `bytes`, or returns `None` if they are not available. The caller then either queues ([`Self::wait`]) or
    /// does without.
    pub(super) fn try_charge(&self, bytes: u64, claim: ChargeKind) -> Option<Charge> {
        let member = &self.0;
        let shared = &member.shared;
        let growth = member.share_after(bytes) - member.share_after(0);
        let mut passed = 0;
        if growth > 0 {
            let is_turn = match shared.waiting.borrow().front() {
                Some((number, _)) => claim == ChargeKind::Waiting && *number == member.number,
                None => true,
            };
            let (used, passed_before) = (shared.used_bytes.get(), shared.bypassed_bytes.get());
            let free = shared.limit_bytes - used;
            let kept = shared.limit_bytes / 4 - passed_before;
            let room = match claim {
                ChargeKind::Unsolicited if !is_turn => free.min(kept),
                _ if !is_turn => 0,
                // A waiter leaves the reserve free for commands that cannot wait, unless nothing else is in use.
                ChargeKind::Waiting if used > 0 => free.saturating_sub(kept),
                _ => free,
            };
            if growth > room {
                return None;
            }
            passed = if is_turn { 0 } else { growth };
            shared.used_bytes.set(used + growth);
            shared.bypassed_bytes.set(passed_before + passed);
        }
        member.held_bytes.set(member.held_bytes.get() + bytes);
        Some(Charge { member: self.0.clone(), bytes, passed })
    }

    /// Joins the queue.
    pub(super) fn wait(&self) {
        let mut waiting = self.0.shared.waiting.borrow_mut();
        if waiting.iter().all(|(number, _)| *number != self.0.number) {
            waiting.push_back((self.0.number, self.0.wake.clone()));
        }
    }

    /// Leaves the queue, and wakes the next connection if this one was first.
    pub(super) fn stop_waiting(&self) {
        let shared = &self.0.shared;
        let was_first = shared.waiting.borrow().front().is_some_and(|(number, _)| *number == self.0.number);
        shared.waiting.borrow_mut().retain(|(number, _)| *number != self.0.number);
        if was_first {
            shared.wake_first();
        }
    }

    /// Whether memory is so low that the connection should accept fewer commands.
    pub(super) fn is_short(&self) -> bool {
        let shared = &self.0.shared;
        !shared.waiting.borrow().is_empty() || shared.used_bytes.get() > shared.limit_bytes / 4 * 3
    }
}

impl Drop for MemberBudget {
    fn drop(&mut self) {
        self.stop_waiting();
    }
}

impl Member {
    /// This connection's usage of the shared limit if it held `more` additional bytes.
    fn share_after(&self, more: u64) -> u64 {
        (self.held_bytes.get() + more).saturating_sub(self.shared.guarantee_bytes)
    }
}

impl Shared {
    fn wake_first(&self) {
        let first = self.waiting.borrow().front().map(|(_, wake)| wake.clone());
        if let Some(wake) = first {
            wake();
        }
    }
}

/// Bytes taken from a budget, until dropped.
#[derive(Debug)]
pub(super) struct Charge {
    member: Rc<Member>,
    bytes: u64,
    /// Bytes that it took from the limit while bypassing the queue.
    passed: u64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let member = &self.member;
        let before = member.share_after(0);
        member.held_bytes.set(member.held_bytes.get() - self.bytes);
        let freed = before - member.share_after(0);
        member.shared.used_bytes.set(member.shared.used_bytes.get() - freed);
        member.shared.bypassed_bytes.set(member.shared.bypassed_bytes.get() - self.passed);
        // Wake even if nothing was freed for others: the first in the queue may be this connection, which is now back
        // within its guarantee.
        member.shared.wake_first();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counter() -> (Rc<Cell<u32>>, Wake) {
        let count = Rc::new(Cell::new(0));
        let counted = count.clone();
        (count, Rc::new(move || counted.set(counted.get() + 1)))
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
