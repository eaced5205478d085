//! The model on a pair whose facts are written by hand.

use std::sync::Arc;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::import::{Import, ImportPhase};
use gemel_cluster::state::policy::{PolicyCommand, PolicyReplication, PolicyRules};
use gemel_cluster::state::redundancy::RedundancyCommand;
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_cluster::state::volume::{Redundancy, SectorSize};
use gemel_cluster::state::{ClusterUuid, Command, ControlState};
use gemel_jobs::{Board, Job, JobKind, Pace};
use gemel_node::disk_health::Health as DiskHealth;
use gemel_node::disks::ScrubProgress;
use gemel_node::engine::{DiskReport, DiskState, EngineReport, PoolReport};
use gemel_node::internal_requests::PoolOutlook;
use gemel_node::sessions::RefusedLogin;
use gemel_rpc::management::Attention;
use gemel_rpc::management::{Health, PoolState, Severity};

use crate::conditions::{ScrubAge, of_site};
use crate::facts::{DiskFacts, Facts, PoolFacts, Session, Target};
use crate::failure::Failure;
use crate::impact::{Change, Effect, Purpose, Verdict};
use crate::observations::Observations;
use crate::protection::{machines_of, strictest};

const GIB: u64 = 1 << 30;

fn founded(nodes: &[&str]) -> ControlState {
    let cluster = Command::CreateCluster {
        name: "site".parse().unwrap(),
        uuid: ClusterUuid([1; 16]),
        created_unix_ms: 1,
    };
    let nodes = nodes.iter().map(|name| Command::AddNode { name: node(name) });
    ControlState::founded([cluster].into_iter().chain(nodes)).unwrap()
}

/// Two pools of 100 GiB, and volume 1, which is mirrored and served by node a.
fn pair() -> Facts {
    let mut facts = Facts::new(Arc::new(founded(&["a", "b"])), node("a"), 1);
    facts.witness = Some(node("w"));
    for (name, own) in &mut facts.nodes {
        let disk = |slot: u8| DiskFacts {
            names: [format!("{name}{slot}"), format!("/dev/{slot}"), slot.to_string()],
            is_whole: true,
            ..DiskFacts::default()
        };
        let disks = (0..4).map(disk).collect();
        own.pool =
            Some(PoolFacts { capacity_bytes: 100 * GIB, parity: [1, 0], disks, ..PoolFacts::default() });
    }
    create(&mut facts, "data", Redundancy::Mirrored, 10);
    facts
}

fn node(name: &str) -> NodeName {
    name.parse().unwrap()
}

fn apply(facts: &mut Facts, command: Command) {
    let state = Arc::make_mut(&mut facts.state);
    state.apply(state.applied_index() + 1, command).unwrap();
}

fn create(facts: &mut Facts, name: &str, redundancy: Redundancy, gibibytes: u64) -> VolumeId {
    let (name, sector): (gemel_cluster::name::VolumeName, _) =
        (name.parse().unwrap(), SectorSize::new(512, 4096).unwrap());
    let primary = node("a");
    apply(
        facts,
        Command::CreateVolume {
            name: name.clone(),
            size_bytes: 200 * GIB,
            sector,
            redundancy,
            primary,
            created_unix_ms: 1,
        },
    );
    let record = facts.state.volume(&name).unwrap().clone();
    for own in &record.in_sync {
        facts.pool_mut(own).unwrap().stored_bytes.insert(record.id, gibibytes * GIB);
    }
    record.id
}

fn texts(facts: &Facts, change: Change) -> Vec<String> {
    facts.impact(&change).unwrap().iter().map(|consequence| consequence.message(None).to_string()).collect()
}

fn effects(facts: &Facts, change: Change) -> Vec<Effect> {
    facts.impact(&change).unwrap().iter().map(|consequence| consequence.effect()).collect()
}

fn failing(facts: &Facts, parts: &str) -> Change {
    Change::Fail(parts.split(' ').flat_map(|part| facts.failures(part).unwrap()).collect())
}

fn mirror(facts: &Facts, id: VolumeId, redundancy: Redundancy) -> Command {
    let epochs = [(id, facts.state.volume_by_id(id).unwrap().epoch)].into_iter().collect();
    RedundancyCommand::Set { epochs, redundancy }.into()
}

