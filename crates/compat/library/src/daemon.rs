//! The storage service, `gemeld`.

pub use gemel_daemon::run;

pub mod accounts {
    pub use gemel_control::accounts::{
        Accounts, MAX_LDAP_SESSION_AGE, MAX_SESSION_AGE, Notice, RefusedForm, SESSION_IDLE_TIMEOUT, Session,
        SignInError, network,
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
    pub use gemel_control::alerts::{Alerts, Delivery, severity};
}

pub mod calls {
    pub use gemel_api::calls::{Calls, role_of};
    pub use gemel_control::actor::{Actor, CallSource};

    #[deprecated(note = "renamed to `CallSource`")]
    pub use self::CallSource as Way;
}

pub mod cluster_stop {
    pub use gemel_control::cluster_stop::run;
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
    pub use gemel_console::{Console, Language, STYLE, router, with_security_headers};

    #[deprecated(note = "renamed to `with_security_headers`")]
    pub use self::with_security_headers as protected;

    pub mod certificate {
        pub use gemel_console::certificate::{Certificate, CertificateError, addresses, temporary};
    }

    pub mod html {
        pub use gemel_console::html::{
            Form, View, cell, check, choice, confirmation_field, day, failed, head, hidden, localized,
            secret, suggested, suggestions, table, text, time,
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
        pub use gemel_console::visitor::{
            FORM_KEY, Fields, SignedInUser, Visitor, answer, cookie, guard, is_cross_site, language_cookie,
            language_of, session_cookie,
        };

        #[deprecated(note = "renamed to `SignedInUser`")]
        pub type Member = SignedInUser;
        #[deprecated(note = "renamed to `is_cross_site`")]
        pub use self::is_cross_site as is_foreign;
    }
}

pub mod control {
    pub use gemel_control::control::{Control, NextLoss, OwnPortals, Refusal, now_ms, volume_spec};

    pub mod attention {
        pub use gemel_control::control::attention::{Kind, safe};
    }

    pub mod images {
        pub use gemel_control::control::images::{ResponseStream, refuse_in_use};

        #[deprecated(note = "renamed to `ResponseStream`")]
        pub use self::ResponseStream as Sending;
    }

    pub mod quotas {
        pub use gemel_control::control::quotas::{QuotaUse, WARNING_PERCENT};
    }
}

pub mod control_requests {
    pub use gemel_node::control_requests::{ControlHandle, ControlRequest, Decision};
}

pub mod data {
    pub use gemel_data_plane::data::{Setup, StartError, erase, format, spawn};

    pub mod access {
        pub use gemel_data_plane::data::access::{Access, EVERYONE};
    }

    #[deprecated(note = "renamed to `disk_registry`")]
    pub mod disk_book {
        pub use gemel_data_plane::data::disk_registry::{DiskRegistry, PoolSeen, RegistryContents};
        pub use gemel_node::disks::{Priority, ScrubProgress};

        #[deprecated(note = "renamed to `DiskRegistry`")]
        pub type DiskBook = DiskRegistry;
        #[deprecated(note = "renamed to `RegistryContents`")]
        pub type Pages = RegistryContents;
        #[deprecated(note = "renamed to `ScrubProgress`")]
        pub type ScrubPages = ScrubProgress;
    }

    pub mod disk_changes {
        pub use gemel_node::disks::DiskChange;
    }

    pub mod disk_pool {
        pub use crate::stores::pool::DiskPool;
        pub use gemel_data_plane::data::disk_pool::PoolOpenError;

        /// Formats the oldest version, because the pool's cluster is unknown.
        pub fn format(
            engine: &gemel_disk::Engine,
            config: &gemel_node::config::PoolConfig,
            force: bool,
        ) -> Result<(), String> {
            let format = gemel_array::superblock::MIN_FORMAT;
            gemel_data_plane::data::disk_pool::format(engine, config, format, force)
        }

        #[deprecated(note = "renamed to `PoolOpenError`")]
        pub use self::PoolOpenError as Unopened;
    }

    pub mod disk_registry {
        pub use gemel_data_plane::data::disk_registry::{DiskRegistry, PoolSeen, RegistryContents};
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
        pub use crate::stores::data_plane::Mirrored;
        pub use gemel_data_plane::data::mirrored::{PairSetup, RefuseAt};
    }

    pub mod pool {
        pub use crate::stores::pool::Pool;
        pub use gemel_data_plane::data::pool::PoolError;
    }

    pub mod reservations {
        pub use gemel_data_plane::data::reservations::ReservationSaver;
    }

    pub mod runtime {
        pub use crate::runtime::TokioRuntime;
    }

