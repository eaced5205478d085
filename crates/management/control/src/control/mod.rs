//! A node's control plane: services around the replicated state. Each owns its state and names the services that it uses, which
//! are those before it in [`Control::open`]. A command is validated, applied to the control state, and answered once the data
//! plane has followed that state.
//!
//! Guarantees: a command is durable before its effect is acknowledged; a refused command changes nothing; management
//! commands take effect one at a time.
//!
//! A service's plain mutexes exist because calls are tasks that may move between threads. None is held across a wait.

mod commit;
mod core;
mod data_plane;
pub(crate) mod disks;
mod follow;
mod groups;
mod hosts;
mod imports;
mod inventory;
mod jobs;
mod machine;
mod members;
mod migrations;
mod monitor;
mod operation;
mod policies;
mod recipients;
mod refusal;
mod remotes;
mod requests;
mod retention;
mod runner;
pub mod scopes;
mod secrets;
mod snapshots;
mod steps;
#[cfg(test)]
mod tests;
mod users;
mod verification;
mod volumes;

use std::sync::Arc;
use std::time::Instant;

pub use self::commit::{Review, Terms};
pub use self::data_plane::CATCH_UP_TIMEOUT;
pub use self::hosts::portals::{host_and_port, usable_portals};
pub use self::imports::Allowance;
pub use self::imports::streams as images;
pub use self::machine::{check_cluster, check_names};
pub use self::members::portals::OwnPortals;
pub use self::monitor::Monitor;
pub use self::monitor::checks::grade;
pub use self::refusal::{random_failed, status};
pub use self::remotes::replicas::ServedVolume;
pub use gemel_model::conditions::next_loss::NextLoss;
pub use gemel_model::conditions::quotas;
pub use gemel_node::volume_spec::volume_spec;
pub use gemel_plan::Refusal;
pub use gemel_service::now_ms;

use self::commit::Commits;
use self::core::Core;
use self::data_plane::DataPlane;
use self::disks::Disks;
use self::groups::Groups;
use self::hosts::Hosts;
use self::imports::Imports;
use self::inventory::PoolInventory;
use self::jobs::Jobs;
use self::machine::{LocalMachine, Machine};
use self::members::Members;
use self::migrations::Migrations;
use self::operation::Operation;
use self::policies::Policies;
use self::recipients::Recipients;
use self::remotes::Remotes;
use self::retention::Retention;
use self::scopes::Scopes;
use self::secrets::Secrets;
use self::snapshots::Snapshots;
use self::users::Users;
use self::verification::Verifications;
use self::volumes::Volumes;
pub use gemel_model::attention;
use gemel_node::config::Config;
use gemel_node::engine::EngineHandle;
use gemel_node::event_log::{EventLog, EventReporter};
use gemel_node::remembered::Remembered;
use gemel_node::snapshot_commands::SnapshotCommands;
use gemel_node::state_directory::StateDirectory;
use gemel_peer::quorum::QuorumHandle;
use gemel_replication::Activities;

/// The services of the control plane. It has no state of its own.
pub struct Control {
    pub core: Arc<Core>,
    secrets: Arc<Secrets>,
    pub data_plane: Arc<DataPlane>,
    pub members: Arc<Members>,
    pub inventory: Arc<PoolInventory>,
    pub commits: Arc<Commits>,
    pub snapshots: Arc<Snapshots>,
    pub volumes: Arc<Volumes>,
    pub groups: Arc<Groups>,
    pub imports: Arc<Imports>,
    pub migrations: Arc<Migrations>,
    pub retention: Arc<Retention>,
    pub policies: Arc<Policies>,
    pub scopes: Scopes,
    pub hosts: Arc<Hosts>,
    pub disks: Arc<Disks>,
    pub verifications: Arc<Verifications>,
    pub remotes: Arc<Remotes>,
    pub recipients: Arc<Recipients>,
    pub users: Arc<Users>,
    pub jobs: Arc<Jobs>,
    pub monitor: Arc<Monitor>,
    pub operation: Arc<Operation>,
    /// The configuration that the node was started with.
    pub config: Config,
}

