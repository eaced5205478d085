//! The data plane's copy of the access rules: which initiator may use which volume, and the shared targets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use gemel_base::nqn::is_nqn;
use gemel_base::units::{Version, VolumeId};
use gemel_node::engine::{AccessRules, ChapRule, Credentials};
use gemel_node::volume_access::VolumeAccess;
use gemel_scsi::write_access::WriteAccess;

/// Matches every iSCSI initiator in an access list.
pub(crate) const EVERYONE: &str = "*";

/// The current rules, indexed for logins.
#[derive(Default)]
pub struct Access {
    allowed: RefCell<HashMap<VolumeId, HashSet<String>>>,
    /// Each initiator's present credentials, and then its former ones.
    chap: RefCell<HashMap<String, Vec<ChapRule>>>,
    write_access: RefCell<HashMap<VolumeId, WriteAccess>>,
    pinned: RefCell<HashMap<VolumeId, Version>>,
    /// The host of each initiator that has one.
    pub(crate) hosts: RefCell<HashMap<String, String>>,
    pub(crate) require_chap: bool,
    /// Whether this node is out of contact with its cluster, which may have changed rules and volumes.
    pub(crate) may_be_outdated: Cell<bool>,
    /// By name.
    pub(crate) targets: RefCell<BTreeMap<String, Arc<SharedTarget>>>,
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
    pub fn new(require_chap: bool, rules: AccessRules) -> Self {
        let access = Self { require_chap, ..Self::default() };
        access.set_chap(rules.chap);
        rules.volumes.into_iter().for_each(|(id, rules)| _ = access.set(id, rules));
        access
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

    /// The shared target with this name, if `initiator` may log in to it.
    pub(crate) fn target_for(&self, initiator: &str, name: &str) -> Option<Arc<SharedTarget>> {
        self.targets.borrow().get(name).filter(|target| target.members.contains(initiator)).cloned()
    }

    /// Whether an initiator may use a volume. The name must be in lower case.
    pub(crate) fn may_use(&self, initiator: &str, volume: VolumeId) -> bool {
        let allowed = self.allowed.borrow();
        let names = allowed.get(&volume);
        names.is_some_and(|names| names.contains(initiator) || names.contains(EVERYONE) && !is_nqn(initiator))
    }

    /// Who may write to a volume; empty if all of its initiators may.
    pub(crate) fn write_access(&self, volume: VolumeId) -> WriteAccess {
        self.write_access.borrow().get(&volume).cloned().unwrap_or_default()
    }

    /// The snapshot that hosts read instead of a volume's current contents.
    pub(crate) fn pinned(&self, volume: VolumeId) -> Option<Version> {
        self.pinned.borrow().get(&volume).copied()
    }

    /// The CHAP credentials of an initiator.
    pub fn chap(&self, initiator: &str) -> Option<ChapRule> {
        self.chap.borrow().get(initiator)?.first().cloned()
    }

    /// The replaced credentials that an initiator may still use, newest first.
    pub(crate) fn former_chap(&self, initiator: &str) -> Vec<Credentials> {
        self.chap
            .borrow()
            .get(initiator)
            .into_iter()
            .flatten()
            .skip(1)
            .filter_map(|rule| rule.secrets.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_may_use_a_volume_until_allowed() {
        let access = Access::new(false, Default::default());
        let (one, two) = (VolumeId(1), VolumeId(2));
        assert!(!access.may_use("iqn.a", one));
        let allow = |volume, name: &str| {
            access.set(volume, VolumeAccess { allowed: vec![name.to_owned()], ..VolumeAccess::default() })
        };
        for _ in 0..2 {
            assert!(!allow(one, "IQN.a") && !allow(two, EVERYONE));
        }
        assert!(access.may_use("iqn.a", one) && !access.may_use("iqn.b", one));
        assert!(access.may_use("iqn.b", two));
        assert!(!allow(one, "iqn.a") && allow(two, "iqn.a"));
        assert!(access.set(one, VolumeAccess::default()) && access.set(two, VolumeAccess::default()));
        assert!(!access.may_use("iqn.a", one) && !access.may_use("iqn.b", two));
    }
}
