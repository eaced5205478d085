//! An import or an export that waits at its pipe during other acts.

use super::{Checked, Walk};
use crate::act::Act;
use crate::contents::{Contents, PAGE, Pattern, Write};
use crate::model::Outcome;
use crate::oracles::{Answer, Violation};
use crate::site::programs::Running;
use crate::view::Volume;

pub(super) struct Pipe {
    command: Running,
    volume: Volume,
    /// What it has to deliver.
    contents: Contents,
    /// The rest of an import's data.
    unsent: Option<Vec<u8>>,
    /// Whether it was refused, or has met an accident or another command on its volume.
    may_fail: bool,
}

impl Walk {
    /// `begin-import VOLUME` sends half of an image, and `begin-export VOLUME` takes one byte.
    pub(super) fn begin_pipe(&mut self, act: &Act) -> Checked<Outcome> {
        self.end_pipe(false)?;
        let Some(volume) = self.usable(act).filter(|volume| !volume.is_replica()) else {
            return Ok(Outcome::Inapplicable);
        };
        let (gemel, name) = (self.site.gemel_at(self.node_for(act)), volume.name());
        let may_fail =
            self.is_disturbed || self.lasting_volume().is_some_and(|own| own.wwid() == volume.wwid());
        let (has_begun, pipe) = if act.verb() == "begin-import" {
            let (pages, number) = (0..volume.size_bytes() / PAGE, self.report.outcomes.len() as u32);
            let write = Write { pages, pattern: Pattern::Sealed, number, is_acknowledged: true };
            let mut data = write.data();
            self.plain_bytes += data.len() as u64;
            self.expect_growth(data.len() as u64);
            let mut command =
                self.site.programs.begin(&format!("{gemel} volume import - {name} --confirm {name}"));
            let unsent = Some(data.split_off(data.len() / 2));
            (
                command.send(&data),
                Pipe { command, volume, contents: Contents::blank().with(&write), unsent, may_fail },
            )
        } else {
            let mut command =
                self.site.programs.begin(&format!("{gemel} volume export {name} - --format raw"));
            let contents = self.model.contents(Some(&volume), "");
            (command.await_output(), Pipe { command, volume, contents, unsent: None, may_fail })
        };
        self.pipe = Some(Pipe { may_fail: may_fail || !has_begun, ..pipe });
        if has_begun { self.refresh().map(|()| Outcome::Accepted) } else { self.end_pipe(false) }
    }

    /// `end-pipe` lets it finish, and `break-pipe` closes it. An import that fails is undone (snapshots.md).
    pub(super) fn end_pipe(&mut self, breaks: bool) -> Checked<Outcome> {
        let Some(Pipe { command, volume, contents, unsent, may_fail }) = self.pipe.take() else {
            return Ok(Outcome::Inapplicable);
        };
        // It may be waiting for a node.
        self.end_faults();
        let rest = unsent.as_deref().filter(|_| !breaks).unwrap_or_default();
        let output = command.finish(rest, if breaks { 0 } else { u64::MAX });
        let (name, now_ms) = (volume.name(), self.site.now_ms());
        let old = self.model.of(&volume).current.clone();
        match (output.code, unsent.is_some()) {
            (code, _) if !matches!(code, Some(0 | 64 | 65 | 69 | 74)) => {
                return Err(Violation::new(
                    "progress/command",
                    format!("the pipe of {name} ended with {code:?}"),
                ));
            }
            (Some(0), _) if breaks => return Err(Violation::new("data/truncated-copy-succeeds", name)),
            (Some(0), true) => self.model.of(&volume).set(contents, now_ms),
            (Some(0), false) => {
                self.compare("exports", name, &contents, volume.size_bytes(), &output.data)?
            }
            (_, true) if !breaks && self.is_disturbed => {
                self.model.of(&volume).set(old.or(&contents), now_ms)
            }
            _ if breaks || may_fail || self.causes.has_lacked_space => {}
            _ => self.record([Violation::new("progress/copy-fails-without-cause", &output.errors)]),
        }
        self.trace(&format!("    the pipe of {name} has ended with {:?} {}", output.code, output.errors));
        self.refresh()?;
        Ok(if output.is_success() { Outcome::Accepted } else { Outcome::Refused })
    }

    pub(super) fn note_for_pipe(&mut self, calls: &[(&Act, &Answer)]) {
        let Some(pipe) = &mut self.pipe else { return };
        let affects = |(act, answer): &(&Act, &Answer)| {
            act.is_command()
                && answer.outcome != Outcome::Refused
                && (pipe.volume.is_named_by(act) || act.has("replication"))
        };
        pipe.may_fail |= self.is_disturbed || calls.iter().any(affects);
    }

    /// A host's write during an import must fail.
    pub(super) fn write_during_import(&mut self, act: &Act) -> Checked<Outcome> {
        let volume =
            self.view.find(act.cluster(), act.argument(0)).filter(|own| self.is_importing(own)).cloned();
        let Some(volume) = volume.filter(|_| self.pipe.as_ref().is_some_and(|pipe| !pipe.may_fail)) else {
            return Ok(Outcome::Inapplicable);
        };
        let write = Write { pages: 0..1, pattern: Pattern::Text, number: 0, is_acknowledged: true };
        match self.open_path(self.node_for(act), &volume).and_then(|mut path| path.write(&write)) {
            Ok(()) => Err(Violation::new("data/write-during-import", volume.name())),
            Err(_) => Ok(Outcome::Refused),
        }
    }

    /// Hosts cannot use a volume during its import.
    pub(super) fn is_importing(&self, volume: &Volume) -> bool {
        self.pipe.as_ref().is_some_and(|pipe| pipe.unsent.is_some() && pipe.volume.wwid() == volume.wwid())
    }
}
