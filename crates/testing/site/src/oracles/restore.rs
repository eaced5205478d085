//! Rule 8, restore: a restore gives the data of the time that it names, on all of a machine's disks, or is refused. Volumes
//! that belong together are of one instant in every point.

use super::{Step, Violation};
use crate::view::{Fields, Volume};

/// A promotion that succeeds without `--partial` gives whole machines, each at a point that it has received.
pub fn check(step: &Step) -> Vec<Violation> {
    if step.act.verb() != "replication promote" || !step.is_accepted() || step.act.has("--partial") {
        return vec![];
    }
    let replicas =
        step.survivors().filter(|(old, _)| old.cluster == step.act.cluster() && old.role() == "replica");
    let (left, promoted): (Vec<_>, Vec<_>) = replicas.partition(|(_, new)| new.role() == "replica");
    let mut found = vec![];
    for (old, _) in promoted {
        if !shown_point(old).starts_with("received-") {
            found.push(Violation::new("restore/promotion-without-a-point", old.name()));
        } else if step.act.has("--label") && !step.act.has("--at") {
            let is_of_point = |other: &Volume| {
                let mut group = other.facts["replication"].list("group").iter();
                shown_point(other) == shown_point(old) && group.any(|name| name == old.name())
            };
            for (other, _) in left.iter().filter(|(other, _)| !other.is_deleted() && is_of_point(other)) {
                let detail = format!("{} without {}", old.name(), other.name());
                found.push(Violation::new("restore/promotion-lacks-disk-of-its-point", detail));
            }
        }
    }
    found
}

/// The numbers of the last records in a point of a database's journal and table. It writes each record to the journal first.
pub fn check_instant(point: &str, [journal, table]: [u64; 2], is_group: bool) -> Option<Violation> {
    let signature = format!("restore/{}-not-of-one-instant", if is_group { "group" } else { "machine" });
    let detail = format!("at {point}, the journal has record {journal} and the table {table}");
    (!(table..=table + 1).contains(&journal)).then(|| Violation::new(signature, detail))
}

fn shown_point(replica: &Volume) -> &str {
    replica.facts["replication"].text("snapshot")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, signatures, view};

    #[test]
    fn a_promotion_without_a_point_is_found() {
        let after = view(json!({ "replication": { "role": "promoted" } }));
        for (point, expected) in [("received-1", ""), ("", "restore/promotion-without-a-point")] {
            let before = view(json!({ "replication": { "role": "replica", "snapshot": point } }));
            assert_eq!(judge(check, "gemel replication promote db", &before, &after), expected);
        }
    }

    #[test]
    fn a_state_that_never_existed_is_found() {
        let found =
            [[7, 7], [8, 7], [7, 8], [9, 7]].map(|records| signatures(check_instant("mon", records, true)));
        assert_eq!(found, ["", "", "restore/group-not-of-one-instant", "restore/group-not-of-one-instant"]);
    }
}
