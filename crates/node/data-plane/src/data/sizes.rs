//! Gives the volumes that this node serves the sizes in their records, also after a crash or a failover.
//!
//! Guarantees: hosts see a size only after the pool has stored it in the label. Data beyond a volume's end is freed only if
//! its record says that it was shrunk, or for a growth.

use std::rc::Rc;
use std::time::Duration;

use super::follower::Follower;
use gemel_base::units::VolumeId;
use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_message::ToMessage;
use gemel_node::engine::EngineError;
use gemel_volume::ResizeError;
use gemel_volume::device::DeviceError;

impl Follower {
    /// Resizes a volume if necessary. Returns false if that has to wait until this node serves it.
    pub(super) async fn fit(&self, id: VolumeId) -> Result<bool, EngineError> {
        self.store_label(id).await?;
        let state = self.state();
        let record = state.as_deref().and_then(|state| state.volume_by_id(id));
        let Some(record) = record.filter(|record| record.primary == self.node && record.recovery.is_none())
        else {
            return Ok(true);
        };
        let served = self.volumes.get(id).and_then(|served| Some((served.unit.device()?, served)));
        let Some((device, served)) = served else { return Ok(false) };
        let mut fitted = Ok(());
        if device.size_bytes() < record.size_bytes
            || device.size_bytes() > record.size_bytes && record.was_shrunk
        {
            fitted = device.resize(record.size_bytes).await;
            served.unit.capacity_changed();
        }
        if fitted.is_ok() && record.was_shrunk {
            // It may have been opened with its new size.
            fitted = device.prepare_growth(MAX_VOLUME_BYTES).await;
        }
        match fitted {
            Ok(()) => Ok(true),
            Err(ResizeError::Device(DeviceError::Gone)) => Ok(false),
            Err(error) => Err(error.to_message().into()),
        }
    }

    /// Ensures that added space reads as zeros, whichever node opens the volume with the larger size. A volume that becomes
    /// local needs the new version, because it opens only with one of its current epoch.
    pub(super) async fn clear_beyond_end(&self, id: VolumeId, size_bytes: u64) -> Result<(), EngineError> {
        self.fit(id).await?;
        let device = self.volumes.get(id).and_then(|served| served.unit.device());
        let device = device.ok_or(EngineError::NoSuchVolume(id))?;
        device.prepare_growth(size_bytes).await.map_err(|error| error.to_message())?;
        let (_, durable) = device.append_mark().ok_or(EngineError::NoSuchVolume(id))?;
        Ok(durable.await.map_err(|error| error.to_message())?)
    }

    /// Fits the volumes whose records have changed, and tries again until all are done.
    pub(super) fn fit_in_background(self: &Rc<Self>) {
        if self.unfitted.borrow().is_empty() || self.is_fitting.replace(true) {
            return;
        }
        let follower = self.clone();
        gemel_threads::spawn_local(async move {
            while !follower.unfitted.borrow().is_empty() {
                for id in follower.unfitted.take() {
                    let fitted = follower.fit(id).await;
                    follower.resize_failures.borrow_mut().remove(&id);
                    match fitted {
                        Ok(true) => continue,
                        Ok(false) => {}
                        Err(error) => {
                            follower.resize_failures.borrow_mut().extend([(id, error.to_message())])
                        }
                    }
                    follower.unfitted.borrow_mut().insert(id);
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            follower.is_fitting.set(false);
        });
    }
}

const RETRY_DELAY: Duration = Duration::from_millis(500);
