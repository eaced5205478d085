//! What a token with a scope may do. A call is refused unless its [`super::Call::restrict`] allows it.
//!
//! Guarantees: to the token, a volume outside its scope does not exist. It cannot bring such a volume into its scope, or one of
//! its own out of it. It cannot change the initiators of a host through which other volumes are reached, replace secrets
//! that an administrator has set for it, or learn those volumes' names from an answer. It can go on using such a host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tonic::{Code, Status};

use gemel_cluster::name::{InitiatorName, VolumeName};
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::user::Role;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_control::control::scopes::Need;
use gemel_control::control::status;
use gemel_message::{Message, message};
use gemel_plan::volumes::deletion::retained_name;
use gemel_plan::volumes::identity;
use gemel_rpc::error;
use gemel_rpc::management::Volume;

/// The result of restricting a request: what the call needs before it runs.
pub(crate) type Allowed = Result<Option<Need>, Status>;

/// A caller with a scope.
pub(crate) struct Tenant {
    pub(super) state: Arc<ControlState>,
    pub(super) scope: Scope,
    pub(super) role: Role,
    /// How many volumes the call adds: the most that [`Self::check_count`] was asked for.
    pub(super) added: AtomicUsize,
}

impl Tenant {
    /// The state against which the call is checked.
    pub(crate) fn state(&self) -> &ControlState {
        &self.state
    }

    /// The refusal for what lies outside the scope.
    pub(crate) fn denied<T>(&self, what: Message) -> Result<T, Status> {
        Err(error::status(
            Code::PermissionDenied,
            message!("token-out-of-scope", scope = self.scope.label(), what),
        ))
    }

    /// The scope's volume with this name. A snapshot may follow after `@`.
    pub(crate) fn volume(&self, name: &str) -> Result<&VolumeRecord, Status> {
        // The quota does not count it.
        self.visible(name).and_then(|record| {
            if record.is_snapshot_export { self.denied(message!("scope-export")) } else { Ok(record) }
        })
    }

    /// The same, or the export of a snapshot.
    pub(crate) fn visible(&self, name: &str) -> Result<&VolumeRecord, Status> {
        let name = parsed::<VolumeName>(name.split('@').next().unwrap_or_default())?;
        let found = self.state.volume(&name).filter(|record| self.contains(record));
        found.ok_or_else(|| status(Rejection::NoSuchVolume(name).into()))
    }

    /// Allows a call for one of the scope's volumes.
    pub(crate) fn own(&self, name: &str) -> Allowed {
        self.volume(name).map(|_| None)
    }

    /// Allows a call after which a volume's data can grow. The quota has counted only the data of a retired one.
    pub(crate) fn in_use(&self, name: &str) -> Allowed {
        let record = self.volume(name)?;
        let is_counted = name.contains('@') || !record.is_retired();
        Ok((!is_counted).then(|| Need::Inherited(record.name.clone(), record.size_bytes, record.id)))
    }

    /// The scope's deleted volume with this name or WWID, if it is retained for its snapshots.
    pub(crate) fn retained(&self, text: &str) -> Option<&VolumeRecord> {
        let record = self.state.snapshot_source(&retained_name(&self.state, text).parse().ok()?)?;
        (record.is_deleted() && self.contains(record)).then_some(record)
    }

    /// Allows a query about one of them or an export, or about all if `name` is empty.
    pub(crate) fn own_or_all(&self, name: &str) -> Allowed {
        if name.is_empty() { Ok(None) } else { self.visible(name).map(|_| None) }
    }

    /// The name of the scope's volume that has `text` as its name, WWID or target name.
    pub(crate) fn identified(&self, text: &str) -> String {
        let is_it = |record: &&VolumeRecord| identity(&self.state, record).is_identified_by(text);
        let found = self
            .visible(text)
            .ok()
            .or_else(|| self.state.live_volumes().filter(|record| self.contains(record)).find(is_it));
        found.map_or_else(|| text.to_owned(), |record| record.name.to_string())
    }

