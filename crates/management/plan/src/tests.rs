//! The rules of the plans, as tables of requests and what comes of them.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::disks::PoolAction;
use crate::questions::{Answers, Question};
use crate::volumes::Together;
use crate::{Caller, LocalNode, Plan, Planner, Refusal};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Rejection};
use gemel_message::ToMessage;
use gemel_model::facts::{Facts, PoolFacts};
use gemel_model::impact::Change;
use gemel_node::engine::{DiskChange, DiskReport, DiskState};
use gemel_node::engine::{EngineReport, VolumeSnapshot};
use gemel_rpc::management::*;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

const GIB: u64 = 1 << 30;
const INITIATOR: &str = "iqn.2026-01.org.example:esx";

/// A pair whose node `a` makes the plans. It serves `db`, and `b` serves `mail`.
#[derive(Clone)]
struct Site {
    state: ControlState,
    accepts_loss: bool,
    /// What the pool of `a` says.
    report: Arc<EngineReport>,
    snapshots: Vec<VolumeSnapshot>,
    /// Of `db`.
    sessions: u64,
    other_pool: Option<gemel_rpc::management::Pool>,
    /// What both nodes report.
    pool: Option<PoolFacts>,
}

impl Site {
    fn new() -> Self {
        let mut site = Self {
            state: ControlState::new(),
            accepts_loss: false,
            report: Arc::default(),
            snapshots: Vec::new(),
            sessions: 0,
            other_pool: None,
            pool: None,
        };
        let cluster = Command::CreateCluster {
            name: "demo".parse().unwrap(),
            uuid: ClusterUuid([1; 16]),
            created_unix_ms: 1,
        };
        let nodes = ["a", "b"].map(|name| Command::AddNode { name: name.parse().unwrap() });
        for command in [cluster].into_iter().chain(nodes) {
            site.apply(command).unwrap();
        }
        for (name, primary) in [("db", "a"), ("mail", "b")] {
            assert_eq!(
                site.call(&CreateVolumeRequest { primary: primary.to_owned(), ..create(name) }),
                "changed"
            );
        }
        site
    }

    fn apply(&mut self, command: Command) -> Result<(), Rejection> {
        self.state.apply(self.state.applied_index() + 1, command).map(drop)
    }

    fn empty_plan(&self) -> Plan {
        let mut facts = Facts::new(Arc::new(self.state.clone()), "a".parse().unwrap(), 1000);
        facts.is_linked = true;
        facts.nodes.values_mut().for_each(|node| node.pool.clone_from(&self.pool));
        let node = LocalNode { name: "a".parse().unwrap(), is_in_pair: true, has_floating_addresses: false };
        Plan::new(facts, node, Caller { accepts_loss: self.accepts_loss, ..Caller::NODE })
    }

    fn plan<P: Planner>(&self, request: &P) -> Result<Plan, Refusal> {
        Ok(self.outcome(request)?.0)
    }

    /// The plan once its reads are answered. Its steps are still due.
    fn outcome<P: Planner>(&self, request: &P) -> Result<(Plan, P::Outcome), Refusal> {
        let mut answers = Answers::default();
        loop {
            let mut plan = self.empty_plan();
            (plan.answers, plan.purpose) = (answers, P::PURPOSE);
            match request.plan(&mut plan) {
                Err(Refusal::Unanswered(_)) => {}
                planned => {
                    let outcome = planned?;
                    plan.assess()?;
                    return plan.check_consent().map(|()| (plan, outcome));
                }
            }
            let questions = plan.take_reads();
            answers = plan.answers;
            for question in questions {
                let adding = std::pin::pin!(
                    answers.add(question, |question| std::future::ready(Ok(self.answer(question))))
                );
                assert!(
                    adding.poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_ready()
                );
            }
        }
    }

