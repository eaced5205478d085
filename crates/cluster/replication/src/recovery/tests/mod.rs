//! Catalogues, names and plans, on the control state of a third site.

use gemel_cluster::state::format::{BASE_FORMAT, NEWEST_FORMAT};
use gemel_cluster::state::manifest::Manifest;
mod manifests;

use super::*;
use crate::catalog::Announcement;
use crate::frame::{Intent, Offer};
use crate::names::renamings;
use gemel_cluster::state::Command;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::remote::{Remote, RemotePolicy};
use gemel_cluster::state::replication::{ReplicaState, ReplicationCommand};
use gemel_cluster::state::scope::ScopeCommand;
use gemel_cluster::state::volume::{Redundancy, SectorSize, Watermark};

struct Third(ControlState);

impl Third {
    /// Has replicas, each with its identity, its name and its cut.
    fn with(replicas: &[(u8, &str, u32)]) -> Self {
        Self::in_format(NEWEST_FORMAT, replicas)
    }

    fn in_format(format: u32, replicas: &[(u8, &str, u32)]) -> Self {
        let remote =
            Remote { key: KeyFingerprint(vec![1]), addresses: Vec::new(), policy: RemotePolicy::default() };
        let first = [
            Command::CreateCluster {
                name: "dr".parse().unwrap(),
                uuid: ClusterUuid([99; 16]),
                created_unix_ms: 1,
            },
            Command::AddNode { name: "d".parse().unwrap() },
            Command::Replicate(ReplicationCommand::SetRemote(campus(), remote)),
        ];
        let mut third = Self(ControlState::in_format(format));
        first.into_iter().for_each(|command| third.apply(command));
        for (id, name, cut) in replicas.iter().copied() {
            let shown = ReceivedPoint {
                name: String::new(),
                version: Watermark::default(),
                cut: Some(cut),
                unix_ms: cut.into(),
            };
            let own = Replication {
                revision: 0,
                remote: campus(),
                remote_volume: name.parse().unwrap(),
                id: Some(ClusterUuid([id; 16])),
                group: 1,
                every_seconds: 60,
                objective_seconds: 120,
                since_unix_ms: 1,
                role: ReplicationRole::Replica(ReplicaState {
                    shown: Some(shown),
                    ..ReplicaState::default()
                }),
            };
            let volume = third.create(name);
            third.apply(Command::Replicate(ReplicationCommand::Swap([(volume, (None, Some(own)))].into())));
        }
        third
    }

    fn apply(&mut self, command: Command) {
        self.0.apply(self.0.applied_index() + 1, command).unwrap();
    }

    fn create(&mut self, name: &str) -> VolumeId {
        let (name, primary) = (name.parse().unwrap(), "d".parse().unwrap());
        let (sector, redundancy) = (SectorSize::Emulated512, Redundancy::Local);
        self.apply(Command::CreateVolume {
            name,
            size_bytes: 1 << 20,
            sector,
            redundancy,
            primary,
            created_unix_ms: 1,
        });
        VolumeId(self.0.last_volume_id())
    }

    fn change(&mut self, volume: u32, change: impl FnOnce(&mut Replication)) {
        let mut own = self.0.replication(VolumeId(volume)).unwrap().clone();
        change(&mut own);
        let swap = [(VolumeId(volume), (Some(own.revision), Some(own)))];
        self.apply(Command::Replicate(ReplicationCommand::Swap(swap.into())));
    }

    /// Receives an announcement at the time 100.
    fn learn(&mut self, volumes: &[(u8, &str)], deleted: &[u8]) {
        self.receive(&announcement(volumes, deleted), 100);
    }

    fn receive(&mut self, all: &Announcement, unix_ms: u64) {
        let (digest, json) = all.encode();
        let changes = Announcement::decode(&json).unwrap().changes(&self.0, &campus(), unix_ms).unwrap();
        let expected = self.0.catalog(&campus()).digest;
        self.apply(CatalogCommand::Update { remote: campus(), expected, digest, changes, unix_ms }.into());
    }

