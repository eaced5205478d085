//! Every pair of administrators' acts, at either site and from each stage of a disaster.
//!
//! Hosts write before each act. After the two, the pair's administrator follows the advice of each refusal until the third
//! site follows the pair again. The oracles:
//! - an act changes nothing that the hosts of the other site read or may write, and a refused one changes no role;
//! - the advice leads to a complete recovery point of the group, and no incoming copy is left;
//! - what hosts wrote and every first recovery point remain, unless their volume was purged;
//! - the third site's retention is unchanged.

use super::acts::{Act, Step, advice, daily};
use super::workload::stamp;
use super::*;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_replication::is_taking_copy;

/// The steps of a disaster and of the failback, each at the third site or not.
const STAGES: [(bool, Act); 4] =
    [(true, Act::Promote), (true, Act::Reverse), (false, Act::Promote), (false, Act::Reverse)];
const KEEP_SECONDS: u64 = 365 * 86_400;

struct Walk {
    sites: Rc<Sites>,
    /// The first two volumes of the pair and of the third site.
    volumes: [[VolumeId; 2]; 2],
    writes: Cell<u64>,
    /// Contents that must remain in the volume or its snapshots.
    owed: RefCell<Vec<(bool, VolumeId, Contents)>>,
}

impl Walk {
    async fn start(sites: Rc<Sites>) -> Result<Self, String> {
        for (is_third, addresses) in [(false, vec!["dr:1".to_owned()]), (true, Vec::new())] {
            let policy = RemotePolicy { keep_seconds: KEEP_SECONDS, ..RemotePolicy::default() };
            let known = Remote { key: KeyFingerprint(vec![1; 32]), addresses, policy };
            let set = Command::Replicate(ReplicationCommand::SetRemote(remote(), known));
            sites.act(is_third, async move |replicator| replicator.site().change(set).await).await?;
        }
        let (volumes, writes, owed) = ([VOLUMES; 2], Cell::default(), RefCell::default());
        let mut walk = Self { sites, volumes, writes, owed };
        let first = walk.write(false).await;
        walk.follow_advice().await?;
        walk.volumes[1] = [0, 1].map(|index| walk.sites.id(true, index).unwrap());
        let points = walk.volumes[1].into_iter().zip(first).map(|(id, (_, contents))| (true, id, contents));
        walk.owed.borrow_mut().extend(points);
        Ok(walk)
    }

    /// Performs an act on a site's first volume, and waits for its effects.
    async fn act(&self, (is_third, act): (bool, Act)) -> Result<(), String> {
        let written = [self.write(false).await, self.write(true).await];
        let roles = |is_third: bool| {
            let role = |id| {
                self.replication(is_third, id).map(|replication| std::mem::discriminant(&replication.role))
            };
            self.volumes[usize::from(is_third)].map(role)
        };
        let (id, before) = (self.volumes[usize::from(is_third)][0], roles(is_third));
        let volume = self.record(is_third, id).map_or(name(0), |record| record.name);
        let outcome = self.sites.step((is_third, act, volume)).await;
        self.settle().await?;
        match outcome {
            Err(refusal) if refusal.message.id().is_empty() || roles(is_third) != before => {
                return Err(format!("a refusal is unexplained, or has changed a role: {refusal:?}"));
            }
            _ => self.sites.cluster.count_event(if outcome.is_ok() { "acts" } else { "refusals" }),
        }
        for (id, contents) in &written[usize::from(!is_third)] {
            if !self.is_writable(!is_third, *id) || self.read(!is_third, *id, None).await != *contents {
                return Err(format!("{act:?} has changed a volume of the other site"));
            }
        }
        for (id, contents) in &written[usize::from(is_third)] {
            if self.record(is_third, *id).is_some()
                && (!self.is_writable(is_third, *id) || self.read(is_third, *id, None).await != *contents)
            {
                self.owed.borrow_mut().push((is_third, *id, contents.clone()));
            }
        }
        Ok(())
    }

    /// Makes the third site follow the pair, and checks that nothing is lost.
    async fn finish(&self) -> Result<(), String> {
        for is_third in [false, true] {
            let written = self.write(is_third).await;
            self.owed.borrow_mut().extend(written.into_iter().map(|(id, contents)| (is_third, id, contents)));
        }
        self.follow_advice().await?;
        for (is_third, id, contents) in self.owed.take() {
            if self.record(is_third, id).is_some()
                && self.read(is_third, id, None).await != contents
                && !self.sites.snapshot_contents(is_third, id).await.contains(&contents)
            {
                return Err(format!("{id:?} has lost data; at the third site: {is_third}"));
            }
        }
        let keep_seconds =
            self.sites.state_of(true, |state| state.remote(&remote()).unwrap().policy.keep_seconds);
        if keep_seconds == KEEP_SECONDS { Ok(()) } else { Err("the retention has changed".to_owned()) }
    }

