//! Derives the access rules and the shared targets from the control state.
//!
//! Guarantees: the access lists, the CHAP credentials and the LUNs of one state take effect together. Only what has changed
//! since the previous state is derived again.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use super::access::{Access, SharedTarget};
use gemel_base::nqn::is_nqn;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::volume::Redundancy;
use gemel_node::internal_requests::ChapSource;
use gemel_node::volume_access::{VolumeAccess, has_same_access, volume_access};

/// Follows the control state, once it has a source of credentials.
pub(super) struct AccessFollower {
    node: NodeName,
    access: Rc<Access>,
    chap: RefCell<Option<ChapSource>>,
    applied: RefCell<Option<Arc<ControlState>>>,
}

/// What sessions and logical units must learn of a change of the access rules.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AccessChange {
    /// The volumes whose rules have changed.
    pub(crate) volumes: Vec<VolumeId>,
    /// Those to which an initiator may have lost some access, or which have left a shared target.
    pub(crate) narrowed: BTreeSet<VolumeId>,
    /// The shared targets that have other LUNs or members, or are gone.
    pub(crate) targets: BTreeSet<String>,
}

impl AccessFollower {
    pub(super) fn new(node: NodeName, access: Rc<Access>) -> Self {
        Self { node, access, chap: RefCell::default(), applied: RefCell::default() }
    }

    /// Sets the source of credentials, and takes them from it again.
    pub(super) fn set_chap_source(&self, source: ChapSource) {
        if let Some(state) = &*self.applied.borrow() {
            self.access.set_chap(source(state));
        }
        self.chap.replace(Some(source));
    }

    pub(super) fn follow(&self, state: &Arc<ControlState>) -> AccessChange {
        let mut change = AccessChange::default();
        let Some(chap) = self.chap.borrow().clone() else { return change };
        let before = self.applied.replace(Some(state.clone()));
        if before.as_ref().is_some_and(|before| Arc::ptr_eq(before, state)) {
            return change;
        }
        let comparable = before.as_deref().filter(|before| before.has_same_hosts(state));
        if comparable.is_none() {
            self.access.set_chap(chap(state));
            let members = state
                .hosts()
                .flat_map(|(host, names)| names.iter().map(move |name| (name.to_string(), host.to_string())));
            self.access.hosts.replace(members.collect());
        }
        let mut ids = state.changed_volumes(before.as_deref());
        if comparable.is_none() {
            ids.extend(state.changed_volumes(None));
        }
        for id in ids {
            let known = comparable.and_then(|before| Some((before, before.volume_by_id(id)?)));
            let access = match state.volume_by_id(id) {
                Some(record) if known.is_some_and(|known| has_same_access(known, (state, record))) => {
                    continue;
                }
                Some(record) => volume_access(state, record),
                None => VolumeAccess::default(),
            };
            change.volumes.push(id);
            change.narrowed.extend(self.access.set(id, access).then_some(id));
        }
        self.follow_targets(comparable, state, &mut change);
        change
    }

    fn follow_targets(&self, before: Option<&ControlState>, state: &ControlState, change: &mut AccessChange) {
        let mut former = self.access.targets.take();
        let mut targets = BTreeMap::new();
        for ((owner, stored), is_nvme) in
            state.shared_targets().flat_map(|shared| [(shared, false), (shared, true)])
        {
            let name = if is_nvme { state.subsystem_name(owner) } else { state.shared_target_name(owner) };
            let Some(name) = name else { continue };
            let is_same = before
                .and_then(|before| before.shared_target(owner))
                .is_some_and(|current| std::ptr::eq(current, &**stored));
            // Deleting a volume hides its LUN.
            let has_owner =
                |id: &VolumeId| state.volume_by_id(*id).is_some_and(|volume| volume.access.contains(owner));
            let target = match former.remove(&name) {
                Some(known) if is_same && !change.volumes.iter().any(has_owner) => known,
                known => {
                    let target = self.target(state, owner, is_nvme);
                    change.note(&name, known.as_deref(), &target);
                    Arc::new(target)
                }
            };
            targets.insert(name, target);
        }
        former.iter().for_each(|(name, gone)| change.note(name, Some(gone), &SharedTarget::default()));
        self.access.targets.replace(targets);
    }

