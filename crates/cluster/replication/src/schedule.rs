//! Decides what each volume that this node serves has to do next, and starts it.
//!
//! The primary of a group's first volume takes the cuts. Each volume's primary sends that volume. A new cut is taken only
//! when the last one has arrived or was abandoned, so a source needs at most two.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use super::admission::refused;
use super::incoming::{copy_of, is_taking_copy, origin_of};

use super::points::cut_name;
use super::records::{Group, cut_group, superseded};
use super::switch::Switches;
use super::{Failure, FailureKind, Pressure, Replicator, Site};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::Act;
use gemel_cluster::state::Command;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::replication::{Cut, Replication, ReplicationRole, SourceState};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::{Due, JobId, JobKind, Node, Runner, Stepped, Steps, Turn, Wait};
use gemel_message::Message;
use gemel_message::message;

/// This node's memory of one volume.
#[derive(Default)]
pub(super) struct Worker {
    /// The route on which the remote last served the volume.
    pub(super) route: usize,
    running: Option<Attempt>,
    /// When the last attempt has ended. The volume that has waited longest goes first.
    ended_at: Instant,
    /// Since when attempts have failed without progress, and the bytes that had been sent by then.
    failing_since: Option<(Instant, u64)>,
    /// The key of the remote. What a replaced remote has said counts for nothing.
    key: Option<KeyFingerprint>,
    /// The number of requests at the last attempt.
    requests: Option<u64>,
    check_at: Instant,
    /// The record's revision when its snapshots were last tidied, and when that is due again anyway.
    tidied: (u64, Instant),
}

/// The work, the number of requests and the remote's key. If one of them changes, there is no delay after a failure.
type Attempt = (Work, u64, Option<KeyFingerprint>);

/// The replication of the volumes that a node serves.
struct Transfers<'a, S>(&'a Replicator<S>);

impl<S: Site> Steps for Transfers<'_, S> {
    type Pass = Attempt;
    const AT_ONCE: usize = 8;
    /// A transfer ends its turn by itself.
    const MAX_TURN_SECONDS: u32 = u32::MAX;

    fn due(&self, state: &ControlState) -> Vec<Due<Attempt>> {
        self.0.due_work(state)
    }

    async fn step(&self, attempt: &Attempt, turn: Turn) -> Result<Stepped, Wait> {
        Box::pin(self.0.attempt(turn.id.volume(), attempt)).await
    }

    fn is_urgent((work, ..): &Attempt) -> bool {
        matches!(work, Work::Promote | Work::TakeCopy)
    }

    fn retry_seconds(&self, job: JobId, failures: u32) -> f64 {
        let is_transient =
            self.0.activities.of(job.volume()).problem.is_none_or(|problem| problem.kind.is_transient());
        failures.saturating_pow(2).min(if is_transient { MAX_RETRY_SECONDS } else { CHECK_SECONDS }).into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// Ask the remote whether it would accept a transfer, which detects a promotion or a lost copy there.
    Check,
    Cut,
    Send,
    /// Offer the pending cut again, or abandon it, after the group has changed.
    Settle,
    SaveContents,
    Promote,
    TakeCopy,
}

impl<S: Site> Replicator<S> {
    /// Replicates the volumes that this node serves, until the task is dropped.
    pub async fn run(self: Rc<Self>) {
        let runner = Runner {
            node: &*self,
            runtime: &*self.runtime,
            second: self.second,
            progress: self.activities.progress(),
        };
        let pause = Duration::from_millis(500);
        futures::future::join5(
            self.question_sources().then(|()| runner.run(Transfers(&self))),
            runner.repeat(pause, || self.tidy_all()),
            // Host writes may be waiting for this, so nothing else delays it.
            runner.repeat(pause, || self.relieve_all()),
            runner.repeat(pause, async || self.start_announcements()),
            Box::pin(runner.run(Switches(&self))),
        )
        .await;
    }

    /// Has the runner look at once for work that is due.
    pub fn wake(&self) {
        self.sleepers.borrow_mut().clear();
    }