    async fn follow_advice(&self) -> Result<(), String> {
        for _ in 0..16 {
            let step = match self.next_step() {
                Some(step) => step,
                None => match self.replicate().await? {
                    Some(refusal) => advice(&refusal.message).ok_or(format!("no advice: {refusal:?}"))?,
                    None if self.is_followed().await => return Ok(()),
                    None => {
                        // An earlier refusal stays the alert until the third site's next attempt.
                        let is_earlier = || {
                            self.divergence().is_none()
                                && self.volumes[1].into_iter().any(|id| self.problem(true, id).is_some())
                        };
                        self.sites
                            .cluster
                            .until("the third site tries again", 1000, || !is_earlier())
                            .await?;
                        self.divergence()
                            .ok_or("the third site lacks the recovery point, and no alert says so")?
                    }
                },
            };
            let mut outcome = self.sites.step(step.clone()).await;
            if let (Err(refusal), Act::Reverse) = (&outcome, step.1) {
                outcome =
                    self.sites.step(advice(&refusal.message).ok_or(format!("no advice: {refusal:?}"))?).await;
            }
            outcome.map_err(|refusal| format!("the advice fails: {step:?}: {refusal:?}"))?;
            self.settle().await?;
        }
        Err("the advice goes round in circles".to_owned())
    }

    /// The next step that makes the pair's volumes sources.
    fn next_step(&self) -> Option<Step> {
        VOLUMES.into_iter().find_map(|id| {
            let record = self.record(false, id)?;
            let act = match self.replication(false, id).map(|replication| replication.role) {
                _ if record.is_deleted() => Act::Undelete,
                Some(ReplicationRole::Replica(_)) => Act::Promote,
                Some(ReplicationRole::Promoted) => Act::Reverse,
                _ => return None,
            };
            Some((false, act, record.name))
        })
    }

    /// Adds the pair's volumes as one group, and waits for the recovery point. Returns the refusal, if there is one.
    async fn replicate(&self) -> Result<Option<Failure>, String> {
        let records: Vec<_> = VOLUMES.into_iter().filter_map(|id| self.record(false, id)).collect();
        let new = daily(records.iter().map(|record| (record.name.clone(), None)).collect());
        if let Err(refusal) =
            self.sites.attempt(false, async move |replicator| replicator.add(new).await).await
        {
            return Ok(Some(refusal));
        }
        self.settle().await?;
        let mut problems = records.iter().filter_map(|record| self.problem(false, record.id));
        Ok(problems.next())
    }

    /// Whether the third site shows the pair's volumes, as one group, and neither site has an incoming copy.
    async fn is_followed(&self) -> bool {
        let mut groups = Vec::new();
        for (id, own) in VOLUMES.into_iter().filter_map(|id| Some((id, self.replication(false, id)?))) {
            let replica = self.sites.state_of(true, |state| {
                let replica = state.volume(&own.remote_volume)?.id;
                let theirs = state.replication(replica).filter(|theirs| theirs.id == own.id)?;
                Some((replica, theirs.group, theirs.shown()?.version))
            });
            let Some((replica, group, at)) = replica else { return false };
            if self.read(true, replica, Some(at)).await != self.read(false, id, None).await {
                return false;
            }
            groups.push(group);
        }
        // The copy of a volume that its sender has purged is all that is left of that data.
        let is_sent = |id| {
            VOLUMES
                .into_iter()
                .any(|volume| self.replication(false, volume).is_some_and(|replication| replication.id == id))
        };
        let has_copy = |is_third: bool| {
            let copies: Vec<_> = self.sites.state_of(is_third, |state| {
                let copies = state.live_volumes().filter(|record| record.origin.is_some());
                copies
                    .map(|record| state.replication(record.id).and_then(|replication| replication.id))
                    .collect()
            });
            copies.into_iter().any(|id| !is_third || id.is_none() || is_sent(id))
        };
        groups.windows(2).all(|pair| pair[0] == pair[1]) && !has_copy(false) && !has_copy(true)
    }

    /// The advice of the third site's alert that it has a source too.
    fn divergence(&self) -> Option<Step> {
        let is_diverged = |id: &VolumeId| {
            self.problem(true, *id)
                .is_some_and(|problem| problem.kind == gemel_replication::FailureKind::Diverged)
        };
        Some((true, Act::Accept, self.record(true, self.volumes[1].into_iter().find(is_diverged)?)?.name))
    }