    fn answer(&self, question: Question) -> Arc<dyn Any + Send + Sync> {
        use crate::questions::{PoolQuestion as Pool, SiteQuestion as Site};
        match question {
            Question::Pool(Pool::report() | Pool::report_in_time()) => Arc::new(self.report.clone()),
            Question::Pool(Pool::await_inventory() | Pool::check_fits(_)) => Arc::new(()),
            Question::Pool(Pool::snapshots(id)) => {
                let own = self.snapshots.iter().filter(|snapshot| snapshot.volume == id);
                Arc::new(Arc::<[_]>::from_iter(own.cloned()))
            }
            Question::Pool(Pool::protection_time(_)) => Arc::new(1000_u64),
            Question::Pool(Pool::is_short_of_space() | Pool::is_being_cloned(_)) => Arc::new(false),
            Question::Site(Site::other_pool()) => Arc::new(self.other_pool.clone()),
            Question::Pool(Pool::check_not_source(_)) => Arc::new(()),
            Question::Pool(Pool::stored_snapshots(id)) => {
                let own = self.snapshots.iter().filter(|snapshot| snapshot.volume == id);
                Arc::new(Vec::from_iter(own.map(|snapshot| snapshot.record.clone())))
            }
            Question::Pool(Pool::expansion(..)) => Arc::new(gemel_node::engine::ExpansionPlan {
                capacity_bytes: (1000, 2000),
                ..Default::default()
            }),
            Question::Site(Site::snapshots_named(volumes, name)) => {
                let known = volumes.into_iter().zip(&self.snapshots).map(|(volume, snapshot)| Snapshot {
                    volume,
                    name: name.clone(),
                    protected_until_ms: snapshot.record.protected_until_unix_ms,
                    ..Default::default()
                });
                Arc::new(Vec::from_iter(known))
            }
            Question::Site(Site::reports()) => Arc::new(Arc::new(self.empty_plan().facts)),
            Question::Site(Site::is_importing(_)) => Arc::new(true),
            Question::Site(Site::time_zone()) => Arc::new(None::<String>),
            Question::Site(
                Site::reclaim_space() | Site::await_imports(_) | Site::drop_unused_snapshots(_),
            ) => Arc::new(()),
            Question::Site(Site::sessions(volumes)) => {
                let used = volumes.into_iter().filter(|id| id.0 == 1 && self.sessions > 0);
                Arc::new(BTreeMap::from_iter(used.map(|id| (id, self.sessions))))
            }
            question => panic!("{question:?}"),
        }
    }

    /// Gives `db` a snapshot.
    fn with_snapshot(mut self, name: &str, protected_until_unix_ms: Option<u64>) -> Self {
        let id = self.snapshots.len() as u64 + 1;
        let (name, kind) = (name.to_owned(), SnapshotKind::Manual);
        let record =
            SnapshotRecord { id, name, taken_unix_ms: 1, protected_until_unix_ms, kind, group: None };
        self.snapshots.push(VolumeSnapshot {
            volume: VolumeId(1),
            version: Version { epoch: 0, sequence: id },
            record,
        });
        self
    }

    /// Commits a request. Returns `changed`, `unchanged` or the code of the refusal.
    fn call(&mut self, request: &impl Planner) -> String {
        match self.plan(request) {
            Ok(plan) if plan.commands().is_empty() => "unchanged".to_owned(),
            Ok(plan) => {
                self.apply(commit(&plan)).unwrap();
                "changed".to_owned()
            }
            Err(refusal) => refusal.to_message().id().to_owned(),
        }
    }

