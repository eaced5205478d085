//! The data plane's copy of the access rules: which initiator may use which volume.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};

use gemel_base::units::{Version, VolumeId};
use gemel_node::engine::{AccessRules, ChapRule};
use gemel_scsi::write_access::WriteAccess;

/// Matches every initiator in an access list.
pub const EVERYONE: &str = "*";

/// The current rules, indexed for logins.
#[derive(Default)]
pub struct Access {
    allowed: RefCell<HashMap<VolumeId, HashSet<String>>>,
    chap: RefCell<HashMap<String, ChapRule>>,
    write_access: RefCell<HashMap<VolumeId, WriteAccess>>,
    pinned: RefCell<HashMap<VolumeId, Version>>,
    require_chap: Cell<bool>,
}

impl Access {
    /// Rules that deny all access.
    #[must_use]
    pub fn new(require_chap: bool) -> Self {
        Self { require_chap: Cell::new(require_chap), ..Self::default() }
    }

    /// Replaces the rules. Returns the volumes to which an initiator may have lost some access.
    pub fn replace(&self, rules: AccessRules) -> Vec<VolumeId> {
        let normal = |name: String| name.to_ascii_lowercase();
        let allowed = rules.allowed.into_iter();
        let allowed = allowed.map(|(volume, names)| (volume, names.into_iter().map(normal).collect()));
        let before = self.allowed.replace(allowed.collect());
        let loses = |(volume, names): &(VolumeId, HashSet<String>)| {
            names.iter().any(|name| !self.may_use(name, *volume))
        };
        let mut narrowed: Vec<_> = before.into_iter().filter(loses).map(|(volume, _)| volume).collect();
        let changed =
            rules.write_access.iter().filter(|(volume, rules)| self.write_access(*volume) != *rules);
        narrowed.extend(changed.map(|(volume, _)| *volume));
        self.write_access.replace(rules.write_access.into_iter().collect());
        self.pinned.replace(rules.pinned.into_iter().collect());
        let chap = rules.chap.into_iter().map(|rule| (rule.initiator.to_ascii_lowercase(), rule));
        self.chap.replace(chap.collect());
        narrowed
    }

    /// Whether an initiator may use a volume. The name must be in lower case.
    pub fn may_use(&self, initiator: &str, volume: VolumeId) -> bool {
        let allowed = self.allowed.borrow();
        let names = allowed.get(&volume);
        names.is_some_and(|names| names.contains(initiator) || names.contains(EVERYONE))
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
        self.chap.borrow().get(initiator).cloned()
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
