//! The record of a job: how far it is, why it waits, and what an administrator can do.

use std::time::Duration;

use crate::{JobId, JobKind};
use gemel_message::{Message, message};

/// A job that has not ended, as one node sees it.
#[derive(Clone, Debug)]
pub struct Job {
    /// Which one it is.
    pub id: JobId,
    /// The name of its volume or node, or the label of a switch. Empty for a job of the cluster.
    pub subject: String,
    /// What it does now, as a word of the API.
    pub phase: &'static str,
    /// How far it is in this phase.
    pub done_bytes: u64,
    /// Zero if that is unknown.
    pub total_bytes: u64,
    /// Grows with progress that `done_bytes` does not show.
    pub activity: u64,
    /// Changes when it has a good reason to start over.
    pub attempt: u64,
    /// Why it cannot go on.
    pub wait: Option<Wait>,
    /// How long it may make no progress, and the likely cause then. `None` if a stall has another alert.
    pub timeout: Option<(Duration, Wait)>,
    /// Whether it is past the point up to which its kind can be cancelled.
    pub is_committed: bool,
}

/// Why a job cannot go on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    pub reason: Message,
    /// The way out, if the cause stays.
    pub remedy: Remedy,
}

/// What ends a wait. The simulator follows these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Remedy {
    /// Other work has to end first.
    #[default]
    None,
    /// The reason says what is broken.
    Repair,
    /// Free space, or raise a quota.
    FreeSpace,
    /// Bring the other node back, replace it, or turn the mirror off.
    RestoreMirror,
    /// Bring the source back, or finish without it.
    RestoreSource,
    /// Accept what the reason says of the source.
    Confirm,
    /// Start again, or accept a source that was written.
    AcceptChanges,
    /// Bring the volumes back, or abandon the rollback of their group.
    Abandon,
    /// Bring the members back, or rotate without them.
    LeaveOut,
}

/// What an administrator can do to a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Pause or resume it.
    Pause,
    /// Limit its rate.
    Limit,
    /// End it.
    Cancel,
}

impl Job {
    /// A job that runs, and has no measure of progress.
    pub fn new(id: JobId, subject: impl ToString, phase: &'static str) -> Self {
        let (done_bytes, total_bytes, activity, attempt, wait, timeout, is_committed) = Default::default();
        Self {
            id,
            subject: subject.to_string(),
            phase,
            done_bytes,
            total_bytes,
            activity,
            attempt,
            wait,
            timeout,
            is_committed,
        }
    }

    /// The same at this position.
    #[must_use]
    pub fn at(self, done_bytes: u64, total_bytes: u64) -> Self {
        Self { done_bytes: done_bytes.min(total_bytes), total_bytes, ..self }
    }

    /// The name by which commands know it.
    pub fn name(&self) -> String {
        name_of(self.id.kind, &self.subject)
    }

    /// How much of its phase is done. It is below 100, because the job has not ended.
    pub fn percent(&self) -> u32 {
        (self.done_bytes / self.total_bytes.div_ceil(100).max(1)).min(99) as u32
    }

    /// Why it does not advance; empty if it does.
    pub fn waiting(&self, state: &gemel_cluster::state::ControlState) -> Message {
        let paused = state.pace(self.id).is_paused.then(|| message!("job-is-paused", job = self.name()));
        paused.or_else(|| Some(self.wait.clone()?.reason)).unwrap_or_default()
    }