#[test]
fn one_failure_costs_redundancy_and_two_may_cost_service() {
    let mut facts = pair();
    for (parts, expected) in [
        ("node:a", &[Effect::Mirror][..]),
        ("link", &[Effect::Mirror]),
        ("disk:b:2", &[Effect::Parity]),
        ("disk:a0 disk:a1", &[Effect::Mirror, Effect::Parity]),
        ("node:b disk:a0 disk:a1", &[Effect::Service, Effect::Parity]),
    ] {
        assert_eq!(effects(&facts, failing(&facts, parts)), expected, "{parts}");
    }
    facts.witness = None;
    ["node:b", "link"]
        .iter()
        .for_each(|part| assert_eq!(effects(&facts, failing(&facts, part)), [Effect::Service]));
    for unknown in ["node:c", "room:east", "disk:2", "disk:", "rack:1", ""] {
        assert!(facts.failures(unknown).is_err(), "{unknown}");
    }
}

#[test]
fn a_node_that_has_left_the_quorum_neither_votes_nor_takes_over() {
    let mut facts = pair();
    facts.nodes.get_mut(&node("b")).unwrap().has_left_quorum = true;
    assert!(effects(&facts, failing(&facts, "node:a")).contains(&Effect::Service));
    assert!(!effects(&facts, failing(&facts, "node:b")).contains(&Effect::Service));
    create(&mut facts, "scratch", Redundancy::Local, 1);
    assert_eq!(facts.not_taken_over(&node("a")), ["data"]);
    assert!(facts.not_taken_over(&node("b")).is_empty());
}

#[test]
fn a_node_that_cannot_reach_the_witness_cannot_take_over() {
    let mut facts = pair();
    facts.nodes.get_mut(&node("b")).unwrap().lacks_witness = true;
    assert_eq!(effects(&facts, failing(&facts, "node:a")), [Effect::Service]);
    assert_eq!(effects(&facts, failing(&facts, "node:b")), [Effect::Mirror]);
}

#[test]
fn a_host_loses_a_volume_with_its_last_usable_session() {
    let mut facts = pair();
    apply(
        &mut facts,
        Command::AllowInitiator { volume: "data".parse().unwrap(), initiator: "*".parse().unwrap() },
    );
    let sessions = [("both", "a"), ("both", "b"), ("far", "b"), ("floating", "b")];
    let target = Target::Volume(VolumeId(1));
    facts.sessions = sessions
        .map(|(name, at)| Session {
            initiator: name.into(),
            node: node(at),
            is_floating: name == "floating",
            target: target.clone(),
        })
        .into();
    let cut = |host| format!("host {host} loses its last path to volume data");
    assert_eq!(texts(&facts, failing(&facts, "node:b"))[..1], [cut("far")]);
    assert_eq!(texts(&facts, failing(&facts, "link"))[..2], [cut("far"), cut("floating")]);
    facts.witness = None;
    let stopped = effects(&facts, Change::Fail(vec![Failure::Shutdown(node("b"))]));
    assert_eq!(stopped, [Effect::HostPath, Effect::Mirror], "an orderly stop needs no witness");
    facts.witness = Some(node("w"));
    assert_eq!(effects(&facts, failing(&facts, "node:a")), [Effect::Mirror]);
}

#[test]
fn a_host_loses_a_local_volume_when_its_floating_address_moves() {
    let mut facts = pair();
    let target = Target::Volume(create(&mut facts, "scratch", Redundancy::Local, 1));
    apply(
        &mut facts,
        Command::AllowInitiator { volume: "scratch".parse().unwrap(), initiator: "*".parse().unwrap() },
    );
    let session = |(name, is_floating): (&str, bool)| Session {
        initiator: name.into(),
        node: node("a"),
        is_floating,
        target: target.clone(),
    };
    facts.sessions = [("fixed", false), ("floating", true)].map(session).into();
    assert_eq!(
        texts(&facts, Change::Move(VolumeId(1), node("b"))),
        ["host floating loses its last path to volume scratch"]
    );
}

