//! Takes and expires the snapshots of policies, and of volumes' own schedules. They tell their schedule, so any primary recognizes them.
//!
//! Guarantees: a snapshot that was missed is taken once, as soon as possible. A group that cannot be taken together is taken
//! volume by volume, under a name that says so, and raises an alert. A group that gains a volume is taken again. No group waits
//! for another beyond the [round](rounds). Expiry is that of [`gemel_cluster::rotation`].

mod rounds;
mod turn;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use jiff::tz::TimeZone;

use self::rounds::{Round, Seen};
use self::turn::Turn;
use super::Policies;
use super::delays::{MAX_DELAY, backoff, is_late};
use crate::control::snapshots::is_on_schedule;
use crate::control::{Refusal, now_ms};
use gemel_base::clocks::ExpiryCutoff;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::rotation;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, ToMessage, message};
use gemel_node::last_errors::Attempt;
use gemel_plan::policies::calendar;
use gemel_plan::policies::groups::Groups;
use gemel_plan::snapshots::MAX_GROUP_VOLUMES;
use gemel_rpc::management::{CreateSnapshotGroupRequest, Snapshot};
use gemel_volume::snapshot::SnapshotRecord;

/// What this node has done for each schedule, by its mark, and each volume that it serves.
type Progress = BTreeMap<(u64, VolumeId), Followed>;

#[derive(Clone, Default)]
struct Followed {
    /// The turn for which the work is complete, and the volume's group at that time.
    done: Option<(Rc<Turn>, Rc<Group>)>,
    is_running: bool,
    retry_at: Option<Instant>,
    /// The attempts in a row that have quiesced the hosts and failed.
    failures: u32,
    /// Since when work has been due.
    due_since: Option<Instant>,
    /// Since when the volume has lacked a snapshot that is due.
    lacking_since: Option<Instant>,
    failure: Option<Message>,
    past: ExpiryCutoff,
}

/// Volumes that are taken together.
struct Group {
    volumes: BTreeMap<VolumeId, VolumeName>,
    /// Those that this node serves.
    own: Vec<VolumeId>,
    /// Whether each has a primary that answers.
    is_reachable: bool,
    is_led_here: bool,
    /// How many groups its policy has.
    count: usize,
    /// The last result of [`Self::has_grown_since`], which all its volumes ask for in every second.
    compared: RefCell<(Weak<Self>, bool)>,
}

/// The work for one group in one turn.
struct Job {
    turn: Rc<Turn>,
    group: Rc<Group>,
    round: Option<Rc<Round>>,
    due: Vec<(VolumeId, Followed)>,
    /// The result of the group's snapshot, once that has been tried.
    together: Option<Result<(), Refusal>>,
}

impl Policies {
    /// Carries out the schedules, until the task is cancelled. `take_group` takes a group snapshot with a mark.
    pub async fn follow_schedules(
        &self,
        runner: gemel_jobs::Runner<'_>,
        take_group: impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) {
        let (mut progress, mut seen) = (Progress::new(), Seen::new());
        let due = |ended: Vec<Progress>| {
            progress.extend(ended.into_iter().flatten());
            self.due_jobs(&mut progress, &mut seen)
                .into_iter()
                .map(|job| self.follow_group(job, &take_group))
                .collect()
        };
        runner.fan_out(due).await;
    }

