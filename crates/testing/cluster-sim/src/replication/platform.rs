//! A platform whose disks one policy replicates, while they are created, recreated, moved, deleted and undeleted under faults.
//!
//! The third site is then promoted by label, changes the disks further, and fails back, by hand or with a switch. The oracles:
//! - without intervention, each machine becomes one group, and its disks reach the other site;
//! - a promotion gives the platform exactly the disks that it had, with their names, labels, descriptions and contents;
//! - no replica has a label before its promotion, and none loses a recovery point.

use super::workload::stamp;
use super::*;
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_replication::recovery::{DiskState, Selection, plan};
use gemel_replication::{PolicyGroup, Site};

/// The labels, the description and the contents of each disk.
pub(super) type Disks = BTreeMap<VolumeName, (BTreeMap<String, String>, String, Contents)>;

pub(super) async fn live(sites: Rc<Sites>) -> Result<(), String> {
    let cluster = &sites.cluster;
    // This disk always exists.
    while sites.state_of(false, |state| labelled(state).next().is_none()) {
        sites.try_change(false, create(false, "vm-9-disk-0".parse().unwrap(), 9, 0)).await;
    }
    let mut points = BTreeMap::new();
    for round in 0..16 {
        sites.has_faults.set(round >= 4);
        sites.change_disks(false).await;
        cluster.clock.sleep(micros(cluster.random.below(90_000))).await;
        if round >= 4 {
            sites.inject_fault(true).await?;
        }
        if sites.state_of(true, |state| state.volumes().any(|record| !record.labels.is_empty())) {
            return Err("a replica has labels before its promotion".to_owned());
        }
        sites.state_of(true, |state| {
            let shown = state
                .replications()
                .filter_map(|(record, replication)| Some((record.id, replication.shown()?.version)));
            shown.for_each(|(id, version)| _ = points.entry(id).or_insert(version));
        });
    }
    sites.repair().await?;
    sites.until_protected(false).await?;
    sites.hand_over(false).await?;
    for (id, version) in points {
        sites.read_at(true, id, Some(version)).await?;
    }
    if cluster.random.coin() {
        sites.make_home().await?;
        for is_from_third in [true, false] {
            Box::pin(sites.switch_under_faults(is_from_third)).await?;
        }
        return Ok(());
    }
    let is_accepted = cluster.random.below(3) > 0;
    if is_accepted {
        sites.accept_all(false).await?;
    }
    for _ in 0..2 {
        for _ in 0..3 {
            sites.change_disks(true).await;
        }
        sites.reverse_all(true).await?;
    }
    sites.hand_over(true).await?;
    sites.accept_all(true).await?;
    sites.reverse_all(false).await?;
    sites.change_disks(false).await;
    sites.until_protected(false).await?;
    sites.hand_over(false).await?;
    cluster.count_event("failbacks by label");
    Ok(())
}

/// The pair's policy, which groups by the label `vm`.
pub(super) fn policy_groups(state: &ControlState) -> Vec<PolicyGroup> {
    let mut machines: BTreeMap<_, std::collections::BTreeSet<_>> = BTreeMap::new();
    for record in labelled(state).filter(|record| !state.is_replica(record.id)) {
        machines.entry(&record.labels["vm"]).or_default().insert(record.id);
    }
    let group = |(vm, volumes)| PolicyGroup {
        policy: "far".parse().unwrap(),
        label: Some(format!("vm={vm}")),
        volumes,
        remote: remote(),
        settings: Settings { every_seconds: Some(60), ..Settings::default() },
    };
    machines.into_iter().map(group).collect()
}