    /// Shows a new cut on these replicas, whose identity is their number. Its id is also its time and its version.
    fn arrive(&mut self, cut: u32, disks: &[(u8, &str)]) {
        let version = Watermark { sequence: cut.into(), ..Watermark::default() };
        let point = ReceivedPoint { name: String::new(), version, cut: Some(cut), unix_ms: cut.into() };
        let mut members = BTreeMap::new();
        for (id, entry) in announcement(disks, &[]).volumes {
            let replica = ReplicaState { shown: Some(point.clone()), ..ReplicaState::default() };
            self.change(id.0[0].into(), |own| own.role = ReplicationRole::Replica(replica));
            members.insert(id, crate::manifest::member(VolumeId(id.0[0].into()), &point, entry));
        }
        let manifest =
            Manifest { remote: campus(), since_unix_ms: cut.into(), until_unix_ms: None, disks: members };
        self.apply(CatalogCommand::Manifest(manifest).into());
    }

    fn planned(&self, deleted_since_ms: Option<u64>) -> String {
        self.plan_of(&Selection { deleted_since_ms, ..selection() })
    }

    fn plan_of(&self, selection: &Selection) -> String {
        let plan = plan(&self.0, selection);
        let show =
            |disk: &Disk| format!("{}#{} {}", disk.entry.name, disk.id.unwrap().0[0], disk.state.name());
        Vec::from_iter(plan.disks().map(show)).join(", ")
    }

    /// The batch that begins a rehearsal.
    fn rehearsal(&self) -> Command {
        let clones = rehearsal::planned_clones(&self.0, &selection()).unwrap();
        let mut commands = rehearsal::make_way(&self.0, &selection(), &clones).unwrap();
        for clone in clones {
            commands.extend(self.cloning(clone.replica, clone.name.as_str(), clone.labels));
        }
        Command::Batch(commands)
    }

    fn cloning(&self, origin: VolumeId, name: &str, labels: BTreeMap<String, String>) -> [Command; 2] {
        let clone = Command::CloneVolume {
            name: name.parse().unwrap(),
            origin,
            expected_epoch: self.0.volume_by_id(origin).unwrap().epoch,
            snapshot: Watermark::default(),
            snapshot_name: "point".to_owned(),
            created_unix_ms: 1,
        };
        [clone, Command::DescribeVolume { volume: name.parse().unwrap(), description: None, labels }]
    }

    /// Begins the promotion, and returns the names and numbers of labels.
    fn promote(&mut self) -> String {
        self.promote_selected(&selection())
    }

    fn promote_selected(&mut self, selection: &Selection) -> String {
        let mut records =
            self.0.replications().map(|(record, replication)| (record.id, replication.clone())).collect();
        let mut commands =
            promotion::begin(&self.0, (&plan(&self.0, selection), selection), &mut records, 1).unwrap();
        let swap = records
            .into_iter()
            .map(|(id, replication)| (id, (Some(replication.revision), Some(replication))));
        commands.push(Command::Replicate(ReplicationCommand::Swap(swap.collect())));
        self.apply(Command::Batch(commands));
        Vec::from_iter(self.0.volumes().map(|record| format!("{}:{}", record.name, record.labels.len())))
            .join(" ")
    }
}

/// The first letter of a name is the machine.
fn announcement(volumes: &[(u8, &str)], deleted: &[u8]) -> Announcement {
    let entry = |name: &str| Entry {
        is_unlisted: false,
        name: name.parse().unwrap(),
        labels: [("platform".to_owned(), "pve".to_owned())].into(),
        description: String::new(),
        machine: format!("vm={}", &name[..1]),
        policy: None,
        is_automatic: true,
        departure: None,
        settings: None,
    };
    Announcement {
        volumes: volumes.iter().map(|(id, name)| (ClusterUuid([*id; 16]), entry(name))).collect(),
        departures: deleted.iter().map(|id| (ClusterUuid([*id; 16]), Departure::Deleted)).collect(),
    }
}

fn campus() -> RemoteName {
    "campus".parse().unwrap()
}

fn by_name(volume: VolumeId) -> Selection {
    Selection { volumes: Some([volume].into()), ..Selection::default() }
}

fn selection() -> Selection {
    Selection { key: "platform".to_owned(), value: "pve".to_owned(), ..Selection::default() }
}

