//! Commands to the control state.
//!
//! Commands are log entries, so their encoding is a stored format: variants and fields are only ever added.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
use super::alert::AlertTarget;
use super::authority::AuthorityCommand;
use super::catalog::CatalogCommand;
use super::deferred::Retained;
use super::detach::DetachStep;
use super::group::GroupCommand;
use super::host::HostCommand;
use super::import::Import;
use super::limits::VolumeLimits;
use super::migration::MigrationCommand;
use super::node::{Description, KeyFingerprint};
use super::policy::PolicyCommand;
use super::portals::NodePortal;
use super::recovery::{StoredCopy, VolumeLabel};
use super::redundancy::RedundancyCommand;
use super::replication::ReplicationCommand;
use super::retention::RetentionSeconds;
use super::schedule::SnapshotSchedule;
use super::scope::ScopeCommand;
use super::secret::Secret;
use super::tier::Tier;
use super::user::{ApiToken, Invitation, KeyDigest, PasswordHash, Role};
use super::volume::{Redundancy, SectorSize, Transition, Watermark};
use super::{ClusterUuid, Settings, VolumeKey};
use crate::name::{
    AlertName, ClusterName, HostGroupName, InitiatorName, NodeName, RoomName, TokenName, UserName, VolumeName,
};
use gemel_base::units::VolumeId;

