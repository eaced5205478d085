//! What one node has seen, as it saw it. Whether any of it is wrong is for the [conditions](crate::conditions) to say.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::conditions::found::FoundVolume;
use crate::conditions::power::PowerReport;
use crate::conditions::{ScrubAge, WindowFault};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, PolicyName};
use gemel_jobs::damage::AffectedData;
use gemel_jobs::{Board, Job};
use gemel_message::Message;

use gemel_node::engine::EngineReport;
use gemel_node::last_errors::ErrorsBySubject;
use gemel_node::sessions::{RefusedLogin, Validity};
use gemel_peer::quorum::QuorumStatus;
use gemel_replication::{Activities, Failure};

/// A [`Duration`] says for how long something has been so.
#[derive(Default)]
pub struct Observations {
    pub report: Arc<EngineReport>,
    /// The other members. A single node has none.
    pub quorum: Option<Arc<QuorumStatus>>,
    /// The epochs of the volumes that the other node serves, by its own word, while this node's control state is behind.
    pub served_by_other: BTreeMap<VolumeId, u32>,
    pub uptime: Duration,
    pub is_stopping: bool,
    pub errors: ErrorsBySubject,
    pub power: Option<PowerReport>,
    pub state_dir: PathBuf,
    /// The files in it that could not be read, and were begun anew.
    pub damaged_files: Vec<PathBuf>,
    /// How the nodes' settings and clocks differ, by key.
    pub differing_settings: BTreeMap<String, (Message, Duration)>,
    /// Each remote that one node has a link to, with that node and the other.
    pub single_links: BTreeMap<[String; 3], Duration>,
    /// The other node is reachable, and the mirror connection to it is down.
    pub mirror_down: Option<Duration>,

    /// The spares that were neither ready nor in a slot at the last look.
    pub lost_spares: Option<(Vec<String>, Duration)>,
    /// The last loss of confirmed writes, by node.
    pub lost_writes: BTreeMap<String, (Message, Duration)>,
    pub scrub: ScrubAge,
    /// What the configuration says of the pool's parity, if anything.
    pub wants_double_parity: Option<bool>,
    /// The volumes in the pool that have no record.
    pub found: Vec<FoundVolume>,
    /// Where the copies of volumes differ.
    pub differences: Vec<(VolumeId, AffectedData)>,

    pub board: Board,
    /// The time on the board's clock.
    pub board_time: Instant,
    pub group_rollbacks: Vec<(Job, Duration)>,
    /// The running migrations, each with whether its source is a deleted file.
    pub migrations: Vec<(Job, bool)>,
    /// The imports that no client works on, each with the error of the last attempt to undo it.
    pub abandoned_imports: BTreeMap<VolumeId, Option<Message>>,

    /// The windows that take no recovery points.
    pub windows: BTreeMap<VolumeId, WindowFault>,
    /// Where the windows begin that have lost recovery points for lack of space.
    pub shortened_windows: BTreeMap<VolumeId, u64>,
    /// The last error of each policy's schedules, by their marks, and of its replication.
    pub policy_errors: BTreeMap<(PolicyName, Option<u64>), Message>,
    /// Why the last scheduled snapshots of volumes were taken without the site's command.
    pub unquiesced: BTreeMap<VolumeId, Message>,
    /// The error of the command that resumes the hosts.
    pub resume_error: Option<Message>,
    /// What the replicator is doing.
    pub replication: Activities,
    /// The sources whose replicas were writable when the remote last answered.
    pub divergences: BTreeMap<VolumeId, Failure>,

    /// The hosts that reach mirrored volumes through one node only.
    pub single_paths: Vec<SinglePath>,
    pub refused_logins: Vec<RefusedLogin>,
    /// The initiators that have a session here with other credentials than their present ones.
    pub credentials: BTreeMap<String, Validity>,
    /// The initiators whose CHAP secrets cannot be decrypted, each with the reason.
    pub unreadable_chap: BTreeMap<String, Message>,
    /// What would stop with each node.
    pub stop_warnings: BTreeMap<NodeName, Message>,
}

pub struct SinglePath {
    pub host: String,
    pub node: String,
    pub volumes: Vec<String>,
    pub lasted: Duration,
}