#[test]
fn a_host_keeps_a_volume_through_its_other_adapter() {
    use gemel_cluster::state::host::HostCommand;
    let (mut facts, ports) = (pair(), [("iqn.2026-01.org:one", "a"), ("iqn.2026-01.org:two", "b")]);
    let (name, added) = ("h".parse().unwrap(), ports.map(|(name, _)| name.parse().unwrap()).into());
    apply(&mut facts, Command::Hosts(HostCommand::Change { name, added, removed: [].into() }));
    apply(
        &mut facts,
        Command::AllowInitiator { volume: "data".parse().unwrap(), initiator: "host:h".parse().unwrap() },
    );
    let target = Target::Volume(VolumeId(1));
    let sessions = ports.map(|(name, at)| Session {
        initiator: name.into(),
        node: node(at),
        is_floating: false,
        target: target.clone(),
    });
    facts.sessions = sessions.clone().into();
    assert_eq!(effects(&facts, failing(&facts, "node:a")), [Effect::Mirror]);
    facts.sessions = sessions[..1].into();
    assert_eq!(effects(&facts, failing(&facts, "node:a")), [Effect::HostPath, Effect::Mirror]);
}

#[test]
fn a_resync_that_has_begun_has_its_space() {
    let mut facts = pair();
    facts.pool_mut(&node("a")).unwrap().capacity_bytes *= 2;
    let [one, two] = ["one", "two"].map(|name| create(&mut facts, name, Redundancy::Local, 60));
    let first = mirror(&facts, one, Redundancy::Mirrored);
    assert_eq!(effects(&facts, Change::Commands(vec![first.clone()])), []);
    apply(&mut facts, first);
    let second = texts(&facts, Change::Commands(vec![mirror(&facts, two, Redundancy::Mirrored)]));
    assert!(second[0].starts_with("the pool of node b lacks 30G"), "{second:?}");
}

#[test]
fn a_smaller_pool_first_purges_and_then_sheds() {
    let mut facts = pair();
    create(&mut facts, "old", Redundancy::Mirrored, 30);
    create(&mut facts, "large", Redundancy::Mirrored, 40);
    apply(&mut facts, Command::TrashVolume { name: "old".parse().unwrap(), force: true, deleted_unix_ms: 1 });
    apply(
        &mut facts,
        Command::SetRetentionWindow { volume: "data".parse().unwrap(), seconds: RetentionSeconds::new(3600) },
    );
    facts.pool_mut(&node("a")).unwrap().with_points.insert(VolumeId(1));
    let shrunk = |gibibytes: u64| effects(&facts, Change::Shrink(node("a"), gibibytes * GIB));
    assert_eq!(shrunk(95), []);
    assert_eq!(shrunk(70), [Effect::DeletedVolume]);
    assert_eq!(shrunk(51), [Effect::DeletedVolume, Effect::RecoveryPoints]);
    assert!(effects(&facts, Change::Shrink(node("b"), 51 * GIB)).contains(&Effect::RecoveryPoints));
    assert_eq!(effects(&facts, Change::Write(Some(node("a")), 20 * GIB)), [Effect::DeletedVolume]);
    let mut limits = facts.state.volumes().next().unwrap().limits;
    limits.reserved_bytes = 50 * GIB;
    let reserve = Command::SetVolumeLimits { volume: "data".parse().unwrap(), limits };
    assert_eq!(effects(&facts, Change::Commands(vec![reserve])), [Effect::DeletedVolume; 2], "on each node");
}

#[test]
fn a_move_names_an_import_that_cannot_be_resumed() {
    for (id, expected) in [(0, &[Effect::Failover][..]), (gemel_rpc::images::OUTLASTS_NODE as u32, &[])] {
        let (mut facts, volume) = (pair(), VolumeId(1));
        let import = Some(Import { id, is_new_volume: false, phase: ImportPhase::Writing });
        apply(&mut facts, Command::SetImport { volume, expected: None, import });
        let maintenance = Command::SetMaintenance { node: node("a"), is_on: true };
        assert_eq!(effects(&facts, Change::Move(volume, node("b"))), expected);
        assert_eq!(effects(&facts, Change::Commands(vec![maintenance])), expected);
        let home = Command::SetHome { volume: "data".parse().unwrap(), home: Some(node("b")) };
        assert_eq!(effects(&facts, Change::Commands(vec![home])), []);
    }
}