    /// Finds the work that is due and not running yet, and reports what has failed or is late.
    fn due_jobs(&self, progress: &mut Progress, seen: &mut Seen) -> Vec<Job> {
        let (state, mut before, mut jobs) = (self.core.state(), std::mem::take(progress), Vec::new());
        let (declared, mut seen_before) =
            (std::cell::LazyCell::new(|| Groups::of(&state)), std::mem::take(seen));
        // Adds the job of a group if one is due. Returns what is wrong with it.
        let mut follow = |turn: &Rc<Turn>, group: &Rc<Group>, jobs: &mut Vec<Job>| {
            let is_running = group
                .own
                .iter()
                .any(|id| before.get(&(turn.mark, *id)).is_some_and(|followed| followed.is_running));
            let (mut due, mut trouble) = (Vec::new(), None);
            for id in &group.own {
                let mut followed = before.remove(&(turn.mark, *id)).unwrap_or_default();
                if !is_running && followed.is_due(turn, group) {
                    followed.due_since.get_or_insert_with(Instant::now);
                    due.push((*id, followed.clone()));
                    followed.is_running = true;
                }
                trouble = trouble.or_else(|| followed.trouble(turn, &group.volumes[id]));
                progress.insert((turn.mark, *id), followed);
            }
            if !due.is_empty() {
                jobs.push(Job { turn: turn.clone(), group: group.clone(), round: None, due, together: None });
            }
            trouble
        };
        for (name, policy) in state.policies().iter().filter(|(_, policy)| !policy.rules.schedules.is_empty())
        {
            let zone = calendar::zone(&policy.rules.time_zone);
            let all = declared.in_policy(policy);
            let (split, groups) = (declared.split(all.iter().flatten().copied()), self.groups(&state, all));
            for schedule in &policy.rules.schedules {
                // Snapshots at the wrong hour are better than none.
                let mut failure = zone.as_ref().err().map(ToMessage::to_message).or(split.clone());
                let zone = zone.as_ref().map_or(TimeZone::UTC, Clone::clone);
                let (turn, first_job) = (Rc::new(Turn::of_policy(name, schedule, zone)), jobs.len());
                let (mark, due_ms) = (turn.mark, turn.due_ms);
                failure =
                    groups.iter().fold(failure, |first, group| first.or(follow(&turn, group, &mut jobs)));
                // A member that runs 1.1.0 does not wait for a round.
                if !self.snapshots.quiesces_hosts() && state.counts_revisions() {
                    let earlier = seen_before.remove(&(mark, due_ms)).unwrap_or_default();
                    rounds::form(&groups, &earlier, &mut jobs[first_job..]);
                    seen.insert(
                        (mark, due_ms),
                        groups.iter().flat_map(|group| group.volumes.keys().copied()).collect(),
                    );
                }
                self.report(name, Some(mark), failure);
            }
        }
        let mut troubles = Vec::new();
        for record in state
            .live_volumes()
            .filter(|record| record.primary == self.core.node && !record.snapshot_schedules.is_empty())
        {
            for group in self.groups(&state, vec![vec![record]]) {
                let turns = record
                    .snapshot_schedules
                    .iter()
                    .map(|interval| Rc::new(Turn::of_volume(interval, &record.snapshot_schedules, now_ms())));
                troubles.extend(turns.fold(None, |first, turn| first.or(follow(&turn, &group, &mut jobs))));
            }
        }
        let error = troubles
            .first()
            .map(|reason| message!("status-schedules-failed", reason, count = troubles.len()));
        self.core.events.last_errors().set(Attempt::FollowSchedules, "", error);
        if self.snapshots.quiesces_hosts() {
            rounds::share_quiescing(&mut jobs);
        }
        // A volume that leaves and comes back must not get a second job.
        progress.extend(before.into_iter().filter(|(_, followed)| followed.is_running));
        jobs
    }

    /// These groups, without the volumes that get no snapshots now.
    fn groups(&self, state: &ControlState, mut all: Vec<Vec<&VolumeRecord>>) -> Vec<Rc<Group>> {
        all.iter_mut().for_each(|records| records.retain(|record| is_on_schedule(state, record)));
        all.retain(|records| !records.is_empty());
        let (node, count) = (&self.core.node, all.len());
        let reachable =
            Vec::from_iter(state.nodes().map(|(name, _)| name).filter(|name| self.core.is_reachable(name)));
        let group = |records: Vec<&VolumeRecord>| Group {
            volumes: records.iter().map(|record| (record.id, record.name.clone())).collect(),
            own: records.iter().filter(|record| record.primary == *node).map(|record| record.id).collect(),
            is_reachable: records
                .iter()
                .all(|record| record.primary == *node || reachable.contains(&&record.primary)),
            is_led_here: records.iter().map(|record| &record.primary).min() == Some(node),
            count,
            compared: RefCell::default(),
        };
        all.into_iter().map(group).map(Rc::new).collect()
    }

