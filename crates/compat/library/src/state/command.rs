//! The released commands to the control state. They are stored in the form of the product's.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::units::VolumeId;
use crate::cluster::name::{
    AlertName, ClusterName, HostGroupName, InitiatorName, NodeName, RoomName, TokenName, UserName, VolumeName,
};
use crate::cluster::quorum::message::{MessageError, ProposalId};
use crate::cluster::state::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
use crate::cluster::state::alert::AlertTarget;
use crate::cluster::state::detach::DetachStep;
use crate::cluster::state::history::KeptThrough;
use crate::cluster::state::import::Import;
use crate::cluster::state::limits::VolumeLimits;
use crate::cluster::state::node::{Description, KeyFingerprint};
use crate::cluster::state::portals::NodePortal;
use crate::cluster::state::recovery::{StoredCopy, VolumeLabel};
use crate::cluster::state::replication::ReplicationCommand;
use crate::cluster::state::retention::RetentionSeconds;
use crate::cluster::state::schedule::SnapshotSchedule;
use crate::cluster::state::secret::SecretWithContext;
use crate::cluster::state::tier::Tier;
use crate::cluster::state::user::{ApiToken, Invitation, KeyDigest, PasswordHash, Role};
use crate::cluster::state::volume::{Redundancy, SectorSize, Transition, Watermark};
use crate::cluster::state::{ClusterUuid, Settings};
use crate::convert::{adapt, convert, stored_as};
use gemel_cluster::quorum::message;
use gemel_cluster::state::Command as Product;

/// Declares the enum, and converts it in both directions.
macro_rules! commands {
    ($($Variant:ident { $($field:ident: $Field:ty),* },)*) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command {
            $($Variant { $($field: $Field),* },)*
            Replicate(ReplicationCommand),
            /// A newer command, read from a log or on its way through a caller's code. Releases had a hidden
            /// variant of this name, so the library gains none.
            #[doc(hidden)]
            Defer(Product),
        }

        adapt!(|command: Command| -> Product {
            match command {
                $(Command::$Variant { $($field),* } => Product::$Variant { $($field),* },)*
                Command::Replicate(command) => Product::Replicate(command),
                Command::Defer(command) => command,
            }
        });
        adapt!(|command: Product| -> Command {
            match command {
                $(Product::$Variant { $($field),* } => Command::$Variant { $($field),* },)*
                Product::Replicate(command) => Command::Replicate(command),
                newer => Command::Defer(newer),
            }
        });
    };
}