#[test]
fn a_name_goes_to_the_current_disk_and_deleted_ones_return_only_on_request() {
    let mut third = Third::with(&[(1, "a0", 9), (2, "new", 7), (3, "b0", 5)]);
    third.learn(&[(1, "a0"), (3, "b0")], &[]);
    third.learn(&[(2, "a0")], &[1, 3]);
    assert_eq!(third.planned(None), "a0#2 ready, a0#1 deleted, b0#3 deleted");
    assert_eq!(third.planned(Some(101)), third.planned(None));
    assert_eq!(third.planned(Some(100)), "a0#2 ready, a0#1 replaced, b0#3 ready");
    assert_eq!(third.promote(), "a0.01010101:0 a0:1 b0.03030303:0", "the platform can use b0 again");
    assert_eq!(third.promote(), "a0.01010101:0 a0:1 b0.03030303:0");
}

#[test]
fn a_machine_has_the_disks_of_its_point_although_they_were_deleted_since() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "a1", 5), (3, "a2", 4), (4, "b0", 7), (5, "b1", 7)]);
    third.learn(&[(1, "a0"), (2, "a1"), (3, "a2"), (4, "b0"), (5, "b1")], &[]);
    third.learn(&[(1, "a0")], &[2, 3, 4, 5]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 ready, a2#3 deleted, b0#4 deleted, b1#5 deleted");
    let switched = Selection { only: Some([ClusterUuid([1; 16])].into()), ..selection() };
    assert!(third.plan_of(&switched).starts_with("a0#1 ready, a1#2 deleted"), "a switch has the last data");
    // The machine was named after the deleted disk.
    third.learn(&[(1, "c0")], &[2, 3, 4, 5]);
    assert!(third.planned(None).ends_with("a1#2 ready, c0#1 ready"));
}

#[test]
fn a_machine_is_never_promoted_at_two_instants() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "a1", 5), (3, "b0", 8)]);
    third.learn(&[(1, "a1"), (2, "a0"), (3, "a2"), (4, "a3")], &[]);
    assert_eq!(third.planned(None), "a0#2 ready, a1#1 ready, a2#3 other-point, a3#4 no-point");
    assert_eq!(third.promote(), "a1:1 a0:1 b0:0");
    assert_eq!(third.planned(None), "a0#2 promoting, a1#1 promoting, a2#3 other-point, a3#4 no-point");
}

#[test]
fn only_the_remotes_own_replicas_give_way() {
    let mut third = Third::with(&[(1, "a0.01010101", 5), (2, "a1", 5), (3, "b0", 8), (4, "c0", 9)]);
    third.create("a0");
    third.learn(&[(1, "a0"), (2, "a1"), (3, "b0"), (5, "c0")], &[4]);
    let renamed =
        renamings(&third.0, &campus()).into_iter().map(|(record, name)| format!("{} {name}", record.name));
    assert_eq!(Vec::from_iter(renamed), ["c0 c0.04040404"]);
    assert_eq!(third.planned(None), "a0#1 name-taken, a1#2 blocked, b0#3 ready, c0#5 no-point");
}

#[test]
fn only_a_volume_of_the_same_remote_replaces_a_replica() {
    let mut third = Third::with(&[(1, "a0.01010101", 5), (2, "a0", 6), (3, "b0.03030303", 7)]);
    third.create("b0");
    let found =
        third.0.volumes().map(|record| orphans::namesake(&third.0, record).map(|other| other.name.as_str()));
    assert_eq!(Vec::from_iter(found), [Some("a0"), None, None, None]);
}

#[test]
fn a_source_that_is_cut_off_is_still_recovered_by_label() {
    let mut third = Third::with(&[(1, "old", 5)]);
    third.learn(&[(1, "a0")], &[]);
    third.apply(Command::Replicate(ReplicationCommand::RemoveRemote(campus())));
    third.0 = third.0.for_backup();
    assert_eq!(third.promote(), "a0:1");
}

