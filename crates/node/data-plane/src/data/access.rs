//! The data plane's copy of the access rules: which initiator may use which volume, and the shared targets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use gemel_base::nqn::is_nqn;
use gemel_base::units::{Version, VolumeId};
use gemel_node::engine::{AccessRules, ChapRule, ChapSecrets};
use gemel_node::volume_access::VolumeAccess;
use gemel_scsi::write_access::WriteAccess;

/// Matches every iSCSI initiator in an access list.
pub const EVERYONE: &str = "*";

/// The current rules, indexed for logins.
#[derive(Default)]
pub struct Access {
    allowed: RefCell<HashMap<VolumeId, HashSet<String>>>,
    /// Each initiator's present credentials, and then its former ones.
    chap: RefCell<HashMap<String, Vec<ChapRule>>>,
    write_access: RefCell<HashMap<VolumeId, WriteAccess>>,
    pinned: RefCell<HashMap<VolumeId, Version>>,
    require_chap: Cell<bool>,
    /// Whether this node is out of contact with its cluster, which may have changed rules and volumes.
    pub(crate) may_be_outdated: Cell<bool>,
    /// Whether the first rules have arrived.
    pub(crate) has_rules: Cell<bool>,
    /// By name.
    targets: RefCell<BTreeMap<String, Arc<SharedTarget>>>,
}

/// The target or the subsystem of a host or group, as this node presents it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SharedTarget {
    /// The initiators that may log in.
    pub(crate) members: HashSet<String>,
    /// The volumes by LUN, ascending.
    pub(crate) luns: Vec<(u16, VolumeId)>,
    /// The LUNs that only the other node presents.
    pub(crate) elsewhere: Vec<(u16, VolumeId)>,
}

impl SharedTarget {
    pub(crate) fn volume(&self, lun: u16) -> Option<VolumeId> {
        Some(self.luns[self.luns.binary_search_by_key(&lun, |(number, _)| *number).ok()?].1)
    }
}

impl Access {
    /// Rules that deny all access.
    pub fn new(require_chap: bool) -> Self {
        Self { require_chap: Cell::new(require_chap), ..Self::default() }
    }

    /// Replaces the rules. Returns the volumes to which an initiator may have lost some access.
    pub fn replace(&self, rules: AccessRules) -> Vec<VolumeId> {
        let mut volumes: HashMap<_, _> =
            self.allowed.borrow().keys().map(|id| (*id, VolumeAccess::default())).collect();
        for (id, allowed) in rules.allowed {
            volumes.entry(id).or_default().allowed = allowed;
        }
        for (id, write_access) in rules.write_access {
            volumes.entry(id).or_default().write_access = Some(write_access);
        }
        for (id, pinned) in rules.pinned {
            volumes.entry(id).or_default().pinned = Some(pinned);
        }
        self.set_chap(rules.chap);
        self.has_rules.set(true);
        volumes.into_iter().filter_map(|(id, access)| self.set(id, access).then_some(id)).collect()
    }

    /// Replaces the rules of one volume. Returns whether an initiator may have lost some access.
    pub(crate) fn set(&self, volume: VolumeId, access: VolumeAccess) -> bool {
        fn put<T>(table: &RefCell<HashMap<VolumeId, T>>, volume: VolumeId, value: Option<T>) -> Option<T> {
            match value {
                Some(value) => table.borrow_mut().insert(volume, value),
                None => table.borrow_mut().remove(&volume),
            }
        }
        let VolumeAccess { allowed, write_access, pinned } = access;
        let is_restricted = write_access.as_ref().is_some_and(|rules| self.write_access(volume) != *rules);
        let has_rules = !allowed.is_empty() || write_access.is_some() || pinned.is_some();
        let allowed = has_rules.then(|| allowed.iter().map(|name| name.to_ascii_lowercase()).collect());
        put(&self.write_access, volume, write_access);
        put(&self.pinned, volume, pinned);
        let before = put(&self.allowed, volume, allowed);
        is_restricted || before.iter().flatten().any(|name| !self.may_use(name, volume))
    }

    pub(crate) fn set_chap(&self, rules: Vec<ChapRule>) {
        let mut chap: HashMap<_, Vec<_>> = HashMap::new();
        for rule in rules.into_iter().rev() {
            chap.entry(rule.initiator.to_ascii_lowercase()).or_default().push(rule);
        }
        self.chap.replace(chap);
    }

    /// The shared targets, by name.
    pub(crate) fn targets(&self) -> &RefCell<BTreeMap<String, Arc<SharedTarget>>> {
        &self.targets
    }

    /// The shared target with this name, if `initiator` may log in to it.
    pub(crate) fn target_for(&self, initiator: &str, name: &str) -> Option<Arc<SharedTarget>> {
        self.targets.borrow().get(name).filter(|target| target.members.contains(initiator)).cloned()
    }

    /// Whether an initiator may use a volume. The name must be in lower case.
    pub fn may_use(&self, initiator: &str, volume: VolumeId) -> bool {
        let allowed = self.allowed.borrow();
        let names = allowed.get(&volume);
        names.is_some_and(|names| names.contains(initiator) || names.contains(EVERYONE) && !is_nqn(initiator))
    }

    /// Who may write to a volume; empty if all of its initiators may.
    pub fn write_access(&self, volume: VolumeId) -> WriteAccess {
        self.write_access.borrow().get(&volume).cloned().unwrap_or_default()
    }

    /// The snapshot that hosts read instead of a volume's current contents.
    pub fn pinned(&self, volume: VolumeId) -> Option<Version> {
        self.pinned.borrow().get(&volume).copied()
    }

    /// The CHAP credentials of an initiator.
    pub fn chap(&self, initiator: &str) -> Option<ChapRule> {
        self.chap.borrow().get(initiator)?.first().cloned()
    }

    /// The replaced credentials that an initiator may still use, newest first.
    pub(crate) fn former_chap(&self, initiator: &str) -> Vec<ChapSecrets> {
        self.chap
            .borrow()
            .get(initiator)
            .into_iter()
            .flatten()
            .skip(1)
            .filter_map(|rule| rule.secrets.clone())
            .collect()
    }

    /// Whether initiators without CHAP credentials are refused.
    pub fn requires_chap(&self) -> bool {
        self.require_chap.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_may_use_a_volume_until_allowed() {
        let access = Access::new(false);
        let (one, two) = (VolumeId(1), VolumeId(2));
        assert!(!access.may_use("iqn.a", one));
        let allowed = vec![(one, vec!["IQN.a".to_owned()]), (two, vec![EVERYONE.to_owned()])];
        assert_eq!(access.replace(AccessRules { allowed: allowed.clone(), ..AccessRules::default() }), []);
        assert_eq!(access.replace(AccessRules { allowed, ..AccessRules::default() }), []);
        assert!(access.may_use("iqn.a", one) && !access.may_use("iqn.b", one));
        assert!(access.may_use("iqn.b", two));
        let allowed = vec![(one, vec!["iqn.a".to_owned()]), (two, vec!["iqn.a".to_owned()])];
        assert_eq!(access.replace(AccessRules { allowed, ..AccessRules::default() }), [two]);
        access.replace(AccessRules::default());
        assert!(!access.may_use("iqn.a", one) && !access.may_use("iqn.b", two));
    }
}