    /// Asks the remote about the volumes that have another name there, because an announcement may have changed it.
    pub(super) fn check_names_soon(&self) {
        self.site.state(|state| {
            for (record, _) in
                state.replications().filter(|(record, replication)| record.name != replication.remote_volume)
            {
                self.workers
                    .borrow_mut()
                    .entry(record.id)
                    .and_modify(|worker| worker.check_at = Instant::default());
            }
        });
    }

    /// Whether a volume waits for a running transfer to end.
    pub(super) fn is_any_waiting(&self) -> bool {
        self.activities.progress().is_any_queued(JobKind::Replication)
    }

    fn due_work(&self, state: &ControlState) -> Vec<Due<Attempt>> {
        let (now, now_ms, node) = (self.runtime.now(), self.now_ms(), self.site.node());
        let is_served = |id| {
            state
                .volume_by_id(id)
                .is_some_and(|record| record.primary == *node && record.replication.is_some())
        };
        let mut workers = self.workers.borrow_mut();
        workers.retain(|id, worker| worker.running.is_some() || is_served(*id));
        self.activities.retain(is_served);
        self.verifications.retain(is_served);
        let digests = self.digests.borrow_mut().settled(state, now, self.second * QUIET_SECONDS);
        let (mut due, mut groups, wanted) =
            (Vec::new(), Summaries::new(), wanted_groups(state, &digests, now_ms));
        let job = |id, pass, worker: &Worker| Due {
            id: JobKind::Replication.of(id, 0),
            pass,
            from: Default::default(),
            rank: worker.ended_at.0,
        };
        for (record, own) in state.replications().filter(|(record, _)| record.primary == *node) {
            let worker = workers.entry(record.id).or_default();
            if let Some(attempt) = worker.running.clone() {
                due.push(job(record.id, attempt, worker));
                continue;
            }
            let key = state.remote(&own.remote).ok().map(|remote| &remote.key);
            if worker.key.as_ref() != key {
                (worker.key, worker.check_at) = (key.cloned(), Instant::default());
                self.activities.update(record.id, |activity| activity.is_confirmed = false);
            }
            let requests = own.source().map_or(0, |source| source.requests);
            if own.source().is_some() && !state.joins_cuts(record) {
                let reason = state.obstacle(record, Act::ReadAll).unwrap_or_else(|| match record.origin {
                    _ if record.is_retired() => message!("replication-claim-deleted", volume = record.name),
                    Some(_) => message!("migration-left-errors-in-clone", volume = record.name),
                    None => message!("migration-left-errors", volume = record.name),
                });
                self.activities.set_problem(record.id, Some(refused(reason)), (now_ms, requests));
                worker.check_at = Instant::default();
                continue;
            }
            let is_asked = worker.requests.is_some_and(|known| known != requests)
                && own.source().is_some_and(|source| source.is_sent);
            let check = own.source().filter(|_| now >= worker.check_at || is_asked).map(|_| Work::Check);
            let work = (!own.standing().is_current())
                .then_some(Work::Check)
                .or_else(|| next_work(state, record, own, &wanted, &mut groups))
                .or(check);
            due.extend(work.map(|work| job(record.id, (work, requests, key.cloned()), worker)));
        }
        due
    }