commands! {
    CreateCluster { name: ClusterName, uuid: ClusterUuid, created_unix_ms: u64 },
    AddNode { name: NodeName },
    DescribeNode { name: NodeName, description: Description },
    SetWitness { description: Description },
    RemoveNode { name: NodeName },
    RemoveWitness {},
    SetKey { node: Option<NodeName>, key: KeyFingerprint, is_first: bool },
    CreateVolume {
        name: VolumeName, size_bytes: u64, sector: SectorSize, redundancy: Redundancy, primary: NodeName,
        created_unix_ms: u64
    },
    CloneVolume {
        name: VolumeName, origin: VolumeId, expected_epoch: u32, snapshot: Watermark, snapshot_name: String,
        created_unix_ms: u64
    },
    ResizeVolume { name: VolumeName, size_bytes: u64, may_shrink: bool },
    DeleteVolume { name: VolumeName, force: bool, deleted_unix_ms: u64 },
    TrashVolume { name: VolumeName, force: bool, deleted_unix_ms: u64 },
    UndeleteVolume { name: VolumeName },
    PurgeDeletedVolume { volume: VolumeId, deleted_unix_ms: u64 },
    RenameVolume { name: VolumeName, new_name: VolumeName },
    DescribeVolume { volume: VolumeName, description: Option<String>, labels: BTreeMap<String, String> },
    SetDetaching { volume: VolumeName, is_on: bool },
    ReportDetach { volume: VolumeId, node: NodeName, step: DetachStep },
    VolumePurged { volume: VolumeId, node: NodeName },
    BeginEpoch {
        volume: VolumeId, expected_epoch: u32, transition: Transition, primary: NodeName,
        in_sync: BTreeSet<NodeName>, first_sequence: u64, reason: String
    },
    SetHome { volume: VolumeName, home: Option<NodeName> },
    SetSnapshotSchedule { volume: VolumeName, schedule: Option<SnapshotSchedule> },
    AddSnapshotSchedule { volume: VolumeName, schedule: SnapshotSchedule },
    RemoveSnapshotSchedule { volume: VolumeName, every_seconds: u64 },
    SetRetentionWindow { volume: VolumeName, seconds: Option<RetentionSeconds> },
    SetVolumeLimits { volume: VolumeName, limits: VolumeLimits },
    SetVolumeTier { volume: VolumeName, tier: Tier },
    SetMaintenance { node: NodeName, is_on: bool },
    SetPortals { node: NodeName, portals: Vec<NodePortal> },
    SetRoom { member: NodeName, room: Option<RoomName> },
    AllowInitiator { volume: VolumeName, initiator: AllowedInitiator },
    AllowReading { volume: VolumeName, initiator: AllowedInitiator },
    ExportSnapshot { volume: VolumeName },
    AcceptSinglePath { host: AllowedInitiator, is_accepted: bool },
    DenyInitiator { volume: VolumeName, initiator: AllowedInitiator },
    ChangeHostGroup { name: HostGroupName, added: BTreeSet<InitiatorName>, removed: BTreeSet<InitiatorName> },
    RemoveHostGroup { name: HostGroupName },
    RevokeAdministrator { name: NodeName },
    ForcePrimary {
        volume: VolumeId, expected_epoch: u32, primary: NodeName, kept_through: KeptThrough,
        forced_unix_ms: u64
    },
    ReportPool {
        node: NodeName, pool: ClusterUuid, last_volume_id: u32, is_rolled_back: bool,
        copies: BTreeMap<VolumeId, StoredCopy>
    },
    AdoptVolume { volume: VolumeId, label: VolumeLabel, primary: NodeName },
    ForceRecovery { volume: VolumeId, node: NodeName },
    SetImport { volume: VolumeId, expected: Option<Import>, import: Option<Import> },
    ReserveVolumeIds { through: u32 },
    RecordWatermarks { watermarks: BTreeMap<VolumeId, Watermark> },
    SetChap { initiator: InitiatorName, incoming: ChapCredentials, mutual: Option<ChapCredentials> },
    SealSecrets {
        expected_revision: u64, chap: BTreeMap<InitiatorName, InitiatorChap>,
        alerts: BTreeMap<AlertName, AlertTarget>
    },
    ClearChap { initiator: InitiatorName },
    SaveReservations {
        volume: VolumeId, epoch: u32, expected_revision: Option<u64>, registration_count: u32,
        encoded: Vec<u8>
    },
    ChangeSettings { settings: Settings },
    RaiseFormat { format: u32 },
    SetAlert { name: AlertName, target: AlertTarget },
    RemoveAlert { name: AlertName },
    AddUser { name: UserName, role: Role, password: Option<PasswordHash>, invitation: Option<Invitation> },
    RemoveUser { name: UserName },
    SetUserRole { name: UserName, role: Role },
    SetPassword { name: UserName, password: PasswordHash, by: Option<KeyDigest>, set_unix_ms: u64 },
    InviteUser { name: UserName, invitation: Invitation },
    AddToken { user: UserName, name: TokenName, token: ApiToken },
    RemoveToken { user: UserName, name: TokenName },
}

stored_as!(Command, Product);

impl Command {
    #[must_use]
    pub fn format(&self) -> u32 {
        self.product().format()
    }

    pub fn seal_secrets<E>(
        &mut self,
        format: u32,
        seal: impl FnMut(SecretWithContext<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut command = self.product();
        let sealed = command.seal_secrets(format, seal);
        *self = convert(command);
        sealed
    }

    pub(crate) fn product(&self) -> Product {
        convert(self.clone())
    }
}

#[must_use]
pub fn encode_entry(id: ProposalId, command: &Command) -> Vec<u8> {
    message::encode_entry(id, &command.product())
}

pub fn decode_entry(bytes: &[u8]) -> Result<(ProposalId, Command), MessageError> {
    message::decode_entry(bytes).map(convert)
}
