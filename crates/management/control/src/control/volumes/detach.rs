//! Starts and cancels making a clone independent. [`gemel_jobs::detach`] carries that out.

use super::Volumes;
use crate::control::Refusal;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

impl Volumes {
    /// Starts or cancels making a clone independent.
    pub async fn detach_clone(
        &self,
        request: messages::DetachCloneRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.name.parse()?;
        let _change_lock = self.core.change_lock().await;
        if self.core.record_of(&volume)?.is_snapshot_export {
            return Err(Refusal::Impossible(message!("snapshot-export-not-detachable", volume)));
        }
        let command = Command::SetDetaching { volume: volume.clone(), is_on: !request.cancel };
        if self.core.change(command).await? {
            let message = match request.cancel {
                true => message!("clone-detach-cancelled", volume),
                false => message!("clone-detach-started", volume),
            };
            self.core.events.log_info("clone-detach", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    /// The progress of a clone that is being made independent.
    pub(super) fn detach_message(&self, record: &VolumeRecord) -> Option<messages::Detach> {
        let job = gemel_jobs::detach::job(record, self.core.worker())?;
        let (waiting, waiting_text) = encode(&job.waiting(&self.core.state()));
        Some(messages::Detach { percent: job.percent(), waiting, waiting_text })
    }
}
