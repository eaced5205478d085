//! Commands for access lists, host groups and CHAP credentials.

use std::collections::BTreeSet;

use super::Hosts;
use crate::control::Refusal;
use crate::control::core::changed;
use gemel_cluster::name::{HostGroupName, InitiatorName, VolumeName};
use gemel_cluster::state::access::{AllowedInitiator, ChapCredentials};
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::{Command, Rejection};
use gemel_message::{Message, message};
use gemel_rpc::management as messages;

impl Hosts {
    /// Allows an initiator to access a volume.
    pub(crate) async fn allow_access(&self, request: messages::AllowAccessRequest) -> Result<(), Refusal> {
        let (volume, initiator) = entry(&request.volume, &request.initiator)?;
        let _change_lock = self.core.change_lock().await;
        let command = match request.read_only {
            true => Command::AllowReading { volume: volume.clone(), initiator: initiator.clone() },
            false => Command::AllowInitiator { volume: volume.clone(), initiator: initiator.clone() },
        };
        self.core.check(command.clone())?;
        if !changed(&self.core.apply(vec![command]).await?) {
            return Ok(());
        }
        self.data_plane.follow_access().await?;
        if request.read_only && initiator != AllowedInitiator::Everyone {
            self.core.events.log_info(
                "access-allowed",
                message!("access-allowed-read-only", initiator, volume),
                &[],
            );
        } else if initiator == AllowedInitiator::Everyone {
            self.core.events.log_warning("access-allowed", message!("access-allowed-to-all", volume), &[]);
        } else {
            self.core.events.log_info("access-allowed", message!("access-allowed", initiator, volume), &[]);
        }
        Ok(())
    }

    /// Removes an initiator's access to a volume, and ends the sessions that depended on it.
    pub(crate) async fn deny_access(&self, request: messages::DenyAccessRequest) -> Result<(), Refusal> {
        let (volume, initiator) = entry(&request.volume, &request.initiator)?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::DenyInitiator { volume: volume.clone(), initiator: initiator.clone() };
        if !changed(&self.core.apply(vec![command]).await?) {
            return Err(Refusal::NotFound(message!("access-entry-not-found", initiator, volume).into()));
        }
        self.data_plane.follow_access().await?;
        self.core.events.log_info("access-denied", message!("access-removed", initiator, volume), &[]);
        Ok(())
    }

    /// The access lists of all volumes, or of one.
    pub(crate) async fn access(&self, volume: &str) -> Result<Vec<messages::AccessEntry>, Refusal> {
        let only: Option<VolumeName> = if volume.is_empty() { None } else { Some(volume.parse()?) };
        self.core.look(|state| {
            if let Some(name) = only.clone().filter(|name| state.volume(name).is_none()) {
                return Err(Rejection::NoSuchVolume(name).into());
            }
            let volumes =
                state.live_volumes().filter(|record| only.as_ref().is_none_or(|name| record.name == *name));
            let entries = volumes.flat_map(|record| {
                record.access.iter().map(|initiator| {
                    let chap = match initiator {
                        AllowedInitiator::Named(name) => state.chap(name),
                        AllowedInitiator::Everyone | AllowedInitiator::Group(_) => None,
                    };
                    messages::AccessEntry {
                        volume: record.name.to_string(),
                        initiator: initiator.to_string(),
                        chap: chap.is_some(),
                        mutual_chap: chap.is_some_and(|chap| chap.mutual.is_some()),
                        read_only: record.read_only.contains(initiator),
                    }
                })
            });
            Ok(entries.collect())
        })
    }

    /// The host groups.
    pub(crate) fn host_groups(&self) -> Vec<messages::HostGroup> {
        self.core.look(|state| {
            let message =
                |(name, initiators): (&HostGroupName, &BTreeSet<InitiatorName>)| messages::HostGroup {
                    name: name.to_string(),
                    initiators: initiators.iter().map(ToString::to_string).collect(),
                    volumes: state.volumes_of_group(name).map(ToString::to_string).collect(),
                };
            state.host_groups().map(message).collect()
        })
    }

