//! The released control state: the product's, with its volumes' records in the released shape.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use super::command::Command;
use super::record::VolumeRecord;
use crate::base::units::{Version, VolumeId};
use crate::cluster::name::{
    AlertName, HostGroupName, InitiatorName, NodeName, RemoteName, RoomName, UserName, VolumeName,
};
use crate::cluster::state::access::{AllowedInitiator, InitiatorChap};
use crate::cluster::state::alert::AlertTarget;
use crate::cluster::state::deletion::Tombstone;
use crate::cluster::state::node::{Description, KeyFingerprint, KeyRefused, Node};
use crate::cluster::state::recovery::{Inventory, StoredCopy, VolumeLabel};
use crate::cluster::state::remote::{Remote, RemoteInvitation};
use crate::cluster::state::replication::Replication;
use crate::cluster::state::schedule::ScheduleChange;
use crate::cluster::state::secret::{Secret, SecretWithContext};
use crate::cluster::state::user::User;
use crate::cluster::state::{Cluster, ClusterUuid, DecodeError, Outcome, Rejection, Settings};
use crate::convert::{adapt, convert, forward, stored_as};
use crate::daemon::engine::VolumeSpec;
use gemel_cluster::state::ControlState as Product;
use gemel_cluster::state::volume::VolumeRecord as ProductRecord;

#[derive(Clone, Default)]
pub struct ControlState {
    product: Arc<Product>,
    /// Converted on first use, because methods return references to them.
    records: OnceLock<BTreeMap<VolumeId, Arc<VolumeRecord>>>,
}

adapt!(|product: Arc<Product>| -> ControlState { ControlState { product, records: OnceLock::new() } });
adapt!(|product: Product| -> ControlState { convert(Arc::new(product)) });
adapt!(|state: ControlState| -> Product { Arc::unwrap_or_clone(state.product) });
adapt!(|product: Arc<Product>| -> Arc<ControlState> { Arc::new(convert(product)) });
adapt!(|state: Arc<ControlState>| -> Arc<Product> { state.product.clone() });

stored_as!(ControlState, Product);

impl ControlState {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn in_format(newest_known: u32) -> Self {
        convert(Product::in_format(newest_known))
    }

    pub fn founded(commands: impl IntoIterator<Item = Command>) -> Result<Self, Rejection> {
        Self::new().beginning_with(commands)
    }

    pub fn beginning_with(self, commands: impl IntoIterator<Item = Command>) -> Result<Self, Rejection> {
        Product::beginning_with(convert(self), commands.into_iter().map(convert)).map(convert)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        Product::decode(bytes).map(convert)
    }

    #[must_use]
    pub fn restored(self) -> Self {
        convert(Product::restored(convert(self)))
    }

