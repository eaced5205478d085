//! SCSI commands, reservations, ALUA and forwarding.

pub mod asymmetric_access {
    pub use gemel_scsi::asymmetric_access::{
        AccessAuthority, AccessState, ActivationFailed, GroupAccess, SingleNode,
    };

    #[deprecated(note = "renamed to `SingleNode`")]
    pub use self::SingleNode as OnlyNode;
}

pub mod attention {
    pub use gemel_scsi::attention::UnitAttentions;
}

pub mod cdb {
    pub use gemel_scsi::cdb::Cdb;
}

pub mod chunk_semaphore {
    pub use gemel_scsi::chunk_semaphore::ChunkSemaphore;
}

#[deprecated(note = "renamed to `chunk_semaphore`")]
pub mod chunk_turns {
    pub use gemel_scsi::chunk_semaphore::ChunkSemaphore;

    #[deprecated(note = "renamed to `ChunkSemaphore`")]
    pub use self::ChunkSemaphore as ChunkTurns;
}

pub mod command {
    pub use gemel_scsi::command::{Command, Response, Status};
}

pub mod copy {
    pub use gemel_scsi::copy::{CopyResolver, NoOtherUnits};

    #[deprecated(note = "renamed to `NoOtherUnits`")]
    pub use self::NoOtherUnits as NoOthers;
}

pub mod forward {
    pub use crate::adapters::forwarding::ForwardPath;
    pub use gemel_scsi::forward::{Forwarded, ForwardedAnswer, ForwardedCommand, Management, Outcome};

    pub mod forwarder {
        pub use crate::adapters::forwarding::{Forwarder, ForwardingUnit};
        pub use gemel_scsi::forward::forwarder::ForwardLink;
    }

    #[deprecated(note = "renamed to `forwarder`")]
    pub mod front {
        pub use crate::adapters::forwarding::{Forwarder, ForwardingUnit};
        pub use gemel_scsi::forward::forwarder::ForwardLink;

        #[deprecated(note = "renamed to `Forwarder`")]
        pub type Front = Forwarder;
        #[deprecated(note = "renamed to `ForwardingUnit`")]
        pub use self::ForwardingUnit as FrontUnit;
    }

    pub mod message {
        pub use gemel_scsi::forward::message::{DecodeError, ForwardedNexus, FromServing, ToServing};

        #[deprecated(note = "renamed to `ForwardedNexus`")]
        pub type Place = ForwardedNexus;
    }

    pub mod service {
        pub use gemel_scsi::forward::service::{Connection, Service, TooManyNexuses};
    }
}

pub mod fuzzing {
    pub use gemel_fuzzing::scsi::{execute_commands, parse_parameter_list};
}

pub mod identity {
    pub use gemel_scsi::identity::{
        Identity, InitiatorPort, Nexus, NexusId, PRODUCT, TargetPort, VENDOR, naa,
    };
}

pub mod limits {
    pub use gemel_scsi::limits::{
        ATTENTIONS, CHUNK_BYTES, CHUNKS, COMPARE_AND_WRITE_BLOCKS, COPY_RESULTS, COPY_SEGMENT_BYTES,
        COPY_SEGMENTS, COPY_TARGETS, FORWARD_ATTEMPTS, FORWARDED_BYTES, FORWARDED_COMMANDS,
        FORWARDED_NEXUSES, LBA_STATUS_RUNS, LOST_NEXUSES, MAX_TOKEN_TIMEOUT, OPTIMAL_TRANSFER_BYTES,
        PARAMETER_LIST_BYTES, REGISTRATIONS, STRANDED_AFTER, TASKS, TASKS_PER_NEXUS, TOKEN_BYTES,
        TOKEN_RANGES, TOKEN_TIMEOUT, TOKENS, TRANSFER_BYTES, TRANSITION_HOLD, UNMAP_BLOCKS,
        UNMAP_DESCRIPTORS, WRITE_SAME_BYTES, copy_list_bytes,
    };

    #[deprecated(note = "renamed to `MAX_TOKEN_TIMEOUT`")]
    pub const LONGEST_TOKEN_TIMEOUT: std::time::Duration = MAX_TOKEN_TIMEOUT;
}

pub mod logical_unit {
    pub use gemel_scsi::logical_unit::{LogicalUnit, Services};
}

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_scsi::mutant::with;
    pub use gemel_scsi::mutant::{FOUND_IN_CLUSTER_WORLD, Mutant, is};
}

pub mod nexuses {
    pub use gemel_scsi::nexuses::AttentionWatch;
}

pub mod operation {
    pub use gemel_scsi::operation::Operation;
}

pub mod rate_limit {
    pub use gemel_scsi::rate_limit::{RateLimiter, RateLimits};
}

pub mod reservation {
    pub use gemel_scsi::reservation::{
        PersistedReservations, ReservationStore, ReservationWatch, SaveFailed, Volatile,
    };

    pub mod state {
        pub use gemel_scsi::reservation::state::{
            Action, Change, PersistentState, Refusal, Registrant, Reservation, ReservationType,
        };
    }

    pub mod store {
        pub use gemel_scsi::reservation::store::{
            PersistedRegistration, PersistedReservations, ReservationStore, RestoreError, SaveFailed,
            Volatile,
        };
    }
}

pub mod sense {
    pub use gemel_scsi::sense::{AdditionalSense, Sense, SenseKey};
}

pub mod space {
    pub use gemel_scsi::space::{PoolSpace, Space};
}

pub mod statistics {
    pub use gemel_scsi::statistics::Statistics;
}

pub mod target {
    pub use gemel_scsi::target::{Route, answer_missing, route};
}

pub mod task_set {
    pub use gemel_scsi::task_set::{Drain, Refusal, Task, TaskAttribute, TaskSet};
}

pub mod write_access {
    pub use gemel_scsi::write_access::WriteAccess;
}