    async fn attempt(&self, id: VolumeId, attempt @ &(work, requests, _): &Attempt) -> Result<Stepped, Wait> {
        match self.workers.borrow_mut().entry(id).or_default() {
            // The volume has left this node and come back meanwhile.
            Worker { running: Some(_), .. } => return Ok(Stepped::Idle),
            worker => (worker.running, worker.requests) = (Some(attempt.clone()), Some(requests)),
        }
        let problem = self.work_on(id, work).await.err().filter(|failure| *failure != superseded());
        let problem = problem.map(|problem| self.explain(id, problem));
        let mut workers = self.workers.borrow_mut();
        let worker = workers.entry(id).or_default();
        let (now, sent) = (self.runtime.now(), self.activities.of(id).wire_bytes);
        let since = worker.failing_since.filter(|(_, then)| *then == sent).unwrap_or((now, sent));
        (worker.running, worker.ended_at, worker.failing_since) =
            (None, now, problem.is_some().then_some(since));
        let is_overdue = problem.is_some() && now.since(since.0) >= self.second * OVERDUE_SECONDS;
        self.activities.update(id, |activity| activity.is_overdue = is_overdue);
        // A check that has failed stays due, so that the runner counts its failures.
        worker.check_at = self.after(match problem {
            Some(_) => u32::from(work != Work::Check),
            None if self.activities.of(id).is_confirmed => CHECK_SECONDS,
            None => 1,
        });
        self.activities.set_problem(id, problem.clone(), (self.now_ms(), requests));
        problem.map_or(Ok(Stepped::Idle), |problem| Err(problem.into()))
    }

    /// Points to the incoming copy, if that is why a source is refused.
    pub(super) fn explain(&self, id: VolumeId, problem: Failure) -> Failure {
        let names = self.site.state(|state| {
            let (copy, own) = copy_of(state, id).filter(|_| problem.kind == FailureKind::Diverged)?;
            Some((state.volume_by_id(id)?.name.clone(), copy.name.clone(), own.remote.clone()))
        });
        names.map_or(problem, |(volume, copy, remote)| {
            FailureKind::Diverged.because(message!("replication-copy-incoming", volume, copy, remote))
        })
    }

    async fn work_on(&self, id: VolumeId, work: Work) -> Result<(), Failure> {
        let (record, own) = self.record(id)?;
        match work {
            Work::Check => {
                self.abandon_if_full(&record, &own, self.check(&record, &own).await).await?;
                // The refusal may be from before the remote was paired again.
                if self.announcement_problem(&own.remote).is_some() {
                    self.announce(&own.remote).await?;
                }
                self.announcement_problem(&own.remote).map_or(Ok(()), Err)
            }
            Work::Cut => self.cut(&record, &own).await,
            Work::Send => {
                self.abandon_if_full(&record, &own, self.send_or_abandon(&record, &own).await).await
            }
            Work::Settle => {
                self.modify_cut(id, |_, group| {
                    // The remote may be waiting for a volume that has left the group.
                    if sources(group).all(|(_, source)| source.is_sent) {
                        sources(group).for_each(|(_, source)| source.is_sent = false);
                    }
                    settle(group);
                    Ok(())
                })
                .await
            }
            Work::TakeCopy => Box::pin(self.take_copy(id)).await,
            Work::SaveContents => {
                let _writer = self.claim(id).await;
                self.save_contents(id).await
            }
            Work::Promote => self.finish_promotion(id).await,
        }
    }

    /// Abandons the pending cut if the remote has no space for it, and a new one would need less.
    async fn abandon_if_full(
        &self,
        record: &VolumeRecord,
        own: &Replication,
        outcome: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if outcome.as_ref().is_err_and(|failure| failure.kind == FailureKind::Full)
            && let Some(SourceState { last, pending: Some(cut), .. }) = own.source()
            && self.has_shrunk(record, (*last, *cut)).await?
        {
            return self.abandon(record.id, *cut).await;
        }
        outcome
    }

