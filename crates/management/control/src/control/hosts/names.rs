//! Commands for named hosts, host groups and CHAP credentials.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use super::{Hosts, duplicates};
use crate::control::core::changed;
use crate::control::{Refusal, gate};
use gemel_base::nqn::is_nqn;
use gemel_cluster::name::{HostGroupName, HostName, InitiatorName, NameError};
use gemel_cluster::state::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
use gemel_cluster::state::former_chap::FORMER_PREFIX;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::conditions::MAX_HOST_ALERTS;
use gemel_rpc::management as messages;

impl Hosts {
    /// The hosts that have a name.
    pub fn named_hosts(&self) -> Vec<messages::NamedHost> {
        let state = self.core.state();
        let mut volumes = volumes_by_entry(&state);
        let message = |(name, initiators): (&HostName, &BTreeSet<InitiatorName>)| {
            let entry = AllowedInitiator::Host(name.clone());
            messages::NamedHost {
                name: name.to_string(),
                initiators: texts(initiators),
                target: state.shared_name(&entry).unwrap_or_default(),
                volumes: volumes.remove(&entry).unwrap_or_default(),
                groups: texts(state.groups_of_host(name)),
            }
        };
        state.hosts().map(message).collect()
    }

    /// Names a host, or changes its initiators.
    pub async fn change_host(
        &self,
        request: messages::ChangeHostRequest,
    ) -> Result<messages::NamedHost, Refusal> {
        let host = host_name(&request.name)?;
        let (mut added, mut removed) = (parsed(&request.added)?, parsed(&request.removed)?);
        let _change_lock = self.core.change_lock().await;
        let before = self.core.state().host(&host).cloned();
        if !request.initiators.is_empty() {
            replace(
                &before.clone().unwrap_or_default(),
                &parsed(&request.initiators)?,
                (&mut added, &mut removed),
            );
        }
        match &before {
            Some(own) if request.create && !(added.is_subset(own) && removed.is_empty()) => {
                return Err(Refusal::Exists(message!("host-exists", host)));
            }
            None if request.existing => return Err(no_such_host(&host)),
            _ => {}
        }
        warn_of_strangers(&AllowedInitiator::Host(host.clone()), &before.unwrap_or_default(), &removed);
        let is_changed =
            self.change(Command::Hosts(HostCommand::Change { name: host.clone(), added, removed })).await?;
        let named = self.named_hosts().into_iter().find(|named| named.name == host.as_str());
        let named = named.ok_or_else(|| no_such_host(&host))?;
        if is_changed {
            let message = message!("host-changed", host, initiators = named.initiators.join(", "));
            self.core.events.log_info("host-changed", message, &[("host", host.to_string())]);
        }
        Ok(named)
    }

    /// Removes a host that is in no group and on no access list.
    pub async fn remove_host(&self, name: &str) -> Result<(), Refusal> {
        let host = host_name(name)?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::Hosts(HostCommand::Remove { name: host.clone() });
        if self.core.foresees_no_change(&command) || !self.change(command).await? {
            return Err(no_such_host(&host));
        }
        self.core.events.log_info(
            "host-changed",
            message!("host-removed", host),
            &[("host", host.to_string())],
        );
        Ok(())
    }

    pub fn host_groups(&self) -> Vec<messages::HostGroup> {
        let state = self.core.state();
        let mut volumes = volumes_by_entry(&state);
        let message = |(name, initiators): (&HostGroupName, &BTreeSet<InitiatorName>)| {
            let entry = AllowedInitiator::Group(name.clone());
            messages::HostGroup {
                name: name.to_string(),
                initiators: texts(initiators),
                volumes: volumes.remove(&entry).unwrap_or_default(),
                hosts: texts(state.hosts_of_group(name)),
                target: state.shared_name(&entry).unwrap_or_default(),
            }
        };
        state.host_groups().map(message).collect()
    }