    fn target(&self, state: &ControlState, owner: &AllowedInitiator, is_nvme: bool) -> SharedTarget {
        let members = state
            .members(owner)
            .into_iter()
            .map(ToString::to_string)
            .filter(|name| is_nqn(name) == is_nvme)
            .collect();
        let mut target = SharedTarget { members, ..SharedTarget::default() };
        for (lun, id) in state.shared_target(owner).into_iter().flat_map(|stored| stored.luns()) {
            match state.volume_by_id(id).filter(|record| !record.is_deleted() && state.is_nvme(id) == is_nvme)
            {
                Some(record) if record.redundancy == Redundancy::Local && record.primary != self.node => {
                    target.elsewhere.push((lun, id));
                }
                Some(_) => target.luns.push((lun, id)),
                None => {}
            }
        }
        target
    }
}

impl AccessChange {
    fn note(&mut self, name: &str, before: Option<&SharedTarget>, now: &SharedTarget) {
        if let Some(before) = before.filter(|before| *before != now) {
            self.targets.insert(name.to_owned());
            let removed = before.luns.iter().filter(|(lun, id)| now.volume(*lun) != Some(*id));
            self.narrowed.extend(removed.map(|(_, id)| *id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::Command;
    use gemel_node::engine::ChapRule;

    const ONE: &str = "iqn.2020-01.test:one";

    /// Applies commands in their stored form, and follows the result.
    fn step(follower: &AccessFollower, state: &mut ControlState, commands: &str) -> AccessChange {
        for command in serde_json::from_str::<Vec<Command>>(commands).unwrap() {
            state.apply(state.applied_index() + 1, command).unwrap();
        }
        follower.follow(&Arc::new(state.clone()))
    }

    #[test]
    fn only_what_changed_is_reported() {
        let access = Rc::new(Access::new(false, Default::default()));
        let (follower, mut state) =
            (AccessFollower::new("a".parse().unwrap(), access.clone()), ControlState::new());
        follower.set_chap_source(Arc::new(|state| {
            let rule = |name: &_| ChapRule { initiator: ToString::to_string(name), secrets: None };
            state.chap_in_force().into_keys().map(rule).collect()
        }));
        let volume = |name: &str, node: &str| {
            format!(
                r#"{{"create_volume": {{"name": "{name}", "size_bytes": 1048576, "sector": 512, "redundancy": "local",
                    "primary": "{node}", "created_unix_ms": 1}}}},
                {{"hosts": {{"map": {{"volume": "{name}", "owner": "host:h", "lun": "auto", "is_read_only": false, "force": false}}}}}}"#
            )
        };
        let founding = format!(
            r#"[{{"create_cluster": {{"name": "c", "uuid": "{}", "created_unix_ms": 1}}}},
                {{"add_node": {{"name": "a"}}}}, {{"add_node": {{"name": "b"}}}},
                {{"hosts": {{"change": {{"name": "h", "added": ["{ONE}"], "removed": []}}}}}}, {}, {}]"#,
            "07".repeat(16),
            volume("x", "a"),
            volume("there", "b"),
        );
        step(&follower, &mut state, &founding);
        let name = state.shared_target_name(&"host:h".parse().unwrap()).unwrap();
        let luns = || access.target_for(ONE, &name).unwrap().luns.clone();
        let [x, y] = [1, 3].map(VolumeId);
        assert_eq!(luns(), [(0, x)]);

        let change = |volume, narrowed: &[VolumeId]| AccessChange {
            volumes: vec![volume],
            narrowed: narrowed.iter().copied().collect(),
            targets: [name.clone()].into(),
        };
        assert_eq!(step(&follower, &mut state, &format!("[{}]", volume("y", "a"))), change(y, &[]));
        let rename = r#"[{"rename_volume": {"name": "y", "new_name": "z"}}]"#;
        assert_eq!(step(&follower, &mut state, rename), AccessChange::default());
        let delete = r#"[{"trash_volume": {"name": "x", "force": false, "deleted_unix_ms": 1}}]"#;
        assert_eq!(step(&follower, &mut state, delete), change(x, &[x]));
        assert_eq!((luns(), access.may_use(ONE, x)), (vec![(2, y)], false));
        assert_eq!(step(&follower, &mut state, r#"[{"undelete_volume": {"name": "x"}}]"#), change(x, &[]));
        assert_eq!(luns(), [(0, x), (2, y)]);

        let replace = format!(
            r#"[{{"hosts": {{"set_chap": {{"owner": "host:h", "chap": {{"incoming": {{"user": "u", "secret": "twelve or more"}}}}}}}}}},
                {{"hosts": {{"change": {{"name": "h", "added": ["iqn.2020-01.test:two"], "removed": ["{ONE}"]}}}}}}]"#
        );
        assert!(step(&follower, &mut state, &replace).narrowed.is_superset(&[x, y].into()));
        assert!(access.target_for(ONE, &name).is_none() && access.chap("iqn.2020-01.test:two").is_some());
    }
}
