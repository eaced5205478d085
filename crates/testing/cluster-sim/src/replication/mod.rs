//! Replication between the pair and a third site, with the production [`Replicator`] on each node.
//!
//! A run replicates a group of two volumes while machines crash and the link breaks. It then loses both rooms, promotes
//! the third site, reverses the replication to the pair under the same faults, and promotes the pair again. The oracles:
//! - hosts at a destination read only states that the source had, both volumes at the same cut, and never an older one;
//! - a promoted group has the state that it showed;
//! - no transfer fails verification, and the last one arrives without intervention;
//! - the reversal changes nothing at the pair until its administrator accepts or promotes;
//! - what the pair had before the reversal remains in a snapshot.

mod machines;
mod scenarios;
mod site;
mod third;
mod verification;
mod workload;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;

use self::site::SimSite;
use self::third::ThirdSite;
use self::workload::{BLOCKS, Contents, Workload, contents_of};
use super::runs::{self, CoverageCounts, compare, heal, until_caught_up};
use super::{Cluster, NAMES, VOLUMES, faults, features, micros};
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{RemoteName, VolumeName};
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::remote::{Remote, RemotePolicy};
use gemel_cluster::state::replication::{Replication, ReplicationCommand, ReplicationRole};
use gemel_cluster::state::{Command, ControlState};
use gemel_pair::ServedStore;
use gemel_replication::frame::{Control, Frame};
use gemel_replication::mutant::{self, Mutant};
use gemel_replication::recovery::failback::{accept_volume, reverse_volume};
use gemel_replication::recovery::promotion::promote_volume;
use gemel_replication::roles;
use gemel_replication::{Activities, Failure, NewReplication, Pressure, Replicator, Settings};
use gemel_store::Store;
use gemel_test_support::mutant_search::{self as search, Found};
use gemel_test_support::search::Search;
use gemel_testkit::executor::World;
use gemel_volume::Volume;
use gemel_volume::device::BlockDevice;

type SimVolume = Volume<ServedStore<Store>>;
type SimReplicator = Rc<Replicator<SimSite>>;

/// The place of the third site, after the two nodes.
const THIRD: usize = 2;
const VOLUME_NAMES: [&str; 2] = ["x", "y"];
/// One second of cluster time.
const SECOND: Duration = Duration::from_millis(10);

/// Both sites and the link between them.
struct Sites {
    cluster: Rc<Cluster>,
    third: ThirdSite,
    /// The node whose disks get faults.
    failing: Option<usize>,
    replicators: [RefCell<Option<SimReplicator>>; 3],
    workload: Workload,
    is_linked: Cell<bool>,
    /// Setting a flag breaks that session.
    sessions: RefCell<Vec<Rc<Cell<bool>>>>,
    has_faults: Cell<bool>,
    is_full: Cell<bool>,
    /// Limits the space of the third site.
    quota_bytes: Cell<Option<u64>>,
    /// The snapshots that are being cloned, by site and volume, each with the epoch in which that may still happen.
    cloning: RefCell<BTreeMap<(bool, VolumeId, Version), u32>>,
    pressure: Cell<Pressure>,
    /// Whether a scenario plays the source, and sends wrong data.
    is_hostile: Cell<bool>,
    /// The position in the history of the newest state that the destination has shown.
    shown: Cell<u64>,
    /// The blocks of data that have crossed the link.
    sent_blocks: Cell<u64>,
    verification: verification::Faults,
}

fn run(seed: u64) -> Result<(CoverageCounts, u64), String> {
    with_sites(seed, false, live)
}

fn with_sites(
    seed: u64,
    is_orderly: bool,
    live: impl AsyncFnOnce(Rc<Sites>) -> Result<(), String>,
) -> Result<(CoverageCounts, u64), String> {
    let made = RefCell::new(None);
    let features = if is_orderly { Vec::new() } else { features::draw(seed, features::OF_MACHINES) };
    let outcome = runs::run_with(seed, is_orderly, &features, async |cluster| {
        let sites = Sites::new(cluster, seed);
        made.replace(Some(sites.clone()));
        sites.pair_up().await?;
        live(sites).await
    });
    // This breaks the reference cycles.
    if let Some(sites) = made.take() {
        sites.third.crash();
        sites.replicators.iter().for_each(|replicator| drop(replicator.take()));
    }
    outcome
}

