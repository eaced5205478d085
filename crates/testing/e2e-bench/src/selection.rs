//! Which groups, cases and targets the arguments select.

use crate::case::Case;
use crate::suite::Group;
use crate::{DEFAULT_GROUPS, OTHER_GROUPS, Result, aged, fresh};

/// Selected names. An empty list selects the default.
#[derive(Default)]
pub struct Selection {
    groups: Vec<String>,
    cases: Vec<&'static str>,
    targets: Vec<&'static str>,
}

impl Selection {
    /// An argument selects the group, target or case that it names. Otherwise it selects the cases and targets whose
    /// names contain it.
    pub fn parse(arguments: impl Iterator<Item = String>) -> Result<Self> {
        let mut cases: Vec<_> = all_groups().flat_map(|group| group.cases).map(|case| case.name).collect();
        cases.sort_unstable();
        cases.dedup();
        let (mut selection, targets) = (Self::default(), [fresh::TARGETS, &[crate::raw::FLOOR]].concat());
        for argument in arguments {
            let (cases_meant, targets_meant) = (meant(&argument, &cases), meant(&argument, &targets));
            if all_groups().any(|group| group.name == argument) {
                selection.groups.push(argument);
            } else if cases_meant.is_empty() && targets_meant.is_empty() {
                let groups: Vec<_> = all_groups().map(|group| group.name).collect();
                let [groups, cases, targets] = [&groups[..], &cases, &targets].map(|names| names.join(" "));
                let known = format!("groups: {groups}\ncases: {cases}\ntargets: {targets}");
                return Err(format!("unknown name {argument}\n{known}").into());
            } else {
                selection.cases.extend(cases_meant);
                selection.targets.extend(targets_meant);
            }
        }
        Ok(selection)
    }

    /// The groups that are named. If none is, the default groups that have a selected case and target. If there is
    /// none either, the fresh pool, which has most cases and all targets.
    pub fn groups(&self) -> Result<Vec<&'static Group>> {
        let has_case = |group: &&Group| group.cases.is_empty() || !self.cases_of(group.cases).is_empty();
        let has_target = |group: &&Group| {
            let is_aged = group.name == aged::GROUP.name;
            self.targets.is_empty() || is_aged && aged::TARGETS.iter().any(|name| self.has_target(name))
        };
        let is_named = |group: &&Group| self.groups.iter().any(|name| name == group.name);
        let mut groups: Vec<_> = all_groups().filter(is_named).collect();
        if groups.is_empty() {
            groups.extend(DEFAULT_GROUPS.iter().filter(has_case).filter(has_target));
        }
        if groups.is_empty() {
            groups.push(&fresh::GROUP);
        }
        groups.retain(has_case);
        if groups.is_empty() { Err("no selected group has a selected case".into()) } else { Ok(groups) }
    }

    /// The selected ones among `cases`.
    pub fn cases_of(&self, cases: &[Case]) -> Vec<Case> {
        cases
            .iter()
            .filter(|case| self.cases.is_empty() || self.cases.contains(&case.name))
            .copied()
            .collect()
    }

    /// Whether a target of the aged or the fresh pool's group is selected.
    pub fn has_target(&self, name: &str) -> bool {
        self.targets.is_empty() || self.targets.contains(&name)
    }
}

fn all_groups() -> impl Iterator<Item = &'static Group> {
    DEFAULT_GROUPS.iter().chain(OTHER_GROUPS)
}

fn meant(argument: &str, names: &[&'static str]) -> Vec<&'static str> {
    let is_exact = names.contains(&argument);
    names
        .iter()
        .copied()
        .filter(|name| if is_exact { *name == argument } else { name.contains(argument) })
        .collect()
}
