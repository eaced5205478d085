//! Permission for what a call does to a volume's policies through its labels.
//!
//! Guarantees: no caller brings a volume under a policy that does what the caller could not set up itself, and only an
//! administrator without a scope takes a volume out of one. The exception is a policy that an administrator has offered to a
//! platform, by attaching it to the platform's scope or to a label that the platform's driver sets.
//! An operator may also create an empty volume under any policy: that sends no existing data away.

use std::collections::BTreeMap;

use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::{Policy, PolicyRules, is_scratch};
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::user::Role;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_replication::recovery::rehearsal::MARK;

type Labels = BTreeMap<String, String>;

/// How a call gives labels to the volume with this name.
#[derive(Clone, Copy)]
pub(crate) enum Labelling<'a> {
    /// It creates an empty volume with them. If the flag is set and the volume exists, it sets them.
    Empty(&'a str, &'a Labels, bool),
    /// It creates a clone with them.
    New(&'a str, &'a Labels),
    /// It sets them. An empty value removes a label.
    Set(&'a str, &'a Labels),
    /// It undeletes the volume, with the labels that it had.
    Undelete(&'a str),
}

/// What a caller may do.
#[derive(Clone, Copy)]
pub(crate) struct Authority<'a> {
    pub role: Role,
    pub scope: Option<&'a Scope>,
}

