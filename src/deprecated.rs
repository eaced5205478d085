//! The names that public items had in release 0.1.0. Each module here has all items of its namesake in [`crate::compat`], and
//! the old names beside them. The compiler warns of an old struct or constant; it cannot warn of a re-export.

#![allow(deprecated, missing_docs)]

pub use crate::compat::*;

pub mod array {
    pub use crate::compat::array::*;

    #[deprecated(note = "renamed to `Location`")]
    pub use self::Location as Place;

    pub mod geometry {
        pub use crate::compat::array::geometry::*;

        #[deprecated(note = "renamed to `Location`")]
        pub use self::Location as Place;
    }

    pub mod superblock {
        pub use crate::compat::array::superblock::*;

        #[deprecated(note = "renamed to `MIN_FORMAT`")]
        pub const LEAST_FORMAT: u32 = MIN_FORMAT;
    }
}

pub mod base {
    pub use crate::compat::base::*;

    pub mod clocks {
        pub use crate::compat::base::clocks::*;

        #[deprecated(note = "renamed to `ExpiryCutoff`")]
        pub type CertainPast = ExpiryCutoff;
    }
}

pub mod cluster {
    pub use crate::compat::cluster::*;

    pub mod name {
        pub use crate::compat::cluster::name::*;

        #[deprecated(note = "renamed to `MAX_ISCSI_NAME_BYTES`")]
        pub const LONGEST_ISCSI_NAME_BYTES: usize = MAX_ISCSI_NAME_BYTES;
    }

    pub mod quorum {
        pub use crate::compat::cluster::quorum::*;

        #[deprecated(note = "renamed to `MAX_PROPOSALS`")]
        pub const MOST_PROPOSALS: usize = MAX_PROPOSALS;
    }

    pub mod raft {
        pub use crate::compat::cluster::raft::*;

        #[deprecated(note = "renamed to `MAX_ENTRY_BYTES`")]
        pub const MOST_ENTRY_BYTES: usize = MAX_ENTRY_BYTES;
        #[deprecated(note = "renamed to `LogPosition`")]
        pub type Place = LogPosition;

        pub mod log {
            pub use crate::compat::cluster::raft::log::*;

            #[deprecated(note = "renamed to `LogImage`")]
            pub type Image = LogImage;
        }
    }

    pub mod role {
        pub use crate::compat::cluster::role::*;

        #[deprecated(note = "renamed to `Preconditions`")]
        pub type Circumstances = Preconditions;
        #[deprecated(note = "renamed to `RoleChange`")]
        pub use self::RoleChange as Turn;
    }

    pub mod rotation {
        pub use crate::compat::cluster::rotation::*;

        #[deprecated(note = "renamed to `ListedSnapshot`")]
        pub use self::ListedSnapshot as Taken;
        #[deprecated(note = "renamed to `expired_snapshots`")]
        pub use self::expired_snapshots as superfluous;
    }

    pub mod sealing {
        pub use crate::compat::cluster::sealing::*;

        #[deprecated(note = "renamed to `UnsealError`")]
        pub use self::UnsealError as NotOpened;
    }

    pub mod state {
        pub use crate::compat::cluster::state::*;

        pub mod alert {
            pub use crate::compat::cluster::state::alert::*;

            #[deprecated(note = "renamed to `MINUTES_PER_DAY`")]
            pub const MINUTES_A_DAY: u32 = MINUTES_PER_DAY;
        }

        pub mod portals {
            pub use crate::compat::cluster::state::portals::*;

            #[deprecated(note = "renamed to `MAX_PORTALS`")]
            pub const MOST_PORTALS: usize = MAX_PORTALS;
        }

        pub mod secret {
            pub use crate::compat::cluster::state::secret::*;

            #[deprecated(note = "renamed to `SecretContext`")]
            pub use self::SecretContext as Place;
            #[deprecated(note = "renamed to `SecretWithContext`")]
            pub use self::SecretWithContext as Placed;
        }

        pub mod user {
            pub use crate::compat::cluster::state::user::*;

            #[deprecated(note = "renamed to `UnknownRole`")]
            pub use self::UnknownRole as NoRole;
        }

        pub mod volume {
            pub use crate::compat::cluster::state::volume::*;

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
        pub use crate::compat::cluster::versions::*;