#[test]
fn a_node_without_the_source_serves_only_while_the_other_reads_for_it() {
    let mut facts = pair();
    facts.nodes.get_mut(&node("b")).unwrap().without_source.insert(VolumeId(1));
    for change in [
        Change::Move(VolumeId(1), node("b")),
        Change::Commands(vec![Command::SetMaintenance { node: node("a"), is_on: true }]),
        Change::Commands(vec![Command::SetHome { volume: "data".parse().unwrap(), home: Some(node("b")) }]),
    ] {
        assert_eq!(effects(&facts, change), []);
    }
    assert!(texts(&facts, failing(&facts, "node:a"))[0].contains("node b, which cannot read the source"));
    assert_eq!(
        effects(&facts, Change::Commands(vec![Command::SetMaintenance { node: node("b"), is_on: true }])),
        []
    );
}

#[test]
fn only_a_loss_that_was_not_asked_for_stops_a_call() {
    let verdicts = |purpose: Purpose| {
        [Effect::HostPath, Effect::DeletedVolume, Effect::Mirror].map(|effect| purpose.verdict_on(effect))
    };
    assert_eq!(verdicts(Purpose::HARMLESS), [Verdict::Stops, Verdict::Stops, Verdict::Warns]);
    assert_eq!(verdicts(Purpose::ASSIGNS), [Verdict::Stops, Verdict::Warns, Verdict::Warns]);
    assert_eq!(verdicts(Purpose::REMOVES), [Verdict::GoesAhead; 3]);
}

#[test]
fn the_strictest_schedule_counts_and_another_remote_is_a_conflict() {
    let mut facts = pair();
    let mut add = |name: &str, remote: &str, every_seconds, objective_seconds| {
        let wish = PolicyReplication { remote: remote.parse().unwrap(), every_seconds, objective_seconds };
        let rules = PolicyRules { replication: Some(wish.clone()), ..PolicyRules::default() };
        let (name, volumes): (gemel_cluster::name::PolicyName, _) =
            (name.parse().unwrap(), [VolumeId(1)].into());
        apply(&mut facts, Command::Policies(PolicyCommand::Set { name: name.clone(), rules }));
        apply(
            &mut facts,
            Command::Policies(PolicyCommand::Attach { name, volumes, labels: [].into(), is_on: true }),
        );
        wish
    };
    let daily = add("guests", "dr", Some(86_400), None);
    add("records", "dr", Some(60), Some(300));
    add("second", "elsewhere", Some(30), None);
    let settings = strictest(&facts.state, &daily, &[facts.state.volume_by_id(VolumeId(1)).unwrap()]);
    assert_eq!((settings.every_seconds, settings.objective_seconds), (Some(60), Some(300)));
    let alerts = of_site(&facts.state, 1);
    assert!(
        matches!(&alerts[..], [alert] if alert.message.contains("policy second is not replicating")),
        "{alerts:?}"
    );
}

#[test]
fn a_disk_counts_once_in_the_machine_that_its_policy_groups_by() {
    let mut facts = pair();
    let name: gemel_cluster::name::PolicyName = "guests".parse().unwrap();
    let wish =
        PolicyReplication { remote: "dr".parse().unwrap(), every_seconds: None, objective_seconds: None };
    let rules = PolicyRules {
        replication: Some(wish),
        group_by: Some("pve-vm".to_owned()),
        ..PolicyRules::default()
    };
    apply(&mut facts, Command::Policies(PolicyCommand::Set { name: name.clone(), rules }));
    let (volumes, labels) = ([VolumeId(1)].into(), [("pve-vm".to_owned(), "100".to_owned())].into());
    apply(
        &mut facts,
        Command::Policies(PolicyCommand::Attach { name, volumes, labels: [].into(), is_on: true }),
    );
    apply(&mut facts, Command::DescribeVolume { volume: "data".parse().unwrap(), description: None, labels });
    assert_eq!(machines_of(&facts.state, facts.state.volume_by_id(VolumeId(1)).unwrap()).count(), 1);
}

