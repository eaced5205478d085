//! What a plan needs to know beyond the facts, and the steps that must precede its commit.
//!
//! A plan waits for nothing. If it lacks an answer, it ends with [`Refusal::Unanswered`], and is made again once its questions have
//! been answered. A *read* changes nothing that the node would not change without the call. A *step* does, so it is taken only when
//! the plan is about to be committed, and never in a dry run. Until then its answer is `None`. Every step can be repeated.
//!
//! Questions are equal if they print alike, so none may contain the time.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;

use crate::groups::Source;
use crate::{Plan, Refusal};
use gemel_authentication::key::Key;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{NodeName, UserName, VolumeName};
use gemel_cluster::state::migration::MigrationSettings;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::user::{PasswordHash, Role};
use gemel_jobs::{Action, Job};
use gemel_message::Message;
use gemel_migration::{StepError, Survey};
use gemel_model::conditions::found::FoundVolume;
use gemel_model::facts::Facts;
use gemel_node::config::Config;
use gemel_node::engine::{EngineReport, ExpandRequest, ExpansionPlan, VolumeSnapshot};
use gemel_peer::remote::token::PairingToken;
use gemel_replication::recovery::Selection;
use gemel_replication::{Failure, Finding, Inquiry};
use gemel_rpc::management as messages;
use gemel_source::{Condition, Description};
use gemel_volume::snapshot::SnapshotRecord;

pub type Answer = Result<Arc<dyn Any + Send + Sync>, Refusal>;
pub type PendingAnswer<'a> = Pin<Box<dyn Future<Output = Answer> + Send + 'a>>;

#[derive(Debug)]
pub enum Question {
    Pool(PoolQuestion),
    Site(SiteQuestion),
}

/// The answers of one call.
#[derive(Clone, Default)]
pub struct Answers {
    /// The source of the plan's random numbers.
    pub seed: u64,
    of_pool: BTreeMap<String, Answer>,
    of_pool_steps: BTreeMap<String, Answer>,
    of_site: BTreeMap<String, Answer>,
}

/// The questions of a plan that have no answer yet, in the order in which it has asked them.
#[derive(Default)]
pub(crate) struct Open {
    keys: BTreeSet<String>,
    pub reads: Vec<Question>,
    pub steps: Vec<Question>,
}

impl Answers {
    pub fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Has `answering` answer a question, and keeps the result. Returns whether that is no refusal.
    pub async fn add<F: Future<Output = Answer>>(
        &mut self,
        question: Question,
        answering: impl FnOnce(Question) -> F,
    ) -> bool {
        let (key, table) = (format!("{question:?}"), self.table(&question));
        let answer = answering(question).await;
        let is_ok = answer.is_ok();
        table.insert(key, answer);
        is_ok
    }

    /// Forgets what the pool has said, and with `steps` also what it has done.
    pub fn forget_pool(&mut self, steps: bool) {
        self.of_pool.clear();
        if steps {
            self.of_pool_steps.clear();
        }
    }

    fn table(&mut self, question: &Question) -> &mut BTreeMap<String, Answer> {
        match question {
            Question::Pool(question) if question.is_step() => &mut self.of_pool_steps,
            Question::Pool(_) => &mut self.of_pool,
            Question::Site(_) => &mut self.of_site,
        }
    }
}

impl Plan {
    fn answer<T: Any + Clone>(&mut self, question: Question, is_step: bool) -> Result<Option<T>, Refusal> {
        let key = format!("{question:?}");
        if let Some(answer) = self.answers.table(&question).get(&key) {
            return Ok(Some(
                answer.clone()?.downcast_ref::<T>().expect("a question has one type of answer").clone(),
            ));
        }
        if self.open.keys.insert(key) {
            if is_step { &mut self.open.steps } else { &mut self.open.reads }.push(question);
        }
        Ok(None)
    }
}