    /// The scope's deleted volume with this name.
    pub(crate) fn deleted_volume(&self, name: &str) -> Result<&VolumeRecord, Status> {
        let name = parsed::<VolumeName>(name)?;
        let found = self.state.deleted_volume(&name).filter(|record| self.contains(record));
        found.ok_or_else(|| status(Rejection::NoDeletedVolume(name).into()))
    }

    /// Allows a new volume, and gives it the scope's label. It may already exist only in the scope.
    pub(crate) fn new_volume(
        &self,
        name: &str,
        size_bytes: u64,
        labels: &mut BTreeMap<String, String>,
        if_not_exists: &mut bool,
    ) -> Allowed {
        self.check_labels(labels)?;
        self.check_name(name)?;
        labels.insert(self.scope.key.clone(), self.scope.value.clone());
        *if_not_exists &= self.volume(name).is_ok();
        if self.volume(name).is_err() {
            self.check_count(1)?;
        }
        let is_counted = |known: &VolumeRecord| size_bytes <= known.size_bytes && !known.is_retired();
        let need =
            if *if_not_exists && self.volume(name).is_ok_and(is_counted) { Need::Again } else { Need::Size };
        Ok(Some(need(parsed(name)?, size_bytes)))
    }

    /// Refuses `added` more volumes beyond the scope's limit.
    pub(crate) fn check_count(&self, added: usize) -> Result<(), Status> {
        self.added.fetch_max(added, Ordering::Relaxed);
        self.state.check_scope_volumes(&self.scope, added).map_err(|full| status(full.into()))
    }

    /// The same for an undeletion. The default limit has counted the volume already.
    pub(crate) fn check_undeletion(&self) -> Result<(), Status> {
        let (count, limit) = self.state.scope_volumes(&self.scope);
        let is_full = count >= limit && self.state.volume_limit_of(&self.scope.label()).is_some();
        if is_full { self.check_count(1) } else { Ok(()) }
    }

    /// The same for access to `VOLUME@SNAPSHOT`, which takes a volume unless the snapshot is exported already.
    pub(crate) fn check_export(&self, name: &str) -> Result<(), Status> {
        let Some((_, snapshot)) = name.split_once('@') else { return Ok(()) };
        let id = self.visible(name)?.id;
        let exports = self.state.live_volumes().filter(|record| record.is_snapshot_export);
        let is_exported = exports
            .filter_map(|record| record.origin.as_ref())
            .any(|origin| origin.volume == id && origin.snapshot_name == snapshot);
        if is_exported { Ok(()) } else { self.check_count(1) }
    }

    /// Refuses a name that a deleted volume outside the scope would have to give up, with its target name.
    pub(crate) fn check_name(&self, name: &str) -> Result<(), Status> {
        let name = parsed(name)?;
        match self.state.deleted_volume(&name).is_some_and(|record| !self.contains(record)) {
            true => Err(status(Rejection::VolumeExists(name).into())),
            false => Ok(()),
        }
    }

    /// Allows deleting a volume or one of its snapshots, unless that could purge a deleted clone outside the scope.
    pub(crate) fn deletion(&self, record: &VolumeRecord, is_deferred: bool) -> Allowed {
        let mut family = BTreeSet::from([record.id]);
        // A clone has a higher number than its origin.
        let mut clones = self.state.volumes().filter(|other| {
            other
                .origin
                .as_ref()
                .is_some_and(|origin| family.contains(&origin.volume) && family.insert(other.id))
        });
        if !is_deferred && clones.any(|clone| clone.is_deleted() && !self.contains(clone)) {
            self.denied(message!("scope-clone"))
        } else {
            Ok(None)
        }
    }

