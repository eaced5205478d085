//! The services of a single node, with a test in the place of the data plane.

use std::path::Path;

use tokio::runtime::Runtime;
use tokio::sync::mpsc::Receiver;

use super::attention::Kind;
use super::data_plane::REPORT_TIMEOUT;
use super::*;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::PolicyName;
use gemel_cluster::state::policy::{DAY_SECONDS, PolicyCommand, PolicyRules, PolicySchedule};
use gemel_cluster::state::recovery::Inventory;
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_cluster::state::volume::{Redundancy, SectorSize};
use gemel_cluster::state::{ClusterUuid, Command};
use gemel_node::engine::{
    DiskReport, DiskState, EngineReport, ExpansionPlan, PoolReport, Request, VolumeSnapshot,
};
use gemel_node::event_log::{self, EventWriter};
use gemel_plan::{Plan, Planner};
use gemel_rpc::management::{self as messages, Health, VolumeState};
use gemel_store_api::pool::TierPolicy;
use gemel_volume::SnapshotError;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// A single node, and the receiver of its requests to the data plane.
fn node(place: &Path) -> (Control, Receiver<Request>, EventWriter, Runtime) {
    let records = Arc::new(StateDirectory::open(place).unwrap());
    let (events, log, writer) = event_log::open(records.clone(), 10).unwrap();
    let text = "node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\", \"/dev/y\"]\n";
    let config = Config::parse(Path::new("gemeld.toml"), text).unwrap();
    let (engine, requests) = EngineHandle::channel();
    let control = Control::open(&config, records, engine, (events, log), None).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    (control, requests, writer, runtime)
}

/// Answers one request for a report, of a pool with this disk.
async fn answer_once(requests: &mut Receiver<Request>, disk: DiskReport) {
    let pool = PoolReport { disks: vec![disk], ..PoolReport::default() };
    if let Some(Request::Report(_, reply)) = requests.recv().await {
        reply.send(Ok(Box::new(EngineReport { pool, ..EngineReport::default() }))).unwrap();
    }
}

fn create_data() -> Command {
    Command::CreateVolume {
        name: "data".parse().unwrap(),
        size_bytes: 64 << 20,
        sector: SectorSize::new(512, 4096).unwrap(),
        redundancy: Redundancy::Local,
        primary: "a".parse().unwrap(),
        created_unix_ms: 1,
    }
}

#[test]
fn a_status_does_not_wait_for_a_data_thread_that_hangs() {
    let place = tempfile::tempdir().unwrap();
    let (control, mut requests, _writer, runtime) = node(place.path());
    let kinds = |status: &messages::Status| -> Vec<String> {
        status.attention.iter().map(|item| item.kind.clone()).collect()
    };
    // The data plane answers once and then hangs.
    let disk = DiskReport { id: "1".to_owned(), state: DiskState::Failed, ..DiskReport::default() };
    let answer = answer_once(&mut requests, disk);
    let (status, ()) = runtime.block_on(async { tokio::join!(control.monitor.status(), answer) });
    assert_eq!(kinds(&status.unwrap()), [Kind::DiskOutOfService.name()]);
    let status = runtime.block_on(control.monitor.status()).unwrap();
    // The pool's alert stays active.
    assert_eq!(kinds(&status), [Kind::DataServiceSilent.name(), Kind::DiskOutOfService.name()]);
    assert_eq!((status.health(), status.pools.len()), (Health::Degraded, 0));

    // A data plane that has exited is an error, except during shutdown.
    drop(requests);
    assert!(runtime.block_on(control.monitor.status()).is_err());
    control.data_plane.begin_stop();
    let status = runtime.block_on(control.monitor.status()).unwrap();
    assert_eq!(kinds(&status), [Kind::DiskOutOfService.name()]);
}

#[test]
fn listing_volumes_does_not_wait_for_a_hung_data_plane() {
    let place = tempfile::tempdir().unwrap();
    let (control, _requests, _writer, runtime) = node(place.path());
    let (volume, volumes, snapshots, known) = runtime.block_on(async {
        control.core.apply(vec![create_data()]).await.unwrap();
        let known = tokio::time::timeout(2 * REPORT_TIMEOUT, control.volumes.volume("data"));
        tokio::join!(
            control.volumes.look_at_volume("data"),
            control.volumes.volumes(),
            control.snapshots.snapshots("data"),
            known
        )
    });
    let volume = volume.unwrap();
    assert_eq!((volume.state(), volume.size_bytes), (VolumeState::Offline, 64 << 20));
    assert_eq!(volume.trouble, "the data service on node a is not responding");
    assert_eq!(volumes.unwrap(), [volume]);
    assert!(matches!(snapshots, Err(Refusal::Silent(_))));
    assert!(known.is_err(), "a caller that needs the session count must wait");
}