    #[must_use]
    pub fn with_secrets(&self, change: impl FnMut(SecretWithContext<'_>)) -> Self {
        convert(self.product.with_secrets(change))
    }

    pub fn apply(&mut self, index: u64, command: Command) -> Result<Outcome, Rejection> {
        self.apply_proposed(index, 0, command)
    }

    pub fn apply_proposed(
        &mut self,
        index: u64,
        incarnation: u64,
        command: Command,
    ) -> Result<Outcome, Rejection> {
        self.records.take();
        Arc::make_mut(&mut self.product).apply_proposed(index, incarnation, convert(command))
    }

    forward! {
        product:
        fn accepted_single_paths(&self) -> impl Iterator<Item = &AllowedInitiator>;
        fn alerts(&self) -> impl Iterator<Item = (&AlertName, &AlertTarget)>;
        fn applied_index(&self) -> u64;
        fn chap(&self, initiator: &InitiatorName) -> Option<&InitiatorChap>;
        fn chap_initiators(&self) -> impl Iterator<Item = (&InitiatorName, &InitiatorChap)>;
        fn check_key(&self, node: Option<&NodeName>, key: &KeyFingerprint) -> Result<(), KeyRefused>;
        fn clone_of_snapshot(&self, volume: VolumeId, snapshot: Version) -> Option<(&VolumeName, bool)>;
        fn cloned_snapshots(&self, volume: VolumeId) -> Vec<Version>;
        fn cluster(&self) -> Option<&Cluster>;
        fn copies_to_report(&self, node: &NodeName, pool: &Inventory) -> BTreeMap<VolumeId, StoredCopy>;
        fn derived_uuid(&self, volume: VolumeId) -> ClusterUuid;
        fn encode(&self) -> Vec<u8>;
        fn format(&self) -> u32;
        fn has_secrets_to_seal(&self) -> bool;
        fn host_group(&self, name: &HostGroupName) -> Option<&BTreeSet<InitiatorName>>;
        fn host_groups(&self) -> impl Iterator<Item = (&HostGroupName, &BTreeSet<InitiatorName>)>;
        fn is_replica(&self, volume: VolumeId) -> bool;
        fn is_revoked(&self, administrator: &str) -> bool;
        fn is_single_path_accepted(&self, initiator: &str) -> bool;
        fn key_of(&self, node: Option<&NodeName>) -> Option<&KeyFingerprint>;
        fn knows_volume(&self, volume: VolumeId) -> bool;
        fn last_volume_id(&self) -> u32;
        fn may_access(&self, volume: &VolumeName, initiator: &InitiatorName) -> bool;
        fn nodes(&self) -> impl Iterator<Item = (&NodeName, &Node)>;
        fn remote(&self, name: &RemoteName) -> Result<&Remote, Rejection>;
        fn remote_identity(&self) -> Option<&Secret>;
        fn remote_invitations(&self, now_unix_ms: u64) -> impl Iterator<Item = &RemoteInvitation>;
        fn remote_with_key(&self, key: &KeyFingerprint) -> Option<&RemoteName>;
        fn remotes(&self) -> impl Iterator<Item = (&RemoteName, &Remote)>;
        fn replication(&self, volume: VolumeId) -> Option<&Replication>;
        fn revoked_administrators(&self) -> impl Iterator<Item = &NodeName>;
        fn room(&self, member: &NodeName) -> Option<&RoomName>;
        fn settings(&self) -> &Settings;
        fn target_name(&self, volume: &VolumeName) -> Option<String>;
        fn tombstones(&self) -> impl Iterator<Item = (VolumeId, &Tombstone)>;
        fn user(&self, name: &UserName) -> Option<&User>;
        fn users(&self) -> impl Iterator<Item = (&UserName, &User)>;
        fn volumes_of_group(&self, group: &HostGroupName) -> impl Iterator<Item = &VolumeName>;
        fn witness(&self) -> Option<&Description>;
    }

    #[must_use]
    pub fn pool_report(&self, node: &NodeName, pool: &Inventory) -> Command {
        convert(self.product.pool_report(node, pool))
    }

    #[must_use]
    pub fn schedule_command(&self, volume: VolumeName, change: ScheduleChange) -> Command {
        convert(self.product.schedule_command(volume, change))
    }

    pub fn seal_secrets<E>(
        &self,
        seal: impl FnMut(SecretWithContext<'_>) -> Result<(), E>,
    ) -> Result<Command, E> {
        self.product.seal_secrets(seal).map(convert)
    }

    #[must_use]
    pub fn label(&self, record: &VolumeRecord) -> VolumeLabel {
        self.product.label(&record.product())
    }

    #[must_use]
    pub fn let_in(&self, record: &VolumeRecord) -> BTreeSet<String> {
        self.product.let_in(&record.product())
    }

    #[must_use]
    pub fn target_of(&self, record: &VolumeRecord) -> String {
        self.product.target_of(&record.product())
    }

    #[must_use]
    pub fn volume_uuid(&self, record: &VolumeRecord) -> ClusterUuid {
        self.product.volume_uuid(&record.product())
    }

    #[must_use]
    pub fn write_access(&self, record: &VolumeRecord) -> BTreeMap<String, bool> {
        self.product.write_access(&record.product())
    }

    #[must_use]
    pub fn volume(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.product.volume(name).map(|record| self.record(record))
    }

    #[must_use]
    pub fn volume_by_id(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.product.volume_by_id(id).map(|record| self.record(record))
    }

    #[must_use]
    pub fn deleted_volume(&self, name: &VolumeName) -> Option<&VolumeRecord> {
        self.product.deleted_volume(name).map(|record| self.record(record))
    }

    #[must_use]
    pub fn oldest_deleted_volume(&self) -> Option<&VolumeRecord> {
        self.product.oldest_deleted_volume().map(|record| self.record(record))
    }

    pub fn volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.product.volumes().map(|record| self.record(record))
    }

    pub fn live_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.product.live_volumes().map(|record| self.record(record))
    }

