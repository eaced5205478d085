//! A volume that is migrated from a simulated disk.
//!
//! The oracle knows the source's contents as writes that precede all others, so it checks every read and snapshot against them.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;

use super::oracle::{Kind, Outcome};
use super::room::{DataPlane, Incarnation, recorded_coverage};
use super::{Cluster, SIZE_BYTES, command, micros, name};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::state::migration::{MigrationCommand, MigrationSettings, Phase, SourceIdentity};
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::Node;
use gemel_jobs::migration::Migrator;
use gemel_message::Message;
use gemel_migration::{Condition, Copier, Copies, Step, StepError, Stepped, may_copy};
use gemel_mirror::Coverage;
use gemel_store_api::source::{ForeignDisk, SourceError, SourceFuture};
use gemel_store_api::{BlockStore, StoreError};

/// What the source holds, and how it behaves.
#[derive(Default)]
pub(super) struct SourceContents {
    volume: Cell<Option<VolumeId>>,
    /// The number of the write in each block; zero for zeros.
    pub numbers: RefCell<Vec<u64>>,
    pub bad_blocks: RefCell<Range<u64>>,
    pub is_away: Cell<bool>,
    /// Nodes take no steps from this phase on.
    pub held_from: Cell<Option<Phase>>,
    /// The longest pause between two steps.
    pause_us: Cell<u64>,
}

/// The source as one process reads it, and whether the other node's copy will do while it is away.
struct Source(Weak<Incarnation>, bool);

pub(super) const SIZE_BLOCKS: u64 = SIZE_BYTES / 4096;
/// Blocks with data that no host uses.
pub(super) const UNTOUCHED: Range<u64> = 700..740;

/// Fills the source, and makes the creation of a volume the start of its migration.
pub(super) fn begin(cluster: &Cluster, volume: VolumeId, create: Command) -> Command {
    let mut numbers = vec![0; SIZE_BLOCKS as usize];
    let used = cluster.used().into_iter().flat_map(|(first, count)| first..first + count);
    for block in used.filter(|_| cluster.random.below(4) > 0).chain(UNTOUCHED) {
        let write = cluster.oracle.begin(0, 0, volume, (block * 8, 8), Kind::Write);
        cluster.oracle.end(&write, Outcome::Good);
        numbers[block as usize] = write.number;
    }
    cluster.source.volume.set(Some(volume));
    cluster.source.numbers.replace(numbers);
    cluster.source.pause_us.set(500 << cluster.random.below(7));
    let Command::CreateVolume { name, .. } = create.clone() else { unreachable!() };
    Command::Batch(vec![
        create,
        MigrationCommand::Set { volume: name.into(), settings: settings(false) }.into(),
    ])
}

pub(super) fn settings(is_forced: bool) -> Box<MigrationSettings> {
    let identity = SourceIdentity {
        identifier: "old".into(),
        size_bytes: SIZE_BYTES,
        sector_bytes: 512,
        ..Default::default()
    };
    Box::new(MigrationSettings {
        address: "/old".into(),
        chap: None,
        identity,
        limit_bytes_per_second: 0,
        is_forced,
        accepted_user: None,
        mutual_chap: None,
        trusts_holes: false,
    })
}

/// Waits for the end of the migration and unplugs the source. Both pools must then have its data.
pub(super) async fn finish(cluster: &Rc<Cluster>) -> Result<(), String> {
    let source = &cluster.source;
    if source.volume.get().is_none() {
        begin_late(cluster).await?;
    }
    let volume = source.volume.get().expect("it has begun");
    source.pause_us.set(100);
    let migration = || cluster.newest_state.borrow().migration(volume).cloned();
    let has_ended =
        || migration().is_none_or(|migration| !migration.is_active()) && cluster.in_sync(volume) == 2;
    cluster
        .until("the migration ends", 4000, has_ended)
        .await
        .map_err(|error| format!("{error}: {:?}", migration()))?;
    source.is_away.set(true);
    for data in (0..2).filter_map(|node| cluster.incarnation(node)?.data()) {
        for block in UNTOUCHED {
            let read = data.store.read(volume, BlockAddress(block), 1).await.map(|pieces| pieces.concat());
            if data.store.source_link(volume).is_some()
                || read.ok() != source.read(block..block + 1).ok().map(Vec::from)
            {
                return Err(format!("a pool is still linked to the source, or lacks its block {block}"));
            }
        }
    }
    cluster.count_event("migrations finished");
    Ok(())
}

async fn begin_late(cluster: &Rc<Cluster>) -> Result<(), String> {
    let volume = VolumeId(cluster.newest_state.borrow().last_volume_id() + 1);
    let (sector, redundancy) = (SectorSize::Emulated512, Redundancy::Mirrored);
    let create = Command::CreateVolume {
        name: "late".parse().unwrap(),
        size_bytes: SIZE_BYTES,
        sector,
        redundancy,
        primary: name(0),
        created_unix_ms: 1,
    };
    let command = begin(cluster, volume, create);
    while cluster.record(volume).is_none() {
        cluster.incarnation(0).ok_or("the first node is down")?.propose(command.clone()).await;
        cluster.clock.sleep(micros(5000)).await;
    }
    Ok(())
}

impl SourceContents {
    pub(super) fn read(&self, blocks: Range<u64>) -> Result<Bytes, SourceError> {
        if self.bad_blocks.borrow().clone().any(|bad| blocks.contains(&bad)) {
            return Err(SourceError::Medium);
        }
        let numbers =
            Vec::from_iter(blocks.clone().flat_map(|block| [self.numbers.borrow()[block as usize]; 8]));
        Ok(command::sectors(self.volume.get().expect("it is filled"), blocks.start * 8, &numbers))
    }
}