        #[deprecated(note = "renamed to `VersionOverride`")]
        pub type Claim = VersionOverride;
        #[deprecated(note = "renamed to `SupportedVersions`")]
        pub type Spoken = SupportedVersions;
    }
}

pub mod daemon {
    pub use crate::compat::daemon::*;

    pub mod accounts {
        pub use crate::compat::daemon::accounts::*;

        #[deprecated(note = "renamed to `SESSION_IDLE_TIMEOUT`")]
        pub const LONGEST_IDLE: std::time::Duration = SESSION_IDLE_TIMEOUT;
        #[deprecated(note = "renamed to `MAX_LDAP_SESSION_AGE`")]
        pub const LONGEST_OF_DIRECTORY: std::time::Duration = MAX_LDAP_SESSION_AGE;
        #[deprecated(note = "renamed to `MAX_SESSION_AGE`")]
        pub const LONGEST_SESSION: std::time::Duration = MAX_SESSION_AGE;

        pub mod password {
            pub use crate::compat::daemon::accounts::password::*;

            #[deprecated(note = "renamed to `dummy_verify`")]
            pub use self::dummy_verify as waste;
        }
    }

    pub mod calls {
        pub use crate::compat::daemon::calls::*;

        #[deprecated(note = "renamed to `CallSource`")]
        pub use self::CallSource as Way;
    }

    pub mod console {
        pub use crate::compat::daemon::console::*;

        #[deprecated(note = "renamed to `with_security_headers`")]
        pub use self::with_security_headers as protected;

        pub mod html {
            pub use crate::compat::daemon::console::html::*;

            #[deprecated(note = "renamed to `confirmation_field`")]
            pub use self::confirmation_field as typed_back;
            #[deprecated(note = "renamed to `localized`")]
            pub use self::localized as said;
        }

        pub mod visitor {
            pub use crate::compat::daemon::console::visitor::*;

            #[deprecated(note = "renamed to `SignedInUser`")]
            pub type Member = SignedInUser;
            #[deprecated(note = "renamed to `is_cross_site`")]
            pub use self::is_cross_site as is_foreign;
        }
    }

    pub mod control {
        pub use crate::compat::daemon::control::*;

        pub mod images {
            pub use crate::compat::daemon::control::images::*;

            #[deprecated(note = "renamed to `ResponseStream`")]
            pub use self::ResponseStream as Sending;
        }
    }

    pub mod data {
        pub use crate::compat::daemon::data::*;

        #[deprecated(note = "renamed to `disk_registry`")]
        pub mod disk_book {
            pub use crate::compat::daemon::data::disk_registry::*;

            #[deprecated(note = "renamed to `DiskRegistry`")]
            pub type DiskBook = DiskRegistry;
            #[deprecated(note = "renamed to `RegistryContents`")]
            pub type Pages = RegistryContents;
            #[deprecated(note = "renamed to `ScrubProgress`")]
            pub type ScrubPages = ScrubProgress;
        }

        pub mod disk_pool {
            pub use crate::compat::daemon::data::disk_pool::*;

            #[deprecated(note = "renamed to `PoolOpenError`")]
            pub use self::PoolOpenError as Unopened;
        }
    }

    pub mod engine {
        pub use crate::compat::daemon::engine::*;

        #[deprecated(note = "renamed to `FillData`")]
        pub use self::FillData as Filling;
        #[deprecated(note = "renamed to `RangeQueryResult`")]
        pub use self::RangeQueryResult as RangesFound;
        #[deprecated(note = "renamed to `RangeQuery`")]
        pub type RangesWanted = RangeQuery;
    }

    pub mod gateway {
        pub use crate::compat::daemon::gateway::*;

        #[deprecated(note = "renamed to `DeferredRoutes`")]
        pub use self::DeferredRoutes as Late;
    }

    pub mod history {
        pub use crate::compat::daemon::history::*;

        #[deprecated(note = "renamed to `SAMPLE_INTERVAL`")]
        pub const LOOK: std::time::Duration = SAMPLE_INTERVAL;
    }

    #[deprecated(note = "renamed to `peer_clients`")]
    pub mod others {
        pub use crate::compat::daemon::peer_clients::*;