impl Authority<'_> {
    /// Refuses a labelling whose effect is beyond this caller.
    pub(crate) fn check(self, state: &ControlState, labelling: Labelling<'_>) -> Result<(), Message> {
        if self.role >= Role::Administrator && self.scope.is_none() {
            return Ok(());
        }
        // This label decides what the end of a rehearsal deletes, and what a promotion takes away from the platform.
        if let Labelling::New(volume, labels)
        | Labelling::Set(volume, labels)
        | Labelling::Empty(volume, labels, _) = labelling
            && let Some(mark) = labels.get(MARK)
            && volume.parse().ok().and_then(|name| state.volume(&name)?.labels.get(MARK)) != Some(mark)
        {
            return Err(message!("rehearsal-label-reserved", key = MARK));
        }
        let mut policies = state.policies().iter();
        match labelling {
            Labelling::Empty(volume, labels, true)
                if volume.parse().ok().and_then(|name| state.volume(&name)).is_some() =>
            {
                self.check(state, Labelling::Set(volume, labels))
            }
            Labelling::Empty(..) if self.scope.is_none() => Ok(()),
            Labelling::New(volume, labels) | Labelling::Empty(volume, labels, _) => {
                let is_empty = matches!(labelling, Labelling::Empty(..));
                policies.try_for_each(|policy| self.check_new(policy, volume, labels, is_empty))
            }
            Labelling::Set(volume, changed) => {
                let Some(before) = volume.parse().ok().and_then(|name| state.volume(&name)) else {
                    return self.check(state, Labelling::New(volume, changed));
                };
                let mut after = before.clone();
                after.labels.extend(changed.clone());
                after.labels.retain(|_, value| !value.is_empty());
                policies.try_for_each(|policy| self.check_change(policy, before, &after))
            }
            // It gets back the protection that it had, but must not begin to leave the site.
            Labelling::Undelete(volume) => {
                match volume.parse().ok().and_then(|name| state.deleted_volume(&name)) {
                    Some(record) if state.replication(record.id).is_none() => policies
                        .filter(|(_, policy)| policy.rules.replication.is_some())
                        .try_for_each(|policy| self.check_new(policy, volume, &record.labels, false)),
                    _ => Ok(()),
                }
            }
        }
    }

    fn check_new(
        self,
        (name, policy): (&PolicyName, &Policy),
        volume: &str,
        labels: &Labels,
        is_empty: bool,
    ) -> Result<(), Message> {
        // No operator chooses to send existing data away.
        let may_choose = is_empty || self.role >= Role::Administrator || policy.rules.replication.is_none();
        match policy.labels_among(labels).next().is_none() || self.is_offered(policy, labels, may_choose) {
            true => Ok(()),
            false => self.check_gain(name, &policy.rules, volume),
        }
    }

    /// Whether a policy applies by the scope's label or, with `may_choose`, by a driver's. If its labels form the groups, that must
    /// hold for each. Two labels make one group of theirs, which must not reach the volumes of others.
    fn is_offered(self, policy: &Policy, labels: &Labels, may_choose: bool) -> bool {
        let Some(scope) = self.scope else { return false };
        let offered = Vec::from_iter(
            policy.labels_among(labels).map(|(key, _)| scope.key == *key || may_choose && is_driver_key(key)),
        );
        let forms_groups = policy.rules.is_consistent && policy.rules.group_by.is_none();
        let is_shared = policy
            .labels
            .iter()
            .any(|(key, value)| (key, value) != (&scope.key, &scope.value) && !is_driver_key(key));
        offered.contains(&true)
            && !(forms_groups && (offered.contains(&false) || offered.len() > 1 && is_shared))
    }

    fn check_change(
        self,
        (name, policy): (&PolicyName, &Policy),
        before: &VolumeRecord,
        after: &VolumeRecord,
    ) -> Result<(), Message> {
        let (volume, is_driver) = (before.name.as_str(), self.role >= Role::Administrator);
        let is_imposed = |record: &VolumeRecord| {
            policy.volumes.contains(&record.id)
                || policy.labels_among(&record.labels).any(|(key, _)| !is_driver_key(key))
        };
        // Unlike its name, a volume's target name stays for life.
        let may_leave = match is_scratch(&after.labels) {
            true => is_scratch_name(before.target_suffix().as_str()),
            false => !is_imposed(before),
        };
        let may_join = is_driver && self.is_offered(policy, &after.labels, true);
        let is_regrouped = match &policy.rules.group_by {
            Some(key) => before.labels.get(key) != after.labels.get(key) && !is_driver,
            None => {
                let [old, new] =
                    [before, after].map(|record| Vec::from_iter(policy.labels_among(&record.labels)));
                let is_by_driver = may_join && old.iter().chain(&new).any(|(key, _)| is_driver_key(key));
                policy.rules.is_consistent && old != new && !is_by_driver
            }
        };
        match (policy.covers(before), policy.covers(after)) {
            (true, false) if !(is_driver && may_leave) => {
                Err(message!("label-needs-administrator", volume, policy = name))
            }
            // A second call could then remove the driver's label.
            (true, true) if is_driver && is_imposed(before) && !is_imposed(after) => {
                Err(message!("label-needs-administrator", volume, policy = name))
            }
            (false, true) if !may_join => self.check_gain(name, &policy.rules, volume),
            (true, true) if is_regrouped && (policy.rules.replication.is_some() || self.scope.is_some()) => {
                Err(message!("label-changes-group", volume, policy = name))
            }
            _ => Ok(()),
        }
    }

    /// An operator may attach any policy that does not replicate. A token with a scope may at most set schedules and a window, for
    /// its own volumes alone.
    fn check_gain(self, policy: &PolicyName, rules: &PolicyRules, volume: &str) -> Result<(), Message> {
        let has_groups = rules.is_consistent || rules.group_by.is_some();
        match self.scope {
            None if rules.replication.is_some() => Err(message!("label-starts-replication", volume, policy)),
            Some(scope)
                if rules.replication.is_some()
                    || has_groups
                    || scope.quota_bytes.is_some()
                    || self.role < Role::Administrator =>
            {
                Err(message!("label-policy-not-offered", volume, policy))
            }
            _ => Ok(()),
        }
    }
}

/// Whether the Proxmox plugin or the Kubernetes driver sets the label with this key.
fn is_driver_key(key: &str) -> bool {
    key == gemel_rpc::claims::POLICY || key.starts_with("pve-") || key.starts_with("csi.gemel.io/")
}

/// Whether Proxmox gives this name to a scratch disk. Earlier plugins created those without the label.
fn is_scratch_name(name: &str) -> bool {
    name.split("vm-").skip(1).any(|rest| {
        let kind = rest.trim_start_matches(|digit: char| digit.is_ascii_digit());
        kind.len() < rest.len()
            && ["-fleece-", "-cloudinit", "-state-"].iter().any(|prefix| kind.starts_with(prefix))
    })
}
