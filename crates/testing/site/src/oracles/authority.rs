//! Rule 6, authority: permission is checked on a call's effect, not on its name. What a role or token may not do directly, it
//! cannot do through a label, a group, a clone or a restore.
//!
//! The roles are those of console.md, and the scopes those of api.md.

use super::{Step, Violation};
use crate::view::{Fields, View, Volume};

pub fn check(step: &Step) -> Vec<Violation> {
    let Some(token) = step.act.token() else { return vec![] };
    let (verb, is_administrator) = (step.act.verb(), token.role == "administrator");
    let mut found = vec![];
    let mut forbid = |is_done: bool, kind: &str| {
        found.extend(is_done.then(|| Violation::new(format!("authority/{kind}"), step.act)));
    };
    if step.is_accepted() {
        forbid(token.role == "viewer" && verb != "api GET", "viewer-changes");
        forbid(!is_administrator && DESTRUCTIVE.contains(&verb.as_str()), "operator-destroys");
    }
    if let Some(scope) = token.scope.filter(|_| step.is_accepted()) {
        let is_foreign = |volume: &Volume| volume.is_named_by(step.act) && !volume.is_in_scope(scope);
        forbid(step.before.live().chain(step.after.live()).any(is_foreign), "outside-scope");
        forbid(verb.starts_with("policy") || verb.starts_with("replication"), "scope-manages-protection");
        let total = |view: &View| -> u64 {
            view.live()
                .filter(|volume| volume.is_in_scope(scope) && !volume.is_auxiliary())
                .map(Volume::size_bytes)
                .sum()
        };
        forbid(
            token.quota_bytes > 0 && total(step.after) > token.quota_bytes.max(total(step.before)),
            "beyond-quota",
        );
    }
    for (old, new) in step.survivors().filter(|(old, new)| !old.is_deleted() && !new.is_deleted()) {
        if !is_administrator || token.scope.is_some() {
            let is_kept = |name: &str| step.after.policies_of(new).any(|policy| policy["name"] == name);
            forbid(!is_administrator && new.size_bytes() < old.size_bytes(), "operator-shrinks");
            forbid(
                !step.before.policies_of(old).all(|policy| is_kept(policy.text("name"))),
                "operator-ends-policy",
            );
            let is_sent = |view: &View, volume| {
                view.policies_of(volume).any(|policy| !policy.text("remote").is_empty())
            };
            let way =
                if old.facts["labels"] == new.facts["labels"] { "replicates" } else { "replicates-by-label" };
            forbid(!is_sent(step.before, old) && is_sent(step.after, new), way);
        }
    }
    let is_new =
        |volume: &&Volume| volume.is_named_by(step.act) && !step.before.volumes.contains_key(volume.wwid());
    // An empty volume may have any label (snapshots.md, Labels and permissions).
    let is_restricted = !is_administrator && token.scope.is_none() && step.act.verb() != "volume create";
    for new in step.after.live().filter(is_new).filter(|_| is_restricted) {
        forbid(
            step.after.policies_of(new).any(|policy| !policy.text("remote").is_empty()),
            "replicates-new-volume",
        );
    }
    found
}

const DESTRUCTIVE: &[&str] = &[
    "volume delete",
    "volume purge",
    "snapshot delete",
    "snapshot rollback",
    "snapshot window",
    "reservation clear",
    "policy detach",
    "policy remove",
    "replication remove",
    "replication pause",
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::oracles::synthetic::{judge, view};

    #[test]
    fn an_effect_beyond_the_role_or_the_scope_is_found() {
        let [plain, sent] = ["lab", "epr"].map(|app| View {
            policies: vec![json!({ "name": "gold", "remote": "dr", "attached_labels": ["app=epr"] })],
            ..view(json!({ "labels": { "app": app } }))
        });
        let found =
            |caller, before, after| judge(check, &format!("{caller}: gemel volume set db"), before, after);
        assert_eq!(found("administrator", &plain, &sent), "");
        assert_eq!(found("operator", &plain, &plain), "");
        assert_eq!(found("operator", &plain, &sent), "authority/replicates-by-label");
        assert_eq!(found("operator", &sent, &plain), "authority/operator-ends-policy");
        assert_eq!(found("viewer", &plain, &plain), "authority/viewer-changes");
        assert_eq!(found("pve", &plain, &plain), "authority/outside-scope");
    }
}
