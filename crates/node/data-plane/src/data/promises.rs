//! Saves promised epochs (I6) in the state directory. All pending promises share one commit, because a failover makes
//! one for each volume.
//!
//! Guarantees: a promise is confirmed only when it is on stable media. Each replica has at most one pending, which
//! bounds the queue.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::blocking::Records;
use gemel_base::units::VolumeId;
use gemel_node::state_directory::StateDirectory;

/// A handle to the task that saves promises. Dropping it ends the task.
pub(super) struct PromiseSaver {
    queue: mpsc::UnboundedSender<Promise>,
}

/// Volume and epoch, and the channel that reports whether they were saved.
type Promise = ((u32, u32), oneshot::Sender<bool>);

impl PromiseSaver {
    pub(super) fn start(records: Arc<StateDirectory>) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        gemel_threads::spawn_local(save_all(records, waiting));
        Self { queue }
    }

    /// Saves a promise. The future reports success.
    pub(super) fn save(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        let (reply, saved) = oneshot::channel();
        // If the task has ended, the reply is dropped, which reports failure.
        let _ = self.queue.send(((volume.0, epoch), reply));
        Box::pin(async move { saved.await == Ok(true) })
    }
}

async fn save_all(records: Arc<StateDirectory>, mut queue: mpsc::UnboundedReceiver<Promise>) {
    let mut waiting = Vec::new();
    while queue.recv_many(&mut waiting, usize::MAX).await > 0 {
        let (promises, replies): (Vec<_>, Vec<_>) = waiting.drain(..).unzip();
        let saved = Records(records.clone()).save_promises(promises).await;
        for reply in replies {
            // The replica may have stopped waiting.
            let _ = reply.send(saved.is_ok());
        }
    }
}
