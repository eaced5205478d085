//! The storage service, `gemeld`.

pub use gemel_daemon::run;

pub mod accounts {
    pub use crate::adapters::management::{Accounts, SignInError};
    pub use gemel_control::accounts::{
        MAX_LDAP_SESSION_AGE, MAX_SESSION_AGE, Notice, RefusedForm, SESSION_IDLE_TIMEOUT, Session, network,
    };

    #[deprecated(note = "renamed to `SESSION_IDLE_TIMEOUT`")]
    pub const LONGEST_IDLE: std::time::Duration = SESSION_IDLE_TIMEOUT;
    #[deprecated(note = "renamed to `MAX_LDAP_SESSION_AGE`")]
    pub const LONGEST_OF_DIRECTORY: std::time::Duration = MAX_LDAP_SESSION_AGE;
    #[deprecated(note = "renamed to `MAX_SESSION_AGE`")]
    pub const LONGEST_SESSION: std::time::Duration = MAX_SESSION_AGE;

    pub mod directory {
        pub use gemel_node::ldap::{DirectoryError, LdapConfig};
    }

    pub mod key {
        pub use gemel_control::accounts::key::{Key, is_same, is_same_text, parse_token, token};
    }

    pub mod password {
        pub use gemel_control::accounts::password::{PasswordError, dummy_verify, hash, is_right};

        #[deprecated(note = "renamed to `dummy_verify`")]
        pub use self::dummy_verify as waste;
    }
}

pub mod alerts {
    pub use crate::adapters::monitors::{Alerts, Delivery};
    pub use gemel_control::alerts::severity;
}

pub mod calls {
    pub use crate::adapters::management::Calls;
    pub use gemel_api::calls::role_of;
    pub use gemel_control::actor::{Actor, CallSource};

    #[deprecated(note = "renamed to `CallSource`")]
    pub use self::CallSource as Way;
}

pub mod cluster_stop {
    pub use crate::adapters::monitors::stop_cluster as run;
}

pub mod config {
    pub use gemel_node::config::{
        Bounded, ByteSize, Config, ConfigError, ConsoleConfig, DEFAULT_PATH, Digest, EngineChoice,
        EventsConfig, IscsiConfig, ManagementConfig, OpenMetrics, PoolConfig, ShutdownConfig,
    };

    pub mod floating {
        pub use gemel_node::config::floating::{Address, FloatingConfig};
    }

    pub mod replication {
        pub use gemel_node::config::replication::ReplicationConfig;
    }

    pub mod snapshots {
        pub use gemel_node::config::snapshots::SnapshotsConfig;
    }

    pub mod timeouts {
        pub use gemel_node::config::timeouts::TimeoutsConfig;
    }

    pub mod ups {
        pub use gemel_node::config::ups::UpsConfig;
    }
}

pub mod console {
    pub use crate::adapters::console::{Console, router};
    pub use gemel_console::{Language, STYLE, with_security_headers};

    #[deprecated(note = "renamed to `with_security_headers`")]
    pub use self::with_security_headers as protected;

    pub mod certificate {
        pub use gemel_console::certificate::{Certificate, CertificateError, addresses, temporary};
    }

    pub mod html {
        pub use crate::adapters::console::{Form, View, check, localized, suggested, suggestions, table};
        pub use gemel_console::html::{
            cell, choice, confirmation_field, day, failed, head, hidden, secret, text, time,
        };

        #[deprecated(note = "renamed to `confirmation_field`")]
        pub use self::confirmation_field as typed_back;
        #[deprecated(note = "renamed to `localized`")]
        pub use self::localized as said;
    }

    pub mod listener {
        pub use gemel_console::listener::{Connection, ConsoleListener, Peer};
    }

    pub mod visitor {
        pub use crate::adapters::console::guard;
        pub use gemel_console::visitor::{
            FORM_KEY, Fields, SignedInUser, Visitor, answer, cookie, is_cross_site, language_cookie,
            language_of, session_cookie,
        };

        #[deprecated(note = "renamed to `SignedInUser`")]
        pub type Member = SignedInUser;
        #[deprecated(note = "renamed to `is_cross_site`")]
        pub use self::is_cross_site as is_foreign;
    }
}

pub mod control {
    pub use crate::adapters::control::{Control, Refusal};
    pub use crate::state::control_state::volume_spec;
    pub use gemel_control::control::{NextLoss, OwnPortals, now_ms};

    pub mod attention {
        pub use crate::adapters::monitors::Kind;
        pub use gemel_control::control::attention::safe;
    }

    pub mod images {
        pub use crate::adapters::control::refuse_in_use;
        pub use gemel_control::control::images::ResponseStream;

