//! The released record of a volume, and the role that follows it.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::units::{Version, VolumeId};
use crate::cluster::name::{NodeName, VolumeName};
use crate::cluster::role::{Durable, Preconditions, Proposed, RoleChange};
use crate::cluster::state::ClusterUuid;
use crate::cluster::state::access::AllowedInitiator;
use crate::cluster::state::clone::Origin;
use crate::cluster::state::detach::{Detach, DetachStep};
use crate::cluster::state::history::{CommonPoint, KeptThrough};
use crate::cluster::state::import::Import;
use crate::cluster::state::limits::VolumeLimits;
use crate::cluster::state::recovery::StoredCopy;
use crate::cluster::state::retention::RetentionSeconds;
use crate::cluster::state::schedule::SnapshotSchedules;
use crate::cluster::state::tier::Tier;
use crate::cluster::state::volume::{Redundancy, SavedReservations, SectorSize, Transition, Watermark};
use crate::convert::{convert, counterparts, forward, stored_as};
use crate::message::Message;
use gemel_cluster::state::volume::VolumeRecord as Product;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRecord {
    pub id: VolumeId,
    pub name: VolumeName,
    pub size_bytes: u64,
    pub sector: SectorSize,
    pub redundancy: Redundancy,
    pub created_unix_ms: u64,
    pub epoch: u32,
    pub primary: NodeName,
    pub in_sync: BTreeSet<NodeName>,
    pub epoch_starts: BTreeMap<u32, u64>,
    pub access: BTreeSet<AllowedInitiator>,
    pub reservations: SavedReservations,
    pub began_by: Option<Transition>,
    pub reason: String,
    pub home: Option<NodeName>,
    pub watermark: Watermark,
    pub forks: BTreeMap<u32, KeptThrough>,
    pub started_in: u32,
    pub snapshot_schedules: SnapshotSchedules,
    pub proposer_life: u64,
    pub origin: Option<Origin>,
    pub limits: VolumeLimits,
    pub retention_seconds: Option<RetentionSeconds>,
    pub uuid: Option<ClusterUuid>,
    pub revision: u32,
    pub recovery: Option<BTreeMap<NodeName, StoredCopy>>,
    pub import: Option<Import>,
    pub tier: Tier,
    pub target: Option<VolumeName>,
    pub description: String,
    pub labels: BTreeMap<String, String>,
    pub read_only: BTreeSet<AllowedInitiator>,
    pub is_snapshot_export: bool,
    pub detach: Option<Detach>,
    pub deleted_unix_ms: Option<u64>,
}

counterparts!(struct VolumeRecord = Product, {
    id, name, size_bytes, sector, redundancy, created_unix_ms, epoch, primary, in_sync, epoch_starts,
    access, reservations, began_by, reason, home, watermark, forks, started_in, snapshot_schedules,
    proposer_life, origin, limits, retention_seconds, uuid, revision, recovery, import, tier, target,
    description, labels, read_only, is_snapshot_export, detach, deleted_unix_ms,
}, + { was_shrunk });

stored_as!(VolumeRecord, Product);

impl VolumeRecord {
    forward! {
        product:
        fn awaits_report_of(&self, node: &NodeName) -> bool;
        fn certified_through(&self) -> Option<u64>;
        fn common_point(&self, newest: KeptThrough) -> CommonPoint;
        fn detach_step(&self, node: &NodeName) -> Option<DetachStep>;
        fn epoch_of_server(&self, epoch: u32, node: &NodeName, incarnation: Option<u64>) -> Option<u32>;
        fn has_given_up(&self, version: Version) -> bool;
        fn is_being_imported(&self) -> bool;
        fn is_certified(&self) -> bool;
        fn is_deleted(&self) -> bool;
        fn is_forced_onto(&self, node: &NodeName) -> bool;
        fn is_settled(&self) -> bool;
        fn latest_start(&self) -> u64;
        fn must_unlink_first(&self, is_exported: bool) -> bool;
        fn reason_message(&self) -> Message;
    }

    #[must_use]
    pub fn inherited_origin(&self) -> Option<&Origin> {
        self.product().inherited_origin().and(self.origin.as_ref())
    }

    #[must_use]
    pub fn target_suffix(&self) -> &VolumeName {
        self.target.as_ref().unwrap_or(&self.name)
    }

    pub(crate) fn of(record: &Product) -> Self {
        convert(record.clone())
    }

    pub(crate) fn product(&self) -> Product {
        convert(self.clone())
    }
}

#[derive(Debug)]
pub struct Role(gemel_cluster::role::Role);

impl Role {
    #[must_use]
    pub fn new(own: NodeName, incarnation: u64, promised_before: u32) -> Self {
        Self(gemel_cluster::role::Role::new(own, incarnation, promised_before))
    }

    forward! {
        product:
        fn serving(&self) -> Option<u32>;
        fn is_undecided(&self) -> bool;
        fn may_serve(&self, has_lease: bool) -> bool;
        fn may_acknowledge(&self, durable: Durable) -> bool;
    }

    pub fn handle_record(&mut self, record: &VolumeRecord) -> RoleChange {
        self.0.handle_record(&record.product())
    }

    pub fn stop(&mut self) {
        self.0.stop();
    }

    pub fn propose(
        &mut self,
        transition: Transition,
        peer: &NodeName,
        met: Preconditions,
    ) -> Option<Proposed> {
        self.0.propose(transition, peer, met)
    }

    fn product(&self) -> &gemel_cluster::role::Role {
        &self.0
    }
}
