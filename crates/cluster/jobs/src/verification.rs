//! Verifies volumes part by part. Requested verifications come first. Known differences are compared again regularly, so that their
//! alert ends when they are overwritten.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::damage::{AffectedData, VerifiedPart};
use crate::{Due, Job, JobKind, Progress, Remedy, Stepped, Steps, Turn, Wait};
use gemel_base::units::VolumeId;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};

/// The verifications that a node coordinates.
pub struct Verifications<'a, N>(pub &'a N);

/// What they need of that node.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait Verifier {
    /// Reads or changes its records.
    fn records<T>(&self, access: impl FnOnce(&mut BTreeMap<VolumeId, Verification>) -> T) -> T;
    /// Its wall clock.
    fn now_ms(&self) -> u64;
    /// Verifies the next part of a volume, on whichever node serves it.
    async fn verify_part(&self, volume: VolumeId, first_block: u64) -> Result<VerifiedPart, Message>;
    /// Reports a result.
    async fn report_finished(&self, volume: VolumeId, own: &Verification);
}

impl<N: Verifier> Steps for Verifications<'_, N> {
    /// Whether the verification runs. Otherwise only its differences are compared again.
    type Pass = bool;
    const MAX_RETRY_SECONDS: f64 = 15.0;

    fn due(&self, state: &ControlState) -> Vec<Due<bool>> {
        let mut places = 0..MAX_IN_BACKGROUND;
        let due = |(id, verification): (&VolumeId, &Verification)| {
            let (pass, _) = (verification.done.next.is_some(), verification.first_block()?);
            let is_queued = pass && verification.is_background;
            let record = state.volume_by_id(*id).filter(|_| !is_queued || !places.is_empty())?;
            let id = JobKind::Verification.of(*id, if pass { verification.started_unix_ms } else { 0 });
            let can_run = obstacle(state, record).is_none() && !state.pace(id).is_paused;
            (can_run && (!is_queued || places.next().is_some())).then(|| Due {
                id,
                pass,
                from: Default::default(),
                rank: is_queued.into(),
            })
        };
        self.0.records(|all| all.iter().filter_map(due).collect())
    }

    async fn step(&self, _: &bool, turn: Turn) -> Result<Stepped, Wait> {
        let (node, volume) = (self.0, turn.id.volume());
        let before = node.records(|all| all.get(&volume).cloned()).unwrap_or_default();
        let Some(from) = before.first_block() else { return Ok(Stepped::Idle) };
        let (part, mut after) = (node.verify_part(volume, from).await?, before.clone());
        let (blocks, is_complete) = (part.compared_blocks, after.add(part, node.now_ms()));
        // It may have been cancelled or restarted meanwhile.
        let saved = node.records(|all| {
            all.get_mut(&volume)
                .filter(|verification| **verification == before)
                .map(|verification| verification.clone_from(&after))
        });
        if saved.is_some() && is_complete? {
            node.report_finished(volume, &after).await;
        }
        Ok(Stepped::Moved(turn.from, blocks))
    }
}

/// The current or last verification of a volume.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    /// When it began.
    pub started_unix_ms: u64,
    /// Zero unless it has completed.
    pub finished_unix_ms: u64,
    /// Whether nobody has asked for it.
    pub is_background: bool,
    /// It is running while this has a next block.
    pub done: VerifiedPart,
    /// What earlier verifications have found, and has not been seen equal since.
    pub different: AffectedData,
}

impl Verification {
    /// Starts it, unless it is running. One in the background starts over if an administrator asks, who expects a result about the
    /// present.
    pub fn start(&mut self, is_background: bool, now_ms: u64) {
        if self.done.next.is_some() && self.is_background && !is_background {
            self.end();
        }
        if self.done.next.is_none() {
            (self.started_unix_ms, self.finished_unix_ms, self.is_background) = (now_ms, 0, is_background);
            self.done = VerifiedPart { next: Some(0), ..VerifiedPart::default() };
        }
    }

    /// Its job, while it runs.
    pub fn job(&self, state: &ControlState, record: &VolumeRecord, progress: &Progress) -> Option<Job> {
        let id = JobKind::Verification.of(record.id, self.started_unix_ms);
        let job = Job::new(id, &record.name, "comparing")
            .at(self.done.next?.saturating_mul(crate::BLOCK_BYTES), record.size_bytes);
        Some(Job { wait: obstacle(state, record).or_else(|| progress.failure(id)), ..job })
    }