#[test]
fn a_schedule_that_would_delete_what_a_former_one_has_left_stops() {
    const DAY_MS: u64 = 86_400_000;
    let verdicts = |keep, oldest_ms, is_by_label: bool| {
        let (mut facts, name): (_, gemel_cluster::name::PolicyName) = (pair(), "nightly".parse().unwrap());
        let schedule = gemel_cluster::state::policy::PolicySchedule {
            interval: SnapshotSchedule { every_seconds: 86_400, keep, protect_seconds: 0 },
            at_minute: 0,
            later_minutes: [].into(),
            weekdays: 0,
            day_of_month: 0,
        };
        facts.now_ms = 10 * DAY_MS;
        let left = [(schedule.mark(&name), vec![oldest_ms, Some(2 * DAY_MS), Some(3 * DAY_MS)])].into();
        facts.nodes.get_mut(&node("a")).unwrap().left_snapshots.insert(VolumeId(1), left);
        let rules = PolicyRules { schedules: vec![schedule], ..PolicyRules::default() };
        apply(&mut facts, Command::Policies(PolicyCommand::Set { name: name.clone(), rules }));
        let label = [("app".to_owned(), "epr".to_owned())];
        let attach =
            PolicyCommand::Attach { name, volumes: [].into(), labels: label.clone().into(), is_on: true };
        let mut commands = [
            Command::DescribeVolume {
                volume: "data".parse().unwrap(),
                description: None,
                labels: label.into(),
            },
            Command::Policies(attach),
        ];
        commands.rotate_left(usize::from(is_by_label));
        let [first, second] = commands;
        apply(&mut facts, first);
        let change = Change::Commands(vec![second]);
        assert!(change.needs_reports(&facts.state));
        Vec::from_iter(
            facts
                .impact(&change)
                .unwrap()
                .iter()
                .map(|consequence| Purpose::SETS_PROTECTION.verdict(consequence)),
        )
    };
    for is_by_label in [false, true] {
        assert_eq!(verdicts(2, Some(DAY_MS), is_by_label), [Verdict::Stops]);
        assert!(verdicts(3, Some(DAY_MS), is_by_label).is_empty());
        assert!(verdicts(2, None, is_by_label).is_empty(), "it is protected");
    }
}

#[test]
fn a_scrub_in_the_future_is_overdue() {
    const DAY_MS: u64 = 86_400_000;
    let is_overdue = |day: u64| {
        let scrub = ScrubProgress { finished_unix_ms: Some(day * DAY_MS), ..ScrubProgress::default() };
        let age = ScrubAge::of(&scrub, 7, 100 * DAY_MS);
        Some(age.seconds) > age.limit_seconds
    };
    assert_eq!([78, 80, 101, 3750].map(is_overdue), [true, false, false, true]);
}

#[test]
fn an_offline_pool_is_a_loss_of_service_only_without_another_node() {
    let health = |state: &ControlState, pool| {
        let view = seen(state, "a", Observations::default());
        view.health(pool, &alerts(&view))
    };
    let [single, pair] = [&["a"][..], &["a", "b"]].map(founded);
    assert_eq!(health(&single, PoolState::Offline), Health::Down);
    assert_eq!(health(&pair, PoolState::Offline), Health::Degraded);
    assert_eq!(health(&pair, PoolState::Ok), Health::Ok);
}

#[test]
fn a_pool_that_reservations_fill_is_an_alert_if_a_volume_needs_more() {
    let severity = |reserved_gibibytes: u64, size_gibibytes: u64| {
        let (mut facts, volume) = (pair(), || "data".parse().unwrap());
        let mut limits = facts.state.volumes().next().unwrap().limits;
        limits.reserved_bytes = reserved_gibibytes * GIB;
        apply(&mut facts, Command::SetVolumeLimits { volume: volume(), limits });
        apply(
            &mut facts,
            Command::ResizeVolume { name: volume(), size_bytes: size_gibibytes * GIB, may_shrink: true },
        );
        let pool = PoolReport { capacity_bytes: 100 * GIB, ..PoolReport::default() };
        let view = seen(&facts.state, "a", reporting(pool, PoolOutlook::default()));
        alerts(&view).iter().find(|alert| alert.kind == "pool-filling").map(|alert| alert.severity())
    };
    assert_eq!(
        [85, 95, 99].map(|reserved| severity(reserved, 200)),
        [None, Some(Severity::Warning), Some(Severity::Error)]
    );
    assert_eq!(severity(99, 99), None);
}

