//! The control state, Raft, leases and roles.

pub mod lease {
    pub use gemel_cluster::lease::{Granter, Holder, LeaseRequest, LeaseTerms, StoreHealth, Voter};
}

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_cluster::mutant::with;
    pub use gemel_cluster::mutant::{Mutant, is};
}

pub mod name {
    pub use gemel_cluster::name::{
        AlertName, ClusterName, HostGroupName, InitiatorName, MAX_ISCSI_NAME_BYTES, MAX_VOLUME_NAME_BYTES,
        NameError, NodeName, RemoteName, RoomName, TARGET_NAME_PREFIX, TokenName, UserName, VolumeName,
        target_name,
    };

    #[deprecated(note = "renamed to `MAX_ISCSI_NAME_BYTES`")]
    pub const LONGEST_ISCSI_NAME_BYTES: usize = MAX_ISCSI_NAME_BYTES;
}

pub mod quorum {
    pub use crate::adapters::quorum::{Effect, ProposalError, Quorum, View};
    pub use gemel_cluster::quorum::{Lease, MAX_PROPOSALS, PeerInfo, SeatKind, Setup};

    #[deprecated(note = "renamed to `MAX_PROPOSALS`")]
    pub const MOST_PROPOSALS: usize = MAX_PROPOSALS;

    pub mod message {
        pub use crate::state::command::{decode_entry, encode_entry};
        pub use gemel_cluster::quorum::message::{Message, MessageError, ProposalId};
    }
}

pub mod raft {
    pub use gemel_cluster::raft::{
        Consensus, ConsensusError, Effect, Leadership, LogPosition, MAX_ENTRY_BYTES, MemberId, Voters,
    };

    #[deprecated(note = "renamed to `MAX_ENTRY_BYTES`")]
    pub const MOST_ENTRY_BYTES: usize = MAX_ENTRY_BYTES;
    #[deprecated(note = "renamed to `LogPosition`")]
    pub type Place = LogPosition;

    pub mod log {
        pub use gemel_cluster::raft::log::{Identity, Log, LogError, LogImage, Medium, Recovered, recover};

        #[deprecated(note = "renamed to `LogImage`")]
        pub type Image = LogImage;
    }

    pub mod member {
        pub use gemel_cluster::raft::member::{Member, Timing};
    }

    pub mod wire {
        pub use gemel_cluster::raft::wire::{WireError, decode_message, encode_message};
    }
}

pub mod role {
    pub use crate::state::record::Role;
    pub use gemel_cluster::role::{Durable, Preconditions, Proposed, RoleChange};

    #[deprecated(note = "renamed to `Preconditions`")]
    pub type Circumstances = Preconditions;
    #[deprecated(note = "renamed to `RoleChange`")]
    pub use self::RoleChange as Turn;
}

pub mod rotation {
    pub use gemel_cluster::rotation::{ListedSnapshot, due, expired_snapshots};

    #[deprecated(note = "renamed to `ListedSnapshot`")]
    pub use self::ListedSnapshot as Taken;
    #[deprecated(note = "renamed to `expired_snapshots`")]
    pub use self::expired_snapshots as superfluous;
}

pub mod sealing {
    pub use gemel_cluster::sealing::{NONCE_BYTES, SealingKey, UnsealError};

    #[deprecated(note = "renamed to `UnsealError`")]
    pub use self::UnsealError as NotOpened;
}

pub mod state {
    pub use crate::state::command::Command;
    pub use crate::state::control_state::ControlState;
    pub use gemel_cluster::state::{
        BadUuid, Cluster, ClusterUuid, DecodeError, Outcome, Rejection, Settings,
    };

    pub mod access {
        pub use gemel_cluster::state::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
    }

    pub mod administrator {}

    pub mod alert {
        pub use gemel_cluster::state::alert::{
            AlertTarget, Channel, Level, MINUTES_PER_DAY, MailSecurity, without_credentials,
        };

        #[deprecated(note = "renamed to `MINUTES_PER_DAY`")]
        pub const MINUTES_A_DAY: u32 = MINUTES_PER_DAY;
    }

    pub mod clone {
        pub use gemel_cluster::state::clone::Origin;
    }

    pub mod deletion {
        pub use gemel_cluster::state::deletion::{KEEP_DELETED_MS, Tombstone};
    }