impl Source {
    fn answer<T>(
        &self,
        answer: impl FnOnce(&SourceContents) -> Result<T, SourceError> + 'static,
    ) -> SourceFuture<T> {
        let cluster = self.0.upgrade().map(|incarnation| incarnation.cluster.clone());
        Box::pin(async move {
            let away = || SourceError::Unavailable(Message::plain("the source is away"));
            let cluster = cluster.ok_or_else(away)?;
            let has_trouble = || cluster.has_faults.get() && cluster.random.below(10) == 0;
            cluster.clock.sleep(micros(cluster.random.below(if has_trouble() { 20_000 } else { 300 }))).await;
            cluster.count_event("requests to a source");
            if cluster.source.is_away.get() || has_trouble() { Err(away()) } else { answer(&cluster.source) }
        })
    }
}

impl ForeignDisk for Source {
    fn read(&self, blocks: Range<u64>) -> SourceFuture<Bytes> {
        let (wanted, own) = (
            blocks.clone(),
            self.0
                .upgrade()
                .filter(|_| self.1)
                .map(|incarnation| (incarnation.cluster.clone(), incarnation.index)),
        );
        let read = self.answer(|source| source.read(wanted));
        Box::pin(async move {
            let read = read.await;
            let copy = async {
                let (cluster, node) = own.filter(|_| matches!(read, Err(SourceError::Unavailable(_))))?;
                let other = cluster
                    .incarnation(1 - node)
                    .filter(|other| other.member.is_linked_to(node) && !other.world.is_paused())?;
                let (store, volume) = (other.data()?.store.clone(), cluster.source.volume.get()?);
                drop(other);
                cluster
                    .on_node(1 - node, async move { Copies { store: &*store, volume }.read(blocks).await })
                    .await?
            };
            copy.await.unwrap_or(read)
        })
    }

    fn zeros_until(&self, block: u64) -> SourceFuture<u64> {
        self.answer(move |source| {
            Ok((block..SIZE_BLOCKS)
                .find(|block| source.numbers.borrow()[*block as usize] > 0)
                .unwrap_or(SIZE_BLOCKS))
        })
    }
}

impl DataPlane {
    pub(super) fn attach_source(&self, state: &ControlState, id: VolumeId) {
        if let Some(own) = state.migration(id) {
            self.store.attach_source(id, own.is_active().then(|| Rc::new(self.disk(true)) as _));
        }
    }

    /// Attaches the source while the volume has one, and removes an outdated link.
    pub(super) async fn follow_migration(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        is_exported: bool,
    ) -> Result<(), StoreError> {
        let (id, node, links) = (record.id, name(self.incarnation().index), &self.outdated_links);
        self.attach_source(state, id);
        let Some((_, (_, saved))) = self.store.source_link(id).zip(self.store.volume_record(id)) else {
            links.borrow_mut().forget(id);
            return Ok(());
        };
        let is_whole = recorded_coverage(&self.store, id) == Coverage::Whole;
        if !is_exported && links.borrow_mut().must_reset(state, record, &node, is_whole) {
            self.cluster.count_event("outdated links to a source");
            let version = Version { sequence: saved.sequence + 1, ..saved };
            self.store.put_volume(id, version, &Coverage::through(Version::default()).encode()).await?;
        }
        if links.borrow().must_unlink(record, &node) {
            self.store.unlink_source(id).await?;
        }
        Ok(())
    }

    fn disk(&self, accepts_copy: bool) -> Source {
        Source(Rc::downgrade(&self.incarnation()), accepts_copy)
    }

    /// Pauses, and returns whether the replica takes a step now.
    async fn is_ready(&self, volume: VolumeId) -> bool {
        let source = &self.cluster.source;
        self.incarnation()
            .world
            .sleep(micros(500 + self.cluster.random.below(source.pause_us.get() + 1)))
            .await;
        let is_held = self
            .state()
            .migration(volume)
            .is_none_or(|migration| source.held_from.get().is_some_and(|held| migration.phase >= held));
        let Some(unit) = self.unit(volume).filter(|_| !is_held && self.is_whole(volume)) else {
            return false;
        };
        let is_ready = self.store.newest(volume).is_some_and(may_copy);
        unit.device().filter(|_| !is_ready).inspect(|device| drop(device.volume().append_mark()));
        is_ready
    }
}

impl Migrator for DataPlane {
    fn source(&self, _: VolumeId) -> Condition {
        if self.cluster.source.is_away.get() {
            Condition::Unavailable(Message::plain("the source is away"))
        } else {
            Condition::Ready
        }
    }

    async fn copy(&self, volume: VolumeId, step: Step) -> Result<Option<Stepped>, StepError> {
        if !self.is_ready(volume).await || self.store.source_link(volume).is_none() {
            return Ok(None);
        }
        let (source, max_blocks) =
            (&self.disk(!step.compares), step.max_blocks.min(1 << self.cluster.random.below(10)));
        let world = self.incarnation().world.clone();
        Copier { store: &*self.store, runtime: &*world, volume, source, step: Step { max_blocks, ..step } }
            .run()
            .await
            .map(Some)
    }

    async fn unlink_source(&self, volume: VolumeId) -> Result<bool, Message> {
        if !self.is_ready(volume).await {
            return Ok(false);
        }
        self.store.unlink_source(volume).await.map(|()| true).map_err(Message::plain)
    }
}