        #[deprecated(note = "renamed to `PeerClients`")]
        pub type Others = PeerClients;
        #[deprecated(note = "renamed to `clear_forwarded`")]
        pub use self::clear_forwarded as not_passed_on;
        #[deprecated(note = "renamed to `forwarded`")]
        pub use self::forwarded as passed_on;
        #[deprecated(note = "renamed to `is_forwarded`")]
        pub use self::is_forwarded as is_passed_on;
    }

    pub mod own_addresses {
        pub use crate::compat::daemon::own_addresses::*;

        #[deprecated(note = "renamed to `expand_portals`")]
        pub use self::expand_portals as of_portals;
    }

    #[deprecated(note = "renamed to `pool_recreation`")]
    pub mod pool_renewal {
        pub use crate::compat::daemon::pool_recreation::*;

        #[deprecated(note = "renamed to `check_scrubbed`")]
        pub use self::check_scrubbed as check_proof;
        #[deprecated(note = "renamed to `report_postponed`")]
        pub use self::report_postponed as tell_refused;
        #[deprecated(note = "renamed to `wait_until_needed`")]
        pub use self::wait_until_needed as wanted;
    }

    pub mod power {
        pub use crate::compat::daemon::power::*;

        #[deprecated(note = "renamed to `PowerAlert`")]
        pub type PowerMatter = PowerAlert;
    }

    pub mod services {
        pub use crate::compat::daemon::services::*;

        #[deprecated(note = "renamed to `cluster_port_routes`")]
        pub use self::cluster_port_routes as beside_the_quorum;
    }

    pub mod snapshot_commands {
        pub use crate::compat::daemon::snapshot_commands::*;

        #[deprecated(note = "renamed to `SnapshotContext`")]
        pub type Occasion = SnapshotContext;
    }
}

pub mod disk {
    pub use crate::compat::disk::*;

    pub mod encrypted {
        pub use crate::compat::disk::encrypted::*;

        #[deprecated(note = "renamed to `InitialKey`")]
        pub type Fresh = InitialKey;

        pub mod record {
            pub use crate::compat::disk::encrypted::record::*;

            #[deprecated(note = "renamed to `StoredRecord`")]
            pub type Found = StoredRecord;
        }
    }
}

pub mod mirror {
    pub use crate::compat::mirror::*;

    #[deprecated(note = "renamed to `VOLUME_END`")]
    pub use self::VOLUME_END as END;
    #[deprecated(note = "renamed to `StoredVersions`")]
    pub type Held = StoredVersions;
    #[deprecated(note = "renamed to `ResyncTarget`")]
    pub use self::ResyncTarget as Joiner;
    #[deprecated(note = "renamed to `MAX_IN_FLIGHT_BYTES`")]
    pub const MOST_IN_FLIGHT_BYTES: u64 = MAX_IN_FLIGHT_BYTES;
    #[deprecated(note = "renamed to `MAX_STEPS`")]
    pub const MOST_STEPS: usize = MAX_STEPS;
    #[deprecated(note = "renamed to `ResyncThrottle`")]
    pub type Pace = ResyncThrottle;
    #[deprecated(note = "renamed to `CopyPermit`")]
    pub type Place = CopyPermit;
    #[deprecated(note = "renamed to `ReplicaMetadata`")]
    pub use self::ReplicaMetadata as Records;
}

pub mod pair {
    pub use crate::compat::pair::*;

    #[deprecated(note = "renamed to `ReplicaReport`")]
    pub type PartReport = ReplicaReport;
    #[deprecated(note = "renamed to `ReplicaState`")]
    pub use self::ReplicaState as PartState;
    #[deprecated(note = "renamed to `Timeouts`")]
    pub type Patience = Timeouts;
    #[deprecated(note = "renamed to `ClusterContext`")]
    pub use self::ClusterContext as Surroundings;
}

pub mod peer {
    pub use crate::compat::peer::*;

    pub mod hello {
        pub use crate::compat::peer::hello::*;

        #[deprecated(note = "renamed to `PeerIdentity`")]
        pub type Greeted = PeerIdentity;
        #[deprecated(note = "renamed to `LocalIdentity`")]
        pub type Introduction = LocalIdentity;
    }

    pub mod incoming {
        pub use crate::compat::peer::incoming::*;