#[test]
fn a_promoted_disk_is_scratch_only_if_its_source_is() {
    for (is_named, at_source) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut third, mut all) = (Third::with(&[(1, "a0", 5)]), announcement(&[(1, "a0")], &[]));
        let labels = BTreeMap::from([("scratch".to_owned(), "yes".to_owned())]);
        all.volumes.values_mut().filter(|_| at_source).for_each(|entry| entry.labels.extend(labels.clone()));
        third.receive(&all, 100);
        third.apply(Command::DescribeVolume { volume: "a0".parse().unwrap(), description: None, labels });
        if is_named {
            third.promote_selected(&by_name(VolumeId(1)));
        } else {
            third.promote();
        }
        assert_eq!(third.0.volume_by_id(VolumeId(1)).unwrap().is_scratch(), at_source);
    }
}

#[test]
fn a_promotion_by_name_keeps_the_labels_that_the_replica_has() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0")], &[]);
    let (id, labels) =
        (VolumeId(third.0.last_volume_id()), [("platform".to_owned(), "standby".to_owned())].into());
    third.apply(Command::DescribeVolume { volume: "a0".parse().unwrap(), description: None, labels });
    third.promote_selected(&by_name(id));
    assert_eq!(third.0.volume_by_id(id).unwrap().labels["platform"], "standby");
}

#[test]
fn a_source_that_has_forgotten_a_disk_has_not_deleted_it() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0"), (2, "a1")], &[]);
    third.learn(&[], &[]);
    assert_eq!(third.planned(None), "a0#1 ready");
}

#[test]
fn an_announcement_is_checked_and_bounded() {
    let faults: [fn(&mut Entry); 5] = [
        |entry| entry.description = "\x1b[2J".to_owned(),
        |entry| entry.machine = "m".repeat(1000),
        |entry| entry.labels = [("a b".to_owned(), "c".to_owned())].into(),
        |entry| entry.labels.extend((0..16).map(|key| (key.to_string(), "x".to_owned()))),
        |entry| entry.departure = Some((Departure::Deleted, 0)),
    ];
    for fault in faults {
        let mut all = announcement(&[(1, "a0")], &[]);
        all.volumes.values_mut().for_each(fault);
        assert_eq!(Announcement::decode(&all.encode().1), Err(crate::frame::invalid()));
    }
    let mut all = announcement(&[(1, "a0")], &[]);
    let entry = all.volumes.pop_first().unwrap().1;
    all.volumes.extend((0..7000u128).map(|id| (ClusterUuid(id.to_be_bytes()), entry.clone())));
    assert_eq!(all.changes(&Third::with(&[]).0, &campus(), 1), Err(crate::catalog::too_large()));
}

#[test]
fn a_rehearsal_that_a_promotion_overtakes_changes_nothing() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0")], &[]);
    let late = third.rehearsal();
    third.promote();
    assert!(third.0.apply(third.0.applied_index() + 1, late).is_err());
    assert!(rehearsal::planned_clones(&third.0, &selection()).is_err());
}

#[test]
fn a_withdrawal_takes_the_platforms_linked_clones_and_no_other_copy() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0")], &[]);
    third.apply(third.rehearsal());
    assert_eq!(third.planned(None), "a0#1 ready");
    assert!(rehearsal::planned_clones(&third.0, &selection()).unwrap().is_empty());
    let clone = third.0.volume(&"a0".parse().unwrap()).unwrap().clone();
    for (name, key) in [("linked", "platform"), ("kept", rehearsal::MARK)] {
        let labels = [(key.to_owned(), clone.labels[key].clone())].into();
        third.apply(Command::Batch(third.cloning(clone.id, name, labels).into()));
    }
    third.apply(Command::Batch(rehearsal::withdrawal(&third.0, &["platform=pve"].into())));
    let names = third.0.volumes().map(|record| record.name.as_str().rsplitn(2, '.').last().unwrap());
    assert_eq!(Vec::from_iter(names), ["a0", "a0.rehearsal", "linked.rehearsal", "kept"]);
    assert!(third.0.is_replica(third.0.volume(&clone.name).unwrap().id));
    assert!(third.0.volumes().all(|record| !record.labels.contains_key("platform")));
    assert_eq!(rehearsal::members(&third.0).len(), 2);
}