impl Sites {
    /// Does one thing that a platform does, and writes to a disk. Either may fail.
    pub(super) async fn change_disks(self: &Rc<Self>, is_third: bool) {
        let random = &self.cluster.random;
        let draw = || {
            let vm = random.below(2);
            (format!("vm-{vm}-disk-{}", random.below(2)).parse::<VolumeName>().unwrap(), vm)
        };
        let ((name, vm), (other, other_vm), number) = (draw(), draw(), 1 + random.below(1 << 30));
        let (exists, deleted) = self.state_of(is_third, |state| {
            let deleted = state.deleted_volumes().filter(|record| !state.is_replica(record.id)).last();
            (labelled(state).any(|record| record.name == name), deleted.map(|record| record.name.clone()))
        });
        // A source sends a purged replica again.
        let may_purge = !is_third
            || self.state_of(false, |state| labelled(state).all(|record| state.is_replica(record.id)));
        let delete = match random.below(3) {
            0 if may_purge => Command::DeleteVolume { name: name.clone(), force: true, deleted_unix_ms: 1 },
            _ => Command::TrashVolume { name: name.clone(), force: true, deleted_unix_ms: 1 },
        };
        let rename = |name, new_name: &VolumeName, vm| {
            vec![
                Command::RenameVolume { name, new_name: new_name.clone() },
                describe(new_name.clone(), vm, number),
            ]
        };
        let new = create(is_third, name.clone(), vm, number);
        let (event, commands) = match (exists, deleted, random.below(3)) {
            (false, Some(old), 0..2) => (
                "disks undeleted",
                [vec![Command::UndeleteVolume { name: old.clone() }], rename(old, &name, vm)].concat(),
            ),
            (false, ..) => ("disks created", new),
            (true, _, 0) => ("disks recreated", [vec![delete], new].concat()),
            (true, _, 1) => ("disks moved", rename(name.clone(), &other, other_vm)),
            (true, ..) => ("disks deleted", vec![delete]),
        };
        self.cluster.trace(|| format!("{commands:?} at the third site: {is_third}"));
        if self.try_change(is_third, commands).await.is_some() {
            self.cluster.count_event(event);
        }
        self.write_disks(is_third).await;
    }

    pub(super) async fn write_disks(&self, is_third: bool) {
        let (random, number) = (&self.cluster.random, 1 + self.cluster.random.below(1 << 30));
        for id in self.state_of(is_third, |state| Vec::from_iter(labelled(state).map(|record| record.id))) {
            let (first, data) = (random.below(BLOCKS), vec![stamp(number + u64::from(id.0), 1)]);
            let write = async move |volume: SimVolume| volume.write(first * 8, data).await.ok();
            self.briefly(self.on_id(is_third, id, write)).await;
        }
    }

    pub(super) async fn try_change(&self, is_third: bool, commands: Vec<Command>) -> Option<()> {
        let place = if is_third { THIRD } else { self.cluster.random.index(2) };
        // A fault at the pair must not leave a disk without its labels.
        let commands = if is_third { commands } else { vec![Command::Batch(commands)] };
        let replicator = self.replicator(place);
        let change = async move {
            let replicator = replicator?;
            for command in commands {
                replicator.site().change(command).await.ok()?;
            }
            Some(())
        };
        // Only this task resumes a paused node, so it must not wait for one.
        let is_paused = self.world(place).is_some_and(|world| world.is_paused());
        let changed = if is_paused { None } else { self.on(place, change).await };
        self.cluster.clock.sleep(SECOND).await;
        changed
    }

    /// Waits until each machine is a group of its own, and the other site has a cut of it that is newer than this call.
    pub(super) async fn until_protected(self: &Rc<Self>, is_third: bool) -> Result<(), String> {
        self.cluster.clock.sleep(SECOND * 3).await;
        let now_ms = self.act(is_third, async |replicator| Ok(replicator.site().clocks().unix_ms)).await?;
        let is_protected = |state: &ControlState| {
            policy_groups(state).iter().all(|group| {
                group.volumes.iter().map(|id| state.replication(*id)).all(|known| {
                    known.is_some_and(|replication| {
                        replication
                            .source()
                            .and_then(|source| source.last)
                            .is_some_and(|cut| cut.unix_ms > now_ms)
                            && state
                                .replication_group(replication)
                                .map(|(record, _)| &record.id)
                                .eq(&group.volumes)
                    })
                })
            })
        };
        self.cluster.until("every machine is protected", 5000, || self.state_of(is_third, is_protected)).await
    }

