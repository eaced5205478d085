//! Messages to a connection's task from the rest of the data plane.

use std::cell::RefCell;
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
    waker: RefCell<Option<Waker>>,
}

impl Mailbox {
    /// Queues a message.
    pub fn send(&self, message: Message) {
        self.shared.messages.borrow_mut().push(message);
        if let Some(waker) = self.shared.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Removes the queued messages, oldest first. The next one wakes `waker`.
    pub fn take(&self, waker: &Waker) -> Vec<Message> {
        let mut known = self.shared.waker.borrow_mut();
        if !known.as_ref().is_some_and(|known| known.will_wake(waker)) {
            *known = Some(waker.clone());
        }
        self.shared.messages.take()
    }
}
