//! Creates many volumes in one change of the control state, and brings them online together.

use super::Volumes;
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_node::engine::Request;
use gemel_node::internal_requests::GroupRequest;
use gemel_node::volume_spec::volume_spec;

impl Volumes {
    /// Applies the commands that create the volumes `names`, all or none. The caller must not be cancelled.
    pub(crate) async fn create_together(
        &self,
        names: &[VolumeName],
        prelude: &Prelude,
        commands: Vec<Command>,
    ) -> Result<(), Refusal> {
        let change_lock = self.core.change_lock().await;
        let namesakes = Vec::from_iter(names.iter().map(|name| self.deleted_namesake(name)));
        let holders = self
            .core
            .look(|state| Vec::from_iter(names.iter().filter_map(|name| Some(state.volume(name)?.id))));
        for attempt in 1..=MAX_ATTEMPTS {
            let first = prelude(&self.core.state())?;
            let may_retry = !first.is_empty() && attempt < MAX_ATTEMPTS;
            match self.core.apply_together([first, commands.clone()].concat()).await {
                Ok(_) => break,
                Err(Refusal::Stale(_)) if may_retry => {}
                Err(refusal) => return Err(refusal),
            }
        }
        namesakes.iter().zip(names).for_each(|(namesake, name)| self.report_new_name(*namesake, name));
        self.data_plane.catch_up().await?;
        if self.core.quorum().is_none() {
            self.open_together(names).await?;
        }
        let renamed = Vec::from_iter(namesakes.into_iter().flatten().chain(holders));
        self.data_plane.store_labels(renamed).await?;
        // The nodes of a pair open their volumes when they see them, for which they need the lock.
        drop(change_lock);
        for volume in names {
            if self.core.quorum().is_some()
                && !self.core.wait_for_volume(volume, |record| record.epoch > 0).await
            {
                return Err(Refusal::Unknown(message!("group-clones-not-online", volume)));
            }
        }
        Ok(())
    }

    async fn open_together(&self, names: &[VolumeName]) -> Result<(), Refusal> {
        let state = self.core.state();
        let specs =
            Vec::from_iter(names.iter().filter_map(|name| Some(volume_spec(&state, state.volume(name)?))));
        self.opened.lock().extend(specs.iter().map(|spec| spec.id));
        let open = |reply| Request::Group(GroupRequest::Open(specs, reply));
        let Err(error) = self.data_plane.ask(open).await else { return Ok(()) };
        let deleted_unix_ms = now_ms();
        let deletions = Vec::from_iter(names.iter().cloned().map(|name| Command::DeleteVolume {
            name,
            force: true,
            deleted_unix_ms,
        }));
        self.core.apply_together(deletions).await?;
        self.purge().await?;
        Err(error.into())
    }
}

/// For a batch whose prelude other changes keep overtaking.
const MAX_ATTEMPTS: u32 = 32;

/// Gives the commands that free the clones' names, in the batch that creates them. It is called again if they turn out to be stale.
pub type Prelude = dyn Fn(&ControlState) -> Result<Vec<Command>, Refusal> + Send + Sync;