    async fn follow_group(
        &self,
        mut job: Job,
        take_group: &impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) -> Progress {
        if let Some(round) = &job.round {
            job.together = self.await_round(&job.turn, round, take_group).await.map(Err);
        }
        let mut progress = Progress::new();
        for (id, mut followed) in std::mem::take(&mut job.due) {
            let reported = followed.failure.clone();
            let taken = self.follow_volume(&mut job, id, &mut followed, take_group).await;
            let has_failed = match &taken {
                Ok(is_complete) => !is_complete && matches!(job.together, Some(Err(_))),
                Err(refusal) => !matches!(refusal, Refusal::Elsewhere(_)),
            };
            followed.failures =
                if has_failed && self.snapshots.quiesces_hosts() { followed.failures + 1 } else { 0 };
            // Also after a failure: the new snapshot may need the space of those that have expired.
            let expired = self.expire(&job.turn, id, &job.group.volumes[&id], &mut followed.past).await;
            let outcome = taken.and_then(|is_complete| expired.map(|()| is_complete));
            let delay = backoff(RETRY, followed.failures, job.turn.next_ms.saturating_sub(now_ms()));
            followed.retry_at = Some(Instant::now() + delay);
            match outcome {
                Ok(true) => {
                    followed.done = Some((job.turn.clone(), job.group.clone()));
                    (followed.due_since, followed.retry_at) = (None, None);
                }
                // The volume is being opened or moved. If that lasts, the status shows it.
                Ok(false) | Err(Refusal::Elsewhere(_)) => {}
                Err(reason) => {
                    let volume = &job.group.volumes[&id];
                    let message = match job.turn.policy {
                        Some(_) => message!("policy-volume-failed", volume, reason),
                        None => message!("scheduled-snapshot-failed", volume, reason),
                    };
                    followed.failure = Some(message.clone());
                    // A policy has one event for all its volumes.
                    if followed.failure != reported && job.turn.policy.is_none() {
                        self.core.events.log_warning(
                            "snapshot-failed",
                            message,
                            &[("volume", volume.to_string())],
                        );
                    }
                    followed.lacking_since.get_or_insert_with(Instant::now);
                }
            }
            progress.insert((job.turn.mark, id), followed);
        }
        progress
    }

    /// Each group gets a roster of its own, because it is restored without the others.
    async fn take_together(
        &self,
        turn: &Turn,
        groups: &[Rc<Group>],
        take_group: &impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) -> Result<(), Refusal> {
        let name = turn.name();
        let request = turn.request(groups, name.clone() + &groups[0].suffix(groups.len()));
        let since_ms = take_group(request, turn.mark).await?.iter().map(|snapshot| snapshot.taken_ms).min();
        for group in groups {
            self.snapshots
                .record_roster(Some(&name), group.volumes.clone(), since_ms.unwrap_or_default())
                .await;
        }
        Ok(())
    }

