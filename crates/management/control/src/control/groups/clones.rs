//! Creates many clones in one change of the control state, while their origins' snapshots are held.

use std::sync::Arc;

use super::Groups;
use super::sources::peer_refusal;
use crate::control::snapshots::for_clones::MARK;
use crate::control::{Refusal, random_failed};
use gemel_base::units::VolumeId;
use gemel_cluster::state::group::GroupCommand;
use gemel_message::Message;
use gemel_node::peer_clients::PeerClients;
use gemel_plan::groups::{GroupClones, Moment};
use gemel_rpc::management::CreateSnapshotGroupRequest;

impl Groups {
    /// Creates all clones or none, and waits until they are online. It goes on if the caller is dropped.
    pub async fn clone_all(
        self: &Arc<Self>,
        clones: GroupClones,
        others: Option<PeerClients>,
    ) -> Result<Vec<VolumeId>, Refusal> {
        let (groups, hold) = (self.clone(), getrandom::u64().map_err(random_failed)?.max(1));
        let task = tokio::spawn(async move {
            let origins = clones.members.iter().map(|(origin, _)| origin.id).collect();
            groups.core.change(GroupCommand::Hold(hold, origins).into_command()).await?;
            let created = groups.clone_held(hold, &clones, others).await;
            if created.is_err() {
                // If this fails too, the hold has ended or will expire.
                let _ = groups.core.apply(vec![GroupCommand::Release(hold).into_command()]).await;
            }
            created
        });
        task.await.map_err(|error| Refusal::Broken(Message::plain(error)))?
    }

    async fn clone_held(
        &self,
        hold: u64,
        clones: &GroupClones,
        others: Option<PeerClients>,
    ) -> Result<Vec<VolumeId>, Refusal> {
        let taken = format!("clone-group-{hold:016x}");
        let wanted = clones.wanted_sources(&self.core.state(), &taken)?;
        if clones.moment == Moment::Now {
            self.take_snapshots(clones.origin_names(), taken, others.as_ref()).await?;
        }
        let sources = self.sources(&wanted, others.as_ref()).await?;
        let created = self.commits.carry_out(|plan| {
            plan.apply(GroupCommand::Release(hold).into_command())?;
            clones.create(plan, &sources)
        });
        let created = created.await?;
        self.volumes.serve_together(&created).await.map(|()| created)
    }

    async fn take_snapshots(
        &self,
        volumes: Vec<String>,
        name: String,
        others: Option<&PeerClients>,
    ) -> Result<(), Refusal> {
        let other = volumes
            .iter()
            .filter_map(|volume| self.core.primary_of(volume))
            .find(|node| *node != self.core.node);
        let client = match others.zip(other) {
            Some((others, node)) => {
                Some(others.client(&node).await.map_err(|status| peer_refusal(&node, &status))?)
            }
            None => None,
        };
        let request =
            CreateSnapshotGroupRequest { volumes, name, crash_consistent: true, ..Default::default() };
        self.snapshots.take_group(request, Some(MARK), async move |_| Ok(client)).await.map(drop)
    }
}