    pub fn deleted_volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        self.product.deleted_volumes().map(|record| self.record(record))
    }

    pub fn clones(&self, origin: VolumeId) -> impl Iterator<Item = &VolumeRecord> {
        self.product.clones(origin).map(|record| self.record(record))
    }

    pub fn replications(&self) -> impl Iterator<Item = (&VolumeRecord, &Replication)> {
        self.product.replications().map(|(record, replication)| (self.record(record), replication))
    }

    pub fn all_replications(&self) -> impl Iterator<Item = (&VolumeRecord, &Replication)> {
        self.product.all_replications().map(|(record, replication)| (self.record(record), replication))
    }

    pub fn shared_volumes(&self) -> impl Iterator<Item = &Arc<VolumeRecord>> {
        self.records().values()
    }

    pub(crate) fn of(state: &Product) -> Self {
        convert(state.clone())
    }

    pub(crate) fn product(&self) -> &Product {
        &self.product
    }

    fn record(&self, record: &ProductRecord) -> &VolumeRecord {
        &self.records()[&record.id]
    }

    fn records(&self) -> &BTreeMap<VolumeId, Arc<VolumeRecord>> {
        self.records.get_or_init(|| {
            let mut converted = CONVERTED.lock().unwrap_or_else(PoisonError::into_inner);
            self.product.shared_volumes().map(|record| (record.id, converted.get(record))).collect()
        })
    }
}

/// The released form of each of the product's records, so that an unchanged record is the same `Arc` in later states.
struct Converted {
    /// By address. The weak reference keeps it from being used again, and makes a record move when it changes.
    records: BTreeMap<usize, (Weak<ProductRecord>, Arc<VolumeRecord>)>,
    /// The number of entries at which those of dropped records are removed.
    max_records: usize,
}

impl Converted {
    fn get(&mut self, record: &Arc<ProductRecord>) -> Arc<VolumeRecord> {
        if self.records.len() >= self.max_records {
            self.records.retain(|_, (product, _)| product.strong_count() > 0);
            self.max_records = 2 * self.records.len() + 1;
        }
        let entry = self.records.entry(Arc::as_ptr(record).addr());
        entry.or_insert_with(|| (Arc::downgrade(record), Arc::new(VolumeRecord::of(record)))).1.clone()
    }
}

/// Shared, because states also arrive from the product's threads, without their predecessors.
static CONVERTED: Mutex<Converted> = Mutex::new(Converted { records: BTreeMap::new(), max_records: 0 });

impl PartialEq for ControlState {
    fn eq(&self, other: &Self) -> bool {
        self.product == other.product
    }
}

impl Eq for ControlState {}

impl fmt::Debug for ControlState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.product.fmt(f)
    }
}

#[must_use]
pub fn volume_spec(state: &ControlState, record: &VolumeRecord) -> VolumeSpec {
    gemel_node::volume_spec::volume_spec(&state.product, &record.product())
}

#[must_use]
pub fn is_chosen(state: &ControlState, own: &NodeName) -> bool {
    gemel_data_plane::floating::is_chosen(&state.product, own)
}
