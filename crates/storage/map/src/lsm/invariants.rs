//! The invariants of the tree's structure. Debug builds assert that every flush and merge step keeps them.
//!
//! A tree that was loaded from a damaged manifest may lack them from the start. That is never a reason to panic.

use std::collections::BTreeSet;

use super::tree::{Job, State};

impl State {
    /// Changes the runs or the merges in progress.
    pub(super) fn restructure<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let is_checked = cfg!(debug_assertions) && self.violation().is_none();
        let result = change(self);
        if is_checked {
            assert_eq!(self.violation(), None);
        }
        result
    }

    fn violation(&self) -> Option<&'static str> {
        let (mut runs, mut tables, mut merging) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let is_in_order = |job: &Job| {
            let from_output =
                self.runs.iter().map(|run| &run.number).skip_while(|number| **number != job.output);
            from_output.skip(1).take(job.inputs.len()).eq(&job.inputs)
        };
        let mut in_jobs = self.jobs.iter().flat_map(|job| job.inputs.iter().chain([&job.output]));
        let invariants = [
            (self.runs.iter().all(|run| run.is_consistent()), "the tables and gaps of a run are in order"),
            (
                self.runs.iter().all(|run| run.number < self.next_run && runs.insert(run.number)),
                "run numbers are unique",
            ),
            (
                self.tables().all(|table| table.meta.id.0 < self.next_table && tables.insert(table.meta.id)),
                "table numbers are unique",
            ),
            (!self.retired.borrow().iter().any(|id| tables.contains(id)), "no table in use is retired"),
            (
                self.table_bytes == self.tables().map(|table| table.meta.saved_bytes()).sum::<u64>(),
                "the size of the manifest is counted",
            ),
            (self.jobs.iter().all(is_in_order), "the inputs of a merge follow its output"),
            (in_jobs.all(|number| merging.insert(*number)), "a run is in at most one merge"),
            (
                !self.volumes.iter().any(|(volume, _)| self.dropped.contains(volume)),
                "a deleted volume has no state",
            ),
        ];
        invariants.into_iter().find(|(holds, _)| !holds).map(|(_, invariant)| invariant)
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::super::run::Run;
    use super::super::tree::TreeOptions;
    use super::*;

    #[test]
    #[should_panic(expected = "run numbers are unique")]
    fn a_step_that_breaks_an_invariant_panics() {
        State::new(TreeOptions::default()).restructure(|state| state.runs.push(Run::new(state.next_run, 0)));
    }
}
