//! Decides what each volume that this node serves has to do next, and starts it.
//!
//! The primary of a group's first volume takes the cuts. Each volume's primary sends that volume. A new cut is taken only
//! when the last one has arrived or was abandoned, so a source needs at most two.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::admission::refused;
use super::incoming::{copy_of, is_taking_copy, origin_of};
use super::points::cut_name;
use super::records::{Group, cut_group, superseded};
use super::{Failure, FailureKind, Pressure, Replicator, Site};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::waits_for_migration;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::replication::{Cut, Replication, ReplicationRole, SourceState};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;

/// This node's memory of one volume.
#[derive(Default)]
pub(super) struct Worker {
    /// The route on which the remote last served the volume.
    pub(super) route: usize,
    running: Option<Work>,
    /// Whether work is due but too much is running.
    is_waiting: bool,
    failures: u32,
    /// Since when attempts have failed without progress, and the bytes that had been sent by then.
    failing_since: Option<(Instant, u64)>,
    /// The key of the remote. What a replaced remote has said counts for nothing.
    key: Option<KeyFingerprint>,
    /// The kind of work and the number of requests at the last attempt. If they change, there is no delay.
    attempted: Option<(Work, u64)>,
    retry_at: Instant,
    check_at: Instant,
    /// The record's revision when its snapshots were last tidied, and when that is due again anyway.
    tidied: (u64, Instant),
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
        let working = async {
            self.question_sources().await;
            loop {
                let is_idle = self.start_due_work();
                self.runtime.sleep(if is_idle { self.second / 2 } else { self.second / 10 }).await;
            }
        };
        let tidying = async {
            loop {
                self.tidy_all().await;
                self.runtime.sleep(self.second / 2).await;
            }
        };
        // Host writes may be waiting for this, so nothing else delays it.
        let relieving = async {
            loop {
                self.relieve_all().await;
                self.runtime.sleep(self.second / 2).await;
            }
        };
        let announcing = async {
            loop {
                self.start_announcements();
                self.runtime.sleep(self.second / 2).await;
            }
        };
        futures::future::join5(working, tidying, relieving, announcing, Box::pin(self.run_switches())).await;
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
        self.workers.borrow().values().any(|worker| worker.is_waiting)
    }

    /// Starts the work that is due, without waiting for [`Self::run`] to notice. Returns whether nothing is running.
    pub fn start_due_work(self: &Rc<Self>) -> bool {
        let (now, now_ms) = (self.runtime.now(), self.now_ms());
        let mut workers = self.workers.borrow_mut();
        let mut due = self.site.state(|state| {
            let is_served = |id| {
                let is_primary =
                    state.volume_by_id(id).is_some_and(|record| record.primary == *self.site.node());
                is_primary && state.replication(id).is_some()
            };
            workers.retain(|id, worker| worker.running.is_some() || is_served(*id));
            self.activities.retain(is_served);
            self.verifications.retain(is_served);
            let (mut due, mut groups) = (Vec::new(), Summaries::new());
            let wanted = wanted_groups(state, now_ms);
            for (record, own) in
                state.replications().filter(|(record, _)| record.primary == *self.site.node())
            {
                let worker = workers.entry(record.id).or_default();
                worker.is_waiting = false;
                if worker.running.is_some() {
                    continue;
                }
                let key = state.remote(&own.remote).ok().map(|remote| &remote.key);
                if worker.key.as_ref() != key {
                    worker.key = key.cloned();
                    (worker.check_at, worker.retry_at) = Default::default();
                    self.activities.update(record.id, |activity| activity.is_confirmed = false);
                }
                let requests = own.source().map_or(0, |source| source.requests);
                if own.source().is_some() && !state.joins_cuts(record) {
                    let reason = waits_for_migration(state, record).unwrap_or_else(|| match record.origin {
                        _ if record.is_retired() => {
                            message!("replication-claim-deleted", volume = record.name)
                        }
                        Some(_) => message!("migration-left-errors-in-clone", volume = record.name),
                        None => message!("migration-left-errors", volume = record.name),
                    });
                    self.activities.set_problem(record.id, Some(refused(reason)), (now_ms, requests));
                    worker.check_at = Instant::default();
                    continue;
                }
                let is_asked = worker.attempted.is_some_and(|(_, known)| known != requests)
                    && own.source().is_some_and(|source| source.is_sent);
                let check = own.source().filter(|_| now >= worker.check_at || is_asked).map(|_| Work::Check);
                let attempt = (!own.standing().is_current())
                    .then_some(Work::Check)
                    .or_else(|| next_work(state, record, own, &wanted, &mut groups))
                    .or(check)
                    .map(|work| (work, requests));
                if let Some(attempt) =
                    attempt.filter(|_| now >= worker.retry_at || attempt != worker.attempted)
                {
                    due.push((worker.retry_at, record.id, attempt));
                }
            }
            due
        });
        // The volume that has waited longest goes first.
        due.sort_by_key(|(since, id, _)| (*since, *id));
        let mut running = workers.values().filter(|worker| worker.running.is_some()).count();
        for (_, id, (work, requests)) in due {
            let worker = workers.entry(id).or_default();
            worker.is_waiting = running >= MAX_RUNNING && !matches!(work, Work::Promote | Work::TakeCopy);
            if !worker.is_waiting {
                (worker.running, worker.attempted) = (Some(work), Some((work, requests)));
                running += 1;
                self.runtime.spawn(Box::pin(self.clone().attempt(id, work, requests)));
            }
        }
        running == 0
    }

    async fn attempt(self: Rc<Self>, id: VolumeId, work: Work, requests: u64) {
        let problem = self.work_on(id, work).await.err().filter(|failure| *failure != superseded());
        let problem = problem.map(|problem| self.explain(id, problem));
        {
            let mut workers = self.workers.borrow_mut();
            let worker = workers.entry(id).or_default();
            worker.running = None;
            worker.failures = if problem.is_some() { worker.failures.saturating_add(1) } else { 0 };
            let (now, sent) = (self.runtime.now(), self.activities.of(id).wire_bytes);
            let since = worker.failing_since.filter(|(_, then)| *then == sent).unwrap_or((now, sent));
            worker.failing_since = problem.is_some().then_some(since);
            let is_overdue = problem.is_some() && now.since(since.0) >= self.second * OVERDUE_SECONDS;
            self.activities.update(id, |activity| activity.is_overdue = is_overdue);
            let is_transient = problem.as_ref().is_none_or(|problem| problem.kind.is_transient());
            let max_seconds = if is_transient { MAX_RETRY_SECONDS } else { CHECK_SECONDS };
            worker.retry_at = self.after(worker.failures.saturating_pow(2).min(max_seconds));
            let is_checked = problem.is_none() && self.activities.of(id).is_confirmed;
            worker.check_at = self.after(if is_checked { CHECK_SECONDS } else { 1 });
        }
        self.activities.set_problem(id, problem, (self.now_ms(), requests));
        self.start_due_work();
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
        // No recovery point arrives before the names and labels that it needs.
        self.announce(&own.remote).await?;
        let members = |state: &ControlState| {
            let group = cut_group(state, record.id)?;
            let sized =
                group.keys().filter_map(|id| state.volume_by_id(*id)).map(|record| match record.import {
                    None => Ok((record.id, record.size_bytes)),
                    Some(_) => Err(FailureKind::Stale
                        .because(message!("replication-import-running", volume = record.name))),
                });
            Ok::<_, Failure>((sized.collect::<Result<Vec<_>, _>>()?, group))
        };
        // A request that arrives from now on is not served by this cut.
        let (sizes, before) = self.site.state(members)?;
        let (id, unix_ms) = (self.runtime.random() as u32, self.now_ms());
        let cut = Cut { id, unix_ms, size_bytes: 0, requests: 0, verifies: false };
        self.site.snapshot_group(&before.keys().copied().collect::<Vec<_>>(), &cut_name(cut)).await?;
        self.modify_cut(record.id, |state, group| {
            if members(state)?.0 != sizes {
                return Err(superseded());
            }
            for (id, size_bytes) in sizes.iter().copied() {
                let SourceState { requests, verifies, .. } = *before[&id].source().ok_or_else(superseded)?;
                let source =
                    sources(group).find(|(member, source)| *member == id && source.pending.is_none());
                source.ok_or_else(superseded)?.1.pending =
                    Some(Cut { size_bytes, requests, verifies, ..cut });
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

/// A remote, and the number of a group that replicates to it.
type GroupKey<'s> = (&'s RemoteName, u64);

/// The groups in which any volume needs a cut or has one pending. A volume that has just joined the cuts may be the only one.
fn wanted_groups(state: &ControlState, now_ms: u64) -> BTreeSet<GroupKey<'_>> {
    let is_wanted = |record: &VolumeRecord, replication: &Replication| {
        let is_due = |last: Cut| {
            !state.is_closed_by_switch(record.id)
                && !(last.unix_ms..last.unix_ms + replication.every_seconds * 1000).contains(&now_ms)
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
        let is_mixed = members().any(|member| cut_of(member) != cut_of(source));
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

/// Completes the pending cut once all volumes are sent. Abandons it if it lacks a volume, such as an undeleted one.
fn settle(group: &mut Group) {
    let cuts: Vec<_> = sources(group).map(|(_, source)| source.pending.map(|cut| cut.id)).collect();
    let is_whole = cuts.windows(2).all(|pair| pair[0] == pair[1]);
    if is_whole && !sources(group).all(|(_, source)| source.is_sent) {
        return;
    }
    for (_, source) in sources(group) {
        source.is_sent = false;
        if let Some(cut) = source.pending.take().filter(|_| is_whole) {
            source.last = Some(cut);
            if cut.requests == source.requests {
                (source.is_requested, source.verifies) = (false, false);
            }
        }
    }
}

fn sources(group: &mut Group) -> impl Iterator<Item = (VolumeId, &mut SourceState)> {
    group.iter_mut().filter_map(|(id, replication)| match &mut replication.role {
        ReplicationRole::Source(source) => Some((*id, source)),
        _ => None,
    })
}

/// Volumes that a node works on at a time.
const MAX_RUNNING: usize = 8;
const CHECK_SECONDS: u32 = 60;
/// How long a source may fail to reach its remote before that is an alert, whatever the objective.
const OVERDUE_SECONDS: u32 = 300;
/// The longest delay before a step is retried after a transient failure.
const MAX_RETRY_SECONDS: u32 = 10;
