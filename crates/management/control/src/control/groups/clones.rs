//! Creates many clones in one change of the control state.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::sources::{Source, peer_refusal};
use super::{Groups, abridged, new_number};
use crate::control::snapshots::for_clones::MARK;
pub use crate::control::volumes::batch::Prelude;
use crate::control::volumes::clones::MAX_SHARED_DEPTH;
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::group::GroupCommand;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_node::peer_clients::PeerClients;
use gemel_rpc::management::{CreateSnapshotGroupRequest, GetGroupSourcesRequest};

/// A clone to create.
#[derive(Clone, Debug)]
pub struct NewClone {
    /// Its origin.
    pub volume: VolumeName,
    /// For [`Moment::Named`]. If empty, the recovery point that a replica shows.
    pub snapshot: String,
    pub name: VolumeName,
    pub labels: BTreeMap<String, String>,
    pub description: String,
}

/// The state of the origins that the clones start from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The snapshot that each clone names.
    Named,
    /// The consistent recovery points for this time.
    At(u64),
    /// A new group snapshot, which is deleted with the clones. This node must be the one to lead it.
    Now,
}

impl Groups {
    /// Creates all clones or none, and waits until they are online. It goes on if the caller is dropped.
    pub async fn clone_all(
        self: &Arc<Self>,
        clones: Vec<NewClone>,
        moment: Moment,
        selected_by: &[String],
        others: Option<PeerClients>,
    ) -> Result<(), Refusal> {
        let taken = self
            .core
            .look(|state| clones.iter().find_map(|clone| Some(state.volume(&clone.name)?.name.clone())));
        if let Some(name) = taken {
            return Err(Rejection::VolumeExists(name).into());
        }
        let prelude: Box<Prelude> = Box::new(|_: &ControlState| Ok(Vec::new()));
        self.clone_all_after(prelude, clones, moment, selected_by, others).await
    }

    /// Like [`Self::clone_all`], for names that other volumes have until then.
    pub async fn clone_all_after(
        self: &Arc<Self>,
        prelude: Box<Prelude>,
        clones: Vec<NewClone>,
        moment: Moment,
        selected_by: &[String],
        others: Option<PeerClients>,
    ) -> Result<(), Refusal> {
        let (state, groups, hold) = (self.core.state(), self.clone(), new_number()?);
        let mut members = Vec::new();
        for clone in clones {
            let origin = state
                .snapshot_source(&clone.volume)
                .ok_or_else(|| Rejection::NoSuchVolume(clone.volume.clone()))?;
            // No failover will bring it back, so there is nothing to wait for.
            if origin.redundancy == Redundancy::Local && !self.core.is_reachable(&origin.primary) {
                return Err(Refusal::Impossible(message!("group-member-not-served", volume = origin.name)));
            }
            members.push((origin.clone(), clone));
        }
        if moment == Moment::Now {
            self.snapshots.check_group(&origin_names(&members))?;
        }
        if gemel_rpc::intent::is_dry_run() {
            // No check of these commands depends on the snapshot.
            let stand_in = |(origin, clone): &(VolumeRecord, NewClone)| {
                let source = Source { name: "any".to_owned(), epoch: origin.epoch, ..Source::default() };
                commands_for(&state, origin, clone, source)
            };
            self.core
                .check_all(prelude(&state)?.into_iter().chain(members.iter().flat_map(stand_in)).collect())?;
        }
        let origins = members.iter().map(|(origin, _)| origin.id).collect();
        let has_roster = moment == Moment::Named
            && members.iter().any(|(origin, _)| state.rosters_of(origin.id).next().is_some());
        if has_roster || (gemel_rpc::intent::is_dry_run() || !selected_by.is_empty()) && moment != Moment::Now
        {
            let wanted = self.wanted_sources(&members, moment, "")?;
            self.check_absent(&wanted, &self.sources(&wanted, others.as_ref()).await?, selected_by)?;
        }
        gemel_rpc::intent::before_change().await;
        let task = tokio::spawn(async move {
            groups.core.change(GroupCommand::Hold(hold, origins).into_command()).await?;
            let created = groups.clone_held(hold, &*prelude, &members, moment, others).await;
            if created.is_err() {
                // If this fails too, the hold has ended or will expire.
                let _ = groups.core.apply(vec![GroupCommand::Release(hold).into_command()]).await;
            }
            created
        });
        task.await.map_err(|error| Refusal::Broken(Message::plain(error)))?
    }

    /// `taken` names the snapshots of [`Moment::Now`].
    fn wanted_sources(
        &self,
        members: &[(VolumeRecord, NewClone)],
        moment: Moment,
        taken: &str,
    ) -> Result<GetGroupSourcesRequest, Refusal> {
        let mut wanted = GetGroupSourcesRequest { for_clones: true, ..Default::default() };
        for (origin, clone) in members {
            let snapshot = match moment {
                Moment::At(at_ms) => {
                    wanted.at_ms = Some(at_ms);
                    String::new()
                }
                Moment::Named => self.core.or_shown(&origin.name, &clone.snapshot)?,
                Moment::Now => taken.to_owned(),
            };
            wanted.volume_ids.push(origin.id.0);
            wanted.snapshots.push(snapshot);
        }
        Ok(wanted)
    }

    async fn clone_held(
        &self,
        hold: u64,
        prelude: &Prelude,
        members: &[(VolumeRecord, NewClone)],
        moment: Moment,
        others: Option<PeerClients>,
    ) -> Result<(), Refusal> {
        let taken = format!("clone-group-{hold:016x}");
        let wanted = self.wanted_sources(members, moment, &taken)?;
        if moment == Moment::Now {
            self.take_snapshots(origin_names(members), taken, others.as_ref()).await?;
        }
        let sources = self.sources(&wanted, others.as_ref()).await?;
        let (state, mut commands) = (self.core.state(), vec![GroupCommand::Release(hold).into_command()]);
        for ((origin, clone), source) in members.iter().zip(sources) {
            commands.extend(commands_for(&state, origin, clone, source));
        }
        let names = clone_names(members);
        self.volumes.create_together(&names, prelude, commands).await?;
        let volumes = abridged(members.iter().map(|(origin, _)| &origin.name));
        self.core.events.log_info(
            "volume-created",
            message!("group-cloned", clones = abridged(&names), volumes),
            &[],
        );
        Ok(())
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

fn origin_names(members: &[(VolumeRecord, NewClone)]) -> Vec<String> {
    members.iter().map(|(origin, _)| origin.name.to_string()).collect()
}

fn clone_names(members: &[(VolumeRecord, NewClone)]) -> Vec<VolumeName> {
    members.iter().map(|(_, clone)| clone.name.clone()).collect()
}

fn commands_for(
    state: &ControlState,
    origin: &VolumeRecord,
    clone: &NewClone,
    source: Source,
) -> Vec<Command> {
    let NewClone { name, labels, description, .. } = clone.clone();
    let mut commands = vec![Command::CloneVolume {
        name: name.clone(),
        origin: origin.id,
        expected_epoch: source.epoch,
        snapshot: source.point.version,
        snapshot_name: source.name,
        created_unix_ms: now_ms(),
    }];
    if state.ancestor_count(origin) >= MAX_SHARED_DEPTH {
        commands.push(Command::SetDetaching { volume: name.clone(), is_on: true });
    }
    commands.push(Command::DescribeVolume { volume: name, description: Some(description), labels });
    commands
}