#[test]
fn a_new_disk_never_overwrites_an_accepted_namesake_whose_first_copy_was_lost() {
    for is_by_label in [true, false] {
        let mut site = Third::with(&[(1, "a0", 5)]);
        let (record, own) = site.0.replications().next().unwrap();
        let (volume, identity) = (record.id, site.0.volume_uuid(record));
        let role =
            ReplicationRole::Replica(ReplicaState { has_unsaved_contents: true, ..ReplicaState::default() });
        let group = if is_by_label { crate::grouping::automatic_number(7) } else { 7 };
        let swap = (Some(own.revision), Some(Replication { id: Some(identity), role, group, ..own.clone() }));
        site.apply(Command::Replicate(ReplicationCommand::Swap([(volume, swap)].into())));
        let found = |site: &Third, id: ClusterUuid| {
            let offer = Offer {
                id,
                name: "a0".parse().unwrap(),
                source_name: "a0".parse().unwrap(),
                sector: SectorSize::Emulated512,
                group: 1,
                every_seconds: 60,
                objective_seconds: 120,
                intent: Intent::Check,
                question: None,
            };
            crate::admission::find(&site.0, &campus(), &offer)
        };
        assert_eq!(found(&site, ClusterUuid([2; 16])).ok(), (!is_by_label).then_some(Some(volume)));
        site.learn(&[(2, "a0")], &[]);
        assert_eq!(found(&site, ClusterUuid([2; 16])), Ok(None));
        assert_eq!(found(&site, identity), Ok(Some(volume)));
    }
}

#[test]
fn the_points_of_the_previous_release_keep_their_earlier_names_and_labels() {
    let mut third = Third::in_format(BASE_FORMAT, &[(1, "a0", 5), (2, "a1", 6)]);
    third.learn(&[(1, "b0"), (2, "b1")], &[]);
    third.receive(&announcement(&[(1, "a0"), (2, "a1")], &[]), 1000);
    for unix_ms in 9000..9100 {
        let mut all = announcement(&[(1, format!("x{unix_ms}").as_str())], &[2]);
        all.volumes.values_mut().for_each(|entry| entry.labels.clear());
        third.receive(&all, unix_ms);
    }
    assert_eq!(third.planned(None), "a1#2 deleted");
    third.apply(Command::RaiseFormat { format: NEWEST_FORMAT });
    third.receive(&announcement(&[(1, "y0")], &[2]), 9200);
    assert_eq!(third.0.catalog(&campus()).former_entries(ClusterUuid([1; 16])).count(), 9);
    assert_eq!(
        third.plan_of(&Selection { catalog_at_ms: Some(9150), ..Selection::of("platform=pve") }),
        "a1#2 deleted",
        "y0 came later"
    );
    let at = |unix_ms, may_mix_points| {
        third.plan_of(&Selection { catalog_at_ms: Some(unix_ms), may_mix_points, ..selection() })
    };
    assert_eq!(at(8000, false), "a0#1 other-point, a1#2 ready");
    assert_eq!(at(8000, true), "a0#1 ready, a1#2 ready");
    assert_eq!(at(500, true), "b0#1 ready, b1#2 ready");
    assert_eq!(at(0, true), "", "the replicas are newer");
}

#[test]
fn an_earlier_time_includes_a_replica_that_was_created_under_a_wrong_clock() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    let known = third.0.replication(VolumeId(1)).unwrap().clone();
    third.apply(Command::Replicate(ReplicationCommand::CreateReplica {
        name: "b0".parse().unwrap(),
        size_bytes: 1 << 20,
        sector: SectorSize::Emulated512,
        primary: "d".parse().unwrap(),
        replication: Box::new(Replication {
            id: Some(ClusterUuid([2; 16])),
            since_unix_ms: 900_000,
            ..known
        }),
    }));
    third.learn(&[(1, "a0"), (2, "b0")], &[]);
    let at =
        |now_ms| third.plan_of(&Selection { catalog_at_ms: Some(200), now_ms: Some(now_ms), ..selection() });
    assert_eq!([at(300), at(900_000)], ["a0#1 ready, b0#2 ready", "a0#1 ready"]);
}

#[test]
fn many_deletions_raise_an_alert_for_a_week_and_the_last_one_for_good() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "b0", 5), (3, "c0", 5), (4, "d0", 5), (5, "e0", 5)]);
    for (count, expected) in [(1, [false, false]), (4, [true, false]), (5, [true, true])] {
        third.learn(&[], &[1, 2, 3, 4, 5][..count]);
        assert_eq!(orphans::orphans(&third.0, &campus()).len(), count);
        assert_eq!(
            [200, 8 * 86_400_000].map(|now_ms| orphans::is_mass_deletion(&third.0, &campus(), now_ms)),
            expected
        );
    }
}