#[test]
fn the_advice_for_a_quota_names_a_deleted_clone() {
    let mut facts = pair();
    let record = facts.state.volumes().next().unwrap().clone();
    let clone = Command::CloneVolume {
        name: "look".parse().unwrap(),
        origin: record.id,
        expected_epoch: record.epoch,
        snapshot: gemel_base::units::Version { epoch: 1, sequence: 1 },
        snapshot_name: "moment".to_owned(),
        created_unix_ms: 1,
    };
    apply(&mut facts, clone);
    apply(
        &mut facts,
        Command::TrashVolume { name: "look".parse().unwrap(), force: true, deleted_unix_ms: 1 },
    );
    assert!(crate::conditions::quotas::raise_quota(&facts.state, record.id, "data").ends_with("look"));
}

#[test]
fn an_unfinished_import_is_an_alert_of_the_node_that_alone_knows_of_it() {
    let (mut facts, import) = (pair(), Import { id: 1, is_new_volume: true, phase: ImportPhase::Writing });
    let volume = facts.state.volumes().next().unwrap().id;
    apply(&mut facts, Command::SetImport { volume, expected: None, import: Some(import) });
    let view = seen(
        &facts.state,
        "b",
        Observations { abandoned_imports: [(volume, None)].into(), ..Observations::default() },
    );
    assert_eq!(alerts(&view).iter().find(|alert| alert.about == "data").unwrap().node, "b");
}

#[test]
fn a_failed_disk_that_is_leaving_is_not_to_be_replaced() {
    let failed = |slot: u8| DiskReport {
        id: slot.to_string(),
        slot: Some(slot),
        state: DiskState::Failed,
        ..DiskReport::default()
    };
    let pool = PoolReport { disks: vec![failed(0), failed(1)], ..PoolReport::default() };
    let view = seen(
        &founded(&["a"]),
        "a",
        reporting(pool, PoolOutlook { leaving: vec![1], ..PoolOutlook::default() }),
    );
    let advises = |id: &str| {
        alerts(&view).iter().find(|alert| alert.about == id).unwrap().action.contains("disk replace")
    };
    assert_eq!(["0", "1"].map(advises), [true, false]);
}

#[test]
fn an_alert_that_waits_for_a_paused_job_advises_to_resume_it() {
    let leaving = DiskReport { slot: Some(1), state: DiskState::Ok, ..DiskReport::default() };
    let scrub = ScrubProgress { is_running: true, ..ScrubProgress::default() };
    let pool = PoolReport {
        disks: vec![DiskReport { health: Some(DiskHealth::Failing("why".into())), ..leaving }],
        scrub,
        ..PoolReport::default()
    };
    let (mut state, mut board) = (founded(&["a"]), Board::default());
    let jobs = [JobKind::Shrink, JobKind::Scrub].map(|kind| Job::new(kind.on(1, 0), "a", "copying"));
    for job in &jobs {
        state
            .apply(
                state.applied_index() + 1,
                Command::SetPace(job.id, Pace { is_paused: true, ..Pace::default() }),
            )
            .unwrap();
    }
    board.observe(&state, jobs.into(), Default::default());
    let own = Observations {
        board,
        scrub: ScrubAge { seconds: 2, limit_seconds: Some(1) },
        ..reporting(pool, PoolOutlook { leaving: vec![1], ..PoolOutlook::default() })
    };
    let view = seen(&state, "a", own);
    let action = |kind: &str| alerts(&view).into_iter().find(|alert| alert.kind == kind).unwrap().action;
    assert!(action("disk-failing").contains("gemel job resume shrink:a"));
    assert!(action("scrub-overdue").contains("gemel job resume scrub:a"));
}

#[test]
fn a_quota_or_an_access_entry_that_takes_something_away_is_predicted() {
    let mut facts = pair();
    let record = facts.state.volumes().next().unwrap().clone();
    let (volume, initiator) = (&record.name, "iqn.2026-01.org:kvm");
    apply(
        &mut facts,
        Command::AllowInitiator { volume: volume.clone().into(), initiator: initiator.parse().unwrap() },
    );
    facts.sessions = [Session {
        initiator: initiator.into(),
        node: node("a"),
        is_floating: false,
        target: Target::Volume(record.id),
    }]
    .into();
    facts.pool_mut(&node("a")).unwrap().counted_bytes.insert(record.id, 10 * GIB);
    let effects = |command| {
        Vec::from_iter(
            facts
                .impact(&Change::Commands(vec![command]))
                .unwrap()
                .iter()
                .map(|consequence| consequence.effect()),
        )
    };
    let quota = |gibibytes| {
        let mut limits = record.limits;
        limits.quota_bytes = gibibytes * GIB;
        Command::SetVolumeLimits { volume: volume.clone().into(), limits }
    };
    assert_eq!([effects(quota(20)), effects(quota(9))], [vec![], vec![Effect::Space]]);
    let read_only =
        Command::AllowReading { volume: volume.clone().into(), initiator: initiator.parse().unwrap() };
    assert_eq!(effects(read_only), [Effect::HostPath]);
}