    /// Changes the members of a host group. Initiators that lose access to a volume have their sessions ended.
    pub(crate) async fn change_host_group(
        &self,
        request: messages::ChangeHostGroupRequest,
    ) -> Result<messages::HostGroup, Refusal> {
        let name: HostGroupName = request.name.parse()?;
        let parsed = |names: &[String]| {
            names.iter().map(|name| name.parse()).collect::<Result<BTreeSet<InitiatorName>, _>>()
        };
        let (mut added, mut removed) = (parsed(&request.added)?, parsed(&request.removed)?);
        let _change_lock = self.core.change_lock().await;
        if request.replace || !request.initiators.is_empty() {
            let members = parsed(&request.initiators)?;
            let before = self.core.look(|state| state.host_group(&name).cloned()).unwrap_or_default();
            removed.extend(before.difference(&members).cloned());
            added.extend(members.difference(&before).cloned());
        }
        let message = describe_change(&name, &added, &removed);
        let command = Command::ChangeHostGroup { name: name.clone(), added, removed };
        self.core.check(command.clone())?;
        if changed(&self.core.apply(vec![command]).await?) {
            self.data_plane.follow_access().await?;
            self.core.events.log_info("host-group-changed", message, &[("group", name.to_string())]);
        }
        let group = self.host_groups().into_iter().find(|group| group.name == name.as_str());
        group.ok_or_else(|| Rejection::NoSuchHostGroup(name).into())
    }

    /// Removes a host group that is on no access list.
    pub(crate) async fn remove_host_group(&self, name: &str) -> Result<(), Refusal> {
        let name: HostGroupName = name.parse()?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::RemoveHostGroup { name: name.clone() };
        self.core.check(command.clone())?;
        if !changed(&self.core.apply(vec![command]).await?) {
            return Err(Rejection::NoSuchHostGroup(name).into());
        }
        let message = message!("host-group-removed", group = name);
        self.core.events.log_info("host-group-changed", message, &[("group", name.to_string())]);
        Ok(())
    }

    /// Sets an initiator's CHAP credentials.
    pub(crate) async fn set_chap(&self, request: messages::SetChapRequest) -> Result<(), Refusal> {
        let initiator: InitiatorName = request.initiator.parse()?;
        let incoming =
            request.incoming.ok_or_else(|| Refusal::Invalid(message!("chap-secret-required").into()))?;
        let credentials = |given: messages::ChapCredential| ChapCredentials {
            user: given.user,
            secret: Secret::new(given.secret),
        };
        let (incoming, mutual) = (credentials(incoming), request.outgoing.map(credentials));
        let _change_lock = self.core.change_lock().await;
        let command = Command::SetChap { initiator: initiator.clone(), incoming, mutual };
        if changed(&self.secrets.apply_secret(command).await?) {
            self.data_plane.follow_access().await?;
            self.core.events.log_info("chap-set", message!("chap-secrets-set", initiator), &[]);
        }
        Ok(())
    }

    /// The initiators that have CHAP credentials.
    pub(crate) fn chap_users(&self) -> Vec<messages::Chap> {
        let user = |credentials: &ChapCredentials| messages::ChapUser { user: credentials.user.clone() };
        self.core.look(|state| {
            let all = state.chap_initiators().map(|(initiator, chap)| messages::Chap {
                initiator: initiator.to_string(),
                incoming: Some(user(&chap.incoming)),
                outgoing: chap.mutual.as_ref().map(user),
            });
            all.collect()
        })
    }

    /// Removes an initiator's CHAP credentials.
    pub(crate) async fn clear_chap(&self, request: messages::ClearChapRequest) -> Result<(), Refusal> {
        let initiator: InitiatorName = request.initiator.parse()?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::ClearChap { initiator: initiator.clone() };
        if !changed(&self.core.apply(vec![command]).await?) {
            return Err(Refusal::NotFound(message!("chap-secrets-not-found", initiator).into()));
        }
        self.data_plane.follow_access().await?;
        self.core.events.log_info("chap-cleared", message!("chap-secrets-removed", initiator), &[]);
        Ok(())
    }
}

/// The event message for a change of a host group.
fn describe_change(
    group: &HostGroupName,
    added: &BTreeSet<InitiatorName>,
    removed: &BTreeSet<InitiatorName>,
) -> Message {
    let [added, removed] =
        [added, removed].map(|names| names.iter().map(InitiatorName::as_str).collect::<Vec<_>>().join(", "));
    match (added.is_empty(), removed.is_empty()) {
        (true, true) => message!("host-group-changed", group),
        (false, true) => message!("host-group-initiators-added", group, added),
        (true, false) => message!("host-group-initiators-removed", group, removed),
        (false, false) => message!("host-group-initiators-replaced", group, added, removed),
    }
}

fn entry(volume: &str, initiator: &str) -> Result<(VolumeName, AllowedInitiator), Refusal> {
    Ok((volume.parse()?, initiator.parse()?))
}
