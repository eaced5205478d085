//! Rule 9, access: no call widens an access that it did not name, and a host finds one volume at each LUN.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Step, Violation};
use crate::act::Act;
use crate::view::{Cluster, Fields, View, Volume};

/// One fact of the access rules.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grant {
    Reads {
        principal: String,
        wwid: String,
    },
    Writes {
        principal: String,
        wwid: String,
    },
    /// A host or an initiator in a group, or an initiator of a host.
    Includes {
        principal: String,
        member: String,
    },
    /// Whether a host that has a volume must authenticate.
    Chap {
        principal: String,
        is_required: bool,
    },
    Lun {
        target: String,
        lun: u64,
        wwid: String,
    },
}

pub fn check(step: &Step) -> Vec<Violation> {
    check_beside(step, step.act)
}

/// The same if another command was given at the same time.
pub fn check_beside(step: &Step, other: &Act) -> Vec<Violation> {
    let is_wrong = |grant: &&Grant| {
        [step.act, other].into_iter().chain(&step.causes.in_doubt).all(|act| is_unasked(step, act, grant))
    };
    let violation = |grant: &Grant| {
        let kind = if matches!(grant, Grant::Lun { .. }) { "lun-given-twice" } else { "widened" };
        Violation::new(format!("access/{kind}"), format!("{grant:?}"))
    };
    step.after.grants.difference(&step.before.grants).filter(is_wrong).map(violation).collect()
}

fn is_unasked(step: &Step, act: &Act, grant: &Grant) -> bool {
    let (verb, old) = (act.verb(), &step.before.grants);
    let allows = |principal: &str, wwid: &str| {
        let mut volumes = [step.before, step.after].into_iter().filter_map(|view| view.volumes.get(wwid));
        let is_named = |volume: &Volume| {
            act.has(if volume.is_auxiliary() { volume.facts.text("origin") } else { volume.name() })
        };
        verb == "access allow" && act.has(principal) && volumes.any(is_named)
    };
    match grant {
        Grant::Reads { principal, wwid } => !allows(principal, wwid),
        Grant::Writes { principal, wwid } => !allows(principal, wwid) || act.has("--read-only"),
        Grant::Includes { principal, member } => {
            let is_added = act.option("--add") == Some(member) || verb == "host add" && act.has(member);
            !(is_added && principal.split_once(':').is_some_and(|(_, name)| act.has(name)))
        }
        Grant::Chap { principal, is_required } => {
            let was_required = old.contains(&Grant::Chap { principal: principal.clone(), is_required: true });
            was_required && !is_required && !(verb == "access chap clear" && act.has(principal))
        }
        Grant::Lun { target, lun, wwid } => step.after.grants.iter().any(|other| {
            matches!(other, Grant::Lun { target: t, lun: l, wwid: w } if t == target && l == lun && w != wwid)
        }),
    }
}

/// The facts in a cluster's lists of access entries, hosts and groups. The walk gives its own host whatever it needs.
pub fn grants(view: &View, cluster: Cluster, [entries, hosts, groups]: [&[Value]; 3]) -> BTreeSet<Grant> {
    let mut grants = BTreeSet::new();
    for entry in entries {
        let Some(volume) = view.find(cluster, entry.text("volume")) else { continue };
        let (principal, wwid) = (entry.text("initiator").to_owned(), volume.wwid().to_owned());
        let (target, lun) = (entry.text("target").to_owned(), entry.number("lun"));
        grants.insert(Grant::Lun { target, lun, wwid: wwid.clone() });
        if principal == "host:io" {
            continue;
        }
        if principal.starts_with("host:") {
            grants.insert(Grant::Chap { principal: principal.clone(), is_required: entry["chap"] == true });
        }
        if entry["read_only"] != true {
            grants.insert(Grant::Writes { principal: principal.clone(), wwid: wwid.clone() });
        }
        grants.insert(Grant::Reads { principal, wwid });
    }
    for (kind, all) in [("host", hosts), ("group", groups)] {
        for own in all.iter().filter(|own| own["name"] != "io") {
            let names = |key| own.list(key).iter().filter_map(Value::as_str);
            let members = names("initiators")
                .map(str::to_owned)
                .chain(names("hosts").map(|host| format!("host:{host}")));
            let principal = format!("{kind}:{}", own.text("name"));
            grants.extend(members.map(|member| Grant::Includes { principal: principal.clone(), member }));
        }
    }
    grants
}

/// What deleted volumes had. It may come back with them, for the hosts and groups that have existed ever since.
pub fn dormant(before: &View, after: &View, [hosts, groups]: [&[Value]; 2]) -> BTreeSet<Grant> {
    let is_dormant = |grant: &&Grant| {
        let (Grant::Reads { principal, wwid } | Grant::Writes { principal, wwid }) = grant else {
            return false;
        };
        let (kind, name) = principal.split_once(':').unwrap_or_default();
        after.volumes.get(wwid).is_some_and(|volume| volume.is_deleted())
            && if kind == "host" { hosts } else { groups }.iter().any(|own| own["name"] == name)
    };
    before.grants.iter().filter(is_dormant).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, view};

    #[test]
    fn an_access_that_nobody_asked_for_is_found() {
        let with = |entries: &[Value]| {
            let view = view(json!({}));
            View { grants: grants(&view, Cluster::Pair, [entries, &[], &[]]), ..view }
        };
        let entry = |read_only, chap| {
            with(&[json!({ "volume": "db", "initiator": "host:one", "read_only": read_only, "chap": chap })])
        };
        let (closed, reading, writing, open) =
            (with(&[]), entry(true, true), entry(false, true), entry(false, false));
        assert_eq!(judge(check, "gemel access allow db host:one --read-only", &closed, &reading), "");
        assert_eq!(judge(check, "gemel access allow db host:two", &closed, &reading), "access/widened");
        assert_eq!(judge(check, "gemel volume resize db +1M", &reading, &writing), "access/widened");
        assert_eq!(judge(check, "gemel access chap clear host:one", &writing, &open), "");
        assert_eq!(judge(check, "gemel host set one", &writing, &open), "access/widened");
    }
}