    async fn send_or_abandon(&self, record: &VolumeRecord, own: &Replication) -> Result<(), Failure> {
        let (id, source) = (record.id, own.source().ok_or_else(superseded)?);
        let cut = source.pending.ok_or_else(superseded)?;
        let offered = self.site.state(|state| cut_group(state, id))?;
        if has_lost_volume(cut, offered.len()) {
            return self.abandon(id, cut).await;
        }
        let copy = self.site.state(|state| Some(copy_of(state, id)?.0.id));
        // The delays keep cuts from piling up if the next one fares no better.
        let (outcome, delay_seconds) = match self.send(record, (own, &offered), cut).await {
            Ok(true) => {
                self.confirm(id, copy).await;
                let mark_sent = |_: &ControlState, group: &mut Group| {
                    // The remote waits for the volumes that were offered.
                    let is_same = group.keys().eq(offered.keys());
                    let is_own =
                        |source: &SourceState| source.pending.is_some_and(|pending| pending.id == cut.id);
                    let own =
                        sources(group).find(|(member, source)| *member == id && is_own(source) && is_same);
                    own.ok_or_else(superseded)?.1.is_sent = true;
                    settle(group);
                    Ok(())
                };
                return self.modify_cut(id, mark_sent).await;
            }
            Ok(false) => (
                Ok(()),
                u64::from(MAX_RETRY_SECONDS).saturating_sub(self.now_ms().abs_diff(cut.unix_ms) / 1000)
                    as u32,
            ),
            // Hosts may have overwritten the unreadable blocks by the next cut.
            Err(failure) if failure.kind == FailureKind::Unreadable => (Err(failure), CHECK_SECONDS),
            Err(failure) => return Err(failure),
        };
        self.activities.set_problem(id, outcome.clone().err(), (self.now_ms(), source.requests));
        self.runtime.sleep(self.second * delay_seconds).await;
        self.abandon(id, cut).await.and(outcome)
    }

    async fn cut(&self, record: &VolumeRecord, own: &Replication) -> Result<(), Failure> {
        // The space of snapshots that were just deleted counts as free only after a merge.
        let mut retries = 0..3;
        while self.site.pressure(record.id, None).await == Pressure::Critical {
            retries
                .next()
                .ok_or_else(|| refused(message!("replication-source-full", volume = record.name)))?;
            self.runtime.sleep(self.second).await;
        }
        match self.check(record, own).await {
            // A transfer may free space there, or need none.
            Err(failure) if failure.kind == FailureKind::Full => {}
            checked => checked?,
        }
        // The remote learns of a new machine before its data.
        self.announce(&own.remote).await?;
        let members = |state: &ControlState| {
            let group = cut_group(state, record.id)?;
            let sized = group.keys().filter_map(|id| state.volume_by_id(*id)).map(|record| {
                let obstacle = state.obstacle(record, Act::Capture);
                obstacle.map_or(Ok((record.id, record.size_bytes)), |reason| {
                    Err(FailureKind::Stale.because(reason))
                })
            });
            Ok::<_, Failure>((sized.collect::<Result<Vec<_>, _>>()?, group))
        };
        // A request that arrives from now on is not served by this cut.
        let (sizes, before) = self.site.state(members)?;
        let (id, unix_ms) = (self.runtime.random() as u32, self.now_ms());
        let (digest, entries) = self.site.state(|state| self.manifest(state, &own.remote, &before));
        let volumes = if digest == 0 { 0 } else { before.len() };
        let cut = Cut { id, unix_ms, size_bytes: 0, requests: 0, verifies: false, digest, volumes };
        self.site.snapshot_group(&before.keys().copied().collect::<Vec<_>>(), &cut_name(cut)).await?;
        self.modify_cut(record.id, |state, group| {
            if members(state)?.0 != sizes {
                return Err(superseded());
            }
            for (id, size_bytes) in sizes.iter().copied() {
                let SourceState { requests, verifies, .. } = *before[&id].source().ok_or_else(superseded)?;
                let source =
                    sources(group).find(|(member, source)| *member == id && source.pending.is_none());
                let source = source.ok_or_else(superseded)?.1;
                source.pending = Some(Cut { size_bytes, requests, verifies, ..cut });
                source.entry = entries.get(&id).cloned().map(Box::new);
            }
            Ok(())
        })
        .await
    }

    /// Abandons a group's cut, if it is still pending.
    async fn abandon(&self, id: VolumeId, cut: Cut) -> Result<(), Failure> {
        self.modify_cut(id, |_, group| {
            let pending = sources(group)
                .filter(|(_, source)| source.pending.is_some_and(|pending| pending.id == cut.id));
            pending.for_each(|(_, source)| (source.pending, source.is_sent) = (None, false));
            settle(group);
            Ok(())
        })
        .await
    }