    /// Where the copies are known to differ.
    pub fn differences(&self) -> Option<&AffectedData> {
        [&self.done.different, &self.different].into_iter().find(|data| !data.ranges.is_empty())
    }

    /// Ends it. Earlier differences stay, except in blocks that it has compared.
    pub fn end(&mut self) {
        self.update_differences(self.done.clone());
        (self.done.next, self.done.different) = Default::default();
    }

    fn first_block(&self) -> Option<u64> {
        self.done.next.or(self.different.ranges.first().map(|first| first.start))
    }

    /// Records a part. Returns whether that completes the verification.
    fn add(&mut self, part: VerifiedPart, now_ms: u64) -> Result<bool, Wait> {
        if self.done.next.is_none() {
            let is_resolved = part.unreadable_blocks == 0 && part.different.ranges.is_empty();
            self.update_differences(part);
            return if is_resolved { Ok(false) } else { Err(Wait::default()) };
        } else if part.next == self.done.next {
            return Err(Remedy::None.because(message!("verify-slow-disks")));
        }
        self.done.append(part);
        if self.done.next.is_none() {
            self.end();
            self.finished_unix_ms = now_ms;
        }
        Ok(self.done.next.is_none())
    }

    /// Takes the findings of a part that began no later than the first known difference.
    fn update_differences(&mut self, mut part: VerifiedPart) {
        if part.unreadable_blocks == 0 {
            self.forget_differences_before(part.next.unwrap_or(u64::MAX));
        }
        part.different.ranges.append(&mut self.different.ranges);
        part.different.ranges.sort_by_key(|blocks| blocks.start);
        self.different.append(part.different);
    }

    fn forget_differences_before(&mut self, block: u64) {
        self.different.ranges.retain(|blocks| blocks.end > block);
        match self.different.ranges.first_mut() {
            Some(first) => first.start = first.start.max(block),
            None => self.different = AffectedData::default(),
        }
    }
}

/// Why the copies of a volume cannot be compared now.
pub fn obstacle(state: &ControlState, record: &VolumeRecord) -> Option<Wait> {
    let migration = state.obstacle(record, Act::ReadAll);
    let is_alone = record.redundancy == Redundancy::Mirrored && record.in_sync.len() < 2;
    migration
        .map(|reason| Remedy::None.because(reason))
        .or_else(|| is_alone.then(|| Remedy::RestoreMirror.because(not_in_sync(record))))
}

/// The message that a volume lacks a copy to compare.
pub fn not_in_sync(record: &VolumeRecord) -> Message {
    message!("verify-not-in-sync", volume = record.name)
}

/// The others wait until one of these has ended.
const MAX_IN_BACKGROUND: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_is_forgotten_only_where_the_copies_were_compared_again() {
        let after = |next, unreadable_blocks| {
            let data = |ranges| AffectedData { ranges, ..AffectedData::default() };
            let done = VerifiedPart {
                next,
                unreadable_blocks,
                different: data(vec![1..2, 11..12]),
                ..VerifiedPart::default()
            };
            let mut own =
                Verification { done, different: data(vec![10..20, 30..40]), ..Verification::default() };
            own.end();
            own.differences().unwrap().ranges.clone()
        };
        assert_eq!(after(None, 0), [1..2, 11..12]);
        assert_eq!(after(Some(35), 0), [1..2, 11..12, 35..40]);
        assert_eq!(after(None, 1), [1..2, 10..20, 30..40]);
    }

    #[test]
    fn a_recheck_keeps_new_differences_and_names_the_views_that_still_differ() {
        let old = AffectedData { ranges: vec![1..2, 90..91], is_current: true, ..AffectedData::default() };
        let new = AffectedData { ranges: vec![3..4, 5..6], recovery_points: 2, ..AffectedData::default() };
        let part = |next| VerifiedPart { next, different: new.clone(), ..VerifiedPart::default() };
        let mut own = Verification { different: old, ..Verification::default() };
        own.update_differences(part(Some(50)));
        assert_eq!(own.different.ranges, [3..4, 5..6, 90..91]);
        own.update_differences(part(None));
        assert_eq!(own.different, new);
    }
}