#[test]
fn the_orphans_of_a_source_that_is_cut_off_do_not_expire() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    assert_eq!(orphans::keep_seconds(&third.0, &campus()), 30 * 86_400);
    for command in crate::pairing::removal(&third.0, &campus()).unwrap() {
        third.apply(Command::Replicate(command));
    }
    assert_eq!(orphans::keep_seconds(&third.0, &campus()), u64::MAX);
}

#[test]
fn an_orphan_ages_from_its_failback() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[], &[1]);
    let own = third.0.replication(VolumeId(1)).unwrap();
    assert_eq!(orphans::orphaned_ms(&third.0, own), Some(100));
    let accepted = Replication { since_unix_ms: 900, ..own.clone() };
    assert_eq!(orphans::orphaned_ms(&third.0, &accepted), Some(900));
}

#[test]
fn a_replica_is_in_no_scope_whatever_its_labels() {
    let mut third = Third::with(&[(1, "replica", 1)]);
    third.create("own");
    let scope = gemel_cluster::state::scope::Scope {
        key: "platform".to_owned(),
        value: "pve".to_owned(),
        quota_bytes: None,
    };
    for name in ["replica", "own"] {
        third.apply(Command::DescribeVolume {
            volume: name.parse().unwrap(),
            description: None,
            labels: [(scope.key.clone(), scope.value.clone())].into(),
        });
    }
    assert_eq!(
        Vec::from_iter(third.0.volumes().map(|record| third.0.is_in_scope(&scope, record))),
        [false, true]
    );
    assert_eq!(third.0.scope_bytes(&scope), 1 << 20);
}

#[test]
fn a_promotion_revokes_only_the_access_of_the_disks_own_platform() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0")], &[]);
    for (name, owner) in [("node", Some("platform=pve")), ("other", Some("platform=k8s")), ("plain", None)] {
        let entry: AllowedInitiator = format!("host:{name}").parse().unwrap();
        if let Some(label) = owner {
            third.apply(Command::Scopes(ScopeCommand::Own { entry: entry.clone(), label: label.to_owned() }));
        }
        third.apply(Command::Hosts(HostCommand::Change {
            name: name.parse().unwrap(),
            added: [format!("iqn.2026-01.org:{name}").parse().unwrap()].into(),
            removed: BTreeSet::new(),
        }));
        third.apply(Command::AllowInitiator { volume: "a0".parse().unwrap(), initiator: entry });
    }
    third.promote();
    let access = &third.0.volume_by_id(VolumeId(1)).unwrap().access;
    assert_eq!(Vec::from_iter(access.iter().map(ToString::to_string)), ["host:other", "host:plain"]);
}

#[test]
fn invalid_settings_of_a_source_do_not_prevent_a_promotion() {
    let third = Third::with(&[(1, "x", 1)]);
    let text = r#"{"iops":1,"schedules":[{"every_seconds":0,"keep":1}],"compress":true}"#;
    let settings: gemel_cluster::state::catalog::DiskSettings = serde_json::from_str(text).unwrap();
    let record = third.0.volumes().next().unwrap();
    assert_eq!(
        settings.commands(record, &record.name.clone().into()),
        [Command::SetCompression { volume: Some(record.name.clone().into()), is_on: true }]
    );
}

#[test]
fn a_pruned_disk_is_missing_at_a_time_before_its_deletion() {
    let mut third = Third::with(&[(1, "a1", 7), (2, "a2", 7)]);
    third.receive(&announcement(&[(1, "a1"), (2, "a2")], &[]), 10);
    third.learn(&[(1, "a1")], &[2]);
    third.apply(Command::TrashVolume { name: "a2".parse().unwrap(), force: true, deleted_unix_ms: 200 });
    let timelines = Some(BTreeMap::new());
    let at = |unix_ms| {
        third.plan_of(&Selection {
            catalog_at_ms: Some(unix_ms),
            timelines: timelines.clone(),
            ..selection()
        })
    };
    assert_eq!([50, 150].map(at), ["a1#1 no-point, a2#2 no-point", "a1#1 no-point"]);
}