#[test]
fn a_hung_data_plane_gives_last_known_disks_but_no_stale_pool() {
    let place = tempfile::tempdir().unwrap();
    let (control, mut requests, _writer, runtime) = node(place.path());
    let look = || {
        runtime.block_on(async { tokio::join!(control.disks.look_at_disks(), control.disks.look_at_pool()) })
    };
    assert!(matches!(look(), (Err(Refusal::Silent(_)), Err(Refusal::Silent(_)))));
    while requests.try_recv().is_ok() {}
    let disk = DiskReport { id: "1".to_owned(), ..DiskReport::default() };
    runtime
        .block_on(async { tokio::join!(control.data_plane.report(), answer_once(&mut requests, disk)) })
        .0
        .unwrap();
    let (disks, pool) = look();
    let disks = disks.unwrap();
    assert_eq!((disks.len(), disks[0].id.as_str()), (1, "1"));
    assert_eq!(disks[0].reason, "the data service on node a is not responding");
    assert!(matches!(pool, Err(Refusal::Silent(_))));
}

#[test]
fn scrub_status_does_not_wait_for_the_data_plane_but_scrub_start_does() {
    let place = tempfile::tempdir().unwrap();
    let (control, _requests, _writer, runtime) = node(place.path());
    let request = messages::ControlScrubRequest { action: "start".to_owned(), ..Default::default() };
    let (status, start) = runtime.block_on(async {
        tokio::join!(
            tokio::time::timeout(2 * REPORT_TIMEOUT, control.disks.scrub()),
            tokio::time::timeout(2 * REPORT_TIMEOUT, control.commits.carry_out(|plan| request.plan(plan)))
        )
    });
    assert!(matches!(status, Ok(Err(Refusal::Silent(_)))));
    assert!(start.is_err(), "it is not known whether the scrub has started");
}

/// Runs `test` on a single node without a fast tier. Returns the tier policies that its data plane received.
fn on_a_node(test: impl AsyncFnOnce(&Control)) -> Vec<TierPolicy> {
    let place = tempfile::tempdir().unwrap();
    let (control, mut requests, _writer, runtime) = node(place.path());
    let mut policies = Vec::new();
    runtime.block_on(control.inventory.report_pool(empty_pool(), Default::default())).unwrap();
    let data_plane = async {
        while let Some(request) = requests.recv().await {
            match request {
                Request::Report(_, reply) => drop(reply.send(Ok(Box::default()))),
                Request::Follow(following, reply) => {
                    policies.extend(following.state.volumes().map(|record| record.tier));
                    drop(reply.send(Ok(Default::default())));
                }
                Request::ExpandPool(.., reply) => {
                    let plan = ExpansionPlan {
                        capacity_bytes: (1000, 2000),
                        parity: (1, 1),
                        ..ExpansionPlan::default()
                    };
                    drop(reply.send(Ok(plan)));
                }
                _ => {}
            }
        }
    };
    runtime.block_on(async {
        tokio::select! {
            () = test(&control) => {}
            () = data_plane => panic!("the request queue was closed"),
        }
    });
    // The same policy may be sent again.
    policies.dedup();
    policies
}

fn empty_pool() -> Inventory {
    Inventory { pool: ClusterUuid([1; 16]), last_volume_id: 0, is_rolled_back: false, volumes: [].into() }
}

#[test]
fn a_tier_policy_reaches_the_data_plane_even_without_a_fast_tier() {
    let policies = on_a_node(async |control| {
        let (name, tier) = ("data".to_owned(), "ssd".to_owned());
        let create = messages::CreateVolumeRequest { name, size_bytes: 1 << 30, tier, ..Default::default() };
        let id = control.commits.carry_out(|plan| create.plan(plan)).await.unwrap().id;
        control.volumes.serve(id).await.unwrap();
        let volume = control.volumes.volume_by_id(id).await.unwrap();
        assert_eq!(volume.tier, "fast");
        assert!(volume.tier_note.contains("no effect yet"), "{}", volume.tier_note);
        let set = async |tier: &str| {
            let (name, tier) = ("data".to_owned(), tier.to_owned());
            let request = messages::SetVolumeRequest { name, tier, ..Default::default() };
            control.commits.carry_out(|plan| request.plan(plan)).await?;
            control.data_plane.catch_up().await?;
            control.volumes.volume_by_id(id).await
        };
        assert_eq!(set("").await.unwrap().tier, "fast");
        assert!(matches!(set("tape").await, Err(Refusal::Invalid(_))));
        let volume = set("auto").await.unwrap();
        assert_eq!((volume.tier.as_str(), volume.tier_note.as_str()), ("auto", ""));
    });
    assert_eq!(policies, [TierPolicy::Fast, TierPolicy::Auto]);
}