    /// Tries each request on a copy.
    #[track_caller]
    fn check<P: Planner + std::fmt::Debug>(&self, table: impl IntoIterator<Item = (P, &'static str)>) {
        for (request, expected) in table {
            assert_eq!(self.clone().call(&request), expected, "{request:?}");
        }
    }
}

fn commit(plan: &Plan) -> Command {
    Command::Commit { revision: plan.facts.state.revision(), commands: plan.commands().to_vec() }
}

fn create(name: &str) -> CreateVolumeRequest {
    CreateVolumeRequest { name: name.to_owned(), size_bytes: GIB, ..Default::default() }
}

fn set(name: &str) -> SetVolumeRequest {
    SetVolumeRequest { name: name.to_owned(), ..Default::default() }
}

fn allow(initiator: &str, read_only: Option<bool>) -> AllowAccessRequest {
    AllowAccessRequest {
        volume: "db".to_owned(),
        initiator: initiator.to_owned(),
        read_only,
        ..Default::default()
    }
}

#[test]
fn creating() {
    let reserving = CreateVolumeRequest { reserved_bytes: GIB, ..create("new") };
    Site::new().check([
        (create("new"), "changed"),
        (create("db"), "volume-exists"),
        (CreateVolumeRequest { if_not_exists: true, ..create("db") }, "unchanged"),
        (CreateVolumeRequest { if_not_exists: true, iops_limit: 500, ..create("db") }, "changed"),
        (
            CreateVolumeRequest { if_not_exists: true, size_bytes: 2 * GIB, ..create("db") },
            "volume-exists-with-other-properties",
        ),
        (
            CreateVolumeRequest { local: true, mirrored: Some(true), ..create("new") },
            "request-fields-conflict",
        ),
        (
            CreateVolumeRequest { local: true, primary: "b".to_owned(), ..create("new") },
            "local-volume-on-wrong-node",
        ),
        (reserving.clone(), "space-reservation-needs-peer"),
    ]);
    let pool = Some(PoolFacts { capacity_bytes: GIB / 2, ..Default::default() });
    Site { pool, ..Site::new() }.check([(reserving, "space-reservation-too-large")]);
}

#[test]
fn resizing() {
    let resize = |name: &str, size_bytes, add_bytes, shrink| ResizeVolumeRequest {
        name: name.to_owned(),
        size_bytes,
        add_bytes,
        shrink,
    };
    Site::new().check([
        (resize("db", 2 * GIB, 0, false), "changed"),
        (resize("db", 0, GIB, false), "changed"),
        (resize("db", GIB, 0, false), "unchanged"),
        (resize("db", GIB / 2, 0, true), "changed"),
        (resize("db", 2 * GIB, GIB, false), "request-fields-conflict"),
        (resize("mail", 2 * GIB, 0, false), "volume-served-by-other-node"),
    ]);
    assert!(Site::new().plan(&resize("db", GIB / 2, 0, false)).is_err());
}

#[test]
fn settings() {
    Site::new().check([
        (set("db"), "unchanged"),
        (SetVolumeRequest { iops: Some(500), iops_limit: Some(500), ..set("db") }, "changed"),
        (SetVolumeRequest { iops: Some(500), iops_limit: Some(600), ..set("db") }, "request-fields-conflict"),
        (SetVolumeRequest { quota_bytes: Some(1), ..set("db") }, "quota-or-reservation-too-small"),
        (SetVolumeRequest { protocol: "fc".to_owned(), ..set("db") }, "protocol-invalid"),
    ]);
}

#[test]
fn settings_and_a_size_are_one_commit() {
    let mut site = Site::new();
    let request = SetVolumeRequest { iops: Some(500), size_bytes: Some(2 * GIB), ..set("db") };
    let revision = site.state.revision();
    assert_eq!(site.call(&request), "changed");
    let record = site.state.volume(&"db".parse().unwrap()).unwrap();
    assert_eq!((record.limits.iops, record.size_bytes, site.state.revision()), (500, 2 * GIB, revision + 1));
}

#[test]
fn moving() {
    let to = |name: &str, to: &str| MoveVolumeRequest { name: name.to_owned(), to: to.to_owned() };
    Site::new().check([
        (to("db", "a"), "unchanged"),
        (to("db", "c"), "move-node-not-found"),
        (to("mail", "a"), "volume-served-by-other-node"),
    ]);
}

#[test]
fn access() {
    let mut site = Site::new();
    assert_eq!(site.call(&allow(INITIATOR, Some(true))), "changed");
    site.check([
        (allow(INITIATOR, None), "unchanged"),
        (allow(INITIATOR, Some(false)), "changed"),
        (AllowAccessRequest { exclusive: true, ..allow(INITIATOR, None) }, "lun-condition-without-lun"),
        (AllowAccessRequest { lun: "first".to_owned(), ..allow(INITIATOR, None) }, "lun-text-invalid"),
    ]);
    let deny = |volume: &str| DenyAccessRequest {
        volume: volume.to_owned(),
        initiator: INITIATOR.to_owned(),
        ..Default::default()
    };
    site.check([
        (deny("db"), "changed"),
        (deny("mail"), "access-entry-not-found"),
        (deny("db@monday"), "snapshot-not-exported"),
    ]);
    // Without its own entry, the initiator could write like everyone.
    assert_eq!(site.call(&allow("*", Some(false))), "changed");
    site.check([(deny("db"), "access-would-widen")]);
    Site { accepts_loss: true, ..site }.check([(deny("db"), "changed")]);
}

#[test]
fn cluster_settings() {
    let limit =
        |bytes| ChangeSettingsRequest { resync_limit_bytes_per_second: Some(bytes), ..Default::default() };
    Site::new().check([
        (limit(0), "unchanged"),
        (limit(1000), "resync-limit-too-low"),
        (limit(GIB), "changed"),
    ]);
}

#[test]
fn a_plan_has_no_batch_in_a_format_without_batches() {
    let mut stored = serde_json::to_value(Site::new().state).unwrap();
    stored["format"] = 20.into();
    let site = Site { state: serde_json::from_value(stored).unwrap(), ..Site::new() };
    assert_eq!(site.state.format(), 20);
    let plan = site.plan(&SetMaintenanceRequest { node: "b".to_owned(), on: false }).unwrap();
    assert!(matches!(plan.change(), Change::Commands(commands) if commands.is_empty()));
}

#[test]
fn disks() {
    let disk = |slot: u8, state| DiskReport {
        id: format!("id{slot}"),
        path: format!("/dev/sd{slot}"),
        slot: Some(slot),
        state,
        health: (slot == 1).then(|| gemel_node::disk_health::Health::Failing("why".into())),
        ..Default::default()
    };
    let fail = |name: &str, force, second| {
        let mut site = Site::new();
        let pool = &mut Arc::make_mut(&mut site.report).pool;
        (pool.disks, pool.redundancy) =
            (vec![disk(0, DiskState::Ok), disk(1, second), disk(2, DiskState::Ok)], 1);
        match site
            .plan(&FailDiskRequest { disk: name.to_owned(), force, ..Default::default() })
            .as_ref()
            .map(Plan::pool_action)
        {
            Err(refusal) => refusal.to_message().id().to_owned(),
            Ok(Some(PoolAction::Disks(DiskChange::Fail { disk, .. }))) => disk.clone(),
            Ok(other) => format!("{other:?}"),
        }
    };
    for (name, force, second, expected) in [
        ("1", false, DiskState::Ok, "id1"),
        ("/dev/sd1", false, DiskState::Ok, "id1"),
        ("id0", false, DiskState::Ok, "disk-fail-beside-failing-disk"),
        ("id0", true, DiskState::Ok, "id0"),
        ("id1", false, DiskState::Missing, "disk-already-out-of-service"),
        ("id1", true, DiskState::Missing, "None"),
        ("id1", true, DiskState::Spare, "disk-not-in-pool"),
    ] {
        assert_eq!(fail(name, force, second), expected, "{name} {force} {second:?}");
    }
}

fn delete(name: &str) -> DeleteVolumeRequest {
    DeleteVolumeRequest { name: name.to_owned(), ..Default::default() }
}

fn clone(snapshot: &str, name: &str) -> CloneVolumeRequest {
    CloneVolumeRequest {
        volume: "db".to_owned(),
        snapshot: snapshot.to_owned(),
        name: name.to_owned(),
        ..Default::default()
    }
}

#[test]
fn deleting() {
    Site::new().check([(delete("db"), "changed"), (delete("mail"), "volume-served-by-other-node")]);
    Site { sessions: 1, ..Site::new() }.check([
        (delete("db"), "volume-delete-has-sessions"),
        (DeleteVolumeRequest { force: true, ..delete("db") }, "changed"),
    ]);
    Site::new().with_snapshot("expired", Some(999)).check([(delete("db"), "changed")]);
    let mut held = Site::new().with_snapshot("audit", Some(5000));
    held.check([(delete("db"), "snapshot-still-protected")]);
    assert_eq!(held.call(&DeleteVolumeRequest { deferred: true, purge: true, ..delete("db") }), "changed");
    assert_eq!(
        held.state.volume_by_id(VolumeId(1)).unwrap().retained().unwrap().protected_until_ms,
        Some(5000)
    );
}

#[test]
fn a_relabelling_asks_no_node_for_its_report() {
    let label =
        |value: &str| SetVolumeRequest { labels: [("app".to_owned(), value.to_owned())].into(), ..set("db") };
    let mut site = Site::new();
    assert_eq!(site.call(&label("epr")), "changed");
    let plan = site.plan(&label("lab")).unwrap();
    assert!(matches!(plan.commands()[1], Command::KeepLabels(_)));
    assert!(!plan.needs_reports());
}

#[test]
fn many_volumes_change_together_or_not_at_all() {
    let mut site = Site::new().with_snapshot("daily", None);
    assert_eq!(site.call(&clone("daily", "copy")), "changed");
    let deleting = |names: &[&str]| Together(names.iter().map(|name| delete(name)).collect());
    site.check([
        (deleting(&["copy", "db"]), "changed"),
        (deleting(&["db", "copy"]), "volume-has-clones"),
        (deleting(&["copy", "mail"]), "volume-served-by-other-node"),
    ]);
    let allowing = |names: [&str; 2]| {
        Together(
            names.map(|name| AllowAccessRequest { volume: name.to_owned(), ..allow(INITIATOR, None) }).into(),
        )
    };
    site.check([(allowing(["db", "mail"]), "changed"), (allowing(["db", "other"]), "volume-not-found")]);
}

#[test]
fn cloning() {
    let mut site = Site::new().with_snapshot("daily", None).with_snapshot("weekly", None);
    assert_eq!(site.call(&clone("daily", "copy")), "changed");
    site.check([
        (clone("hourly", "new"), "snapshot-name-not-found"),
        (clone("daily", "copy"), "volume-exists"),
        (CloneVolumeRequest { if_not_exists: true, ..clone("daily", "copy") }, "unchanged"),
        (CloneVolumeRequest { if_not_exists: true, ..clone("weekly", "copy") }, "volume-exists"),
        (CloneVolumeRequest { size_bytes: GIB / 2, ..clone("daily", "new") }, "clone-smaller-than-origin"),
        (CloneVolumeRequest { at_ms: Some(1), ..clone("daily", "new") }, "clone-source-ambiguous"),
    ]);
    let steps = |snapshot| site.plan(&clone(snapshot, "new")).unwrap().take_steps().len();
    assert_eq!(
        [steps("daily"), steps("")],
        [0, 1],
        "only a clone of the present contents takes a snapshot first"
    );
}

#[test]
fn snapshots() {
    let mut site = Site::new().with_snapshot("daily", None).with_snapshot("audit", Some(5000));
    assert_eq!(site.call(&clone("daily", "copy")), "changed");
    let remove = |name: &str, deferred| DeleteSnapshotRequest {
        volume: "db".to_owned(),
        name: name.to_owned(),
        deferred,
    };
    site.check([
        (remove("audit", true), "snapshot-still-protected"),
        (remove("daily", false), "snapshot-needed-by-clone"),
        (remove("daily", true), "changed"),
    ]);
    assert_eq!(site.call(&delete("copy")), "changed");
    site.check([(remove("daily", false), "changed")]);
    let take = |name: &str, if_not_exists, protected_until_ms| CreateSnapshotRequest {
        volume: "db".to_owned(),
        name: name.to_owned(),
        if_not_exists,
        protected_until_ms,
        ..Default::default()
    };
    site.check([
        (take("daily", false, None), "volume-snapshot-exists"),
        (take("daily", true, None), "unchanged"),
        (take("daily", true, Some(5000)), "volume-snapshot-exists"),
        (take("new", false, Some(999)), "protection-date-in-past"),
    ]);
    let roll_back =
        RollBackSnapshotRequest { volume: "db".to_owned(), name: "daily".to_owned(), ..Default::default() };
    Site { sessions: 2, ..site }.check([(roll_back, "rollback-volume-has-sessions")]);
}

#[test]
fn one_rule_admits_the_space_of_reservations_and_of_undoing_an_import() {
    let used = BTreeMap::from([(VolumeId(1), 600 << 20)]);
    let pool = PoolFacts {
        capacity_bytes: GIB,
        stored_bytes: used.clone(),
        current_bytes: used,
        ..Default::default()
    };
    let site = Site { pool: Some(pool), accepts_loss: true, ..Site::new() };
    let reserve =
        |bytes| SetVolumeRequest { name: "db".to_owned(), reserved_bytes: Some(bytes), ..Default::default() };
    site.check([(reserve(GIB), "changed"), (reserve(GIB + (1 << 20)), "space-reservation-too-large")]);
    let with = |pool| Site { pool: Some(pool), ..Site::new() };
    let empty = PoolFacts { capacity_bytes: GIB, ..Default::default() };
    with(PoolFacts { used_bytes: GIB / 2, ..empty.clone() })
        .check([(reserve(GIB / 4 * 3), "space-reservation-too-large")]);
    with(PoolFacts { is_offline: true, ..empty }).check([(reserve(GIB), "space-reservation-needs-peer")]);
    let import =
        |atomic| WriteVolumeRequest { volume: "db".to_owned(), atomic, clear: true, ..Default::default() };
    site.check([(import(true), "import-undo-needs-space"), (import(false), "unchanged")]);
    Site { sessions: 1, ..site }.check([(import(false), "volume-has-sessions")]);
}

#[test]
fn an_import_keeps_out_what_would_see_or_cut_off_its_data() {
    use gemel_cluster::state::import::{Import, ImportPhase};
    let mut site = Site::new().with_snapshot("daily", None);
    let import = Some(Import { id: 1, is_new_volume: false, phase: ImportPhase::Writing });
    site.apply(Command::SetImport { volume: VolumeId(1), expected: None, import }).unwrap();
    let db = || "db".to_owned();
    let resize = |size_bytes| ResizeVolumeRequest { name: db(), size_bytes, shrink: true, add_bytes: 0 };
    site.check([(resize(GIB / 2), "volume-import-in-progress"), (resize(2 * GIB), "changed")]);
    site.check([(
        RenameVolumeRequest { name: db(), new_name: "new".to_owned() },
        "volume-import-in-progress",
    )]);
    site.check([(CreateSnapshotRequest { volume: db(), ..Default::default() }, "import-unfinished")]);
    site.check([(
        CloneVolumeRequest { volume: db(), name: "copy".to_owned(), ..Default::default() },
        "import-unfinished",
    )]);
    site.check([(
        RollBackSnapshotRequest { volume: db(), name: "daily".to_owned(), ..Default::default() },
        "import-unfinished",
    )]);
    site.check([(
        WriteVolumeRequest { volume: db(), atomic: true, clear: true, ..Default::default() },
        "import-unfinished",
    )]);
}

#[test]
fn a_volume_is_not_lost_while_it_waits_for_its_pool_or_its_start() {
    for (has_failed, is_pool_offline, is_kept) in
        [(false, false, true), (true, false, false), (true, true, true)]
    {
        let mut site = Site::new();
        Arc::make_mut(&mut site.report).failures.extend(has_failed.then(|| (VolumeId(1), "no data".into())));
        Arc::make_mut(&mut site.report).pool.offline = is_pool_offline;
        assert_eq!(site.call(&delete("db")), "changed");
        assert_eq!(site.state.deleted_volumes().count() == 1, is_kept, "{has_failed} {is_pool_offline}");
    }
}

#[test]
fn existing_snapshots_do_not_pass_for_better_protected_ones() {
    let compared = |known: [Option<u64>; 2], protected_until_ms| {
        let site = Site::new().with_snapshot("of-db", known[0]).with_snapshot("of-mail", known[1]);
        let (volumes, name) = (vec!["db".to_owned(), "mail".to_owned()], "audit".to_owned());
        let request = CreateSnapshotGroupRequest {
            volumes,
            name,
            protected_until_ms,
            if_not_exists: true,
            ..Default::default()
        };
        site.plan(&request).map(|plan| plan.warnings().len()).ok()
    };
    assert_eq!(compared([Some(5000), None], Some(5000)), None);
    assert_eq!(compared([Some(5000), Some(4000)], Some(5000)), Some(1));
    assert_eq!(compared([Some(5000), Some(6000)], Some(5000)), Some(0));
    assert_eq!(compared([Some(5000), None], None), Some(0));
}

#[test]
fn expanding() {
    Site::new().check([(
        ExpandPoolRequest { paths: vec!["sdb".to_owned()], ..Default::default() },
        "disk-path-not-absolute",
    )]);
    for (capacity_bytes, limiting) in [(1000, ("b", 1000)), (1990, ("", 0)), (3000, ("", 0))] {
        let site = Site {
            other_pool: Some(Pool { node: "b".to_owned(), capacity_bytes, ..Default::default() }),
            ..Site::new()
        };
        let (_, expansion) = site.outcome(&ExpandPoolRequest::default()).unwrap();
        assert_eq!((expansion.limiting_node.as_str(), expansion.limiting_capacity_bytes), limiting);
    }
}

#[test]
fn a_commit_needs_the_configuration_that_its_plan_has_read() {
    let mut site = Site::new();
    let plans = ["one", "other"].map(|name| site.plan(&create(name)).unwrap());
    site.apply(Command::RecordWatermarks { watermarks: Default::default() }).unwrap();
    assert_eq!(plans.map(|plan| site.apply(commit(&plan))), [Ok(()), Err(Rejection::StalePlan)]);
}