    /// Changes the members of a host group. Initiators that lose access to a volume have their sessions ended.
    pub async fn change_host_group(
        &self,
        request: messages::ChangeHostGroupRequest,
    ) -> Result<messages::HostGroup, Refusal> {
        let name: HostGroupName = request.name.parse()?;
        let (mut added, mut removed) = (parsed(&request.added)?, parsed(&request.removed)?);
        let _change_lock = self.core.change_lock().await;
        let before: BTreeSet<_> = self.core.look(|state| {
            let initiators =
                state.host_group(&name).into_iter().flatten().cloned().map(AllowedInitiator::Named);
            initiators.chain(state.hosts_of_group(&name).cloned().map(AllowedInitiator::Host)).collect()
        });
        warn_of_strangers(&AllowedInitiator::Group(name.clone()), &before, &removed);
        if request.replace || !request.initiators.is_empty() {
            replace(&before, &parsed(&request.initiators)?, (&mut added, &mut removed));
        }
        self.core.look(|state| check_removal(state, &name, &added, &removed))?;
        let message = describe_change(&name, &added, &removed);
        let command = Command::Hosts(HostCommand::ChangeGroup { name: name.clone(), added, removed });
        if self.change(command).await? {
            self.core.events.log_info("host-group-changed", message, &[("group", name.to_string())]);
        }
        let group = self.host_groups().into_iter().find(|group| group.name == name.as_str());
        group.ok_or_else(|| Rejection::NoSuchHostGroup(name).into())
    }

    /// Removes a host group that is on no access list.
    pub async fn remove_host_group(&self, name: &str) -> Result<(), Refusal> {
        let name: HostGroupName = name.parse()?;
        let _change_lock = self.core.change_lock().await;
        let command = Command::RemoveHostGroup { name: name.clone() };
        if self.core.foresees_no_change(&command) || !self.change(command).await? {
            return Err(Rejection::NoSuchHostGroup(name).into());
        }
        let message = message!("host-group-removed", group = name);
        self.core.events.log_info("host-group-changed", message, &[("group", name.to_string())]);
        Ok(())
    }

    /// Sets the CHAP credentials of an initiator, a host or a group.
    pub async fn set_chap(&self, request: messages::SetChapRequest) -> Result<(), Refusal> {
        let initiator = chap_owner(&request.initiator)?;
        let incoming = request.incoming.ok_or_else(|| Refusal::Invalid(message!("chap-secret-required")))?;
        let _change_lock = self.core.change_lock().await;
        let outgoing = match request.outgoing {
            Some(given) => Some(given).filter(|given| *given != messages::ChapCredential::default()),
            None => self.mutual_credential(&initiator)?,
        };
        let has_only_nvme = self.core.state().has_only_nvme(&initiator);
        let is_key = |given: &messages::ChapCredential| {
            gemel_base::dhchap_key::DhchapKey::parse(given.secret.as_bytes()).is_some()
        };
        if has_only_nvme && !(is_key(&incoming) && outgoing.iter().all(is_key)) {
            return Err(Refusal::Invalid(message!("chap-key-invalid", initiator)));
        }
        let credentials = |given: messages::ChapCredential| ChapCredentials {
            user: given.user,
            secret: Secret::new(given.secret),
        };
        let (incoming, mutual) = (credentials(incoming), outgoing.map(credentials));
        let command = match initiator.clone() {
            AllowedInitiator::Named(initiator) => Command::SetChap { initiator, incoming, mutual },
            owner => {
                Command::Hosts(HostCommand::SetChap { owner, chap: Some(InitiatorChap { incoming, mutual }) })
            }
        };
        warn_of_other_secrets(&self.core.state(), &initiator);
        let keep = self.keep_credentials(&command)?;
        if changed(&self.secrets.apply_secret_after(Vec::from_iter(keep), command).await?) {
            self.data_plane.catch_up().await?;
            self.core.events.log_info("chap-set", message!("chap-secrets-set", initiator), &[]);
        }
        Ok(())
    }

    /// The stored credential with which the target authenticates to `owner`.
    fn mutual_credential(
        &self,
        owner: &AllowedInitiator,
    ) -> Result<Option<messages::ChapCredential>, Refusal> {
        let state = self.core.state();
        let chap = match owner {
            AllowedInitiator::Named(initiator) => state.chap(initiator),
            _ => state.shared_chap().find(|(other, _)| *other == owner).map(|(_, chap)| chap),
        };
        let Some(chap) = chap.filter(|chap| chap.mutual.is_some()) else { return Ok(None) };
        let opened = self.secrets.open_chap(owner, chap).and_then(|opened| opened.outgoing);
        let mutual =
            opened.ok_or_else(|| Refusal::Impossible(message!("chap-mutual-secret-needed", owner)))?;
        let secret = String::from_utf8_lossy(&mutual.secret).into_owned();
        Ok(Some(messages::ChapCredential { user: mutual.name, secret }))
    }