        #[deprecated(note = "renamed to `ResponseStream`")]
        pub use self::ResponseStream as Sending;
    }

    pub mod quotas {
        pub use crate::adapters::monitors::QuotaUse;
        pub use gemel_control::control::quotas::WARNING_PERCENT;
    }
}

pub mod control_requests {
    pub use crate::adapters::requests::{ControlHandle, ControlRequest, Decision};
}

pub mod data {
    pub use crate::adapters::data_plane::{Setup, StartError, erase, format, spawn};

    pub mod access {
        pub use gemel_data_plane::data::access::{Access, EVERYONE};
    }

    #[deprecated(note = "renamed to `disk_registry`")]
    pub mod disk_book {
        pub use crate::adapters::data_plane::DiskRegistry;
        pub use gemel_data_plane::data::disk_registry::{PoolSeen, RegistryContents};
        pub use gemel_node::disks::{Priority, ScrubProgress};

        #[deprecated(note = "renamed to `DiskRegistry`")]
        pub type DiskBook = DiskRegistry;
        #[deprecated(note = "renamed to `RegistryContents`")]
        pub type Pages = RegistryContents;
        #[deprecated(note = "renamed to `ScrubProgress`")]
        pub type ScrubPages = ScrubProgress;
    }

    pub mod disk_changes {
        pub use crate::adapters::requests::DiskChange;
    }

    pub mod disk_pool {
        pub use crate::adapters::data_plane::{PoolOpenError, format_disks as format};
        pub use crate::stores::pool::DiskPool;

        #[deprecated(note = "renamed to `PoolOpenError`")]
        pub use self::PoolOpenError as Unopened;
    }

    pub mod disk_registry {
        pub use crate::adapters::data_plane::DiskRegistry;
        pub use gemel_data_plane::data::disk_registry::{PoolSeen, RegistryContents};
        pub use gemel_node::disks::{Priority, ScrubProgress};
    }

    pub mod driver {
        pub use gemel_data_plane::data::driver::{DrivenDisk, Kick, drive};
    }

    pub mod healing {
        pub use crate::stores::data_plane::heal_from_peer;
    }

    #[cfg(feature = "memory-pool")]
    pub mod memory_pool {
        pub use gemel_data_plane::data::memory_pool::MemoryPool;
    }

    pub mod mirrored {
        pub use crate::adapters::data_plane::PairSetup;
        pub use crate::stores::data_plane::Mirrored;
        pub use gemel_data_plane::data::mirrored::RefuseAt;
    }

    pub mod pool {
        pub use crate::adapters::data_plane::PoolError;
        pub use crate::stores::pool::Pool;
    }

    pub mod reservations {
        pub use crate::adapters::data_plane::ReservationSaver;
    }

    pub mod runtime {
        pub use crate::runtime::TokioRuntime;
    }

    pub mod scrubber {
        pub use crate::adapters::data_plane::Scrubber;
    }

    pub mod volume_records {
        pub use gemel_data_plane::data::volume_records::Record;
    }

    pub mod volumes {
        pub use crate::stores::data_plane::{ServedVolume, Unit, Volumes};
        pub use gemel_data_plane::data::volumes::target_port;
    }
}

pub mod disk_health {
    pub use crate::adapters::monitors::{Health, HealthByPath, watch_disks as run};
}

pub mod engine {
    pub use crate::adapters::reports::{DiskReport, EngineReport, PoolReport, VolumeReport};
    pub use crate::adapters::requests::{DiskChange, EngineError, EngineHandle, Reply, Request};
    pub use gemel_node::engine::{
        AccessRules, ChapRule, ChapSecrets, DiskState, ExpandRequest, ExpansionPlan, FastTierReport,
        FillData, InheritedCopy, PerformanceReport, QUEUE, RangeQuery, RangeQueryResult, RebuildReport,
        VolumeSnapshot, VolumeSpec,
    };

    #[deprecated(note = "renamed to `FillData`")]
    pub use self::FillData as Filling;
    #[deprecated(note = "renamed to `RangeQueryResult`")]
    pub use self::RangeQueryResult as RangesFound;
    #[deprecated(note = "renamed to `RangeQuery`")]
    pub type RangesWanted = RangeQuery;
}

pub mod event_log {
    pub use crate::adapters::node::open_event_log as open;
    pub use gemel_node::event_log::{Event, EventLog, EventReporter, EventWriter, Report, Severity};
}

pub mod floating {
    pub use crate::state::control_state::is_chosen;
    pub use gemel_data_plane::floating::{FloatingAddresses, VALID_S};
    pub use gemel_node::config::floating::{Address, FloatingConfig};
}

pub mod formatting {
    pub use gemel_data_plane::formatting::{accept_pool, format};
}

