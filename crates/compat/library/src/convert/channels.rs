//! Channels whose two ends have different types. A relay converts what passes, keeps its order, and ends with either end.
//!
//! Relays run on a thread of their own, because the released functions need no runtime.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle};
use tokio::sync::{mpsc, oneshot, watch};

use super::Adapt;

/// A sender whose value reaches `to` through `map`.
pub(crate) fn map_reply<A: Send + 'static, B: Send + 'static>(
    mut to: oneshot::Sender<A>,
    map: fn(B) -> A,
) -> oneshot::Sender<B> {
    let (sender, from) = oneshot::channel();
    RELAYS.spawn(async move {
        if let Some(Ok(value)) = unless(to.closed(), from).await {
            drop(to.send(map(value)));
        }
    });
    sender
}

/// Passes on all that `from` receives.
pub(crate) fn relay<A: Adapt<B> + Send + 'static, B: Send + 'static>(
    mut from: mpsc::Receiver<A>,
    to: mpsc::Sender<B>,
) {
    RELAYS.spawn(async move {
        while let Some(Some(value)) = unless(to.closed(), from.recv()).await {
            drop(to.send(value.adapt()).await);
        }
    });
}

impl<A: Send + 'static, B: Adapt<A> + Send + 'static> Adapt<oneshot::Sender<B>> for oneshot::Sender<A> {
    fn adapt(self) -> oneshot::Sender<B> {
        map_reply(self, B::adapt)
    }
}

impl<A: Send + 'static, B: Adapt<A> + Send + 'static> Adapt<mpsc::Sender<B>> for mpsc::Sender<A> {
    fn adapt(self) -> mpsc::Sender<B> {
        let (sender, from) = mpsc::channel(self.max_capacity());
        relay(from, self);
        sender
    }
}

impl<A: Adapt<B> + Send + 'static, B: Send + 'static> Adapt<mpsc::Receiver<B>> for mpsc::Receiver<A> {
    fn adapt(self) -> mpsc::Receiver<B> {
        let (to, receiver) = mpsc::channel(1);
        relay(self, to);
        receiver
    }
}

impl<A, B> Adapt<watch::Receiver<B>> for watch::Receiver<A>
where
    A: Adapt<B> + Clone + Send + Sync + 'static,
    B: Send + Sync + 'static,
{
    fn adapt(mut self) -> watch::Receiver<B> {
        let (first, is_unseen) = {
            let first = self.borrow_and_update();
            (first.clone(), first.has_changed())
        };
        let (to, mut receiver) = watch::channel(first.adapt());
        if is_unseen {
            receiver.mark_changed();
        }
        RELAYS.spawn(async move {
            while let Some(Ok(())) = unless(to.closed(), self.changed()).await {
                to.send_replace(self.borrow_and_update().clone().adapt());
            }
        });
        receiver
    }
}

/// Waits until the relays have passed on what was sent before the call.
pub(crate) async fn relayed() {
    // Their thread runs tasks in the order in which they were woken.
    drop(RELAYS.spawn(async {}).await);
}

async fn unless<T>(closed: impl Future<Output = ()>, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = closed => None,
        output = work => Some(output),
    }
}

static RELAYS: LazyLock<Handle> = LazyLock::new(|| {
    let runtime =
        Builder::new_current_thread().build().expect("a runtime without drivers needs no resources");
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    handle
});