    async fn relieve_all(&self) {
        let sources: Vec<VolumeId> = self.site.state(|state| {
            let served = state.replications().filter(|(record, _)| record.primary == *self.site.node());
            served
                .filter(|(_, replication)| replication.source().is_some())
                .map(|(record, _)| record.id)
                .collect()
        });
        for id in sources {
            // Failures are retried on the next pass.
            let _ = self.relieve(id).await;
        }
    }

    async fn tidy_all(&self) {
        let served: Vec<(VolumeId, u64, bool)> = self.site.state(|state| {
            let served = state.replications().filter(|(record, _)| record.primary == *self.site.node());
            // An incoming copy is no longer needed once its origin has changed.
            let revision = |id, replication: &Replication| {
                origin_of(state, id)
                    .map_or(replication.revision, |(_, origin)| origin.revision.max(replication.revision))
            };
            served
                .map(|(record, replication)| {
                    (record.id, revision(record.id, replication), replication.source().is_some())
                })
                .collect()
        });
        for (id, revision, is_source) in served {
            if !is_source {
                self.forget_silent_source(id);
            }
            let tidied = self.workers.borrow().get(&id).map(|worker| worker.tidied).unwrap_or_default();
            if (tidied.0 != revision || self.runtime.now() >= tidied.1) && self.tidy(id).await.is_ok() {
                // The alert about unsent writes ends soon after their snapshot is deleted.
                let seconds =
                    self.site.state(|state| state.role_history(id).unsent.map_or(CHECK_SECONDS, |_| 3));
                self.workers.borrow_mut().entry(id).or_default().tidied = (revision, self.after(seconds));
            }
        }
    }

    /// Ends the report that a promoted volume's source is alive, once the source has stopped asking.
    fn forget_silent_source(&self, id: VolumeId) {
        let now_ms = self.now_ms();
        self.activities.update(id, |activity| {
            let is_old = now_ms.abs_diff(activity.problem_unix_ms) > u64::from(CHECK_SECONDS) * 3000;
            activity.problem.take_if(|problem| is_old && problem.kind == FailureKind::Diverged);
        });
    }
}

impl<S: Site> Node for Replicator<S> {
    fn name(&self) -> &NodeName {
        self.site.node()
    }

    fn state(&self) -> Arc<ControlState> {
        self.site.shared_state()
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        let (sleeper, woken) = oneshot::channel();
        let mut sleepers = self.sleepers.borrow_mut();
        sleepers.retain(|other| !other.is_canceled());
        sleepers.push(sleeper);
        woken.map(drop).boxed_local()
    }

    fn apply(&self, command: Command) -> LocalBoxFuture<'_, Result<(), Message>> {
        self.site
            .apply_batch(vec![command])
            .map(|applied| applied.map_err(|failure| failure.message))
            .boxed_local()
    }

    fn room(&self) -> LocalBoxFuture<'_, u64> {
        std::future::ready(0).boxed_local()
    }
}

/// A remote, and the number of a group that replicates to it.
type GroupKey<'s> = (&'s RemoteName, u64);

/// The groups in which any volume needs a cut or has one pending. A volume that has just joined the cuts may be the only one. A group
/// needs one as soon as its last manifest is outdated, or a promotion would bring back a deleted disk or a former name.
fn wanted_groups<'s>(
    state: &'s ControlState,
    digests: &BTreeMap<(RemoteName, u64), u64>,
    now_ms: u64,
) -> BTreeSet<GroupKey<'s>> {
    let is_wanted = |record: &VolumeRecord, replication: &Replication| {
        let is_due = |last: Cut| {
            !state.is_closed_by_switch(record.id)
                && (digests
                    .get(&(replication.remote.clone(), replication.group))
                    .is_some_and(|digest| *digest != last.digest)
                    || !(last.unix_ms..last.unix_ms + replication.every_seconds * 1000).contains(&now_ms))
        };
        replication.source().is_some_and(|source| {
            source.is_requested
                || !source.is_paused && (source.pending.is_some() || source.last.is_none_or(is_due))
        })
    };
    let wanted = state
        .replications()
        .filter(|(record, replication)| is_wanted(record, replication) && state.joins_cuts(record));
    wanted.map(|(_, replication)| (&replication.remote, replication.group)).collect()
}

