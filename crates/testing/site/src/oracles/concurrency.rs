//! Rule 10, concurrency: two commands that are given at once act as if one had followed the other.

use super::{Step, Violation, access, truth};
use crate::act::{Act, size};
use crate::model::Outcome;
use crate::view::Volume;

/// Both steps have the same views.
pub fn check([one, other]: [&Step; 2]) -> Vec<Violation> {
    // A side effect is what neither command accounts for.
    let [mut found, unexplained] = [(one, other), (other, one)]
        .map(|(step, beside)| Step::check_side_effects(&Step { act: &step.act.beside(beside.act), ..*step }));
    found.retain(|own| unexplained.iter().any(|theirs| own.detail == theirs.detail));
    found.extend(access::check_beside(one, other.act));
    for (step, beside) in [(one, other), (other, one)] {
        if beside.answer.outcome == Outcome::Refused || !may_undo(beside.act, step.act) {
            found.extend(truth::check(step));
        }
    }
    if one.is_accepted() && other.is_accepted() && !could_both_succeed(one, other) {
        let signature = format!("truth/calls-not-serial/{}", one.act.verb().replace(' ', "-"));
        found.push(Violation::new(signature, format!("{} and {}", one.act, other.act)));
    }
    found
}

fn may_undo(later: &Act, earlier: &Act) -> bool {
    let is_selected = |act: &Act| act.selector().is_some() || act.restores_group();
    let has_same_subject = is_selected(later)
        || is_selected(earlier)
        || later.arguments().flat_map(|word| word.split('@')).any(|name| earlier.mentions(name));
    let is_shared = |word: &String| word.starts_with("--") && earlier.has(word);
    let overrides =
        ["delete", "purge", "rename", "undelete", "--remove-label"].iter().any(|word| later.has(word))
            || later.words.iter().any(is_shared)
            || earlier.restores_group();
    has_same_subject && overrides
}

fn could_both_succeed(one: &Step, other: &Step) -> bool {
    let (act, name) = (one.act, one.act.argument(0));
    if created(act).is_some() && created(act) == created(other.act) {
        return false;
    }
    let growth = |act: &Act| {
        let is_growth =
            act.verb() == "volume resize" && act.argument(0) == name && act.argument(1).starts_with('+');
        is_growth.then(|| size(act.argument(1)))
    };
    let [before, after] =
        [one.before, one.after].map(|view| view.find(act.cluster(), name).map(Volume::size_bytes));
    match (growth(act), growth(other.act), before, after) {
        (Some(first), Some(second), Some(before), Some(after)) => after == before + first + second,
        _ => true,
    }
}

/// The name that a command takes, and that must be free.
fn created(act: &Act) -> Option<&str> {
    match act.verb().as_str() {
        "volume create" | "snapshot create" | "clone create" if act.argument(1).is_empty() => {
            Some(act.argument(0))
        }
        "volume clone" | "volume rename" => Some(act.argument(1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::oracles::Causes;
    use crate::oracles::synthetic::{signatures, view};

    fn found(commands: &str, before: Value, after: Value) -> String {
        let (acts, causes) = (Act::new(&format!("together {commands}")).halves(), &Causes::default());
        let (before, after, answer) = (&view(before), &view(after), &Outcome::Accepted.into());
        signatures(check(acts.each_ref().map(|act| Step { act, answer, before, after, causes }).each_ref()))
    }

    #[test]
    fn a_lost_update_is_found() {
        let grown = |bytes| {
            found("volume resize db +1K & volume resize db +1K", json!({}), json!({ "size_bytes": bytes }))
        };
        assert_eq!([grown(2048), grown(1024)], ["", "truth/calls-not-serial/volume-resize"]);
        let set = |after| found("volume set db --iops 5 & volume set db --tier fast", json!({}), after);
        assert_eq!(set(json!({ "iops_limit": 5, "tier": "fast" })), "");
        assert_eq!(set(json!({ "iops_limit": 5 })), "truth/no-effect");
        let reset = set(json!({ "iops_limit": 5, "tier": "fast", "compress": true }));
        assert_eq!(reset, "protection/omitted-setting/volume/compress");
        let created = found("volume create db & volume clone log db", json!({}), json!({}));
        assert_eq!(created, "truth/calls-not-serial/volume-create");
    }
}