    /// Promotes the other site despite crashes, and compares the platform's disks.
    pub(super) async fn hand_over(self: &Rc<Self>, is_from_third: bool) -> Result<(), String> {
        let (wanted, is_third) = (self.disks(is_from_third).await?, !is_from_third);
        self.has_faults.set(true);
        self.act(is_third, async |replicator| replicator.promote_selection(&selection(), false, None).await)
            .await?;
        let is_done = || {
            self.restart(is_third).unwrap();
            let plan = self.state_of(is_third, |state| plan(state, &selection()));
            plan.disks().all(|disk| disk.state == DiskState::Promoted || disk.state.is_former())
        };
        self.cluster.until("the machines are promoted", 5000, is_done).await?;
        self.repair().await?;
        let found = self.disks(is_third).await?;
        match wanted.keys().chain(found.keys()).find(|name| wanted.get(name) != found.get(name)) {
            Some(name) => Err(format!("{name} was {:?}, and is {:?}", wanted.get(name), found.get(name))),
            None => Ok(()),
        }
    }

    async fn accept_all(self: &Rc<Self>, is_third: bool) -> Result<(), String> {
        self.act(is_third, async |replicator| {
            replicator.accept_selection(&selection(), &remote()).await.map(drop)
        })
        .await
    }

    async fn reverse_all(self: &Rc<Self>, is_third: bool) -> Result<(), String> {
        let sent = self
            .act(is_third, async |replicator| replicator.reverse_selection(&selection(), None).await)
            .await?;
        let is_sent = |state: &ControlState| {
            sent.iter().all(|id| {
                state
                    .replication(*id)
                    .and_then(Replication::source)
                    .is_some_and(|source| !source.is_requested)
            })
        };
        self.cluster.until("the machines are sent back", 5000, || self.state_of(is_third, is_sent)).await
    }

    pub(super) async fn disks(&self, is_third: bool) -> Result<Disks, String> {
        let mut disks = Disks::new();
        for record in self.state_of(is_third, |state| Vec::from_iter(labelled(state).cloned())) {
            let contents = self.read_at(is_third, record.id, None).await?;
            disks.insert(record.name, (record.labels, record.description, contents));
        }
        Ok(disks)
    }

    async fn read_at(&self, is_third: bool, id: VolumeId, at: Option<Version>) -> Result<Contents, String> {
        for _ in 0..300 {
            let read = async move |volume: SimVolume| volume.read_unpinned(at, 0..BLOCKS).await.ok();
            match self.on_id(is_third, id, read).await {
                Some(pieces) => return Ok(contents_of(&pieces)),
                None => self.cluster.clock.sleep(SECOND).await,
            }
        }
        Err(format!("{id:?} cannot be read at {at:?}"))
    }
}

pub(super) fn labelled(state: &ControlState) -> impl Iterator<Item = &VolumeRecord> {
    state.live_volumes().filter(|record| record.labels.contains_key("platform"))
}

pub(super) fn selection() -> Selection {
    Selection { key: "platform".to_owned(), value: "pve".to_owned(), ..Selection::default() }
}

pub(super) fn create(is_third: bool, name: VolumeName, vm: u64, number: u64) -> Vec<Command> {
    let create = Command::CreateVolume {
        name: name.clone(),
        size_bytes: 1 << 20,
        sector: SectorSize::Emulated512,
        redundancy: if is_third { Redundancy::Local } else { Redundancy::Mirrored },
        primary: if is_third { "d" } else { NAMES[number as usize % 2] }.parse().unwrap(),
        created_unix_ms: number,
    };
    vec![create, describe(name, vm, number)]
}

fn describe(volume: VolumeName, vm: u64, number: u64) -> Command {
    let labels = [("platform".to_owned(), "pve".to_owned()), ("vm".to_owned(), vm.to_string())].into();
    Command::DescribeVolume { volume, description: Some(format!("change {number}")), labels }
}

#[test]
fn a_platform_goes_on_while_a_node_is_paused() {
    run(24).unwrap();
}