/// The first volume of each group of sources, and whether its cut has to be settled. Computed once for all its volumes.
type Summaries = BTreeMap<(RemoteName, u64), (Option<VolumeId>, bool)>;

/// What a volume's record asks for.
fn next_work(
    state: &ControlState,
    record: &VolumeRecord,
    own: &Replication,
    wanted: &BTreeSet<GroupKey>,
    groups: &mut Summaries,
) -> Option<Work> {
    let source = match &own.role {
        ReplicationRole::Source(source) => source,
        ReplicationRole::Replica(replica) if replica.has_unsaved_contents => return Some(Work::SaveContents),
        ReplicationRole::Replica(_) => return is_taking_copy(state, record.id).then_some(Work::TakeCopy),
        ReplicationRole::Promoting(_) => {
            return origin_of(state, record.id).is_none().then_some(Work::Promote);
        }
        ReplicationRole::Promoted => return None,
    };
    if source.is_paused && !source.is_requested || !wanted.contains(&(&own.remote, own.group)) {
        return None;
    }
    let (first, is_unsettled) = *groups.entry((own.remote.clone(), own.group)).or_insert_with(|| {
        let group: Vec<_> =
            state.replication_group(own).filter(|(member, _)| state.joins_cuts(member)).collect();
        let members = || group.iter().filter_map(|(_, member)| member.source());
        let cut_of = |source: &SourceState| source.pending.map(|cut| cut.id);
        let is_mixed = members().any(|member| cut_of(member) != cut_of(source))
            || source.pending.is_some_and(|cut| has_lost_volume(cut, group.len()));
        (group.first().map(|(first, _)| first.id), is_mixed || members().all(|member| member.is_sent))
    });
    if is_unsettled {
        return Some(Work::Settle);
    }
    match source.pending {
        Some(_) => (!source.is_sent).then_some(Work::Send),
        None => (first == Some(record.id)).then_some(Work::Cut),
    }
}

/// Completes the pending cut once all volumes are sent. Abandons it if the group has gained or lost a volume.
fn settle(group: &mut Group) {
    let cuts: Vec<_> = sources(group).map(|(_, source)| source.pending).collect();
    let is_whole = cuts.windows(2).all(|pair| pair[0].map(|cut| cut.id) == pair[1].map(|cut| cut.id))
        && !cuts.iter().flatten().any(|cut| has_lost_volume(*cut, cuts.len()));
    if is_whole && !sources(group).all(|(_, source)| source.is_sent) {
        return;
    }
    for (_, source) in sources(group) {
        (source.is_sent, source.entry) = (false, None);
        if let Some(cut) = source.pending.take().filter(|_| is_whole) {
            source.last = Some(cut);
            if cut.requests == source.requests {
                (source.is_requested, source.verifies) = (false, false);
            }
        }
    }
}

/// Such a cut must not arrive: the volume may have had data that hosts have moved to the others since.
fn has_lost_volume(cut: Cut, volumes: usize) -> bool {
    volumes < cut.volumes
}

fn sources(group: &mut Group) -> impl Iterator<Item = (VolumeId, &mut SourceState)> {
    group.iter_mut().filter_map(|(id, replication)| match &mut replication.role {
        ReplicationRole::Source(source) => Some((*id, source)),
        _ => None,
    })
}

const CHECK_SECONDS: u32 = 60;
/// How long a group has to stay as it is before a change of its volumes gets a cut.
const QUIET_SECONDS: u32 = 5;
/// How long a source may fail to reach its remote before that is an alert, whatever the objective.
const OVERDUE_SECONDS: u32 = 300;
/// The longest delay before a step is retried after a transient failure.
const MAX_RETRY_SECONDS: u32 = 10;
