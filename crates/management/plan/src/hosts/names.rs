//! Named hosts and host groups. A change of their members may give initiators other credentials, so it needs the secrets opened,
//! and the sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use super::{chap, check_duplicates, check_widening};
use crate::{Plan, Planner, Refusal};
use gemel_base::nqn::is_nqn;
use gemel_cluster::name::{HostGroupName, HostName, InitiatorName, NameError};
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::{Message, message};
use gemel_model::impact::Purpose;
use gemel_rpc::management as messages;

impl Planner for messages::ChangeHostRequest {
    const READS_SECRETS: bool = true;
    const PURPOSE: Purpose = Purpose::SETS_ACCESS;
    const CHANGES_ACCESS: bool = true;
    type Outcome = HostName;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let host = host_name(&self.name)?;
        let (mut added, mut removed) = (parsed(&self.added)?, parsed(&self.removed)?);
        // The plan may begin by giving a new host to a scope.
        let known = plan.facts.state.host(&host).cloned();
        let before = known.clone().unwrap_or_default();
        if !self.initiators.is_empty() {
            replace(&before, &parsed(&self.initiators)?, (&mut added, &mut removed));
        }
        match known {
            Some(_) if self.create && !(added.is_subset(&before) && removed.is_empty()) => {
                return Err(Refusal::Exists(message!("host-exists", host)));
            }
            None if self.existing => return Err(no_such_host(&host)),
            _ => {}
        }
        plan.warn(strangers(&AllowedInitiator::Host(host.clone()), &before, &removed));
        let command = HostCommand::Change { name: host.clone(), added, removed };
        let is_changed = change_members(plan, Command::Hosts(command))?;
        if is_changed {
            let initiators = named_host(&plan.state(), &host)?.initiators.join(", ");
            plan.log("host-changed", message!("host-changed", host, initiators)).with("host", &host);
        }
        Ok(host)
    }
}

impl Planner for messages::RemoveHostRequest {
    const READS_SECRETS: bool = true;
    const PURPOSE: Purpose = Purpose::REMOVES;
    const CHANGES_ACCESS: bool = true;
    type Outcome = messages::RemoveHostResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let host = host_name(&self.name)?;
        if !change_members(plan, Command::Hosts(HostCommand::Remove { name: host.clone() }))? {
            return Err(no_such_host(&host));
        }
        plan.log("host-changed", message!("host-removed", host)).with("host", host);
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::ChangeHostGroupRequest {
    const READS_SECRETS: bool = true;
    const PURPOSE: Purpose = Purpose::SETS_ACCESS;
    const CHANGES_ACCESS: bool = true;
    type Outcome = HostGroupName;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (name, state): (HostGroupName, _) = (self.name.parse()?, plan.facts.state.clone());
        let (mut added, mut removed) = (parsed(&self.added)?, parsed(&self.removed)?);
        let initiators = state.host_group(&name).into_iter().flatten().cloned().map(AllowedInitiator::Named);
        let before =
            initiators.chain(state.hosts_of_group(&name).cloned().map(AllowedInitiator::Host)).collect();
        plan.warn(strangers(&AllowedInitiator::Group(name.clone()), &before, &removed));
        if self.replace || !self.initiators.is_empty() {
            replace(&before, &parsed(&self.initiators)?, (&mut added, &mut removed));
        }
        check_removal(&state, &name, &added, &removed)?;
        let message = describe_change(&name, &added, &removed);
        if change_members(
            plan,
            Command::Hosts(HostCommand::ChangeGroup { name: name.clone(), added, removed }),
        )? || state.host_group(&name).is_none()
        {
            plan.log("host-group-changed", message).with("group", &name);
        }
        Ok(name)
    }
}

impl Planner for messages::RemoveHostGroupRequest {
    const READS_SECRETS: bool = true;
    const PURPOSE: Purpose = Purpose::REMOVES;
    const CHANGES_ACCESS: bool = true;
    type Outcome = messages::RemoveHostGroupResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let group: HostGroupName = self.name.parse()?;
        if !change_members(plan, Command::RemoveHostGroup { name: group.clone() })? {
            return Err(Rejection::NoSuchHostGroup(group).into());
        }
        plan.log("host-group-changed", message!("host-group-removed", group)).with("group", group);
        Ok(Self::Outcome {})
    }
}

/// One host. The name of its subsystem is known only after the commit that creates it.
///
/// # Errors
/// If there is no such host.
pub fn named_host(state: &ControlState, host: &HostName) -> Result<messages::NamedHost, Refusal> {
    named_hosts(state).into_iter().find(|named| named.name == host.as_str()).ok_or_else(|| no_such_host(host))
}

/// The same for a group.
///
/// # Errors
/// If there is no such group.
pub fn host_group(state: &ControlState, name: HostGroupName) -> Result<messages::HostGroup, Refusal> {
    let found = host_groups(state).into_iter().find(|group| group.name == name.as_str());
    found.ok_or_else(|| Rejection::NoSuchHostGroup(name).into())
}

pub fn named_hosts(state: &ControlState) -> Vec<messages::NamedHost> {
    let mut volumes = volumes_by_entry(state);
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

pub fn host_groups(state: &ControlState) -> Vec<messages::HostGroup> {
    let mut volumes = volumes_by_entry(state);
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

/// Adds a command that changes the members of a host or group. Returns whether it changes anything.
fn change_members(plan: &mut Plan, command: Command) -> Result<bool, Refusal> {
    let before = plan.state();
    let is_changed = chap::apply_keeping_credentials(plan, command)?;
    let after = plan.state();
    if let Some((initiator, volume)) = loses_chap(&before, &after) {
        return Err(Refusal::Impossible(message!("chap-would-end", initiator, volume)));
    }
    check_duplicates(&before, &after)?;
    check_widening(plan, &before);
    warn_of_other_protocol(plan, &before, &after);
    warn_of_missing_chap(plan, &before, &after);
    Ok(is_changed)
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
fn strangers<T: Ord + Display>(
    owner: &AllowedInitiator,
    members: &BTreeSet<T>,
    removed: &BTreeSet<T>,
) -> Option<Message> {
    let names = texts(removed.difference(members)).join(", ");
    (!names.is_empty()).then(|| message!("member-not-found", owner, names))
}

/// Names the new members of a host or group that have no initiator for the protocol of one of its LUNs.
fn warn_of_other_protocol(plan: &mut Plan, before: &ControlState, after: &ControlState) {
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
                plan.warn([message!("member-other-protocol", initiator, owner, protocol)]);
            }
        }
    }
}

/// Names the new members that need no CHAP, of a host or group whose members all did.
fn warn_of_missing_chap(plan: &mut Plan, before: &ControlState, after: &ControlState) {
    let (had, has) = (before.chap_in_force(), after.chap_in_force());
    let hosts = before.hosts().map(|(name, _)| AllowedInitiator::Host(name.clone()));
    for owner in hosts.chain(before.host_groups().map(|(name, _)| AllowedInitiator::Group(name.clone()))) {
        let (old, new) = (before.members(&owner), after.members(&owner));
        let names = texts(new.difference(&old).filter(|name| !has.contains_key(**name))).join(", ");
        if !names.is_empty() && !old.is_empty() && old.iter().all(|name| had.contains_key(*name)) {
            plan.warn([message!("member-without-chap", owner, names)]);
        }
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

pub fn host_name(text: &str) -> Result<HostName, NameError> {
    text.strip_prefix("host:").unwrap_or(text).parse()
}

pub fn no_such_host(host: &HostName) -> Refusal {
    Refusal::NotFound(message!("named-host-not-found", host))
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
