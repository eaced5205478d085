//! The rules of the plans, as tables of requests and what comes of them.

use std::sync::Arc;

use crate::disks::PoolAction;
use crate::{Caller, LocalNode, Plan, Planner, Refusal};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Rejection};
use gemel_message::ToMessage;
use gemel_model::facts::Facts;
use gemel_model::impact::Change;
use gemel_node::engine::{DiskChange, DiskReport, DiskState};
use gemel_rpc::management::*;

const GIB: u64 = 1 << 30;
const INITIATOR: &str = "iqn.2026-01.org.example:esx";

/// A pair whose node `a` makes the plans. It serves `db`, and `b` serves `mail`.
#[derive(Clone)]
struct Site {
    state: ControlState,
    accepts_loss: bool,
}

impl Site {
    fn new() -> Self {
        let mut site = Self { state: ControlState::new(), accepts_loss: false };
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
        let mut facts = Facts::new(Arc::new(self.state.clone()), 1000);
        facts.is_linked = true;
        let node = LocalNode { name: "a".parse().unwrap(), is_in_pair: true, has_floating_addresses: false };
        Plan::new(facts, node, Caller { accepts_loss: self.accepts_loss, ..Caller::NODE })
    }

    fn plan<P: Planner>(&self, request: &P) -> Result<Plan, Refusal> {
        let mut plan = self.empty_plan();
        request.plan(&mut plan)?;
        plan.assess()?;
        plan.check_consent(P::PURPOSE)?;
        Ok(plan)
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
        (CreateVolumeRequest { reserved_bytes: GIB, ..create("new") }, "space-reservation-too-large"),
    ]);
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
    let site = Site { state: serde_json::from_value(stored).unwrap(), accepts_loss: false };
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
        ..Default::default()
    };
    let fail = |name: &str, force, second| {
        let mut plan = Site::new().empty_plan();
        plan.input.report.pool.disks = vec![disk(0, DiskState::Ok), disk(1, second), disk(2, DiskState::Ok)];
        plan.input.report.pool.redundancy = 1;
        plan.input.failing_paths = ["/dev/sd1".to_owned()].into();
        let planned = FailDiskRequest { disk: name.to_owned(), force, ..Default::default() }.plan(&mut plan);
        match (planned, plan.pool_action()) {
            (Err(refusal), _) => refusal.to_message().id().to_owned(),
            (_, Some(PoolAction::Disks(DiskChange::Fail { disk, .. }))) => disk.clone(),
            (_, other) => format!("{other:?}"),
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

#[test]
fn a_commit_needs_the_configuration_that_its_plan_has_read() {
    let mut site = Site::new();
    let plans = ["one", "other"].map(|name| site.plan(&create(name)).unwrap());
    site.apply(Command::RecordWatermarks { watermarks: Default::default() }).unwrap();
    assert_eq!(plans.map(|plan| site.apply(commit(&plan))), [Ok(()), Err(Rejection::StalePlan)]);
}