    /// Returns whether the volume has its snapshot. Otherwise it waits for its group.
    async fn follow_volume(
        &self,
        Job { turn, group, together, .. }: &mut Job,
        id: VolumeId,
        followed: &mut Followed,
        take_group: &impl AsyncFn(CreateSnapshotGroupRequest, u64) -> Result<Vec<Snapshot>, Refusal>,
    ) -> Result<bool, Refusal> {
        let (volume, size) = (&group.volumes[&id], group.volumes.len());
        let listed = self.snapshots.list(id, volume).await?;
        let last = listed.iter().map(|snapshot| &snapshot.record).rfind(|record| turn.has_taken(record));
        let has_snapshot = last.map(|_| turn.is_in(&listed));
        if has_snapshot != Some(true) || group.is_led_here && followed.has_grown(group) {
            let waited = followed.lacking_since.get_or_insert_with(Instant::now).elapsed();
            if size > 1 && group.is_led_here && together.is_none() {
                *together = Some(self.take_together(turn, std::slice::from_ref(group), take_group).await);
            }
            match &*together {
                Some(Ok(())) => followed.failure = None,
                // The next attempt takes the rest of the group.
                Some(Err(_)) if !group.volumes.keys().all(|id| self.still_applies(turn, *id)) => {
                    return Ok(false);
                }
                Some(Err(refusal)) if size == 1 => return Err(refusal.clone()),
                _ if size == 1 => self
                    .take_alone(&[(turn, &group.suffix(1))], id, volume)
                    .await
                    .map(|()| followed.failure = None)?,
                _ if size <= MAX_GROUP_VOLUMES && waited < self.group_wait(turn, group) => return Ok(false),
                // It has joined after the group's snapshot, and the leader has restarted since.
                None if has_snapshot.is_none() => self.take_alone(&[(turn, ALONE)], id, volume).await?,
                failed => {
                    if has_snapshot != Some(true) {
                        self.take_alone(&[(turn, ALONE)], id, volume).await?;
                    }
                    let refusal = failed.iter().find_map(|outcome| outcome.as_ref().err());
                    let reason =
                        refusal.map_or_else(|| message!("policy-group-not-led"), ToMessage::to_message);
                    followed.failure = Some(message!("policy-group-failed", volume, reason));
                }
            }
        } else if followed.lacking_since.is_some() || size > 1 && followed.done.is_some() {
            followed.failure = None;
        } else if size > 1 && last.is_some_and(|last| last.name.ends_with(ALONE)) {
            // It was taken before a restart or a move.
            followed.failure = Some(message!("policy-group-taken-apart", volume));
        }
        followed.lacking_since = None;
        Ok(true)
    }

    /// How long a volume waits for its group. The leader may have the commands of many groups to run first.
    fn group_wait(&self, turn: &Turn, group: &Group) -> Duration {
        let period = Duration::from_millis(turn.next_ms - turn.due_ms);
        match !group.is_led_here && self.snapshots.quiesces_hosts() {
            true => MAX_DELAY.min(period / 4 * 3),
            false => GROUP_WAIT.min(period / 2),
        }
    }

    /// Takes one volume's snapshots for these turns, each with the end of its name. Hosts are quiesced once.
    async fn take_alone(
        &self,
        turns: &[(&Turn, &str)],
        id: VolumeId,
        volume: &VolumeName,
    ) -> Result<(), Refusal> {
        let stems = Vec::from_iter(turns.iter().map(|(turn, _)| turn.name()));
        let names =
            Vec::from_iter(stems.iter().zip(turns).map(|(stem, (_, suffix))| format!("{stem}{suffix}")));
        let mut times = Vec::new();
        let taking = async {
            let mut outcome = Ok(());
            for ((turn, _), name) in turns.iter().zip(&names) {
                let taken = match self.still_applies(turn, id) {
                    true => self.snapshots.take_as(id, volume, turn.record(name)?).await,
                    false => Err(Refusal::Elsewhere(message!("volume-temporarily-not-served", volume))),
                };
                times.push(taken.as_ref().ok().map(|snapshot| snapshot.record.taken_unix_ms));
                outcome = outcome.and(taken.map(drop));
            }
            outcome
        };
        let outcome = self.snapshots.with_hosts_quiesced(&[volume], &names.join(" "), true, taking).await;
        for (((turn, suffix), stem), taken_ms) in turns.iter().zip(&stems).zip(times) {
            if let Some(taken_ms) = taken_ms.filter(|_| turn.policy.is_some() && *suffix != ALONE) {
                // Its group may have had more volumes until now.
                self.snapshots.record_roster(Some(stem), [(id, volume.clone())].into(), taken_ms).await;
            }
        }
        outcome
    }