#[test]
fn a_node_joins_no_group_whose_leader_knows_another_epoch() {
    let place = tempfile::tempdir().unwrap();
    let (control, _requests, _writer, runtime) = node(place.path());
    runtime.block_on(control.core.apply(vec![create_data()])).unwrap();
    let join = |placement: Option<&str>| {
        let mut leader = tonic::metadata::MetadataMap::new();
        placement.map(|placement| leader.insert("gemel-group-placement", placement.parse().unwrap()));
        control.snapshots.check_placement(&["data".to_owned()], &leader)
    };
    assert!(join(Some("1:0")).is_ok() && join(None).is_err());
    assert!(matches!(join(Some("1:1")), Err(Refusal::Elsewhere(_))));
}

#[test]
fn a_plan_is_made_again_if_the_configuration_has_changed_meanwhile() {
    on_a_node(async |control| {
        let is_overtaken = std::sync::atomic::AtomicBool::new(false);
        let create = |plan: &mut Plan| {
            // The same command would be accepted in either state.
            let name = format!("after-{}", plan.state().volumes().count());
            messages::CreateVolumeRequest { name, size_bytes: 1 << 30, ..Default::default() }.plan(plan)?;
            if !is_overtaken.swap(true, std::sync::atomic::Ordering::Relaxed) {
                futures::FutureExt::now_or_never(control.core.apply(vec![create_data()])).unwrap().unwrap();
            }
            Ok(())
        };
        control.commits.carry_out(create).await.unwrap();
        let names = Vec::from_iter(control.core.state().volumes().map(|record| record.name.to_string()));
        assert_eq!(names, ["data", "after-1"]);
    });
}

#[test]
fn periodic_work_that_hangs_in_all_slots_holds_up_no_other() {
    let place = tempfile::tempdir().unwrap();
    let (control, _requests, _writer, runtime) = node(place.path());
    let runner = gemel_jobs::Runner { second: std::time::Duration::from_millis(20), ..control.runner() };
    let work = async |number| if number < 100 { std::future::pending().await } else { number };
    let (mut numbers, (sender, mut results)) = (0..=100, tokio::sync::mpsc::unbounded_channel());
    let due = |ended: Vec<u32>| {
        ended.into_iter().for_each(|number| sender.send(number).unwrap());
        numbers.by_ref().map(work).collect()
    };
    runtime.block_on(async {
        tokio::select! {
            () = runner.fan_out(due) => unreachable!(),
            first = results.recv() => assert_eq!(first, Some(100)),
        }
    });
}

#[test]
fn the_surplus_snapshots_of_a_policy_expire_although_none_can_be_taken() {
    let place = tempfile::tempdir().unwrap();
    let (control, mut requests, _writer, runtime) = node(place.path());
    let (name, volume): (PolicyName, _) = ("daily".parse().unwrap(), VolumeId(1));
    let interval = SnapshotSchedule { every_seconds: DAY_SECONDS, keep: 2, protect_seconds: 0 };
    let schedule =
        PolicySchedule { interval, at_minute: 0, later_minutes: [].into(), weekdays: 0, day_of_month: 0 };
    let mut stored = Vec::from_iter((1..=4).map(|id| {
        let record = SnapshotRecord {
            id,
            name: id.to_string(),
            taken_unix_ms: now_ms() - (10 - id) * DAY_SECONDS * 1000,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Manual,
            group: Some(schedule.mark(&name)),
        };
        VolumeSnapshot { volume, version: Version { epoch: 1, sequence: id }, record }
    }));
    let rules =
        PolicyRules { schedules: vec![schedule], time_zone: "UTC".to_owned(), ..PolicyRules::default() };
    let commands = vec![
        create_data(),
        Command::Policies(PolicyCommand::Set { name: name.clone(), rules }),
        Command::Policies(PolicyCommand::Attach {
            name,
            volumes: [volume].into(),
            labels: [].into(),
            is_on: true,
        }),
    ];
    runtime.block_on(control.core.apply(commands)).unwrap();
    let data_plane = async {
        while let Some(request) = requests.recv().await {
            match request {
                Request::ListSnapshots(.., reply) => {
                    drop(reply.send(Ok(stored.iter().map(|snapshot| (snapshot.clone(), None)).collect())))
                }
                Request::TakeSnapshots(.., reply) => drop(reply.send(Err(SnapshotError::TimedOut.into()))),
                Request::DropSnapshot(_, version, _, reply) => {
                    stored.retain(|snapshot| snapshot.version != version);
                    drop(reply.send(Ok(())));
                }
                _ => {}
            }
        }
    };
    let has_failed = async {
        while control.policies.errors(&control.core.state()).is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    runtime.block_on(async {
        tokio::select! {
            () = has_failed => {}
            () = control.policies.follow_schedules(control.runner(), async |_, _| Ok(Vec::new())) => unreachable!(),
            () = data_plane => panic!("the request queue was closed"),
        }
    });
    assert_eq!(Vec::from_iter(stored.iter().map(|snapshot| snapshot.record.id)), [3, 4]);
}
