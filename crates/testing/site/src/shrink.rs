//! Shortens a failing walk. Each replay starts a site, so the likeliest cuts come first, and their number is limited.

use crate::act::Act;
use crate::draw::volume_names;
use crate::model::Outcome;
use crate::report::{Finding, Report};

/// The shortest list found in at most `replays` calls of `replay` that still has a finding with the same signature.
pub fn shrink(
    acts: &[Act],
    report: &Report,
    finding: &Finding,
    replays: usize,
    replay: impl FnMut(&[Act]) -> Report,
) -> (Vec<Act>, Finding) {
    let acts = acts.iter().take(finding.act_index + 1).cloned().collect();
    let mut search =
        Search { acts, outcomes: report.outcomes.clone(), finding: finding.clone(), replays, replay };
    let is_named = |name: &str| finding.detail.split([' ', '@', ':']).any(|word| word == name);
    let is_unrelated = |act: &Act| {
        let mut names = volume_names().filter(|name| act.mentions(name)).peekable();
        names.peek().is_some() && !names.any(is_named)
    };
    if !search.try_without(|_, act, is_idle| is_idle || is_unrelated(act)) {
        search.try_without(|_, _, is_idle| is_idle);
    }
    search.try_without(|_, act, _| !act.is_command());
    let mut length = search.acts.len();
    while length > 1 {
        length = length.div_ceil(3);
        // From the end, because an act depends only on earlier ones.
        for start in (0..search.acts.len()).step_by(length).rev() {
            search.try_without(|index, _, _| (start..start + length).contains(&index));
        }
    }
    (search.acts, search.finding)
}

struct Search<R> {
    acts: Vec<Act>,
    outcomes: Vec<Outcome>,
    finding: Finding,
    replays: usize,
    replay: R,
}

impl<R: FnMut(&[Act]) -> Report> Search<R> {
    /// `is_cut` gets an act's index, the act, and whether it had no effect. The act that showed the violation stays.
    fn try_without(&mut self, is_cut: impl Fn(usize, &Act, bool) -> bool) -> bool {
        let is_idle =
            |index| matches!(self.outcomes.get(index), Some(Outcome::Refused | Outcome::Inapplicable));
        let stays = |(index, act): &(usize, &Act)| {
            *index == self.finding.act_index || !is_cut(*index, act, is_idle(*index))
        };
        let mut rest = Vec::from_iter(self.acts.iter().enumerate().filter(stays).map(|(_, act)| act.clone()));
        if self.replays == 0 || rest.len() == self.acts.len() {
            return false;
        }
        self.replays -= 1;
        let report = (self.replay)(&rest);
        let Some(finding) = report.finding(&self.finding.signature).cloned() else { return false };
        rest.truncate(finding.act_index + 1);
        (self.acts, self.outcomes, self.finding) = (rest, report.outcomes, finding);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_acts_that_a_failure_needs_remain() {
        let needed = Act::parse_list("pass 5s\noperator: gemel volume resize db 9M");
        let mut acts = crate::draw(1, 60);
        acts.insert(40, needed[1].clone());
        acts.insert(7, needed[0].clone());
        let replay = |acts: &[Act]| {
            let signature =
                if needed.iter().all(|act| acts.contains(act)) { "this" } else { "other" }.to_owned();
            Report {
                findings: vec![Finding { signature, detail: "db".into(), act_index: acts.len() }],
                ..Report::default()
            }
        };
        let report = replay(&acts);
        let (shrunk, finding) = shrink(&acts, &report, &report.findings[0], 40, replay);
        assert_eq!(Act::parse_list(&finding.saved_walk(7, &shrunk)), needed);
        assert!(
            finding
                .script(&shrunk)
                .contains(r#"gemel api POST '/volumes/db/resize' '{"size_bytes":9437184}'"#)
        );
    }
}