/// Declares questions: as methods of [`Plan`], as values, and as the trait of whoever answers them.
macro_rules! questions {
    (
        $(#[$doc:meta])* $Place:ident, $Question:ident;
        reads { $($(#[$read_doc:meta])* fn $read:ident($($given:ident: $Given:ty),*) -> $Read:ty;)* }
        steps { $($(#[$step_doc:meta])* fn $step:ident($($used:ident: $Used:ty),*) -> $Done:ty;)* }
    ) => {
        $(#[$doc])*
        pub trait $Place: Sync {
            $($(#[$read_doc])* fn $read(&self, $($given: $Given),*) -> impl Future<Output = Result<$Read, Refusal>> + Send;)*
            $($(#[$step_doc])* fn $step(&self, $($used: $Used),*) -> impl Future<Output = Result<$Done, Refusal>> + Send;)*
        }

        #[derive(Debug)]
        #[allow(non_camel_case_types, clippy::large_enum_variant)] // the variants are named like the methods, and are short-lived
        pub enum $Question {
            $($read($($Given),*),)*
            $($step($($Used),*),)*
        }

        impl $Question {
            pub fn put_to(self, place: &impl $Place) -> PendingAnswer<'_> {
                match self {
                    $(Self::$read($($given),*) => Box::pin(async move { Ok(Arc::new(place.$read($($given),*).await?) as _) }),)*
                    $(Self::$step($($used),*) => Box::pin(async move { Ok(Arc::new(place.$step($($used),*).await?) as _) }),)*
                }
            }

            pub fn is_step(&self) -> bool {
                matches!(self, $(Self::$step(..))|*)
            }
        }

        impl Plan {
            $(pub(crate) fn $read(&mut self, $($given: $Given),*) -> Result<$Read, Refusal> {
                let answer = self.answer(Question::$Place($Question::$read($($given),*)), false)?;
                answer.ok_or_else(|| Refusal::Unanswered(Message::plain(stringify!($read))))
            })*

            $(pub(crate) fn $step(&mut self, $($used: $Used),*) -> Result<Option<$Done>, Refusal> {
                self.answer(Question::$Place($Question::$step($($used),*)), true)
            })*
        }
    };
}

questions! {
    /// This node's pool. It is asked under the change lock, so its answers hold until the commit.
    Pool, PoolQuestion;
    reads {
        /// The data plane's report, in which deleted volumes do not count.
        fn report() -> Arc<EngineReport>;
        /// The same, or an empty one if the data plane hangs.
        fn report_in_time() -> Arc<EngineReport>;
        fn report_with_deleted() -> Arc<EngineReport>;
        /// Waits until the state knows of all volumes in the pool, so that a new one gets another ID.
        fn await_inventory() -> ();
        /// Refuses disks that a migration still reads.
        fn check_not_source(paths: Vec<PathBuf>) -> ();
        fn capacity_without(slots: Vec<u8>) -> u64;
        fn expansion(request: ExpandRequest, parity: Option<u32>) -> ExpansionPlan;
        fn free_bytes() -> Option<u64>;
        fn is_short_of_space() -> bool;
        fn room_for_copies() -> u64;
        /// The snapshots of a volume that this node serves, oldest first.
        fn snapshots(volume: VolumeId) -> Arc<[VolumeSnapshot]>;
        /// The same of a volume that is out of service.
        fn stored_snapshots(volume: VolumeId) -> Vec<SnapshotRecord>;
        /// The time to compare with the end of the protection of a snapshot that was taken then.
        fn protection_time(taken_unix_ms: u64) -> u64;
        /// Whether a clone of the snapshot may be about to be recorded.
        fn is_being_cloned(snapshot: VolumeSnapshot) -> bool;
        fn recovery_point_at(volume: VolumeId, at_ms: u64) -> VolumeSnapshot;
        /// Refuses a snapshot that has data beyond the end of its volume.
        fn check_fits(snapshot: VolumeSnapshot) -> ();
        /// What a rollback would write, less what it would free by discarding the present contents if `frees_space`.
        fn rollback_bytes(volume: VolumeId, to: Version, frees_space: bool) -> u64;
        /// The volumes in the pool that have no record.
        fn found_volumes() -> Vec<FoundVolume>;
    }
    steps {
        /// Clears a volume up to this size, and gives it a durable version in this epoch.
        fn clear_beyond_end(volume: VolumeId, size_bytes: u64, epoch: u32) -> ();
        fn take_clone_snapshot(volume: VolumeId, clone: VolumeName) -> VolumeSnapshot;
        /// Keeps a window open although this recovery point becomes the origin of a clone.
        fn outlast_clone(volume: VolumeId, origin: Version) -> ();
        fn expand(request: ExpandRequest, parity: Option<u32>) -> ExpansionPlan;
    }
}

questions! {
    /// All else: the other node, remotes, sources and this machine. Other changes do not wait for these answers.
    Site, SiteQuestion;
    reads {
        /// The facts with both nodes' reports.
        fn reports() -> Arc<Facts>;
        /// The other node's pool, if that node responds.
        fn other_pool() -> Option<messages::Pool>;
        fn other_members() -> Vec<messages::Member>;
        fn other_verification(volume: VolumeName) -> Option<messages::Verification>;
        /// What would stop with a node.
        fn stop_warning(node: NodeName) -> Message;
        /// The number of each connected initiator's sessions, on the nodes where it has any.
        fn connections() -> Arc<BTreeMap<String, BTreeMap<NodeName, u32>>>;
        /// The number of sessions on both nodes, for those of these volumes that have any.
        fn sessions(volumes: BTreeSet<VolumeId>) -> BTreeMap<VolumeId, u64>;
        /// The volumes with a host that reaches only their primary.
        fn tied_volumes() -> BTreeSet<VolumeId>;
        fn loads() -> Vec<messages::IoLoad>;
        /// A volume's set-aside snapshots, and a node that could not be asked for its own.
        fn set_aside(volume: VolumeName) -> (Vec<messages::Snapshot>, Option<NodeName>);
        /// Has deleted volumes give way now if the pool is short of space.
        fn reclaim_space() -> ();
        /// Has the snapshots dropped now that no clone of a volume needs any more.
        fn drop_unused_snapshots(volume: VolumeId) -> ();
        /// Gives the imports into these volumes a little time to end.
        fn await_imports(volumes: Vec<VolumeId>) -> ();
        /// Whether a stream is still importing into a volume, after a little time to end.
        fn is_importing(volume: VolumeName) -> bool;
        /// The snapshots with this name, whichever nodes serve the volumes.
        fn snapshots_named(volumes: Vec<String>, name: String) -> Vec<messages::Snapshot>;
        fn group_sources(wanted: messages::GetGroupSourcesRequest) -> Vec<Source>;
        fn allocation(volume: VolumeName) -> messages::Allocation;
        /// The running job with this name, if the action is possible for it.
        fn job(name: String, action: Action) -> Job;
        fn new_key() -> Key;
        fn new_secret() -> [u8; 16];
        fn password_hash(password: String) -> PasswordHash;
        /// Refuses a caller who changes a user's tokens too often.
        fn count_token_change(user: UserName, asking: Role) -> ();
        fn time_zone() -> Option<String>;
        fn config() -> Arc<Config>;
        /// Refuses if this node cannot open the certificate authority.
        fn check_authority() -> ();
        /// The other node and the witness of the pair that this single node would form, and the file for its settings.
        fn pairing(request: messages::FormPairRequest) -> ([NodeName; 2], PathBuf);
        /// Refuses if this node could not start again as a single one.
        fn check_unpairing() -> ();
        /// The disks that can be migrated, if the request's source is an array or a target.
        fn source_disks(request: messages::MigrateVolumeRequest) -> Option<Vec<Message>>;
        fn describe_source(settings: MigrationSettings) -> Description;
        /// The other node's warnings about a source, or why it cannot reach it.
        fn other_source(settings: MigrationSettings) -> Result<Vec<Message>, Message>;
        /// The blocks in which a source equals what a volume has copied.
        fn compare_source(volume: VolumeId, settings: MigrationSettings) -> Result<u64, StepError>;
        fn survey(volume: VolumeId) -> (Arc<Survey>, Condition);
        /// The key by which remotes know this cluster, if it has one.
        fn remote_key() -> Option<KeyFingerprint>;
        /// The machines that a request selects, with their recovery points.
        fn selection(wanted: messages::GetRecoveryPlanRequest) -> Selection;
        /// The same without a third site's own machines, and the warning about those.
        fn returning(wanted: messages::GetRecoveryPlanRequest, may_mix_points: bool) -> (Selection, Option<Message>);
        /// A refusal means that the remote is unreachable.
        fn inquiry(inquiry: Inquiry) -> Result<Finding, Failure>;
    }
    steps {
        fn changing_inquiry(inquiry: Inquiry) -> Result<Finding, Failure>;
        /// Opens the replication port. Returns the addresses for a token, from those that are given, and the key.
        fn listen(addresses: Vec<String>) -> (Vec<String>, KeyFingerprint);
        /// Presents a token to the cluster that has issued it.
        fn pair(token: PairingToken) -> ();
    }
}