#[test]
fn growth_is_predicted_to_cost_recovery_points_where_the_node_drops_them() {
    let mut facts = pair();
    let record = facts.state.volumes().next().unwrap().clone();
    let mut limits = record.limits;
    limits.quota_bytes = 10 * GIB;
    apply(&mut facts, Command::SetVolumeLimits { volume: record.name.clone().into(), limits });
    apply(
        &mut facts,
        Command::SetRetentionWindow { volume: record.name.into(), seconds: RetentionSeconds::new(3600) },
    );
    let pool = facts.pool_mut(&node("a")).unwrap();
    pool.with_points.insert(record.id);
    pool.counted_bytes.insert(record.id, 9 * GIB);
    pool.data_bytes.insert(record.id, 9 * GIB);
    let growing = |bytes| effects(&facts, Change::Grow(vec![(record.id, bytes)]));
    assert_eq!([growing(GIB / 10), growing(GIB * 45 / 100)], [vec![], vec![Effect::RecoveryPoints]]);
}

#[test]
fn a_disk_is_retired_only_from_a_whole_pool_that_can_do_without_it() {
    let with = |change: fn(&mut PoolFacts)| {
        let mut facts = pair();
        change(facts.pool_mut(&node("a")).unwrap());
        facts.may_retire(&node("a"), "a0")
    };
    assert!(with(|_| ()));
    assert!(!with(|pool| (pool.parity[0], pool.disks[1].is_whole) = (2, false)));
    assert!(!with(|pool| pool.disks[0].is_needed = true));
}

#[test]
fn space_that_the_other_node_has_claimed_is_taken() {
    let mut facts = pair();
    create(&mut facts, "other", Redundancy::Mirrored, 0);
    let reserve = |name: &str| {
        let mut limits = facts.state.volumes().next().unwrap().limits;
        limits.reserved_bytes = 60 * GIB;
        Change::Commands(vec![Command::SetVolumeLimits { volume: name.parse().unwrap(), limits }])
    };
    let (ours, theirs) = (reserve("data"), reserve("other"));
    assert_eq!(effects(&facts, ours.clone()), []);
    facts.nodes.get_mut(&node("b")).unwrap().claims.extend(theirs.claim());
    facts.grant_claims_except(&node("a"));
    let overfull = facts.impact(&ours).unwrap().remove(0);
    assert_eq!((overfull.effect(), Purpose::ASSIGNS.verdict(&overfull)), (Effect::Space, Verdict::Stops));
}

#[test]
fn losing_one_schedule_or_its_protection_is_predicted() {
    let mut facts = pair();
    let add = |every_seconds, protect_seconds| Command::AddSnapshotSchedule {
        volume: "data".parse().unwrap(),
        schedule: SnapshotSchedule { every_seconds, keep: 2, protect_seconds },
    };
    apply(&mut facts, add(3600, 0));
    apply(&mut facts, add(86_400, 600));
    let remove = Command::RemoveSnapshotSchedule { volume: "data".parse().unwrap(), every_seconds: 3600 };
    let found = [remove, add(86_400, 0), add(86_400, 900)]
        .map(|command| effects(&facts, Change::Commands(vec![command])));
    assert_eq!(found, [vec![Effect::Protection], vec![Effect::Protection], vec![]]);
}