async fn live(sites: Rc<Sites>) -> Result<(), String> {
    let cluster = &sites.cluster;
    sites.start_host(false);
    sites.add().await?;
    sites.endure(true).await?;
    sites.until("there is a recovery point", true, |replication| replication.shown().is_some()).await?;
    cluster.trace(|| "both rooms are lost".to_owned());
    sites.request(false).await;
    cluster.clock.sleep(micros(cluster.random.below(120_000))).await;
    (0..2).for_each(|node| cluster.crash(node));
    let promoted = sites.promote(true).await?;
    sites.repair().await?;
    sites.stop_host().await?;
    let diverged = sites.workload.current.borrow().clone();
    sites.workload.reset(promoted);
    sites.start_host(true);
    cluster.trace(|| "reverse".to_owned());
    sites
        .act(true, async |replicator| replicator.perform(|draft| reverse_volume(draft, &name(0), None)).await)
        .await?;
    let is_accepted = cluster.random.below(4) == 0;
    if is_accepted {
        sites.accept(false).await?;
    }
    sites.endure(false).await?;
    sites.repair().await?;
    sites.stop_host().await?;
    let is_source =
        |index| sites.record(false, index).is_some_and(|replication| replication.source().is_some());
    if !is_accepted && (!(0..2).all(is_source) || sites.contents(false).await? != diverged) {
        return Err("the reversal has changed the pair without its consent".to_owned());
    }
    // A lack of space may have deleted an incoming copy.
    cluster.clock.sleep(SECOND * 2).await;
    if (0..2).any(|index| sites.receiver(false, index).is_none()) {
        sites.accept(false).await?;
    } else if !is_accepted {
        cluster.count_event("incoming copies promoted");
    }
    sites.synchronize(true).await?;
    if sites.promote(false).await? != *sites.workload.current.borrow() {
        return Err("the pair lacks the last writes after failing back".to_owned());
    }
    sites.repair().await?;
    sites.check_kept(&diverged).await?;
    for volume in VOLUMES {
        cluster.until_restored(volume).await?;
        until_caught_up(cluster, volume).await?;
        compare(cluster, volume).await?;
    }
    Ok(())
}

impl Sites {
    fn new(cluster: Rc<Cluster>, seed: u64) -> Rc<Self> {
        Rc::new(Self {
            third: ThirdSite::new(seed, &cluster.features, &cluster.random),
            failing: faults::choose_failing(&cluster),
            cluster,
            replicators: Default::default(),
            workload: Workload::default(),
            is_linked: Cell::new(true),
            sessions: RefCell::default(),
            has_faults: Cell::default(),
            is_full: Cell::default(),
            quota_bytes: Cell::default(),
            cloning: RefCell::default(),
            pressure: Cell::new(Pressure::None),
            is_hostile: Cell::default(),
            shown: Cell::default(),
            sent_blocks: Cell::default(),
            verification: verification::Faults::default(),
        })
    }

    async fn pair_up(self: &Rc<Self>) -> Result<(), String> {
        self.workload.reset([0, 1].map(|_| vec![0; BLOCKS as usize]));
        self.cluster.bootstrap().await?;
        self.cluster.clock.spawn(Box::pin(self.clone().start_replicators()));
        self.repair().await?;
        self.third.change(Command::Replicate(set_remote(remote(), 1))).unwrap();
        let pair = async |replicator: SimReplicator| {
            gemel_replication::Site::apply(replicator.site(), set_remote(remote(), 2)).await
        };
        self.act(false, pair).await
    }

    async fn add(self: &Rc<Self>) -> Result<(), String> {
        let volumes = [0, 1].map(|index| (name(index), None)).into();
        let settings = Settings { every_seconds: Some(60), ..Settings::default() };
        let new = NewReplication { volumes, remote: remote(), settings };
        self.act(false, async move |replicator| replicator.perform(|draft| roles::add(draft, &new)).await)
            .await
    }

    async fn accept(self: &Rc<Self>, is_third: bool) -> Result<(), String> {
        for index in 0..2 {
            self.act(is_third, async move |replicator| {
                replicator.perform(|draft| accept_volume(draft, &name(index), &remote())).await
            })
            .await?;
        }
        Ok(())
    }