/// One change to the control state. The proposer supplies all timestamps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", rename_all = "snake_case", deny_unknown_fields)] // `encoding.rs` implements the traits
pub enum Command {
    /// Creates the cluster. This is always the first command.
    CreateCluster {
        name: ClusterName,
        /// Its random identity.
        uuid: ClusterUuid,
        /// The time, in milliseconds since the Unix epoch.
        created_unix_ms: u64,
    },
    /// Adds a node that holds data. Adding it again changes nothing.
    AddNode {
        name: NodeName,
    },
    /// Sets a node's addresses and key, replacing the previous description.
    DescribeNode {
        name: NodeName,
        /// The complete description.
        description: Description,
    },
    /// Sets the witness's addresses and key, replacing any previous witness.
    SetWitness {
        /// The complete description.
        description: Description,
    },
    /// Removes a node that no volume uses.
    RemoveNode {
        name: NodeName,
    },
    RemoveWitness {},
    /// Sets a member's key and revokes its previous one.
    SetKey {
        /// The node, or `None` for the witness.
        node: Option<NodeName>,
        key: KeyFingerprint,
        /// Set the key only if none is known yet.
        is_first: bool,
    },
    /// Creates an empty volume.
    CreateVolume {
        /// Its name, which must be unused.
        name: VolumeName,
        /// Its size: up to 64 TiB, a multiple of 4 KiB.
        size_bytes: u64,
        sector: SectorSize,
        /// Whether it is local or mirrored.
        redundancy: Redundancy,
        /// Its initial primary.
        primary: NodeName,
        /// The time, in milliseconds since the Unix epoch.
        created_unix_ms: u64,
    },
    /// Creates a volume from a snapshot of another one, with the same size and on the same nodes.
    CloneVolume {
        /// Its name, which must be unused.
        name: VolumeName,
        /// The volume that has the snapshot.
        origin: VolumeId,
        /// The origin's epoch, as its primary knows it.
        expected_epoch: u32,
        /// Epoch and sequence number of the snapshot.
        snapshot: Watermark,
        snapshot_name: String,
        /// The time, in milliseconds since the Unix epoch.
        created_unix_ms: u64,
    },
    /// Changes a volume's size. The same size again changes nothing.
    ResizeVolume {
        name: VolumeKey,
        size_bytes: u64,
        /// Whether to allow shrinking, which loses data.
        may_shrink: bool,
    },
    /// Deletes and purges a volume.
    DeleteVolume {
        name: VolumeKey,
        /// Delete even if hosts have persistent registrations on it.
        force: bool,
        /// The time, in milliseconds since the Unix epoch.
        deleted_unix_ms: u64,
    },
    /// Deletes a volume, but keeps it so that this can be undone.
    TrashVolume {
        name: VolumeKey,
        /// Delete even if hosts have persistent registrations on it.
        force: bool,
        /// The time, in milliseconds since the Unix epoch.
        deleted_unix_ms: u64,
    },
    /// Restores a deleted volume that is still kept.
    UndeleteVolume {
        name: VolumeKey,
    },
    /// Purges a deleted volume and its clones. Idempotent.
    PurgeDeletedVolume {
        volume: VolumeId,
        /// When it was deleted, so that a late command does not affect a later deletion.
        deleted_unix_ms: u64,
    },
    /// Deletes a volume although it may have clones.
    #[serde(rename(serialize = "delete_volume"))]
    DeferDeletion {
        name: VolumeKey,
        /// Delete even if hosts have persistent registrations on it.
        force: bool,
        /// Purge it as soon as no clone needs it. Its access list is cleared.
        purge: bool,
        /// The time, in milliseconds since the Unix epoch.
        deleted_unix_ms: u64,
    },
    /// Sets how long a deleted volume stays. The first belongs in one batch with the deletion.
    #[serde(rename = "retain")]
    RetainVolume {
        volume: VolumeId,
        /// When it was deleted. A command for another deletion changes nothing.
        deleted_unix_ms: u64,
        retained: Retained,
    },
    /// Hides a snapshot, which the volume's primary drops later. Idempotent.
    DeleteSnapshot {
        volume: VolumeId,
        /// The ID in the snapshot's record.
        snapshot: u64,
    },
    /// The primary has dropped a deleted snapshot. Idempotent.
    SnapshotDropped {
        volume: VolumeId,
        /// The ID in the snapshot's record.
        snapshot: u64,
    },
    /// Records how far a rollback has come.
    SaveRollback {
        volume: VolumeId,
        /// The epoch in which the sender serves it.
        expected_epoch: u32,
        /// The rollback's marker.
        mark: Watermark,
        /// The rewrites of all blocks before this one have been acknowledged.
        cursor: u64,
    },
    /// Renames a volume. Its target name stays.
    RenameVolume {
        name: VolumeKey,
        /// Its new name, which must be unused.
        new_name: VolumeName,
    },
    /// Changes a volume's description and labels. Idempotent.
    DescribeVolume {
        volume: VolumeKey,
        /// The description, if it changes.
        description: Option<String>,
        /// The labels that change. An empty value removes a label.
        labels: BTreeMap<String, String>,
    },
    /// Begins or cancels making a clone independent ([`super::detach`]). Idempotent.
    SetDetaching {
        /// The clone.
        volume: VolumeKey,
        /// True to begin.
        is_on: bool,
    },
    /// A node has completed a step of making a clone independent. Ignored if that is no longer due.
    ReportDetach {
        /// The clone.
        volume: VolumeId,
        node: NodeName,
        step: DetachStep,
    },
    /// Records that a node has freed the space of a deleted volume.
    VolumePurged {
        volume: VolumeId,
        node: NodeName,
    },
    /// Starts a new epoch of a volume, if it is still in `expected_epoch`.
    BeginEpoch {
        volume: VolumeId,
        /// Epoch that the proposer knows.
        expected_epoch: u32,
        /// The kind of change.
        transition: Transition,
        /// The primary of the new epoch.
        primary: NodeName,
        /// The in-sync set of the new epoch.
        in_sync: BTreeSet<NodeName>,
        /// First sequence number of the new epoch.
        first_sequence: u64,
        /// The reason, for administrators; truncated to [`MAX_REASON`](super::volume::MAX_REASON) characters.
        #[serde(default)]
        reason: String,
    },
    /// Sets or clears a mirrored volume's home node, to which it fails back automatically once it is in sync.
    SetHome {
        volume: VolumeKey,
        /// The home node, if any.
        home: Option<NodeName>,
    },
    /// Replaces all snapshot schedules of a volume with one schedule, or with none.
    SetSnapshotSchedule {
        volume: VolumeKey,
        /// The schedule, if any.
        schedule: Option<SnapshotSchedule>,
    },
    /// Adds a snapshot schedule to a volume, replacing one with the same interval. Idempotent.
    AddSnapshotSchedule {
        volume: VolumeKey,
        schedule: SnapshotSchedule,
    },
    /// Removes one of a volume's schedules. Idempotent.
    RemoveSnapshotSchedule {
        volume: VolumeKey,
        /// The schedule's interval.
        every_seconds: u64,
    },
    /// Sets or clears a volume's retention window. Idempotent.
    SetRetentionWindow {
        volume: VolumeKey,
        /// The length of the window.
        seconds: Option<RetentionSeconds>,
    },
    /// Sets a volume's limits, quota and reserved space. Idempotent.
    SetVolumeLimits {
        volume: VolumeKey,
        /// The complete limits.
        limits: VolumeLimits,
    },
    /// Sets a volume's tier policy. Idempotent.
    SetVolumeTier {
        volume: VolumeKey,
        tier: Tier,
    },
    /// Turns maintenance mode on or off. A node in maintenance hands its volumes to its peer. Idempotent.
    SetMaintenance {
        node: NodeName,
        /// Whether maintenance mode is on.
        is_on: bool,
    },
    /// Replaces a node's iSCSI portals. Idempotent.
    SetPortals {
        node: NodeName,
        /// The complete list.
        portals: Vec<NodePortal>,
    },
    /// Sets or clears the room of a node or the witness. Idempotent.
    SetRoom {
        /// The member's name. It need not have joined yet.
        member: NodeName,
        room: Option<RoomName>,
    },
    /// Gives an initiator, or all initiators, access to a volume. Idempotent.
    AllowInitiator {
        volume: VolumeKey,
        /// The access list entry.
        initiator: AllowedInitiator,
    },
    /// Like [`Command::AllowInitiator`], for reading only. Idempotent.
    AllowReading {
        volume: VolumeKey,
        /// The access list entry.
        initiator: AllowedInitiator,
    },
    /// Marks a clone as the read-only export of its origin snapshot. Idempotent.
    ExportSnapshot {
        /// The clone.
        volume: VolumeKey,
    },
    /// Turns the alert about hosts that reach only one node off or on. Idempotent.
    AcceptSinglePath {
        host: AllowedInitiator,
        /// True to turn the alert off.
        is_accepted: bool,
    },
    /// Removes an entry from a volume's access list. Idempotent.
    DenyInitiator {
        volume: VolumeKey,
        /// The access list entry.
        initiator: AllowedInitiator,
    },
    /// Changes the members of a host group, and creates the group if necessary. Idempotent.
    ChangeHostGroup {
        name: HostGroupName,
        /// Initiators to add.
        added: BTreeSet<InitiatorName>,
        /// Initiators to remove.
        removed: BTreeSet<InitiatorName>,
    },
    /// Removes a host group that is on no access list. Idempotent.
    RemoveHostGroup {
        name: HostGroupName,
    },
    /// Revokes all administrator identities with this name. Idempotent.
    RevokeAdministrator {
        /// The administrator's name.
        name: NodeName,
    },
    /// An administrator forces a node to become primary although it is out of sync or has lost acknowledged writes.
    /// Writes that it lacks are discarded (the exception to I3). The proposer must ensure that the current primary is
    /// fenced.
    ForcePrimary {
        volume: VolumeId,
        /// The volume's current epoch.
        expected_epoch: u32,
        /// The new primary, which becomes the only in-sync node.
        primary: NodeName,
        /// The version through which that node has all writes. Later ones are discarded.
        kept_through: Watermark,
        /// The time, in milliseconds since the Unix epoch.
        forced_unix_ms: u64,
    },
    /// A node reports the contents of its pool ([`super::recovery`]).
    ReportPool {
        node: NodeName,
        /// Identity of its pool.
        pool: ClusterUuid,
        /// An upper bound on the volume numbers that the pool has ever held.
        last_volume_id: u32,
        /// Whether the pool is an older copy that an administrator has accepted.
        is_rolled_back: bool,
        /// Its copies of volumes that are in recovery or need recovery.
        copies: BTreeMap<VolumeId, StoredCopy>,
    },
    /// Adds a record for a volume that may already exist in a pool, and puts it into recovery.
    AdoptVolume {
        /// Its number in the pool.
        volume: VolumeId,
        label: VolumeLabel,
        /// A node that may hold it.
        primary: NodeName,
    },
    /// An administrator ends a volume's recovery with one node's copy, discarding the other.
    ForceRecovery {
        volume: VolumeId,
        /// The node whose copy is kept. It must have reported.
        node: NodeName,
    },
    /// Begins, advances or ends an import.
    SetImport {
        volume: VolumeId,
        /// The import that must currently be recorded.
        expected: Option<Import>,
        /// The new value.
        import: Option<Import>,
    },
    /// Prevents new volumes from getting a number up to `through`. Idempotent.
    ReserveVolumeIds {
        /// The highest reserved number.
        through: u32,
    },
    /// Records the acknowledged versions of volumes. Watermarks only increase; older or discarded versions are ignored.
    RecordWatermarks {
        /// Epoch and acknowledged sequence number, by volume.
        watermarks: BTreeMap<VolumeId, Watermark>,
    },
    /// Sets or replaces the CHAP credentials of an initiator.
    SetChap {
        initiator: InitiatorName,
        /// Authenticates the initiator to the target.
        incoming: ChapCredentials,
        /// Authenticates the target to the initiator, on request.
        mutual: Option<ChapCredentials>,
    },
    /// Replaces unencrypted secrets with their sealed form. Secrets already sealed or removed are left alone.
    /// Idempotent.
    SealSecrets {
        /// The revision of the unencrypted secrets when they were read, so that a secret set since then is not lost.
        expected_revision: u64,
        /// CHAP credentials, by initiator.
        chap: BTreeMap<InitiatorName, InitiatorChap>,
        /// Alert recipients, by name.
        alerts: BTreeMap<AlertName, AlertTarget>,
    },
    /// Removes the CHAP credentials of an initiator. Idempotent.
    ClearChap {
        initiator: InitiatorName,
    },
    /// Replaces the persistent reservations of a volume, on behalf of its primary in `epoch`.
    SaveReservations {
        volume: VolumeId,
        /// Epoch of the primary that proposes it.
        epoch: u32,
        /// The revision that the proposer last saw, so that a late command cannot overwrite newer reservations. Absent
        /// in entries of older releases.
        #[serde(default)]
        expected_revision: Option<u64>,
        /// The number of registrations. While there are any, deleting the volume requires force.
        registration_count: u32,
        /// Encoded by the logical unit, with its own version.
        #[serde(with = "super::hexadecimal")]
        encoded: Vec<u8>,
    },
    /// Replaces the settings.
    ChangeSettings {
        /// The complete settings.
        settings: Settings,
    },
    /// Sets whether mirrored volumes that are out of sync must still fit the other node's pool. Idempotent.
    SetResyncReserve {
        /// False to let them outgrow it.
        is_on: bool,
    },
    /// Upgrades the state and the commands to a newer format, which every voter supports. Idempotent.
    RaiseFormat {
        format: u32,
    },
    /// Adds an alert recipient, or replaces the one with that name.
    SetAlert {
        name: AlertName,
        /// The recipient.
        target: AlertTarget,
    },
    /// Removes an alert recipient. Idempotent.
    RemoveAlert {
        name: AlertName,
    },
    /// Adds a console user.
    AddUser {
        /// The user's name, which must be unused.
        name: UserName,
        /// The user's role.
        role: Role,
        password: Option<PasswordHash>,
        /// A link with which the user can set a password.
        invitation: Option<Invitation>,
    },
    /// Removes a user and their tokens. Idempotent.
    RemoveUser {
        name: UserName,
    },
    /// Changes a user's role.
    SetUserRole {
        name: UserName,
        role: Role,
    },
    /// Sets a user's password and invalidates their password link.
    SetPassword {
        name: UserName,
        password: PasswordHash,
        /// The key of the link used, which must be the user's current one. `None` if an administrator or the signed-in
        /// user sets the password.
        by: Option<KeyDigest>,
        /// The time, in milliseconds since the Unix epoch.
        set_unix_ms: u64,
    },
    /// Gives a user a link for setting a password, replacing any earlier link.
    InviteUser {
        name: UserName,
        /// The link.
        invitation: Invitation,
    },
    /// Gives a user an API token.
    AddToken {
        user: UserName,
        name: TokenName,
        token: ApiToken,
    },
    /// Removes an API token. Idempotent.
    RemoveToken {
        user: UserName,
        name: TokenName,
    },
    /// Changes remotes or replications.
    Replicate(ReplicationCommand),
    /// Changes hosts or LUNs.
    Hosts(HostCommand),
    /// A step of the rollback or the cloning of a group.
    Group(GroupCommand),
    /// Changes what remotes have announced.
    Catalog(CatalogCommand),
    /// A step of a migration.
    Migration(MigrationCommand),
    /// Turns mirroring on or off.
    Redundancy(RedundancyCommand),
    /// A step toward a generation of the certificate authority.
    Authority(u32, Box<AuthorityCommand>),
    /// Pauses, resumes or limits a job.
    SetPace(super::job::JobId, super::job::Pace),
    /// Discards the key that remotes know, and the tokens that name it.
    DiscardRemoteIdentity {},
    /// Changes switches, objectives or the records of rehearsals.
    ThirdSite(Box<super::third_site::ThirdSiteCommand>),
    /// Records the volumes of a group snapshot.
    AddRoster(super::roster::Roster),
    /// Records the labels of a volume before they change.
    KeepLabels(Box<super::former_labels::FormerLabels>),
    /// Changes protection policies.
    Policies(PolicyCommand),
    /// Changes the scopes of tokens.
    Scopes(ScopeCommand),
    /// Sets or clears a user's second factor. Idempotent.
    SetSecondFactor {
        user: UserName,
        /// The TOTP secret, in base32.
        secret: Option<Secret>,
    },
    /// Records that a user has used the one-time code of a period. The outcome is `Unchanged` if that or a later one was
    /// used before.
    UseCode {
        user: UserName,
        /// The number of the period.
        step: u64,
    },
    /// Sets whether volumes are rebalanced when a node is back. Idempotent.
    SetRebalance {
        /// True to rebalance.
        is_on: bool,
    },
    /// Turns compression on or off. Idempotent.
    SetCompression {
        /// The volume; `None` sets the default for new ones.
        volume: Option<VolumeKey>,
        /// True to compress.
        is_on: bool,
    },
    /// Applies all of these commands or none. They must be ones that the quorum does not examine: no epoch, format or batch.
    Batch(Vec<Command>),
    /// The same for the commands of a plan, if the configuration is still the one that the plan has read.
    Commit {
        /// [`super::ControlState::revision`] at that time.
        revision: u64,
        commands: Vec<Command>,
    },
}