#[test]
fn a_replica_that_falls_behind_is_reported_while_its_primary_is_down() {
    use gemel_cluster::state::node::KeyFingerprint;
    use gemel_cluster::state::remote::{Remote, RemotePolicy};
    use gemel_cluster::state::replication::{Replication, ReplicationCommand, ReplicationRole};

    let mut facts = pair();
    let id = create(&mut facts, "alone", Redundancy::Local, 1);
    let remote =
        Remote { key: KeyFingerprint(vec![1]), addresses: Vec::new(), policy: RemotePolicy::default() };
    apply(&mut facts, Command::Replicate(ReplicationCommand::SetRemote("dr".parse().unwrap(), remote)));
    let own = Replication {
        revision: 0,
        remote: "dr".parse().unwrap(),
        remote_volume: "alone".parse().unwrap(),
        id: Some(ClusterUuid([2; 16])),
        group: 1,
        every_seconds: 60,
        objective_seconds: 120,
        since_unix_ms: 1,
        role: ReplicationRole::Source(Default::default()),
    };
    apply(&mut facts, Command::Replicate(ReplicationCommand::Swap([(id, (None, Some(own)))].into())));
    let mut view = seen(&facts.state, "b", Observations::default());
    view.now_ms = 3_600_000;
    assert!(alerts(&view).iter().any(|alert| alert.kind == "replication-behind"));
}

fn seen(state: &ControlState, by: &str, own: Observations) -> Facts {
    let mut facts = Facts::new(state.clone().into(), node(by), 1);
    facts.own = own.into();
    facts
}

fn reporting(pool: PoolReport, outlook: PoolOutlook) -> Observations {
    let report = EngineReport { pool, outlook: outlook.into(), ..EngineReport::default() };
    Observations { report: report.into(), ..Observations::default() }
}

fn alerts(facts: &Facts) -> Vec<Attention> {
    facts.alerts(&|_, _, _| Vec::new())
}

#[test]
fn a_refused_login_is_an_alert_for_a_host_that_has_a_volume_and_keeps_trying() {
    let mut facts = pair();
    let (mapped, stranger) = ("iqn.2020-01.org.example:db", "iqn.2020-01.org.example:other");
    apply(
        &mut facts,
        Command::AllowInitiator { volume: "data".parse().unwrap(), initiator: mapped.parse().unwrap() },
    );
    for (initiator, count, seconds, is_alert) in
        [(mapped, 3, 0, true), (mapped, 2, 0, false), (mapped, 3, 300, false), (stranger, 3, 0, false)]
    {
        let (reason, age) =
            (Some(["wrong secret".into(), "set it".into()]), std::time::Duration::from_secs(seconds));
        let refused_logins = vec![RefusedLogin { initiator: initiator.to_owned(), reason, count, age }];
        let view = seen(&facts.state, "a", Observations { refused_logins, ..Observations::default() });
        assert_eq!(
            alerts(&view).iter().any(|alert| alert.kind == "host-refused"),
            is_alert,
            "{initiator} {count} {seconds}"
        );
    }
}

#[test]
fn a_volume_is_not_offline_if_the_other_node_serves_it_in_a_later_epoch() {
    let facts = pair();
    let record = facts.state.volumes().next().unwrap();
    for (epoch, is_offline) in [(record.epoch, true), (record.epoch + 1, false)] {
        let own = Observations { served_by_other: [(record.id, epoch)].into(), ..Observations::default() };
        let view = seen(&facts.state, record.primary.as_str(), own);
        assert_eq!(alerts(&view).iter().any(|alert| alert.kind == "not-served"), is_offline);
    }
}

#[test]
fn a_resize_that_fails_is_an_alert() {
    let report = EngineReport {
        resize_failures: [(VolumeId(1), "no space".into())].into(),
        ..EngineReport::default()
    };
    let view = seen(&pair().state, "a", Observations { report: report.into(), ..Observations::default() });
    assert!(
        alerts(&view).iter().any(|alert| alert.kind == "work-stalled" && alert.message.contains("no space"))
    );
}

#[test]
fn a_device_of_unknown_health_raises_a_notice_and_a_file_does_not() {
    let notice_for = |health| {
        let disk = DiskReport { path: "/dev/x".to_owned(), health: Some(health), ..DiskReport::default() };
        let pool = PoolReport { disks: vec![disk], ..PoolReport::default() };
        let view = seen(&founded(&["a"]), "a", reporting(pool, PoolOutlook::default()));
        assert!(alerts(&view).iter().all(|alert| alert.kind != "disk-health-unknown"));
        view.notices().into_iter().find(|notice| notice.kind == "disk-health-unknown")
    };
    let notice = notice_for(DiskHealth::Unknown("no SMART".into())).unwrap();
    assert!(notice.message.contains("/dev/x") && notice.action.contains("smartmontools"));
    assert!(notice_for(DiskHealth::File).is_none());
}