#[test]
fn a_deleted_claim_that_is_kept_for_its_snapshots_does_not_block_its_namespace() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "a1", 5)]);
    third.learn(&[(1, "a0"), (2, "a1")], &[]);
    third.change(2, |replication| replication.role = ReplicationRole::Promoted);
    assert_eq!(third.planned(None), "a0#1 other-point, a1#2 promoted");
    let labels = [("csi.gemel.io/deleted".to_owned(), "true".to_owned())].into();
    third.apply(Command::DescribeVolume { volume: "a1".parse().unwrap(), description: None, labels });
    assert_eq!(third.planned(None), "a0#1 ready");
}

#[test]
fn a_failback_leaves_the_third_sites_own_claim_in_a_shared_namespace_and_after_an_earlier_disaster() {
    let mut third = Third::with(&[(1, "deleted", 5), (2, "came", 5)]);
    let mut all = announcement(&[(1, "deleted"), (2, "came")], &[]);
    all.volumes.values_mut().for_each(|entry| entry.machine = "csi.gemel.io/namespace=default".to_owned());
    third.receive(&all, 100);
    third.change(1, |replication| replication.role = ReplicationRole::Promoted);
    let own = third.create("own");
    third.change(2, |replication| replication.role = ReplicationRole::Promoted);
    let new = third.create("new");
    for (name, deleted) in [("deleted", "true"), ("came", ""), ("own", ""), ("new", "")] {
        let labels =
            [("platform", "pve"), ("csi.gemel.io/namespace", "default"), ("csi.gemel.io/deleted", deleted)];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        third.apply(Command::DescribeVolume { volume: name.parse().unwrap(), description: None, labels });
    }
    let (moving, staying) = failback::chosen(&third.0, &selection()).unwrap();
    assert!(moving.contains(&new) && staying == BTreeSet::from([own]));
    let group = crate::grouping::automatic_number(7);
    third.change(2, |replication| {
        (replication.role, replication.group) = (ReplicationRole::Source(Default::default()), group)
    });
    let sent = third.0.replication(VolumeId(2)).unwrap().clone();
    let sent = Replication { id: Some(third.0.derived_uuid(own)), ..sent };
    third.apply(Command::Replicate(ReplicationCommand::Swap([(own, (None, Some(sent)))].into())));
    assert_eq!(failback::whole_machines(&third.0, &selection(), &moving), moving, "also in a policy's group");
}

#[test]
fn a_disk_that_was_promoted_after_its_deletion_does_not_replace_its_successor() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "a1", 4), (3, "a1.03030303", 5)]);
    third.learn(&[(1, "a0"), (2, "a1")], &[]);
    third.learn(&[(1, "a0")], &[2]);
    third.change(2, |replication| {
        (replication.role, replication.since_unix_ms) = (ReplicationRole::Promoted, 200)
    });
    assert_eq!(third.planned(None), "a0#1 ready");
    third.receive(&announcement(&[(1, "a0"), (3, "a1")], &[2]), 300);
    assert_eq!(third.planned(None), "a0#1 blocked, a1#3 name-taken");
}

#[test]
fn a_source_cannot_loosen_an_objective_that_it_has_tightened() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    for seconds in [90, 120] {
        third.change(1, |replication| replication.objective_seconds = seconds);
        assert_eq!(third.0.objective_seconds(VolumeId(1), third.0.replication(VolumeId(1)).unwrap()), 90);
    }
}

#[test]
fn a_promoted_disk_does_not_keep_a_schedule_that_its_source_has_slowed() {
    let mut third = Third::with(&[(1, "a0", 5)]);
    third.learn(&[(1, "a0")], &[]);
    third.change(1, |replication| {
        (replication.every_seconds, replication.objective_seconds) = (86_400, 2 * 86_400)
    });
    third.promote();
    let own = third.0.replication(VolumeId(1)).unwrap();
    assert_eq!((own.every_seconds, own.objective_seconds), (60, 120));
}