    /// Removes the names of other volumes from one of the scope's.
    pub(crate) fn hide_others(&self, volume: &mut Volume) {
        for name in [&mut volume.origin, &mut volume.needed_by] {
            if self.visible(name).is_err()
                && self.deleted_volume(name.split('@').next().unwrap_or_default()).is_err()
            {
                name.clear();
            }
        }
        volume
            .replication
            .iter_mut()
            .for_each(|replication| replication.group.retain(|name| self.visible(name).is_ok()));
    }

    /// Allows a volume to get this size.
    pub(crate) fn sized(&self, name: &str, size_bytes: u64) -> Allowed {
        let record = self.volume(name)?;
        if size_bytes < record.size_bytes {
            self.check_reserve(record.limits.reserved_bytes, size_bytes)?;
        }
        Ok((size_bytes > record.size_bytes).then(|| Need::Size(record.name.clone(), size_bytes)))
    }

    /// Refuses labels that take a volume out of the scope, or into another.
    pub(crate) fn check_labels(&self, labels: &BTreeMap<String, String>) -> Result<(), Status> {
        let is_foreign = |(key, value): &(&String, &String)| match **key == self.scope.key {
            true => **value != self.scope.value,
            false => self.state.scopes().any(|other| (&other.key, &other.value) == (key, value)),
        };
        labels.iter().find(is_foreign).map_or(Ok(()), |(key, _)| self.denied(message!("scope-label", key)))
    }

    /// Refuses to reserve more of the pool than the volume's size, which the quota limits. Other volumes may have to give way to
    /// a reservation, so it needs an administrator's token.
    pub(crate) fn check_reserve(&self, reserved_bytes: u64, size_bytes: u64) -> Result<(), Status> {
        if reserved_bytes > size_bytes || (reserved_bytes > 0 && self.role < Role::Administrator) {
            self.denied(message!("scope-reserve"))
        } else {
            Ok(())
        }
    }

    /// Refuses a schedule or a retention window under a quota, because their snapshots are taken without the token.
    pub(crate) fn check_automatic_snapshots(&self, are_wanted: bool) -> Result<(), Status> {
        if are_wanted && self.scope.quota_bytes.is_some() {
            self.denied(message!("scope-schedule"))
        } else {
            Ok(())
        }
    }

    /// Refuses an operator a protected snapshot, whose space not even an administrator could free.
    pub(crate) fn check_protection(&self, is_wanted: bool) -> Result<(), Status> {
        if is_wanted && self.role < Role::Administrator {
            self.denied(message!("scope-protection"))
        } else {
            Ok(())
        }
    }

    /// Refuses to let an operator raise or remove a limit, where 0 is none.
    pub(crate) fn check_limit(&self, present: u64, wanted: Option<u64>) -> Result<(), Status> {
        let is_raised = present > 0 && wanted.is_some_and(|wanted| wanted == 0 || wanted > present);
        if is_raised && self.role < Role::Administrator {
            self.denied(message!("scope-limit"))
        } else {
            Ok(())
        }
    }

    /// Replaces the text of an error that names a volume outside the scope. Its code stays.
    pub(crate) fn hide_in_error(&self, refusal: Status) -> Status {
        if error::code(&refusal) == "volume-exists" || !self.names_others(&error::message(&refusal)) {
            return refusal;
        }
        let (text, id) = (message!("scope-other-volume").to_string(), error::code(&refusal).to_owned());
        let mut hidden = Status::new(refusal.code(), text);
        if let Ok(code) = id.parse() {
            hidden.metadata_mut().insert(error::CODE_KEY, code);
        }
        hidden
    }

    fn names_others(&self, message: &Message) -> bool {
        message.arguments().iter().any(|(key, value)| {
            let name = value.as_str().parse().ok().filter(|_| ["volume", "clone"].contains(&key.as_str()));
            let record = name.and_then(|name| self.state.volume(&name).or(self.state.deleted_volume(&name)));
            record.is_some_and(|record| !self.contains(record)) || self.names_others(value)
        })
    }

