//! Saves promised epochs (I6) in the state directory: all that wait with one commit, as a node that takes over has one for each
//! volume.
//!
//! Guarantees: a promise is answered when it is on stable media. A part waits for one at a time, which bounds the queue.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};

use gemel_base::units::VolumeId;
use gemel_node::state_directory::StateDirectory;

/// The way to the task that saves; that ends with it.
pub(super) struct PromiseSaver {
    queue: mpsc::UnboundedSender<Promise>,
}

/// Volume and epoch, and who is told whether they were saved.
type Promise = ((u32, u32), oneshot::Sender<bool>);

impl PromiseSaver {
    pub(super) fn start(records: Arc<StateDirectory>) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        tokio::task::spawn_local(save_all(records, waiting));
        Self { queue }
    }

    /// Whether it worked.
    pub(super) fn save(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        let (reply, saved) = oneshot::channel();
        // Without the task the reply is dropped, which says the same.
        let _ = self.queue.send(((volume.0, epoch), reply));
        Box::pin(async move { saved.await == Ok(true) })
    }
}

async fn save_all(records: Arc<StateDirectory>, mut queue: mpsc::UnboundedReceiver<Promise>) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, usize::MAX).await > 0 {
        let (promises, replies): (Vec<_>, Vec<_>) = waiting.drain(..).unzip();
        let records = records.clone();
        let saved = tokio::task::spawn_blocking(move || records.save_promises(&promises)).await;
        for reply in replies {
            // A part that has ended waits no more.
            let _ = reply.send(matches!(saved, Ok(Ok(()))));
        }
    }
}
