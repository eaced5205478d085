//! The pool's operations beyond block I/O: volumes, their records, disks and shutdown.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::super::{labels, ownership};
use super::DiskPool;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::job::{JobKind, Pace};
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::DiskChange;
use gemel_node::engine::EngineError;
use gemel_store::Store;
use gemel_store_api::StoreError;
use gemel_store_api::pool::TierPolicy;
use gemel_store_api::space::SpaceRule;

impl DiskPool {
    pub(crate) fn store(&self) -> &Rc<Store> {
        &self.store
    }

    /// The time that the ordering thread has spent polling for disk I/O with nothing else to do.
    pub(crate) fn polled(&self) -> Duration {
        self.discovery.kick.polled()
    }

    /// The health of the pool, for the lease and for the other node.
    pub(crate) fn health(&self) -> StoreHealth {
        if self.store.is_offline() {
            StoreHealth::Gone
        } else if self.store.array().stalled_for() >= STALL_TIMEOUT {
            StoreHealth::Stuck
        } else {
            StoreHealth::Well
        }
    }

    /// Opens a volume and returns the first sequence number for its writes. A new volume is created, as a clone of the
    /// snapshot `origin` if given. An existing volume that is not in the pool has lost its data, which is an error.
    pub(crate) async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, EngineError> {
        let known = self.store.volumes().into_iter().find(|(id, _, _)| *id == volume);
        match known {
            Some((_, _, newest)) => Ok(newest.sequence + 1),
            None if is_new => {
                self.create(volume, &[], origin).await?;
                Ok(1)
            }
            None => Err(message!("pool-volume-data-missing").into()),
        }
    }

    /// The newest version of anything in a volume.
    pub(crate) fn newest(&self, volume: VolumeId) -> Version {
        self.store.newest(volume).unwrap_or_default()
    }