    /// The initiators, hosts and groups that have CHAP credentials.
    pub fn chap_users(&self) -> Vec<messages::Chap> {
        let user = |credentials: &ChapCredentials| messages::ChapUser { user: credentials.user.clone() };
        let state = self.core.state();
        let own = state.chap_initiators().map(|(initiator, chap)| (initiator.to_string(), chap));
        let shared = state.shared_chap().map(|(owner, chap)| (owner.to_string(), chap));
        let all = shared.chain(own).map(|(initiator, chap)| messages::Chap {
            initiator,
            incoming: Some(user(&chap.incoming)),
            outgoing: chap.mutual.as_ref().map(user),
        });
        all.collect()
    }

    /// Removes the CHAP credentials of an initiator, a host or a group.
    pub async fn clear_chap(&self, request: messages::ClearChapRequest) -> Result<(), Refusal> {
        if let Some(owner) = request.initiator.strip_prefix(FORMER_PREFIX) {
            return self.revoke_former_chap(chap_owner(owner)?).await;
        }
        let initiator = chap_owner(&request.initiator)?;
        let _change_lock = self.core.change_lock().await;
        let command = match initiator.clone() {
            AllowedInitiator::Named(initiator) => Command::ClearChap { initiator },
            owner => Command::Hosts(HostCommand::SetChap { owner, chap: None }),
        };
        if self.core.foresees_no_change(&command) || !self.apply_keeping_credentials(command).await? {
            return Err(Refusal::NotFound(message!("chap-secrets-not-found", initiator)));
        }
        self.data_plane.catch_up().await?;
        self.core.events.log_info("chap-cleared", message!("chap-secrets-removed", initiator), &[]);
        Ok(())
    }

    /// Changes the members of a host or group, and returns whether anything changed. The caller holds the change lock.
    async fn change(&self, command: Command) -> Result<bool, Refusal> {
        let before = self.core.state();
        let after = self.core.state_after(vec![command.clone()])?;
        if let Some((initiator, volume)) = loses_chap(&before, &after) {
            return Err(Refusal::Impossible(message!("chap-would-end", initiator, volume)));
        }
        duplicates::check(&before, &after)?;
        super::widening::check(&before, &after)?;
        warn_of_other_protocol(&before, &after);
        warn_of_missing_chap(&before, &after);
        let is_changed = self.apply_keeping_credentials(command).await?;
        self.data_plane.catch_up().await?;
        Ok(is_changed)
    }
}

/// Refuses a removal that would leave the initiator in the group, or that would only create the group.
fn check_removal(
    state: &ControlState,
    group: &HostGroupName,
    added: &BTreeSet<AllowedInitiator>,
    removed: &BTreeSet<AllowedInitiator>,
) -> Result<(), Refusal> {
    let Some(direct) = state.host_group(group) else {
        let is_typo = added.is_empty() && !removed.is_empty();
        return if is_typo { Err(Rejection::NoSuchHostGroup(group.clone()).into()) } else { Ok(()) };
    };
    for entry in removed {
        if let AllowedInitiator::Named(initiator) = entry
            && let Some(host) = state.host_of(initiator).filter(|_| !direct.contains(initiator))
            && state.hosts_of_group(group).any(|member| member == host)
            && !removed.contains(&AllowedInitiator::Host(host.clone()))
        {
            return Err(Refusal::Impossible(message!("group-member-through-host", initiator, group, host)));
        }
    }
    Ok(())
}

/// A mistyped name would otherwise pass for a revoked access. It is no error, so that a removal can be repeated.
fn warn_of_strangers<T: Ord + Display>(
    owner: &AllowedInitiator,
    members: &BTreeSet<T>,
    removed: &BTreeSet<T>,
) {
    let names = texts(removed.difference(members)).join(", ");
    if !names.is_empty() {
        gate::warn(message!("member-not-found", owner, names));
    }
}

/// Names the new members of a host or group that have no initiator for the protocol of one of its LUNs.
fn warn_of_other_protocol(before: &ControlState, after: &ControlState) {
    for (owner, target) in after.shared_targets() {
        for initiator in after.members(owner).difference(&before.members(owner)) {
            let is_nvme = is_nqn(initiator.as_str());
            let mut siblings =
                after.host_of(initiator).and_then(|host| after.host(host)).into_iter().flatten();
            let mut volumes = target.luns().filter_map(|(_, id)| after.volume_by_id(id));
            if siblings.all(|name| is_nqn(name.as_str()) == is_nvme)
                && volumes.any(|record| !record.is_deleted() && after.is_nvme(record.id) != is_nvme)
            {
                let protocol = if is_nvme { "iscsi" } else { "nvme" };
                gate::warn(message!("member-other-protocol", initiator, owner, protocol));
            }
        }
    }
}

