//! Messages to a connection's task from the rest of the data plane.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Waker;

use gemel_iscsi::connection::CloseReason;
use gemel_iscsi::sessions::Tsih;

/// A message to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message {
    /// The session that it reinstates has drained: continue the login.
    Admit(Tsih),
    /// Ask the initiator to log out.
    AskForLogout,
    /// Close immediately.
    Drop(CloseReason),
}

/// A connection's message queue. Clones share the queue.
#[derive(Clone, Default)]
pub struct Mailbox {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    messages: RefCell<Vec<Message>>,
    poked: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Mailbox {
    /// Queues a message.
    pub fn send(&self, message: Message) {
        self.shared.messages.borrow_mut().push(message);
        self.poke();
    }

    /// Wakes the connection, so that it rechecks what it is waiting for.
    pub fn poke(&self) {
        self.shared.poked.set(true);
        if let Some(waker) = self.shared.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Whether there was a poke since the last call; the next one wakes `waker`.
    pub fn take_poke(&self, waker: &Waker) -> bool {
        let mut known = self.shared.waker.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *known = Some(waker.clone());
        }
        self.shared.poked.replace(false)
    }

    /// Removes the queued messages, oldest first.
    pub fn take(&self) -> Vec<Message> {
        self.shared.messages.take()
    }
}