pub mod gateway {
    pub use gemel_daemon::gateway::{DeferredRoutes, Gateway};

    #[deprecated(note = "renamed to `DeferredRoutes`")]
    pub use self::DeferredRoutes as Late;
}

pub mod history {
    pub use crate::adapters::monitors::History;
    pub use gemel_control::history::{Activity, SAMPLE_INTERVAL, Sample};

    #[deprecated(note = "renamed to `SAMPLE_INTERVAL`")]
    pub const LOOK: std::time::Duration = SAMPLE_INTERVAL;
}

pub mod iscsi_server {
    pub use crate::adapters::data_plane::OtherNode;
    pub use crate::stores::data_plane::Server as IscsiServer;
}

pub mod listen {
    pub use gemel_service::listen::{
        Holder, ListenError, LocalListenError, LocalSocket, listen, listen_locally,
    };
}

pub mod management {
    pub use crate::adapters::management::ManagementService;
    pub use gemel_api::management::PEER_QUERY_TIMEOUT;
}

pub mod memory {
    pub use crate::adapters::data_plane::conflict;
    pub use gemel_data_plane::memory::{available_bytes, most_bytes};
}

pub mod metrics {
    pub use crate::adapters::reports::page;
}

pub mod notify {
    pub use gemel_service::notify::{READY, STOPPING, WATCHDOG, extend_start, notify, watchdog_period};
}

#[deprecated(note = "renamed to `peer_clients`")]
pub mod others {
    pub use crate::adapters::node::PeerClients;
    pub use gemel_node::peer_clients::{clear_forwarded, forwarded, is_forwarded};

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
    pub use gemel_node::own_addresses::{NamedPortal, expand_portals};

    #[deprecated(note = "renamed to `expand_portals`")]
    pub use self::expand_portals as of_portals;
}

pub mod peer_clients {
    pub use crate::adapters::node::PeerClients;
    pub use gemel_node::peer_clients::{clear_forwarded, forwarded, is_forwarded};
}

pub mod pool_keys {
    pub use gemel_data_plane::pool_keys::{KeyFileError, PoolKeys};

    pub mod commands {
        pub use gemel_data_plane::pool_keys::commands::{KeyTask, erase, run};
    }
}

pub mod pool_recreation {
    pub use crate::adapters::monitors::wait_until_needed;
    pub use crate::adapters::node::{check_readable, check_scrubbed, report_postponed};
}

#[deprecated(note = "renamed to `pool_recreation`")]
pub mod pool_renewal {
    pub use crate::adapters::monitors::wait_until_needed;
    pub use crate::adapters::node::{check_readable, check_scrubbed, report_postponed};

    #[deprecated(note = "renamed to `check_scrubbed`")]
    pub use self::check_scrubbed as check_proof;
    #[deprecated(note = "renamed to `report_postponed`")]
    pub use self::report_postponed as tell_refused;
    #[deprecated(note = "renamed to `wait_until_needed`")]
    pub use self::wait_until_needed as wanted;
}

pub mod pool_watch {
    pub use crate::adapters::monitors::watch_pool as run;
    pub use gemel_control::pool_watch::Forecast;
}

pub mod power {
    pub use crate::adapters::monitors::{Power, PowerAlert, PowerReport};
    pub use gemel_control::power::{after_stop, remember_stop, wait_for_power};
    pub use gemel_node::config::ups::UpsConfig;
    pub use gemel_node::upsd::UpsAddress;

    #[deprecated(note = "renamed to `PowerAlert`")]
    pub type PowerMatter = PowerAlert;
}

pub mod services {
    pub use crate::adapters::management::Services;
    pub use gemel_daemon::services::cluster_port_routes;

    #[deprecated(note = "renamed to `cluster_port_routes`")]
    pub use self::cluster_port_routes as beside_the_quorum;
}

pub mod snapshot_commands {
    pub use crate::adapters::node::SnapshotCommands;
    pub use gemel_node::config::snapshots::SnapshotsConfig;
    pub use gemel_node::snapshot_commands::SnapshotContext;

    #[deprecated(note = "renamed to `SnapshotContext`")]
    pub type Occasion = SnapshotContext;
}

pub mod start {
    pub use gemel_daemon::start::run;
}

pub mod state_directory {
    pub use crate::adapters::node::StateDirectory;
    pub use gemel_node::state_directory::StateError;
}

pub mod steady_clock {
    pub use crate::adapters::node::SteadyClock;
}

pub mod syslog {
    pub use gemel_node::syslog::{Receiver, run};
}

pub mod unused_disks {
    pub use gemel_node::unused_disks::{UnusedDisk, find};
}