/// Names the new members that need no CHAP, of a host or group whose members all did.
fn warn_of_missing_chap(before: &ControlState, after: &ControlState) {
    let (had, has) = (before.chap_in_force(), after.chap_in_force());
    let hosts = before.hosts().map(|(name, _)| AllowedInitiator::Host(name.clone()));
    for owner in hosts.chain(before.host_groups().map(|(name, _)| AllowedInitiator::Group(name.clone()))) {
        let (old, new) = (before.members(&owner), after.members(&owner));
        let names = texts(new.difference(&old).filter(|name| !has.contains_key(**name))).join(", ");
        if !names.is_empty() && !old.is_empty() && old.iter().all(|name| had.contains_key(*name)) {
            gate::warn(message!("member-without-chap", owner, names));
        }
    }
}

/// Names the members of a host or group for which other credentials take precedence, and so stay valid.
fn warn_of_other_secrets(state: &ControlState, owner: &AllowedInitiator) {
    use AllowedInitiator::{Group, Host, Named};
    let in_force = state.chap_in_force();
    let members = state.members(owner).into_iter().filter_map(|name| Some((name, &in_force.get(name)?.0)));
    let overridden = members
        .filter(|(_, other)| matches!((owner, *other), (Host(_) | Group(_), Named(_)) | (Group(_), Host(_))));
    for (initiator, other) in overridden.take(MAX_HOST_ALERTS) {
        gate::warn(message!("chap-secret-overridden", initiator, owner, other));
    }
}

/// An initiator that would no longer need CHAP, and a volume that still names it.
fn loses_chap(before: &ControlState, after: &ControlState) -> Option<(String, String)> {
    let kept = after.chap_in_force();
    let mut lost = before.chap_in_force().into_keys().filter(|initiator| !kept.contains_key(initiator));
    lost.find_map(|initiator| {
        // A deleted volume gets its access list back when it is restored.
        let names = |entry| after.members(entry).contains(initiator);
        let record = after.volumes().find(|record| record.access.iter().any(names))?;
        Some((initiator.to_string(), record.name.to_string()))
    })
}

/// The names of the volumes that have each entry on their access list.
fn volumes_by_entry(state: &ControlState) -> BTreeMap<&AllowedInitiator, Vec<String>> {
    let mut volumes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in state.live_volumes() {
        record
            .access
            .iter()
            .for_each(|entry| volumes.entry(entry).or_default().push(record.name.to_string()));
    }
    volumes
}

/// Adds the changes that turn `before` into `wanted`.
fn replace<T: Ord + Clone>(
    before: &BTreeSet<T>,
    wanted: &BTreeSet<T>,
    (added, removed): (&mut BTreeSet<T>, &mut BTreeSet<T>),
) {
    removed.extend(before.difference(wanted).cloned());
    added.extend(wanted.difference(before).cloned());
}

/// Names may be pasted with their key from `/etc/iscsi/initiatorname.iscsi`.
fn parsed<T: FromStr<Err = NameError> + Ord>(names: &[String]) -> Result<BTreeSet<T>, NameError> {
    names.iter().map(|name| name.trim().trim_start_matches("InitiatorName=").parse()).collect()
}

fn texts(items: impl IntoIterator<Item = impl Display>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

pub(super) fn host_name(text: &str) -> Result<HostName, NameError> {
    text.strip_prefix("host:").unwrap_or(text).parse()
}

pub(super) fn no_such_host(host: &HostName) -> Refusal {
    Refusal::NotFound(message!("named-host-not-found", host))
}

/// `*` has no credentials, and fails as an initiator name.
fn chap_owner(text: &str) -> Result<AllowedInitiator, NameError> {
    match text.parse()? {
        AllowedInitiator::Everyone => text.parse().map(AllowedInitiator::Named),
        owner => Ok(owner),
    }
}

/// The event message for a change of a host group.
fn describe_change(
    group: &HostGroupName,
    added: &BTreeSet<AllowedInitiator>,
    removed: &BTreeSet<AllowedInitiator>,
) -> Message {
    let [added, removed] = [added, removed].map(|names| texts(names).join(", "));
    match (added.is_empty(), removed.is_empty()) {
        (true, true) => message!("host-group-changed", group),
        (false, true) => message!("host-group-initiators-added", group, added),
        (true, false) => message!("host-group-initiators-removed", group, removed),
        (false, false) => message!("host-group-initiators-replaced", group, added, removed),
    }
}