    /// Whether an answer may show this volume.
    pub(crate) fn shows(&self, volume: &Volume) -> bool {
        self.state
            .volume_by_id(gemel_base::units::VolumeId(volume.id))
            .is_some_and(|record| self.contains(record))
    }

    /// Removes the items that concern other volumes.
    pub(crate) fn keep_own<T>(&self, items: &mut Vec<T>, volume: impl Fn(&T) -> &str) {
        let own: BTreeSet<&str> = self
            .state
            .live_volumes()
            .chain(self.state.retained_volumes())
            .filter(|record| self.contains(record))
            .map(|record| record.name.as_str())
            .collect();
        items.retain(|item| own.contains(volume(item)));
    }

    /// Whether the token may see an access list entry and map volumes to it: all but the hosts and groups of other scopes.
    pub(crate) fn may_map_to(&self, entry: &str) -> bool {
        let is_others = |entry: &AllowedInitiator| {
            self.state.owner_of(entry).is_some_and(|label| *label != self.scope.label())
        };
        match entry.parse() {
            Ok(AllowedInitiator::Named(initiator)) => !self
                .foreign_entries()
                .any(|other| is_others(&other) && self.state.members(&other).contains(&initiator)),
            entry => !entry.is_ok_and(|entry| is_others(&entry)),
        }
    }

    /// Whether the scope has created a host or group.
    fn has_created(&self, entry: &str) -> bool {
        entry.parse().is_ok_and(|entry| self.state.owner_of(&entry) == Some(&self.scope.label()))
    }

    /// Whether this is a host of the scope, or a group that it manages.
    pub(crate) fn may_use(&self, entry: &str) -> bool {
        entry.starts_with("host:") && self.has_created(entry) || self.own_host(entry).is_ok()
    }

    /// Allows what a host does to connect its disks, whatever else an administrator has given it.
    pub(crate) fn use_host(&self, name: &str) -> Allowed {
        let host = name.trim_start_matches("host:");
        let entry = format!("host:{host}");
        if !self.state.has_entry(&parsed(&entry)?) {
            return Err(error::status(Code::NotFound, message!("named-host-not-found", host)));
        }
        if self.has_created(&entry) { Ok(None) } else { self.denied(message!("scope-host", host = entry)) }
    }

    /// Whether a host of the scope has all these initiators and, if `is_exact`, no others.
    pub(crate) fn is_registered(&self, entry: &str, initiators: &[String], is_exact: bool) -> bool {
        let wanted: Result<BTreeSet<InitiatorName>, _> = initiators.iter().map(|name| name.parse()).collect();
        let (Ok(host), Ok(wanted)) = (entry.parse::<AllowedInitiator>(), wanted) else { return false };
        let members = self.state.members(&host);
        self.has_created(entry)
            && wanted.iter().all(|name| members.contains(name))
            && (!is_exact || wanted.len() == members.len())
    }

    /// Allows new CHAP secrets, which a host sets before its first login. They must not replace an administrator's that guard
    /// other volumes.
    pub(crate) fn set_chap(&self, entry: &str) -> Allowed {
        let (host, state) = (parsed::<AllowedInitiator>(entry)?, &self.state);
        if !matches!(host, AllowedInitiator::Host(_)) || !self.has_created(entry) {
            return self.own_host(entry);
        }
        let (in_force, mut guarded) = (state.chap_in_force(), state.members(&host));
        guarded.retain(|initiator| {
            in_force.get(initiator).is_some_and(|(owner, _)| *owner != host || state.has_foreign_chap(owner))
        });
        let others = state.volumes().filter(|record| !self.contains(record));
        let allowed = BTreeSet::from_iter(others.flat_map(|record| &record.access));
        match allowed.into_iter().all(|other| state.members(other).is_disjoint(&guarded)) {
            true => Ok(None),
            false => self.denied(message!("scope-chap", host)),
        }
    }