    pub mod detach {
        pub use gemel_cluster::state::detach::{Detach, DetachStep};
    }

    pub mod format {
        pub use gemel_cluster::state::format::{
            LIFECYCLE_FORMAT, NEWEST_FORMAT, PACKING_FORMAT, REPLICATION_FORMAT, SHARING_FORMAT,
            TIERING_FORMAT, of_version, version_of,
        };
    }

    pub mod history {
        pub use gemel_cluster::state::history::{CommonPoint, KeptThrough};
    }

    pub mod host_group {}

    pub mod import {
        pub use gemel_cluster::state::import::{Import, ImportPhase};
    }

    pub mod limits {
        pub use gemel_cluster::state::limits::VolumeLimits;
    }

    pub mod node {
        pub use gemel_cluster::state::node::{Description, KeyFingerprint, KeyRefused, Node, ROOMS_FORMAT};
    }

    pub mod portals {
        pub use gemel_cluster::state::portals::{MAX_PORTALS, NodePortal, PORTALS_FORMAT};

        #[deprecated(note = "renamed to `MAX_PORTALS`")]
        pub const MOST_PORTALS: usize = MAX_PORTALS;
    }

    pub mod recovery {
        pub use gemel_cluster::state::recovery::{
            IDENTITY_FORMAT, Inventory, StoredCopy, StoredVolume, VolumeLabel,
        };
    }

    pub mod remote {
        pub use gemel_cluster::state::remote::{BandwidthLimit, Remote, RemoteInvitation, RemotePolicy};
    }

    pub mod replication {
        pub use gemel_cluster::state::replication::{
            Cut, ReceivedPoint, ReplicaState, Replication, ReplicationCommand, ReplicationRole, SourceState,
        };
    }

    pub mod retention {
        pub use gemel_cluster::state::retention::RetentionSeconds;
    }

    pub mod schedule {
        pub use gemel_cluster::state::schedule::{
            SCHEDULES_FORMAT, ScheduleChange, SnapshotSchedule, SnapshotSchedules,
        };
    }

    pub mod secret {
        pub use gemel_cluster::state::secret::{
            SEALING_FORMAT, Secret, SecretContext, SecretWithContext, URL_SEALING_FORMAT,
        };

        #[deprecated(note = "renamed to `SecretContext`")]
        pub use self::SecretContext as Place;
        #[deprecated(note = "renamed to `SecretWithContext`")]
        pub use self::SecretWithContext as Placed;
    }

    pub mod tier {
        pub use gemel_cluster::state::tier::{BadTier, Tier};
    }

    pub mod user {
        pub use gemel_cluster::state::user::{
            ApiToken, Invitation, KeyDigest, PasswordHash, Role, UnknownRole, User,
        };

        #[deprecated(note = "renamed to `UnknownRole`")]
        pub use self::UnknownRole as NoRole;
    }

    pub mod volume {
        pub use crate::state::record::VolumeRecord;
        pub use gemel_cluster::state::volume::{
            BadSectorSize, MAX_REASON, MAX_VOLUME_BYTES, MAX_VOLUMES, MIN_VOLUME_BYTES, Redundancy,
            SavedReservations, SectorSize, Tombstone, Transition, Watermark,
        };

        #[deprecated(note = "renamed to `MAX_VOLUME_BYTES`")]
        pub const LARGEST_VOLUME_BYTES: u64 = MAX_VOLUME_BYTES;
        #[deprecated(note = "renamed to `MAX_REASON`")]
        pub const LONGEST_REASON: usize = MAX_REASON;
        #[deprecated(note = "renamed to `MAX_VOLUMES`")]
        pub const MOST_VOLUMES: usize = MAX_VOLUMES;
        #[deprecated(note = "renamed to `MIN_VOLUME_BYTES`")]
        pub const SMALLEST_VOLUME_BYTES: u64 = MIN_VOLUME_BYTES;
    }
}

pub mod versions {
    pub use gemel_cluster::versions::{
        MIRROR_EVERY_WRITE, MIRROR_HEALS_HISTORY, Protocol, SupportedVersions, VersionOverride, Versions,
    };

    #[deprecated(note = "renamed to `VersionOverride`")]
    pub type Claim = VersionOverride;
    #[deprecated(note = "renamed to `SupportedVersions`")]
    pub type Spoken = SupportedVersions;
}
