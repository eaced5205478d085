//! Grows and shrinks volumes, and completes a shrink that a crash or a failover has interrupted.

use std::collections::BTreeSet;

use super::Volumes;
use crate::control::Refusal;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::MAX_VOLUME_BYTES;
use gemel_message::{ToMessage, message};
use gemel_model::impact::Change;
use gemel_node::engine::{EngineError, Request};
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_volume::ResizeError;
use gemel_volume::device::DeviceError;

impl Volumes {
    /// Changes a volume's size.
    pub async fn resize_volume(
        &self,
        request: messages::ResizeVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        self.core.check_writable(&request.name.parse()?)?;
        self.resize(request).await
    }

    /// Changes the size of any volume, including a replica.
    pub async fn resize(&self, request: messages::ResizeVolumeRequest) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let _change_lock = self.core.change_lock().await;
        let (id, before_bytes) = self.core.find(&name)?;
        let size_bytes = match (request.size_bytes, request.add_bytes) {
            (size_bytes, 0) => size_bytes,
            (0, add_bytes) => before_bytes.saturating_add(add_bytes),
            _ => {
                return Err(Refusal::Invalid(message!(
                    "request-fields-conflict",
                    one = "size_bytes",
                    other = "add_bytes"
                )));
            }
        };
        let may_shrink = request.shrink;
        let resize = Command::ResizeVolume { name: name.clone(), size_bytes, may_shrink };
        self.core.check(resize.clone())?;
        self.core.approve(Change::Commands(vec![resize.clone()])).await?;
        let refusal = |error| match error {
            // The volume is being opened, or closed for a move: the caller should look up its primary again.
            EngineError::NoSuchVolume(_) => {
                Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = name))
            }
            error => error.into(),
        };
        if size_bytes >= before_bytes {
            // An earlier shrink may have left data beyond the old end.
            let prepared = self.data_plane.ask(|reply| Request::PrepareGrowth(id, size_bytes, reply)).await;
            prepared.map_err(refusal)?;
        }
        // Record the size before hosts see it. Writes beyond the recorded size would be lost when the volume is
        // reopened, and after a crash during a shrink the data beyond the new end may be partly gone.
        self.core.apply(vec![resize]).await.map_err(|error| match error {
            Refusal::Unknown(error) => {
                Refusal::Unknown(message!("resize-outcome-unknown", error, volume = name, bytes = size_bytes))
            }
            error => error,
        })?;
        self.data_plane.store_labels(vec![id]).await?;
        let unfinished = |error| match refusal(error) {
            // The caller would retry, and add the amount to the new size.
            Refusal::Elsewhere(_) if request.add_bytes > 0 => {
                Refusal::Unknown(ResizeError::Device(DeviceError::Gone).to_message())
            }
            refusal => refusal,
        };
        let resized = self.data_plane.ask(|reply| Request::ResizeVolume(id, size_bytes, reply)).await;
        resized.map_err(unfinished)?;
        if may_shrink {
            // The volume may have been opened with its new size.
            self.free_beyond_end(id).await.map_err(unfinished)?;
        }
        let (from, to) = (show_size(before_bytes), show_size(size_bytes));
        self.core.events.log_info("volume-resized", message!("volume-resized", volume = name, from, to), &[]);
        self.volume(name.as_str()).await
    }

    /// Frees the data beyond the end of each shrunk volume that this node serves, once for each epoch and revision.
    /// `finished` has those that are done.
    pub(crate) async fn finish_shrinks(
        &self,
        finished: &mut BTreeSet<(VolumeId, u32, u32)>,
    ) -> Result<(), Refusal> {
        let shrunk: BTreeSet<_> = self.core.look(|state| {
            let shrunk =
                state.live_volumes().filter(|record| record.was_shrunk && record.primary == self.core.node);
            shrunk.map(|record| (record.id, record.epoch, record.revision)).collect()
        });
        finished.retain(|key| shrunk.contains(key));
        let mut outcome = Ok(());
        for volume @ (id, ..) in &shrunk - finished {
            // The command may still be running, and may fail.
            drop(self.core.change_lock().await);
            match self.free_beyond_end(id).await {
                Ok(()) => drop(finished.insert(volume)),
                Err(error) => outcome = Err(error.into()),
            }
        }
        outcome
    }

    /// This goes by the size that hosts see, and does not change it. So it is safe beside a resize.
    async fn free_beyond_end(&self, id: VolumeId) -> Result<(), EngineError> {
        self.data_plane.ask(|reply| Request::PrepareGrowth(id, MAX_VOLUME_BYTES, reply)).await
    }
}
