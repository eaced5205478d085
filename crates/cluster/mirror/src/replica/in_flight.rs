//! A connection's writes that are not durable yet. One task awaits them all, and acknowledges them.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use gemel_base::runtime::Runtime;
use gemel_base::signal::Signal;
use gemel_base::slots::Calls;
use gemel_base::units::Version;
use gemel_store_api::StoreError;
use smallbox::space::S8;
use smallbox::{SmallBox, smallbox};

use super::volumes::Chain;

/// The task outlives it until the last write has ended.
pub(super) struct InFlight(Rc<Shared>);

struct Shared {
    writes: RefCell<Calls<Write, Durable, Outcome>>,
    bytes: Cell<u64>,
    less: Signal,
    task: RefCell<Waker>,
}

type Durable = SmallBox<dyn Future<Output = Outcome>, S8>;
type Outcome = Result<(), StoreError>;

pub(super) struct Write {
    pub(super) chain: Rc<Chain>,
    pub(super) bytes: u64,
    pub(super) reply: Reply,
    /// Counts it as load on the node.
    pub(super) _load: Option<Box<dyn Any>>,
}

/// What the primary is told when a write is durable.
#[derive(Clone, Copy)]
pub(super) enum Reply {
    Durable(Version),
    Copied(u64),
    None,
}

impl InFlight {
    pub(super) fn start(runtime: &dyn Runtime) -> Self {
        let (writes, task) = (Calls::new(|durable| durable).into(), Waker::noop().clone().into());
        let shared = Rc::new(Shared { writes, bytes: Cell::new(0), less: Signal::default(), task });
        let own = shared.clone();
        runtime.spawn(Box::pin(poll_fn(move |context| own.poll(context))));
        Self(shared)
    }

    pub(super) fn push(&self, write: Write, durable: impl Future<Output = Outcome> + 'static) {
        self.0.bytes.update(|bytes| bytes + write.bytes);
        let mut writes = self.0.writes.borrow_mut();
        match writes.start(write, smallbox!(durable)) {
            Some((write, outcome)) => self.0.end(&write, outcome),
            None => writes.register(&self.0.task.borrow()),
        }
    }

    /// Waits until they have at most `max_bytes`.
    pub(super) async fn until_within(&self, max_bytes: u64) {
        self.0.less.until(|| self.0.bytes.get() <= max_bytes).await;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.task.borrow().wake_by_ref();
    }
}

impl Shared {
    fn poll(self: &Rc<Self>, context: &Context<'_>) -> Poll<()> {
        self.task.borrow_mut().clone_from(context.waker());
        let mut writes = self.writes.borrow_mut();
        while let Some((write, outcome)) = writes.poll(context) {
            self.end(&write, outcome);
        }
        if writes.is_empty() && Rc::strong_count(self) == 1 { Poll::Ready(()) } else { Poll::Pending }
    }

    fn end(&self, write: &Write, outcome: Outcome) {
        match outcome {
            Ok(()) => write.reply.send(&write.chain),
            Err(error) => write.chain.fail(error.into()),
        }
        self.bytes.update(|bytes| bytes - write.bytes);
        self.less.notify();
    }
}

impl Reply {
    pub(super) fn send(self, chain: &Chain) {
        match self {
            Self::Durable(version) => chain.answer_durable(version),
            Self::Copied(number) => chain.answer_copied(number),
            Self::None => {}
        }
    }
}