    pub mod scrubber {
        pub use gemel_data_plane::data::scrubber::Scrubber;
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
    pub use gemel_control::disk_health::{Health, HealthByPath, run};
}

pub mod engine {
    pub use gemel_node::engine::{
        AccessRules, ChapRule, ChapSecrets, DiskChange, DiskReport, DiskState, EngineError, EngineHandle,
        EngineReport, ExpandRequest, ExpansionPlan, FastTierReport, FillData, InheritedCopy,
        PerformanceReport, PoolReport, QUEUE, RangeQuery, RangeQueryResult, RebuildReport, Reply, Request,
        VolumeReport, VolumeSnapshot, VolumeSpec,
    };

    #[deprecated(note = "renamed to `FillData`")]
    pub use self::FillData as Filling;
    #[deprecated(note = "renamed to `RangeQueryResult`")]
    pub use self::RangeQueryResult as RangesFound;
    #[deprecated(note = "renamed to `RangeQuery`")]
    pub type RangesWanted = RangeQuery;
}

pub mod event_log {
    pub use gemel_node::event_log::{Event, EventLog, EventReporter, EventWriter, Report, Severity, open};
}

pub mod floating {
    pub use gemel_data_plane::floating::{FloatingAddresses, VALID_S, is_chosen};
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
    pub use gemel_control::history::{Activity, History, SAMPLE_INTERVAL, Sample};

    #[deprecated(note = "renamed to `SAMPLE_INTERVAL`")]
    pub const LOOK: std::time::Duration = SAMPLE_INTERVAL;
}

pub mod iscsi_server {
    pub use crate::stores::data_plane::Server as IscsiServer;
    pub use gemel_data_plane::server::OtherNode;
}

pub mod listen {
    pub use gemel_service::listen::{
        Holder, ListenError, LocalListenError, LocalSocket, listen, listen_locally,
    };
}

pub mod management {
    pub use gemel_api::management::{ManagementService, PEER_QUERY_TIMEOUT};
}

pub mod memory {
    pub use gemel_data_plane::memory::{available_bytes, conflict, most_bytes};
}

pub mod metrics {
    pub use gemel_console::metrics::page;
}

pub mod notify {
    pub use gemel_service::notify::{READY, STOPPING, WATCHDOG, extend_start, notify, watchdog_period};
}

#[deprecated(note = "renamed to `peer_clients`")]
pub mod others {
    pub use gemel_node::peer_clients::{PeerClients, clear_forwarded, forwarded, is_forwarded};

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
    pub use gemel_node::peer_clients::{PeerClients, clear_forwarded, forwarded, is_forwarded};
}

pub mod pool_keys {
    pub use gemel_data_plane::pool_keys::{KeyFileError, PoolKeys};

    pub mod commands {
        pub use gemel_data_plane::pool_keys::commands::{KeyTask, erase, run};
    }
}

pub mod pool_recreation {
    pub use gemel_control::recreation_watch::wait_until_needed;
    pub use gemel_node::pool_recreation::{check_readable, check_scrubbed, report_postponed};
}

#[deprecated(note = "renamed to `pool_recreation`")]
pub mod pool_renewal {
    pub use gemel_control::recreation_watch::wait_until_needed;
    pub use gemel_node::pool_recreation::{check_readable, check_scrubbed, report_postponed};

    #[deprecated(note = "renamed to `check_scrubbed`")]
    pub use self::check_scrubbed as check_proof;
    #[deprecated(note = "renamed to `report_postponed`")]
    pub use self::report_postponed as tell_refused;
    #[deprecated(note = "renamed to `wait_until_needed`")]
    pub use self::wait_until_needed as wanted;
}

pub mod pool_watch {
    pub use gemel_control::pool_watch::{Forecast, run};
}

pub mod power {
    pub use gemel_control::power::{
        Power, PowerAlert, PowerReport, after_stop, remember_stop, wait_for_power,
    };
    pub use gemel_node::config::ups::UpsConfig;
    pub use gemel_node::upsd::UpsAddress;

    #[deprecated(note = "renamed to `PowerAlert`")]
    pub type PowerMatter = PowerAlert;
}

pub mod services {
    pub use gemel_daemon::services::{Services, cluster_port_routes};

    #[deprecated(note = "renamed to `cluster_port_routes`")]
    pub use self::cluster_port_routes as beside_the_quorum;
}

pub mod snapshot_commands {
    pub use gemel_node::config::snapshots::SnapshotsConfig;
    pub use gemel_node::snapshot_commands::{SnapshotCommands, SnapshotContext};

    #[deprecated(note = "renamed to `SnapshotContext`")]
    pub type Occasion = SnapshotContext;
}

pub mod start {
    pub use gemel_daemon::start::run;
}

pub mod state_directory {
    pub use gemel_node::state_directory::{StateDirectory, StateError};
}

pub mod steady_clock {
    pub use gemel_node::steady_clock::SteadyClock;
}

pub mod syslog {
    pub use gemel_node::syslog::{Receiver, run};
}

pub mod unused_disks {
    pub use gemel_node::unused_disks::{UnusedDisk, find};
}