        #[deprecated(note = "renamed to `ConnectionLimiter`")]
        pub use self::ConnectionLimiter as Census;
        #[deprecated(note = "renamed to `LimitedConnection`")]
        pub type Counted = LimitedConnection;
        #[deprecated(note = "renamed to `MAX_OF_ONE_ADDRESS`")]
        pub const MOST_OF_ONE_ADDRESS: u32 = MAX_OF_ONE_ADDRESS;
        #[deprecated(note = "renamed to `ConnectionPermit`")]
        pub type Place = ConnectionPermit;
    }

    pub mod joining {
        pub use crate::compat::peer::joining::*;

        #[deprecated(note = "renamed to `token_store`")]
        pub mod book {
            pub use crate::compat::peer::joining::token_store::*;

            #[deprecated(note = "renamed to `TOKEN_STORE_NAME`")]
            pub const BOOK_NAME: &str = TOKEN_STORE_NAME;
            #[deprecated(note = "renamed to `TokenStoreError`")]
            pub use self::TokenStoreError as BookError;
            #[deprecated(note = "renamed to `TokenStore`")]
            pub type TokenBook = TokenStore;
        }

        #[deprecated(note = "renamed to `service`")]
        pub mod desk {
            pub use crate::compat::peer::joining::service::*;

            #[deprecated(note = "renamed to `JoinService`")]
            pub type Desk = JoinService;
            #[deprecated(note = "renamed to `JoinEvent`")]
            pub use self::JoinEvent as DeskEvent;
            #[deprecated(note = "renamed to `JoinServiceError`")]
            pub use self::JoinServiceError as DeskError;
            #[deprecated(note = "renamed to `JoinServiceSetup`")]
            pub type DeskSetup = JoinServiceSetup;
            #[deprecated(note = "renamed to `JoinRpcService`")]
            pub type JoiningService = JoinRpcService;
            #[deprecated(note = "renamed to `RecordKeyFuture`")]
            pub use self::RecordKeyFuture as Recorded;
        }

        #[deprecated(note = "renamed to `rate_limit`")]
        pub mod guard {
            pub use crate::compat::peer::joining::rate_limit::*;

            #[deprecated(note = "renamed to `RateLimiter`")]
            pub type Guard = RateLimiter;
            #[deprecated(note = "renamed to `MAX_WRONG`")]
            pub const MOST_WRONG: u32 = MAX_WRONG;
        }
    }

    pub mod link {
        pub use crate::compat::peer::link::*;

        #[deprecated(note = "renamed to `InboundMessage`")]
        pub use self::InboundMessage as Heard;
        #[deprecated(note = "renamed to `IDLE_TIMEOUT`")]
        pub const SILENCE: std::time::Duration = IDLE_TIMEOUT;
        #[deprecated(note = "renamed to `LinkFailure`")]
        pub type Trouble = LinkFailure;
    }

    pub mod mirror_stream {
        pub use crate::compat::peer::mirror_stream::*;

        #[deprecated(note = "renamed to `RejectionCallback`")]
        pub use self::RejectionCallback as TellRefused;
    }
}

pub mod rpc {
    pub use crate::compat::rpc::*;

    #[deprecated(note = "renamed to `NODE_FILTER_KEY`")]
    pub const HEEDS_NODE: &str = NODE_FILTER_KEY;
}

pub mod scsi {
    pub use crate::compat::scsi::*;

    pub mod asymmetric_access {
        pub use crate::compat::scsi::asymmetric_access::*;

        #[deprecated(note = "renamed to `SingleNode`")]
        pub use self::SingleNode as OnlyNode;
    }

    #[deprecated(note = "renamed to `chunk_semaphore`")]
    pub mod chunk_turns {
        pub use crate::compat::scsi::chunk_semaphore::*;

        #[deprecated(note = "renamed to `ChunkSemaphore`")]
        pub use self::ChunkSemaphore as ChunkTurns;
    }

    pub mod copy {
        pub use crate::compat::scsi::copy::*;

        #[deprecated(note = "renamed to `NoOtherUnits`")]
        pub use self::NoOtherUnits as NoOthers;
    }

    pub mod forward {
        pub use crate::compat::scsi::forward::*;

        #[deprecated(note = "renamed to `forwarder`")]
        pub mod front {
            pub use crate::compat::scsi::forward::forwarder::*;