    /// Injects faults while recovery points go to one site, and checks what that site shows.
    async fn endure(self: &Rc<Self>, is_to_third: bool) -> Result<(), String> {
        let (cluster, random) = (&self.cluster, &self.cluster.random);
        self.has_faults.set(true);
        for _ in 0..10 + random.below(8) {
            self.request(!is_to_third).await;
            for _ in 0..2 {
                cluster.clock.sleep(micros(random.below(70_000))).await;
                self.check_shown(is_to_third).await?;
            }
            self.inject_fault(is_to_third).await?;
        }
        self.repair().await
    }

    /// Injects a fault, and repairs some.
    async fn inject_fault(self: &Rc<Self>, is_to_third: bool) -> Result<(), String> {
        let (cluster, random) = (&self.cluster, &self.cluster.random);
        match random.below(16) {
            0..5 => faults::inject_fault(cluster, self.failing).await?,
            5..7 => self.crash(THIRD),
            7..11 => {
                cluster.count_event("broken links");
                self.is_linked.set(random.coin());
                self.sessions.take().iter().for_each(|is_broken| is_broken.set(true));
            }
            11 => self.is_full.set(true),
            12 => self.pressure.set(Pressure::Critical),
            13..15 => self.drop_cut(!is_to_third).await,
            _ => {}
        }
        cluster.clock.sleep(micros(random.below(10_000))).await;
        faults::repair_some(cluster)?;
        if random.below(4) > 0 {
            self.repair_remote();
        }
        Ok(())
    }

    /// Deletes a snapshot at the source, as an administrator might.
    async fn drop_cut(self: &Rc<Self>, is_third: bool) {
        let (index, is_newest) = (self.cluster.random.index(2), self.cluster.random.below(4) > 0);
        let drop_one = async move |volume: SimVolume| {
            let snapshots = volume.snapshots().await.ok()?;
            let mut cuts = snapshots.iter().filter(|(_, snapshot)| snapshot.name.starts_with("replication-"));
            volume.drop_snapshot(if is_newest { cuts.next_back() } else { cuts.next() }?.0, 0).await.ok()
        };
        self.briefly(self.on_volume(is_third, index, drop_one)).await;
    }

    /// Promotes a site's replicas despite crashes. Returns their contents.
    async fn promote(self: &Rc<Self>, is_third: bool) -> Result<[Contents; 2], String> {
        self.cluster.trace(|| "promote".to_owned());
        self.has_faults.set(true);
        let promoting = async {
            self.act(is_third, async |replicator| {
                replicator.perform(|draft| promote_volume(draft, &name(1), true)).await
            })
            .await?;
            self.until("the replicas are promoted", is_third, |replication| {
                replication.role == ReplicationRole::Promoted
            })
            .await
        };
        promoting.await?;
        self.has_faults.set(false);
        let contents = self.contents(is_third).await?;
        self.check_state(&contents)
            .map(|()| contents)
            .map_err(|problem| format!("after a promotion: {problem}"))
    }

    /// Sends a recovery point without faults, and checks that the destination shows the source's current state.
    async fn synchronize(self: &Rc<Self>, is_from_third: bool) -> Result<(), String> {
        let run = |draft: &mut dyn gemel_replication::Draft| {
            roles::run(draft, &name(0), false)?;
            let state = draft.state();
            Ok(state
                .volume(&name(0))
                .and_then(|record| state.replication(record.id)?.source())
                .unwrap()
                .requests)
        };
        let request = self.act(is_from_third, async move |replicator| replicator.perform(run).await).await?;
        let is_done = |replication: &Replication| {
            replication.source().is_some_and(|source| !source.is_requested && source.last.is_some())
        };
        self.until(&format!("request {request} is complete"), is_from_third, is_done).await?;
        loop {
            match self.check_shown(!is_from_third).await? {
                Some(shown) if shown == *self.workload.current.borrow() => return Ok(()),
                Some(_) => return Err("the destination lacks the last recovery point".to_owned()),
                None => self.cluster.clock.sleep(SECOND).await,
            }
        }
    }