    /// Why an action is not safe, or not possible.
    pub fn refusal(&self, action: Action) -> Option<Message> {
        use JobKind::*;
        Some(match (self.id.kind, action) {
            (Migration, Action::Cancel) if self.is_committed => {
                message!("job-all-copied", volume = self.subject)
            }
            (Pairing, Action::Cancel) if self.is_committed => message!("job-pair-in-use"),
            (GroupRollback, Action::Cancel) if self.is_committed => message!("job-group-committed"),
            (Rebuild, Action::Cancel) if self.is_committed => message!("job-restores-redundancy"),
            (Import, Action::Cancel) if self.is_committed => message!("job-import-not-undoable"),
            (Switch, Action::Cancel) if self.is_committed => {
                message!("job-switch-handed-over", label = self.subject)
            }
            (_, Action::Cancel) if self.is_committed => message!("job-past-return"),
            (Migration | Detach | Verification | Import | Shrink | Scrub, _)
            | (Restripe | Replication, Action::Pause)
            | (Restripe | Rollback | Resync, Action::Limit)
            | (GroupRollback | Rebuild | Pairing | Switch, Action::Cancel) => return None,
            (Rebuild, Action::Limit) => message!("job-has-priority"),
            (Resync | Rebuild, _) => message!("job-restores-redundancy"),
            (Rollback, Action::Pause) => message!("job-holds-up-points"),
            (Rollback, _) => message!("job-rollback-in-effect"),
            (Switch, _) | (Replication, Action::Limit) => message!("job-has-bandwidth"),
            (Replication, _) => message!("job-starts-again", volume = self.subject),
            (Restripe, _) => message!("job-past-return"),
            (Unmirror | Compression, _) => message!("job-frees-space"),
            (Rotation, Action::Cancel) => message!("job-rotation-goes-on"),
            (GroupRollback | Rotation | Pairing, _) => message!("job-moves-no-data"),
        })
    }

    /// What to do about a wait.
    pub fn advice(&self, remedy: Remedy) -> Message {
        let (volume, job) = (&self.subject, self.name());
        let advice = match remedy {
            Remedy::None => return Message::default(),
            Remedy::Repair => message!("action-repair-for-job"),
            Remedy::FreeSpace => message!("action-free-space-for-job"),
            Remedy::RestoreMirror => message!("action-restore-mirror-for-job", volume),
            Remedy::RestoreSource => message!("action-unblock-migration", volume),
            Remedy::Confirm => message!("action-confirm-migration", volume),
            Remedy::AcceptChanges => message!("action-decide-migration", volume),
            Remedy::LeaveOut => message!("action-rotate-without"),
            Remedy::Abandon => message!("action-group-rollback"),
        };
        match (self.id.kind, self.refusal(Action::Cancel)) {
            (JobKind::Pairing | JobKind::Switch, Some(reason)) => Message::clauses([advice, reason]),
            // That would delete the volume.
            (JobKind::Migration, _) | (_, Some(_)) => advice,
            (_, None) => message!("action-or-cancel-job", advice, job),
        }
    }
}

impl Remedy {
    /// The wait that this ends.
    #[must_use]
    pub fn because(self, reason: Message) -> Wait {
        Wait { reason, remedy: self }
    }
}

impl Wait {
    /// The wait for a volume's second copy.
    pub(crate) fn for_mirror() -> Self {
        Remedy::RestoreMirror.because(message!("detach-waits-for-resync"))
    }
}

impl From<Message> for Wait {
    fn from(reason: Message) -> Self {
        Remedy::Repair.because(reason)
    }
}

/// `KIND:SUBJECT`, or the kind alone.
pub fn name_of(kind: JobKind, subject: &str) -> String {
    let (_, word) = KINDS[kind as usize];
    if subject.is_empty() { word.to_owned() } else { format!("{word}:{subject}") }
}

/// The kind and the subject in a job's name.
pub fn parse_name(name: &str) -> Option<(JobKind, &str)> {
    let (word, subject) = name.trim().split_once(':').unwrap_or((name.trim(), ""));
    KINDS.iter().find(|(_, name)| name.eq_ignore_ascii_case(word)).map(|(kind, _)| (*kind, subject))
}

/// In the order of the kinds.
const KINDS: [(JobKind, &str); JobKind::Switch as usize + 1] = [
    (JobKind::Migration, "migration"),
    (JobKind::Detach, "detach"),
    (JobKind::Verification, "verification"),
    (JobKind::Rollback, "rollback"),
    (JobKind::Import, "import"),
    (JobKind::Replication, "replication"),
    (JobKind::Unmirror, "unmirror"),
    (JobKind::GroupRollback, "group-rollback"),
    (JobKind::Resync, "resync"),
    (JobKind::Rebuild, "rebuild"),
    (JobKind::Restripe, "restripe"),
    (JobKind::Shrink, "shrink"),
    (JobKind::Scrub, "scrub"),
    (JobKind::Compression, "compression"),
    (JobKind::Rotation, "rotation"),
    (JobKind::Pairing, "pairing"),
    (JobKind::Switch, "switch"),
];
