//! The slots that unauthenticated connections occupy. A connection loses its slot at its deadline, or when a newer one
//! displaces it ([`Shares`]). Its owner must then close it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::Shares;
use gemel_base::sync::Mutex;

/// The slots of a port. Clones share them.
#[derive(Clone)]
pub struct Slots(Arc<Mutex<Table>>);

/// The slot of one connection, freed when its last clone is dropped. Only the connection's task may use it.
#[derive(Clone)]
pub struct Slot(Arc<Mutex<Holder>>);

/// Behind a lock because every connection's task changes it.
struct Table {
    shares: Shares<u64>,
    wakers: BTreeMap<u64, Waker>,
    next_number: u64,
}

/// Behind a lock because the task of a connection must be `Send`. Locked before the table.
struct Holder {
    slots: Slots,
    address: IpAddr,
    /// `None` while the slot is released.
    number: Option<u64>,
    deadline: Option<Pin<Box<Sleep>>>,
}

impl Slots {
    /// `capacity` free slots.
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Table {
            shares: Shares::new(capacity),
            wakers: BTreeMap::new(),
            next_number: 0,
        })))
    }

    /// A slot for a new connection from `address`, for at most `timeout`.
    #[must_use]
    pub fn take(&self, address: IpAddr, timeout: Duration) -> Slot {
        let holder = Holder { slots: self.clone(), address, number: None, deadline: None };
        let slot = Slot(Arc::new(Mutex::new(holder)));
        slot.renew(timeout);
        slot
    }
}

impl Slot {
    /// Runs `work` until it completes or the slot is lost.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(result) => Poll::Ready(Some(result)),
            Poll::Pending => self.poll_lost(context).map(|()| None),
        })
        .await
    }

    /// Ready once the deadline has passed or the connection has been displaced.
    pub fn poll_lost(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut holder = self.0.lock();
        if let Some(number) = holder.number {
            let mut table = holder.slots.0.lock();
            if !table.shares.contains(number) {
                return Poll::Ready(());
            }
            table.wakers.insert(number, context.waker().clone());
        }
        let Some(deadline) = &mut holder.deadline else { return Poll::Pending };
        // A task that uses up its budget on every turn must still see the timer.
        pin!(tokio::task::unconstrained(deadline)).poll(context)
    }

    /// Moves the deadline, if there is one, to `timeout` from now.
    pub fn set_timeout(&self, timeout: Duration) {
        if let Some(deadline) = &mut self.0.lock().deadline {
            deadline.as_mut().reset(Instant::now() + timeout);
        }
    }

    /// Removes the deadline while the client waits for the server. The connection can still be displaced.
    pub fn clear_deadline(&self) {
        self.0.lock().deadline = None;
    }

    /// Frees the slot of a client that has authenticated. The connection has no limits until [`Self::renew`].
    pub fn release(&self) {
        self.0.lock().release();
    }

    /// Makes this the newest connection, for at most `timeout`. A displaced connection stays displaced.
    pub fn renew(&self, timeout: Duration) {
        let holder = &mut *self.0.lock();
        let mut table = holder.slots.0.lock();
        if let Some(number) = holder.number {
            if !table.shares.contains(number) {
                return;
            }
            table.remove(number);
        }
        holder.number = Some(table.insert(holder.address));
        holder.deadline = Some(Box::pin(tokio::time::sleep(timeout)));
    }
}

impl Table {
    fn insert(&mut self, address: IpAddr) -> u64 {
        self.next_number += 1;
        let displaced = self.shares.insert(self.next_number, address);
        if let Some(waker) = displaced.and_then(|number| self.wakers.remove(&number)) {
            waker.wake();
        }
        self.next_number
    }

    fn remove(&mut self, number: u64) {
        self.shares.remove(number);
        self.wakers.remove(&number);
    }
}

impl Holder {
    fn release(&mut self) {
        self.deadline = None;
        if let Some(number) = self.number.take() {
            self.slots.0.lock().remove(number);
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::Ipv4Addr;

    use super::*;
    use crate::block_on;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
    const HOUR: Duration = Duration::from_secs(3600);

    fn is_lost(slot: &Slot) -> bool {
        slot.poll_lost(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn a_waiting_connection_is_woken_when_it_is_displaced() {
        block_on(async {
            let slots = Slots::new(1);
            let first = slots.take(ADDRESS, HOUR);
            let kept = first.clone();
            let waiting = tokio::spawn(async move { first.run(pending::<()>()).await });
            tokio::task::yield_now().await;
            let second = slots.take(ADDRESS, HOUR);
            assert_eq!(waiting.await.unwrap(), None);
            kept.renew(HOUR);
            assert!(is_lost(&kept) && !is_lost(&second));
            drop((kept, second));
            let table = slots.0.lock();
            assert_eq!((table.shares.count(), table.wakers.len()), (0, 0));
        });
    }

    #[test]
    fn a_deadline_ends_the_work_unless_it_is_cleared() {
        block_on(async {
            let slots = Slots::new(2);
            let (cleared, slow) = (slots.take(ADDRESS, Duration::ZERO), slots.take(ADDRESS, HOUR));
            cleared.clear_deadline();
            cleared.set_timeout(Duration::ZERO);
            slow.set_timeout(Duration::ZERO);
            assert_eq!(slow.run(pending::<()>()).await, None);
            assert!(!is_lost(&cleared));
        });
    }

    #[test]
    fn a_released_slot_is_safe_until_it_is_renewed() {
        block_on(async {
            let slots = Slots::new(1);
            let authenticated = slots.take(ADDRESS, Duration::ZERO);
            authenticated.release();
            let other = slots.take(ADDRESS, HOUR);
            assert!(!is_lost(&authenticated) && !is_lost(&other));
            authenticated.renew(HOUR);
            assert!(!is_lost(&authenticated) && is_lost(&other));
        });
    }
}