#[test]
fn a_failback_tells_the_machines_that_return_from_those_of_the_third_site() {
    use gemel_cluster::state::replication::{Cut, SourceState};

    let mut site = Third::with(&[(1, "a0", 5), (2, "b0", 6)]);
    let addresses = vec!["192.0.2.9:3265".to_owned()];
    let remote = Remote { key: KeyFingerprint(vec![1]), addresses, policy: RemotePolicy::default() };
    site.apply(Command::Replicate(ReplicationCommand::SetRemote(campus(), remote)));
    site.learn(&[(1, "a0"), (2, "b0")], &[]);
    let bystanders = |site: &Third| {
        let plan = plan(&site.0, &selection());
        let all = failback::bystanders(&site.0, &plan);
        Vec::from_iter(all.into_iter().map(|(machine, is_earlier)| (machine.name.clone(), is_earlier)))
    };
    assert!(bystanders(&site).is_empty(), "nothing returns");
    for (unix_ms, is_earlier) in [(50, true), (0, false)] {
        let replica = site.0.replication(VolumeId(1)).unwrap().role.clone();
        let last =
            Some(Cut { id: 1, unix_ms, size_bytes: 0, requests: 0, verifies: false, digest: 0, volumes: 0 });
        site.change(1, |replication| {
            replication.role = ReplicationRole::Source(SourceState { last, ..Default::default() })
        });
        site.change(1, |replication| replication.role = replica);
        assert_eq!(bystanders(&site), [("vm=b".to_owned(), is_earlier)]);
    }
}

#[test]
fn a_disk_that_is_reversed_to_another_remote_keeps_its_settings() {
    let (mut third, mut all) = (Third::with(&[(1, "a0", 5)]), announcement(&[(1, "a0")], &[]));
    all.volumes.values_mut().for_each(|entry| entry.settings = Some(Default::default()));
    third.receive(&all, 100);
    let annex: RemoteName = "annex".parse().unwrap();
    let remote =
        Remote { key: KeyFingerprint(vec![2]), addresses: Vec::new(), policy: RemotePolicy::default() };
    third.apply(Command::Replicate(ReplicationCommand::SetRemote(annex.clone(), remote)));
    third.change(1, |replication| replication.role = ReplicationRole::Promoted);
    third.change(1, |replication| {
        (replication.remote, replication.role) = (annex.clone(), ReplicationRole::Source(Default::default()))
    });
    assert!(Announcement::of(&third.0, &[], &annex).volumes[&ClusterUuid([1; 16])].settings.is_some());
    assert_eq!(third.plan_of(&Selection { remote: Some(campus()), ..selection() }), "", "nor is it missed");
}

#[test]
fn an_earlier_time_has_the_group_of_that_time() {
    let mut third = Third::with(&[(1, "a0", 5), (2, "a1", 5), (3, "b0", 6)]);
    third.learn(&[(1, "a0"), (2, "a1"), (3, "b0")], &[]);
    third.receive(&announcement(&[(1, "a0"), (3, "b0")], &[2]), 300);
    let own = third.0.replication(VolumeId(1)).unwrap();
    assert_eq!([200, 400].map(|at_ms| former_group(&third.0, own, at_ms).len()), [2, 1]);
}

#[test]
fn a_disk_that_was_promoted_without_settings_announces_none_after_its_source_is_upgraded() {
    let (mut third, mut all) = (Third::with(&[(1, "a0", 5)]), announcement(&[(1, "a0")], &[]));
    third.receive(&all, 100);
    third.change(1, |replication| replication.role = ReplicationRole::Promoted);
    all.volumes.values_mut().for_each(|entry| entry.settings = Some(Default::default()));
    third.receive(&all, 200);
    third.change(1, |replication| replication.role = ReplicationRole::Source(Default::default()));
    assert_eq!(Announcement::of(&third.0, &[], &campus()).volumes[&ClusterUuid([1; 16])].settings, None);
}

#[test]
fn disks_that_a_new_source_does_not_have_do_not_choose_the_recovery_point() {
    let mut third = Third::with(&[(1, "a0", 9), (2, "a1", 5), (3, "a2", 5)]);
    third.learn(&[(1, "a0"), (2, "a1"), (3, "a2")], &[]);
    third.learn(&[(1, "a0")], &[]);
    assert_eq!(third.planned(None), "a0#1 ready, a1#2 other-point, a2#3 other-point");
}