impl Control {
    /// Loads the control state, or creates it in a new state directory. The cluster and node names in the configuration
    /// must match those that the state was created with.
    pub fn open(
        config: &Config,
        records: Arc<StateDirectory>,
        engine: EngineHandle,
        (events, log): (EventReporter, EventLog),
        quorum: Option<QuorumHandle>,
    ) -> Result<Self, Refusal> {
        let clock = snapshots::protection::open_clock(records.clone(), quorum.is_some())?;
        let machine = match quorum {
            Some(quorum) => Machine::Pair(quorum),
            None => {
                let local = LocalMachine::open(records.clone(), &config.cluster, &config.node, now_ms())?;
                Machine::Local(Box::new(local))
            }
        };
        let quiesced = Remembered::load(records.path(), "quiesced.json");
        let commands = SnapshotCommands::new(
            config.snapshots.clone(),
            config.node.to_string(),
            events.clone(),
            quiesced,
        );
        let activities = Activities::default();

        let core = Arc::new(Core::new(config.node.clone(), machine, records, events));
        let secrets = Arc::new(Secrets::new(&core, config.pair.as_ref()));
        let data_plane = Arc::new(DataPlane::new(&core, &secrets, engine));
        let members = Arc::new(Members { core: core.clone() });
        let recipients = Arc::new(Recipients { core: core.clone(), secrets: secrets.clone() });
        let hosts = Arc::new(Hosts::new(&core, &data_plane));
        let disks = Arc::new(Disks::new(&core, &data_plane));
        let verifications = Arc::new(Verifications::new(&core, &data_plane));
        let inventory = Arc::new(PoolInventory::new(&core, &data_plane));
        let snapshots = Arc::new(Snapshots::new(&core, &data_plane, clock, commands));
        let commits = Arc::new(Commits {
            core: core.clone(),
            data_plane: data_plane.clone(),
            secrets: secrets.clone(),
            disks: disks.clone(),
            inventory: inventory.clone(),
            snapshots: snapshots.clone(),
            has_floating_addresses: config.floating.is_some(),
        });
        let users = Arc::new(Users::new(&core, &secrets, &commits));
        let volumes = Arc::new(Volumes::new(
            &core,
            &data_plane,
            &hosts,
            &inventory,
            &snapshots,
            &commits,
            activities.clone(),
        ));
        let groups = Arc::new(Groups {
            core: core.clone(),
            data_plane: data_plane.clone(),
            snapshots: snapshots.clone(),
            commits: commits.clone(),
            volumes: volumes.clone(),
        });
        let imports = Arc::new(Imports::new(&core, &data_plane, &snapshots, &volumes));
        let retention = Arc::new(Retention::new(&core, &data_plane, &snapshots, &volumes));
        let migrations = Arc::new(Migrations::new(
            core.clone(),
            data_plane.clone(),
            secrets.clone(),
            verifications.clone(),
            config,
        ));
        let jobs = Arc::new(Jobs {
            core: core.clone(),
            data_plane: data_plane.clone(),
            imports: imports.clone(),
            migrations: migrations.clone(),
            verifications: verifications.clone(),
            activities: activities.clone(),
            board: Default::default(),
            resyncs: Default::default(),
        });
        let policies = Arc::new(Policies::new(&core, &snapshots));
        let scopes = Scopes { core: core.clone(), data_plane: data_plane.clone() };
        let remotes = Arc::new(Remotes {
            core: core.clone(),
            data_plane: data_plane.clone(),
            secrets: secrets.clone(),
            inventory: inventory.clone(),
            snapshots: snapshots.clone(),
            volumes: volumes.clone(),
            replication_activities: activities,
        });
        let monitor = Arc::new(Monitor {
            core: core.clone(),
            data_plane: data_plane.clone(),
            members: members.clone(),
            inventory: inventory.clone(),
            snapshots: snapshots.clone(),
            volumes: volumes.clone(),
            jobs: jobs.clone(),
            imports: imports.clone(),
            migrations: migrations.clone(),
            hosts: hosts.clone(),
            disks: disks.clone(),
            verifications: verifications.clone(),
            remotes: remotes.clone(),
            policies: policies.clone(),
            retention: retention.clone(),
            secrets: secrets.clone(),
            scrub_interval_days: config.pool.scrub_interval_days.get(),
            wants_double_parity: config.pool.parity.map(|_| config.pool.has_double_parity()),
            log: log.into(),
            started: Instant::now(),
            observed: monitor::Observed::load(&core),
        });
        let operation = Arc::new(Operation::new(&core, &data_plane, &hosts, &monitor));
        Ok(Self {
            core,
            secrets,
            data_plane,
            members,
            inventory,
            commits,
            snapshots,
            volumes,
            groups,
            imports,
            migrations,
            retention,
            policies,
            scopes,
            hosts,
            disks,
            verifications,
            remotes,
            recipients,
            users,
            jobs,
            monitor,
            operation,
            config: config.clone(),
        })
    }
}