    /// Whether a host or group belongs to the scope, and reaches nothing else.
    pub(crate) fn manages(&self, entry: &AllowedInitiator) -> bool {
        let members = self.state.members(entry);
        self.state.owner_of(entry) == Some(&self.scope.label())
            && !self.foreign_entries().any(|other| other == *entry)
            && !self.foreign_initiators().iter().any(|initiator| members.contains(initiator))
    }

    /// Allows a change of a host or group that adds these members. A new one is created as the scope's.
    pub(crate) fn change_host(&self, entry: &str, added: &[&[String]]) -> Allowed {
        let entry = parsed::<AllowedInitiator>(entry)?;
        let added = added
            .iter()
            .copied()
            .flatten()
            .map(|member| parsed(member))
            .collect::<Result<BTreeSet<AllowedInitiator>, _>>()?;
        let foreign = self.foreign_initiators();
        let is_free = |member: &&AllowedInitiator| match member {
            AllowedInitiator::Named(initiator) => !foreign.contains(initiator),
            member => self.manages(member),
        };
        if let Some(host) = added.iter().find(|member| !is_free(member)) {
            return self.denied(message!("scope-host", host));
        }
        match entry {
            _ if self.manages(&entry) => Ok(None),
            AllowedInitiator::Host(_) | AllowedInitiator::Group(_) if !self.state.has_entry(&entry) => {
                Ok(Some(Need::Ownership(entry)))
            }
            _ => self.denied(message!("scope-host", host = entry)),
        }
    }

    /// Allows a call for an existing host or group of the scope.
    pub(crate) fn own_host(&self, entry: &str) -> Allowed {
        let entry = parsed(entry)?;
        if self.manages(&entry) { Ok(None) } else { self.denied(message!("scope-host", host = entry)) }
    }

    fn contains(&self, record: &VolumeRecord) -> bool {
        self.state.is_in_scope(&self.scope, record)
    }

    /// The entries that have access to other volumes, or were set up outside the scope.
    fn foreign_entries(&self) -> impl Iterator<Item = AllowedInitiator> {
        let state = &self.state;
        let hosts = state.hosts().map(|(name, _)| AllowedInitiator::Host(name.clone()));
        let groups = state.host_groups().map(|(name, _)| AllowedInitiator::Group(name.clone()));
        let named = hosts.chain(groups).filter(|entry| state.owner_of(entry) != Some(&self.scope.label()));
        let allowed: BTreeSet<_> = state
            .volumes()
            .filter(|record| !self.contains(record))
            .flat_map(|record| &record.access)
            .collect();
        let with_chap = state.chap_initiators().map(|(name, _)| AllowedInitiator::Named(name.clone()));
        named.chain(allowed.into_iter().cloned()).chain(with_chap)
    }

    fn foreign_initiators(&self) -> BTreeSet<InitiatorName> {
        self.foreign_entries()
            .flat_map(|entry| Vec::from_iter(self.state.members(&entry).into_iter().cloned()))
            .collect()
    }
}

fn parsed<T: std::str::FromStr<Err = gemel_cluster::name::NameError>>(text: &str) -> Result<T, Status> {
    text.parse().map_err(|cause: T::Err| status(cause.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::Call;
    use gemel_rpc::management::{CloneVolumeRequest, Replication};

    /// With `if_not_exists`, the answer is a volume that an administrator may have replicated together with others.
    #[test]
    fn the_answer_to_a_clone_names_no_volume_outside_the_scope() {
        let scope = Scope { key: "tenant".to_owned(), value: "blue".to_owned(), quota_bytes: None };
        let tenant =
            Tenant { state: Arc::default(), scope, role: Role::Operator, added: AtomicUsize::new(0) };
        let replication = Replication { group: vec!["other".to_owned()], ..Replication::default() };
        let mut clone = Volume { replication: Some(replication), ..Volume::default() };
        CloneVolumeRequest::filter(&mut clone, &tenant);
        assert_eq!(clone.replication, Some(Replication::default()));
    }
}