    /// Creates a replica with `record`, unless it exists. With `origin`, it is a clone of that snapshot, which must be
    /// in sync here.
    pub(crate) async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), EngineError> {
        if self.store.newest(volume).is_some() {
            return Ok(());
        }
        self.create(volume, record, origin).await
    }

    /// Copies the next part of what a clone inherits, from the given block on. Returns where to continue.
    pub(crate) async fn copy_inherited(
        &self,
        clone: VolumeId,
        from: BlockAddress,
    ) -> Result<Option<BlockAddress>, EngineError> {
        self.store
            .in_background(1.0, self.store.copy_inherited(clone, from))
            .await
            .map_err(|error| error.to_message().into())
    }

    /// Pauses or limits the scrub and restriping. `pace` gives that of a kind of job and a run.
    pub(crate) fn set_paces(&self, pace: impl Fn(JobKind, u64) -> Pace) {
        self.scrubber.pace.set(pace(JobKind::Scrub, self.registry.scrub_started_ms().unwrap_or(0)));
        let restripe = pace(
            if self.store.array().leaving() == gemel_array::MemberSet::EMPTY {
                JobKind::Restripe
            } else {
                JobKind::Shrink
            },
            0,
        );
        self.store.set_restripe_pace(restripe.is_paused, restripe.bytes_per_second);
    }

    /// Copies whatever a clone still inherits, and durably removes its link to its origin.
    pub(crate) async fn unlink_clone(&self, clone: VolumeId) -> Result<(), EngineError> {
        self.store.unlink_clone(clone).await.map_err(|error| error.to_message().into())
    }

    /// Lets the map do without the unreadable rows of a local volume, if they block the merges that other volumes need.
    pub(crate) async fn unblock_merges(&self, volume: VolumeId) -> Result<(), EngineError> {
        /// The errors may be transient. After twice as long, the pool may have to go offline.
        const DELAY: std::time::Duration = std::time::Duration::from_secs(15);
        if self.store.merges_blocked_for() < DELAY {
            return Ok(());
        }
        self.store.abandon_lost_rows(volume).await.map_err(|error| error.to_message().into())
    }

    pub(crate) fn volume_record(&self, volume: VolumeId) -> Option<Bytes> {
        self.records.replica_part(volume)
    }

    /// Replaces the record durably.
    pub(crate) async fn save_volume_record(
        &self,
        volume: VolumeId,
        replica: &[u8],
    ) -> Result<(), EngineError> {
        self.records.change(volume, |record, _| record.replica = replica.to_vec()).await
    }

    /// Stores the label of a volume durably, if the pool has that volume and no newer label.
    pub(crate) async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), EngineError> {
        self.records.set_label(volume, label, None).await
    }

    /// Fails if the pool holds a different volume with the same ID.
    pub(crate) fn check_label(&self, volume: VolumeId, label: &VolumeLabel) -> Result<(), EngineError> {
        match self.records.get(volume).and_then(|record| record.label) {
            Some(stored) if !stored.is_same_volume(label) => {
                Err(message!("pool-volume-id-conflict", name = stored.name).into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn inventory(&self) -> Inventory {
        self.records.inventory(self.is_rolled_back)
    }

    /// Whether any of its disks is a hard disk.
    pub(crate) fn is_rotational(&self) -> bool {
        self.is_rotational
    }

    /// The settings that are stored with a volume's label.
    pub(crate) fn settings(&self, volume: VolumeId) -> VolumeSettings {
        self.records.settings(volume)
    }

    /// Like [`Self::set_label`], and stores the settings with it.
    pub(crate) async fn set_settings(
        &self,
        id: VolumeId,
        label: VolumeLabel,
        settings: VolumeSettings,
    ) -> Result<(), EngineError> {
        self.records.set_label(id, label, Some(settings)).await
    }

    /// Frees all space of a volume that is no longer in use. An unknown volume is not an error.
    pub(crate) async fn delete_volume(&self, volume: VolumeId) -> Result<(), EngineError> {
        self.store.set_space_rule(volume, SpaceRule::default());
        self.store.set_tier_policy(volume, TierPolicy::Auto);
        self.store.bind_space(volume, false);
        match self.records.drop_volume(volume).await {
            Ok(()) | Err(StoreError::NoSuchVolume(_)) => Ok(()),
            Err(error) => Err(EngineError::from(error.to_message())),
        }
    }

    /// The last saved list of blocks to fetch from the other node. It survives restarts.
    pub(crate) fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)> {
        let awaited = self.registry.pages().awaited.into_iter();
        awaited.map(|(volume, address)| (VolumeId(volume), BlockAddress(address))).collect()
    }

    /// Saves that list durably.
    pub(crate) async fn note_awaited(
        &self,
        blocks: &BTreeSet<(VolumeId, BlockAddress)>,
    ) -> Result<(), Message> {
        let blocks = blocks.iter().map(|(volume, address)| (volume.0, address.0)).collect();
        self.registry.change(|pages| pages.awaited = blocks).await
    }

    /// Applies a change to the disks.
    pub(crate) async fn change_disks(&self, change: DiskChange) -> Result<(), EngineError> {
        let changed = self.do_change(change).await;
        self.departures.save(self.store.array()).await;
        changed
    }

    /// Closes the pool cleanly, so that the next start needs no recovery.
    pub(crate) async fn close(&self) {
        self.damage.save().await;
        if !self.store.is_offline() {
            labels::scrub_headers(self.store.array(), &self.encryption, CLOSE_TIMEOUT).await;
        }
        self.store.close().await;
        // A failure here loses no data. A very recent copy of the pool would just not be detected as stale.
        let _ = self.registry.change(|pages| ownership::note_generation(self.store.array(), pages)).await;
    }

    async fn create(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), EngineError> {
        if self.store.has_remains_of(volume) {
            return Err(message!("pool-former-copy-not-freed").into());
        }
        let version = Version::default();
        let created = match origin {
            None => self.store.put_volume(volume, version, record).await,
            Some((origin, snapshot)) => {
                self.store.clone_volume(volume, version, record, origin, snapshot).await
            }
        };
        created.map_err(|error| EngineError::from(error.to_message()))
    }
}

/// How long a disk may stall before the other node may take over. Only a node with a working store renews its lease.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a shutdown waits for the check of an encryption header.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