    /// Reads the destination as a host does, while transfers go on. `None` if it cannot be read now.
    async fn check_shown(self: &Rc<Self>, is_third: bool) -> Result<Option<[Contents; 2]>, String> {
        self.cluster.check()?;
        let [Some(one), Some(other)] = [0, 1].map(|index| self.receiver(is_third, index)) else {
            return Ok(None);
        };
        let shown = |id| {
            let shown = self.state_of(is_third, |state| state.replication(id)?.shown().cloned());
            shown.filter(|point| point.cut.is_some()).map(|point| (id, Some(point.version)))
        };
        let at = match [shown(one), shown(other)] {
            [None, None] => return Ok(None),
            [Some(one), Some(other)] => [one, other],
            _ => return Err("only a part of the group has a recovery point".to_owned()),
        };
        let Some(contents) = self.read(is_third, at).await else { return Ok(None) };
        self.cluster.count_event("recovery points read");
        self.check_state(&contents).map(|()| Some(contents))
    }

    fn check_state(&self, contents: &[Contents; 2]) -> Result<(), String> {
        let position = self.workload.position(contents)?;
        // A state can recur, so its position may grow.
        let is_older = position < self.shown.replace(position);
        if is_older { Err("the destination has gone back to an older state".to_owned()) } else { Ok(()) }
    }

    /// Checks that each of the pair's volumes has a snapshot with these contents.
    async fn check_kept(self: &Rc<Self>, contents: &[Contents; 2]) -> Result<(), String> {
        for (index, wanted) in contents.iter().enumerate() {
            if !self.snapshot_contents(false, VOLUMES[index]).await.contains(wanted) {
                return Err("the reversal has lost what the pair had".to_owned());
            }
        }
        Ok(())
    }

    async fn stop_host(&self) -> Result<(), String> {
        self.workload.is_wanted.set(false);
        self.cluster.until("the host stops", 4000, || !self.workload.is_running.get()).await
    }

    fn note_frame(&self, frame: &Bytes) {
        match Frame::decode(frame) {
            Ok(Frame::Control(Control::Start { base, from, .. })) => {
                self.cluster.count_event(if base.is_some() {
                    "incremental transfers"
                } else {
                    "full comparisons"
                });
                if from > 0 {
                    self.cluster.count_event("resumed transfers");
                }
            }
            Ok(Frame::Control(Control::Refused(failure))) => {
                self.cluster.trace(|| format!("refused: {failure:?}"))
            }
            Ok(Frame::Survey { runs, .. }) if !runs.is_empty() => {
                self.cluster.count_event("surveys of changes")
            }
            Ok(Frame::Data { runs, .. }) => {
                let data = runs.iter().filter(|(_, data)| data.is_some());
                self.sent_blocks
                    .update(|sent| sent + data.map(|(blocks, _)| blocks.end - blocks.start).sum::<u64>());
            }
            _ => {}
        }
    }
}

fn name(index: usize) -> VolumeName {
    VOLUME_NAMES[index].parse().unwrap()
}

/// The name that each site has for the other.
fn remote() -> RemoteName {
    "other".parse().unwrap()
}

fn set_remote(name: RemoteName, key: u8) -> ReplicationCommand {
    let remote =
        Remote { key: KeyFingerprint(vec![key; 32]), addresses: Vec::new(), policy: RemotePolicy::default() };
    ReplicationCommand::SetRemote(name, remote)
}

#[test]
fn random_runs_of_two_sites_lose_nothing() {
    let rare_paths = vec![
        "recovery points read",
        "incremental transfers",
        "full comparisons",
        "resumed transfers",
        "surveys of changes",
        "cuts released",
        "diverged contents saved",
        "incoming copies promoted",
        "incoming copies deleted",
        "crashes of the third site",
        "broken links",
        "failovers",
        "moves",
    ];
    let search = Search {
        world: "replication",
        default_seeds: 16,
        long_seeds: 500,
        features: features::names(features::OF_MACHINES),
        impossible: &[],
        rare_paths,
        run: |seed| Ok(features::exercised(&features::draw(seed, features::OF_MACHINES), run(seed)?.0)),
    };
    search.run_selected();
}

#[test]
#[ignore = "takes minutes; make mutants runs it"]
fn every_mutant_is_found() {
    let seeds = search::seeds().unwrap_or(search::DEFAULT_SEEDS);
    // A unit test of retention finds the other one.
    let mutants: Vec<_> =
        Mutant::ALL.into_iter().filter(|mutant| *mutant != Mutant::AgedFromCreation).collect();
    let live = |seed| run(seed).map(drop);
    search::all_are_found("replication", &mutants, |found| {
        Found::by_seed(1..=seeds, |seed| mutant::with(found, || live(seed)), live)
    });
}