            #[deprecated(note = "renamed to `Forwarder`")]
            pub type Front = Forwarder;
            #[deprecated(note = "renamed to `ForwardingUnit`")]
            pub use self::ForwardingUnit as FrontUnit;
        }

        pub mod message {
            pub use crate::compat::scsi::forward::message::*;

            #[deprecated(note = "renamed to `ForwardedNexus`")]
            pub type Place = ForwardedNexus;
        }
    }

    pub mod limits {
        pub use crate::compat::scsi::limits::*;

        #[deprecated(note = "renamed to `MAX_TOKEN_TIMEOUT`")]
        pub const LONGEST_TOKEN_TIMEOUT: std::time::Duration = MAX_TOKEN_TIMEOUT;
    }
}

pub mod store {
    pub use crate::compat::store::*;

    #[deprecated(note = "renamed to `IdleThreshold`")]
    pub type Quiet = IdleThreshold;

    pub mod interface {
        pub use crate::compat::store::interface::*;

        #[deprecated(note = "renamed to `MAX_RECOVERY_POINTS`")]
        pub const MAX_MOMENTS: usize = MAX_RECOVERY_POINTS;
        #[deprecated(note = "renamed to `RecoveryPointTimes`")]
        pub type MomentTimes = RecoveryPointTimes;
        #[deprecated(note = "renamed to `WriteScope`")]
        pub use self::WriteScope as Reach;
        #[deprecated(note = "renamed to `recovery_point_of`")]
        pub use self::recovery_point_of as moment_of;
        #[deprecated(note = "renamed to `recovery_point_record`")]
        pub use self::recovery_point_record as moment_record;
    }

    pub mod map {
        pub use crate::compat::store::map::*;

        #[deprecated(note = "renamed to `HoleContext`")]
        pub use self::HoleContext as Covered;

        pub mod lsm {
            pub use crate::compat::store::map::lsm::*;

            #[deprecated(note = "renamed to `PendingReclaim`")]
            pub type GivenUp = PendingReclaim;
            #[deprecated(note = "renamed to `MergeStep`")]
            pub type Turn = MergeStep;
        }
    }

    pub mod root {
        pub use crate::compat::store::root::*;

        #[deprecated(note = "renamed to `RecoveryBoundary`")]
        pub use self::RecoveryBoundary as Joint;
        #[deprecated(note = "renamed to `MAX_RECOVERY_BOUNDARIES`")]
        pub const MAX_JOINTS: usize = MAX_RECOVERY_BOUNDARIES;
    }

    pub mod space {
        pub use crate::compat::store::space::*;

        #[deprecated(note = "renamed to `Headroom`")]
        pub type Room = Headroom;
        #[deprecated(note = "renamed to `SpaceLimits`")]
        pub type Rooms = SpaceLimits;
    }
}

pub mod volume {
    pub use crate::compat::volume::*;

    #[deprecated(note = "renamed to `QuiescedBlocks`")]
    pub type HeldBlocks = QuiescedBlocks;
    #[deprecated(note = "renamed to `SnapshotListGuard`")]
    pub type HeldSnapshots = SnapshotListGuard;
    #[deprecated(note = "renamed to `GroupParticipant`")]
    pub type InStep = GroupParticipant;
    #[deprecated(note = "renamed to `GroupCoordinator`")]
    pub type Lead = GroupCoordinator;
    #[deprecated(note = "renamed to `RecoveryPoint`")]
    pub type Moment = RecoveryPoint;
    #[deprecated(note = "renamed to `PruneRule`")]
    pub use self::PruneRule as Surplus;
    #[deprecated(note = "renamed to `ambiguous_recovery_point`")]
    pub use self::ambiguous_recovery_point as shown_before_clock_was_put_back;
    #[deprecated(note = "renamed to `coordinate_group`")]
    pub use self::coordinate_group as lead_group;
    #[deprecated(note = "renamed to `group_barrier`")]
    pub use self::group_barrier as in_step;
    #[deprecated(note = "renamed to `recovery_point_at`")]
    pub use self::recovery_point_at as moment_at;
    #[deprecated(note = "renamed to `recovery_point_interval_seconds`")]
    pub use self::recovery_point_interval_seconds as seconds_between_moments;
}