    /// A job may wait long for the site's commands. The volume may be deleted meanwhile, or the schedule changed.
    fn still_applies(&self, turn: &Turn, id: VolumeId) -> bool {
        let state = self.core.state();
        state.volume_by_id(id).is_some_and(|record| {
            let is_it = |(policy, schedule)| (policy, &schedule) == (turn.policy.as_ref(), &turn.schedule);
            !record.is_deleted() && is_on_schedule(&state, record) && state.schedules_of(record).any(is_it)
        })
    }

    async fn expire(
        &self,
        turn: &Turn,
        id: VolumeId,
        volume: &VolumeName,
        past: &mut ExpiryCutoff,
    ) -> Result<(), Refusal> {
        if !self.still_applies(turn, id) {
            return Ok(());
        }
        let (schedule, taken) =
            (turn.schedule.rotation(), turn.for_rotation(&self.snapshots.list(id, volume).await?));
        let time_for = |record: &SnapshotRecord| self.snapshots.time_for(record);
        let mut expired = rotation::expired_snapshots(
            &Some(schedule).into(),
            &taken,
            (past, self.snapshots.clocks()),
            time_for,
        );
        // The extra snapshots of a group that has grown must not displace those of the periods that are kept.
        let kept = turn.kept_since_ms().map(|since_ms| since_ms..=now_ms());
        expired.retain(|(_, record)| kept.as_ref().is_none_or(|kept| !kept.contains(&record.taken_unix_ms)));
        self.snapshots.drop_expired(id, volume, expired).await
    }
}

impl Followed {
    fn is_due(&self, turn: &Turn, group: &Group) -> bool {
        match self.retry_at {
            Some(time) => time <= Instant::now(),
            None => self.done.as_ref().is_none_or(|(done, _)| **done != *turn) || self.has_grown(group),
        }
    }

    /// Whether `group` has a volume that this one was not taken with.
    fn has_grown(&self, group: &Group) -> bool {
        group.volumes.len() <= MAX_GROUP_VOLUMES
            && self.done.as_ref().is_some_and(|(_, earlier)| group.has_grown_since(earlier))
    }

    fn trouble(&self, turn: &Turn, volume: &VolumeName) -> Option<Message> {
        let is_late = is_late(self.due_since, turn.schedule.interval.every_seconds);
        // Without a policy, the event has told of the first failure.
        let has_lasted =
            turn.policy.is_some() || self.due_since.is_some_and(|since| since.elapsed() > RETRY * 3);
        self.failure
            .clone()
            .filter(|_| has_lasted)
            .or_else(|| is_late.then(|| message!("scheduled-snapshot-late", volume)))
    }
}

impl Group {
    /// Ends the name of a cut that has so many groups, beginning with this one. A restore by name relies on a name meaning one
    /// instant, so only a cut of the whole policy has none.
    fn suffix(&self, taken: usize) -> String {
        let first = self.volumes.keys().next().filter(|_| taken < self.count);
        first.map(|id| format!("-{}", id.0)).unwrap_or_default()
    }

    fn has_grown_since(&self, earlier: &Rc<Self>) -> bool {
        let mut compared = self.compared.borrow_mut();
        if compared.0.as_ptr() != Rc::as_ptr(earlier) {
            *compared =
                (Rc::downgrade(earlier), self.volumes.keys().any(|id| !earlier.volumes.contains_key(id)));
        }
        compared.1
    }
}

/// Ends the name of a snapshot that was taken without its group.
const ALONE: &str = "-alone";
/// The delay before a failed snapshot is retried.
const RETRY: Duration = Duration::from_secs(5);
/// How long a volume waits for its group.
const GROUP_WAIT: Duration = Duration::from_secs(120);
