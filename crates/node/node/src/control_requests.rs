//! Requests from the data plane to the control thread: decisions that must be durable before the data plane continues.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::recovery::Inventory;
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, message};

/// Queue capacity. This many volumes can change their reservations at the same time.
const QUEUE: usize = 256;

/// The reply channel of a request. An error is a message for administrators.
pub type Decision<T> = oneshot::Sender<Result<T, Message>>;

/// An epoch that has been committed.
#[derive(Clone)]
pub struct NewEpoch {
    pub number: u32,
    /// The volume's saved reservations at that commit. A state from before it may lack the last change (I18).
    pub reservations: Option<Vec<u8>>,
}

/// The settings that a pool has stored for each volume, and whether it has compressed blocks.
pub type StoredSettings = BTreeMap<VolumeId, (VolumeSettings, bool)>;

/// A request to the control thread.
pub enum ControlRequest {
    /// Reports what the pool holds, with each volume's stored settings. Returns the state that knows of it.
    ReportPool(Inventory, StoredSettings, Decision<Arc<ControlState>>),
    /// Begins a new epoch for each volume, given by its ID and the epoch's first write sequence number. Returns the
    /// epochs in the same order.
    BeginEpochs(Vec<(VolumeId, u64)>, Decision<Vec<NewEpoch>>),
    /// Replaces a volume's persistent reservations.
    SaveReservations {
        volume: VolumeId,
        /// Epoch under which the volume is served.
        epoch: u32,
        /// Number of registrations in the reservation state.
        registration_count: u32,
        /// The complete reservation state.
        encoded: Vec<u8>,
        /// Completed when the state is durable.
        reply: Decision<()>,
    },
    /// Reports that the space of purged volumes has been freed. Returns the state that knows of it.
    VolumesFreed(Vec<VolumeId>, Decision<Arc<ControlState>>),
}

/// The data plane's end of the queue.
#[derive(Clone)]
pub struct ControlHandle {
    queue: mpsc::Sender<ControlRequest>,
}

impl ControlHandle {
    /// Creates a handle and the control thread's receiver.
    pub fn channel() -> (Self, mpsc::Receiver<ControlRequest>) {
        let (queue, requests) = mpsc::channel(QUEUE);
        (Self { queue }, requests)
    }

    /// Builds a request around a reply channel with `make`, sends it, and waits for the decision.
    pub async fn ask<T>(&self, make: impl FnOnce(Decision<T>) -> ControlRequest) -> Result<T, Message> {
        let ended = || message!("control-thread-exited");
        let (reply, decided) = oneshot::channel();
        self.queue.send(make(reply)).await.map_err(|_| ended())?;
        decided.await.map_err(|_| ended())?
    }
}