    /// Waits until each volume has done what it was asked to, or its group is refused.
    async fn settle(&self) -> Result<(), String> {
        let is_settled = |is_third: bool| {
            self.sites.state_of(is_third, |state| {
                let is_refused = |replication: &Replication| {
                    let mut group =
                        state.replications().filter(|(_, other)| replication.is_in_group_with(other));
                    group.any(|(member, _)| self.problem(is_third, member.id).is_some())
                };
                state.replications().all(|(record, replication)| match &replication.role {
                    ReplicationRole::Source(source) => !source.is_requested || is_refused(replication),
                    ReplicationRole::Replica(replica) => {
                        !replica.has_unsaved_contents && !is_taking_copy(state, record.id)
                    }
                    ReplicationRole::Promoting(_) => false,
                    ReplicationRole::Promoted => true,
                })
            })
        };
        for _ in 0..2 {
            self.sites.cluster.clock.sleep(SECOND).await;
            self.sites
                .cluster
                .until("the sites settle", 1000, || is_settled(false) && is_settled(true))
                .await?;
        }
        Ok(())
    }

    /// The lasting failure of a source's latest request.
    fn problem(&self, is_third: bool, id: VolumeId) -> Option<Failure> {
        let activity = self.sites.replicator(self.sites.server(is_third, id)?)?.activities().of(id);
        let is_current = activity.problem_requests == self.replication(is_third, id)?.source()?.requests;
        activity.problem.filter(|problem| is_current && !problem.kind.is_transient())
    }

    /// Writes to each writable volume of a site. Returns their contents.
    async fn write(&self, is_third: bool) -> Vec<(VolumeId, Contents)> {
        let mut written = Vec::new();
        for id in self.volumes[usize::from(is_third)].into_iter().filter(|id| self.is_writable(is_third, *id))
        {
            let number = self.writes.replace(self.writes.get() + 1);
            let write = async move |volume: SimVolume| {
                volume.write(number * 8, vec![stamp(number + 1, 2)]).await.ok()
            };
            self.sites.on_id(is_third, id, write).await.unwrap();
            written.push((id, self.read(is_third, id, None).await));
        }
        written
    }

    async fn read(&self, is_third: bool, id: VolumeId, at: Option<Version>) -> Contents {
        let read = async move |volume: SimVolume| volume.read_unpinned(at, 0..BLOCKS).await.ok();
        contents_of(&self.sites.on_id(is_third, id, read).await.unwrap())
    }

    fn is_writable(&self, is_third: bool, id: VolumeId) -> bool {
        self.record(is_third, id).is_some_and(|record| !record.is_deleted())
            && !self.replication(is_third, id).is_some_and(|replication| replication.is_read_only())
    }

    fn record(&self, is_third: bool, id: VolumeId) -> Option<VolumeRecord> {
        self.sites.state_of(is_third, |state| state.volume_by_id(id).cloned())
    }

    fn replication(&self, is_third: bool, id: VolumeId) -> Option<Replication> {
        self.sites.state_of(is_third, |state| state.replication(id).cloned())
    }
}

/// Runs every `stride`th walk, on two threads.
fn walk(stride: usize) {
    let acts = || [false, true].into_iter().flat_map(|is_third| Act::CHOSEN.map(|act| (is_third, act)));
    let pairs = || acts().flat_map(|first| acts().map(move |second| [first, second]));
    let all =
        (0..=STAGES.len()).flat_map(|stage| pairs().map(move |pair| [&STAGES[..stage], &pair].concat()));
    let walks: Vec<_> =
        all.skip(gemel_test_support::seed_offset() as usize % stride).step_by(stride).collect();
    let failure = |steps: &Vec<(bool, Act)>| {
        let live = async |sites| {
            let walk = Walk::start(sites).await?;
            for step in steps {
                walk.act(*step).await?;
            }
            walk.finish().await
        };
        with_sites(1, true, live).err().map(|problem| format!("{steps:?}: {problem}"))
    };
    let failures = std::thread::scope(|scope| {
        let half = |first| Vec::from_iter(walks.iter().skip(first).step_by(2).filter_map(failure));
        [0, 1].map(|first| scope.spawn(move || half(first))).map(|thread| thread.join().unwrap()).concat()
    });
    assert!(
        failures.is_empty(),
        "{} of {} walks failed:\n{}",
        failures.len(),
        walks.len(),
        failures.join("\n")
    );
}

#[test]
fn some_pairs_of_acts_end_in_a_working_state() {
    walk(47);
}

#[test]
#[ignore = "takes minutes; make test-full runs it"]
fn every_pair_of_acts_ends_in_a_working_state() {
    walk(1);
}
