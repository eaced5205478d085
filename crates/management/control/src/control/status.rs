//! Builds the status: the control state and the data plane's report as protocol messages.

use std::path::PathBuf;
use std::time::Duration;

use super::attention::Kind;
use super::disks::rebuild_message;
use super::expansion::fast_tier_message;
use super::operation::mirrored;
use super::pool_alerts::pool_alerts;
use super::redundancy::resync;
use super::schedules::schedule_message;
use super::{Control, NextLoss, Refusal};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::deletion::KEEP_DELETED_MS;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::Priority;
use gemel_node::engine::{DiskState, EngineReport, PoolReport};
use gemel_node::{own_addresses, unused_disks};
use gemel_pair::ReplicaState;
use gemel_rpc::management as messages;
use gemel_rpc::management::{Health, NodeState, PoolState, Severity, VolumeState, WitnessState};
use gemel_rpc::text::encode;

impl Control {
    /// The status page: overall health, active alerts, and the nodes, volumes and pool.
    pub async fn status(&self) -> Result<messages::Status, Refusal> {
        let report = self.report_in_time().await?;
        Ok(self.status_by(&report))
    }

    /// The data plane's report, for read-only callers. If the data plane hangs or the node is stopping, returns an
    /// empty report with the pool's last known state, so that the pool's alerts stay active.
    pub async fn report_in_time(&self) -> Result<Box<EngineReport>, Refusal> {
        match tokio::time::timeout(REPORT_TIMEOUT, self.report()).await {
            Ok(Ok(report)) => Ok(report),
            Ok(Err(refusal)) if !self.is_stopping() => Err(refusal),
            _ => {
                let pool = self.pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
                Ok(Box::new(EngineReport { is_silent: true, pool, ..EngineReport::default() }))
            }
        }
    }

    /// Like [`Self::report_in_time`], for callers that cannot use stale data: refuses if the data plane hangs.
    pub(super) async fn current_report(&self) -> Result<Box<EngineReport>, Refusal> {
        let report = self.report_in_time().await?;
        if report.is_silent { Err(Refusal::Silent(self.not_responding_message().into())) } else { Ok(report) }
    }

    /// Like [`Self::status`], from a report that the caller already has.
    pub fn status_by(&self, report: &EngineReport) -> messages::Status {
        let mut items = self.member_alerts();
        self.machine.read(|state| {
            let next_loss = self.next_loss(state, report);
            let (summary, summary_text) =
                encode(&next_loss.as_ref().map(NextLoss::to_message).unwrap_or_default());
            messages::Status {
                health: {
                    items.extend(self.hung_data_plane_alert(state, report));
                    items.extend(self.volume_alerts(state, report));
                    items.extend(self.found_volumes_alert(state));
                    items.extend(self.watchdog_alerts(state, report));
                    items.extend(self.import_alerts(state));
                    items.extend(self.replication_alerts(state));
                    items.extend(self.quota_alerts(state, report));
                    items.extend(self.maintenance_alerts(state));
                    items.extend(self.single_path_alerts(state));
                    items.extend(self.power_alert());
                    items.extend(pool_alerts(
                        state,
                        &self.node,
                        (&report.pool, &self.outlook().next_failure),
                        self.rebuild_stall().is_some(),
                    ));
                    items.extend(self.resync_reserve_alert(state, &report.pool));
                    items.extend(self.failing_disk_alerts(&report.pool));
                    items.extend(self.unencrypted_disks_alert(&report.pool));
                    items.extend(self.quiesced_hosts_alert());
                    self.explain(&mut items, &report.pool);
                    items.sort_by_key(|item| std::cmp::Reverse(item.severity));
                    self.health(state, report, &items).into()
                },
                cluster: state.cluster().map_or_else(String::new, |cluster| cluster.name.to_string()),
                attention: items,
                summary,
                summary_text,
                next_loss: next_loss.as_ref().map_or("", NextLoss::name).to_owned(),
                nodes: {
                    let mut nodes = self.other_nodes(state);
                    nodes.push(self.node_message(state, report));
                    nodes.iter_mut().for_each(|node| self.add_stop_warning(state, node));
                    nodes.sort_by(|one, other| one.name.cmp(&other.name));
                    nodes
                },
                volumes: state
                    .live_volumes()
                    .map(|record| self.volume_message(state, record, report))
                    .collect(),
                pools: match report.is_silent {
                    true => Vec::new(),
                    false => vec![self.pool_message(state, &report.pool)],
                },
                witness: self.witness(),
                // Known only once the other node's status has been merged.
                limiting_node: String::new(),
            }
        })
    }

    /// The node's pool, for a caller that has just changed it. Waits for the data plane without a timeout.
    pub(super) async fn pool(&self) -> Result<messages::Pool, Refusal> {
        let report = self.report().await?;
        Ok(self.machine.read(|state| self.pool_message(state, &report.pool)))
    }

    /// The node's pool for read-only callers, with the unused disks that could be added. Never returns stale data,
    /// because the other node grants space reservations based on it.
    pub async fn look_at_pool(&self) -> Result<messages::Pool, Refusal> {
        let report = self.current_report().await?;
        let disks = report.pool.disks.iter().filter(|disk| disk.state != DiskState::Missing);
        let taken: Vec<PathBuf> = disks.map(|disk| disk.path.clone().into()).collect();
        // This reads kernel files, which can block while a disk is dying.
        let unused = tokio::task::spawn_blocking(move || unused_disks::find(&taken)).await;
        let unused = unused.unwrap_or_default().into_iter();
        let message =
            |disk: unused_disks::UnusedDisk| messages::UnusedDisk { path: disk.path, size_bytes: disk.bytes };
        let pool = self.machine.read(|state| self.pool_message(state, &report.pool));
        Ok(messages::Pool { unused_disks: unused.map(message).collect(), ..pool })
    }

    /// The message that the data plane is not responding.
    pub(super) fn not_responding_message(&self) -> Message {
        message!("data-service-not-responding", node = self.node)
    }

    /// The protocol message for a volume.
    pub(super) fn volume_message(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        report: &EngineReport,
    ) -> messages::Volume {
        let served = report.volume(record.id);
        let part = served.and_then(|served| served.part.as_ref());
        let (reason, reason_text) = encode(&record.reason_message());
        let (trouble, trouble_text) = encode(&match part.and_then(|part| part.problem.as_deref()) {
            None if report.is_silent && record.primary == self.node => self.not_responding_message(),
            problem => Message::from(problem.unwrap_or_default()),
        });
        let (tier_note, tier_note_text) = encode(&self.tier_note(record, report));
        messages::Volume {
            name: record.name.to_string(),
            size_bytes: record.size_bytes,
            used_bytes: served.map_or(0, |served| served.used_bytes),
            state: self.volume_state(record, report).into(),
            primary: record.primary.to_string(),
            epoch: record.epoch,
            id: record.id.0,
            sector_bytes: record.sector.bytes(),
            physical_sector_bytes: record.sector.physical_bytes(),
            sessions: clamp(served.map_or(0, |served| served.sessions)),
            created_ms: record.created_unix_ms,
            reason,
            reason_text,
            resync: part.and_then(|part| part.resync.as_ref()).map(resync),
            home: record.home.as_ref().map_or_else(String::new, ToString::to_string),
            snapshots: clamp(served.map_or(0, |served| served.snapshots)),
            snapshot_bytes: served.map_or(0, |served| served.snapshot_bytes),
            snapshot_schedule: record.snapshot_schedules.iter().map(schedule_message).next(),
            snapshot_schedules: record.snapshot_schedules.iter().map(schedule_message).collect(),
            rollback_percent: served.and_then(|served| served.rollback).map(|(done, all)| {
                clamp(u64::try_from(u128::from(done) * 100 / u128::from(all.max(1))).unwrap_or(100))
            }),
            trouble,
            trouble_text,
            origin: origin(state, record),
            iops_limit: record.limits.iops,
            bytes_per_second_limit: record.limits.bytes_per_second,
            quota_bytes: record.limits.quota_bytes,
            reserved_bytes: record.limits.reserved_bytes,
            retention_seconds: record.retention_seconds.map_or(0, |seconds| u64::from(seconds.get())),
            kept_since_ms: record.retention_seconds.and_then(|_| served?.kept_since_unix_ms),
            mirrored: Some(record.redundancy == Redundancy::Mirrored),
            tier: record.tier.name().to_owned(),
            tier_note,
            tier_note_text,
            description: record.description.clone(),
            labels: record.labels.clone(),
            deleted_ms: record.deleted_unix_ms,
            purge_ms: record.deleted_unix_ms.map(|deleted_ms| deleted_ms.saturating_add(KEEP_DELETED_MS)),
            detach: self.detach_message(record),
            snapshot_export: record.is_snapshot_export,
            replication: self.replication_message(state, record),
            ..super::volumes::identity(state, record)
        }
    }

    /// A volume's state, as far as this node knows.
    pub(super) fn volume_state(&self, record: &VolumeRecord, report: &EngineReport) -> VolumeState {
        let served = report.volume(record.id);
        let part = served.and_then(|served| served.part.as_ref());
        let is_served =
            part.map_or(record.redundancy == Redundancy::Local, |part| part.state == ReplicaState::Serving);
        let is_online = match record.primary == self.node {
            _ if record.recovery.is_some() => false,
            true => served.is_some() && is_served && !report.pool.offline,
            // Only the primary knows for sure. This node only knows whether the primary is up, directly or through the
            // witness.
            false => self.is_reachable(&record.primary) || self.is_told_of_other_node(),
        };
        let is_resyncing = part.is_some_and(|part| part.resync.is_some());
        volume_state(record, is_online, is_resyncing)
    }

    /// Whether a volume is out of service.
    pub(super) fn is_offline(&self, record: &VolumeRecord, report: &EngineReport) -> bool {
        self.volume_state(record, report) == VolumeState::Offline
    }

    fn health(
        &self,
        state: &ControlState,
        report: &EngineReport,
        attention: &[messages::Attention],
    ) -> Health {
        match health(&report.pool, state.nodes().count() > 1) {
            Health::Down => Health::Down,
            _ if state.live_volumes().any(|record| self.is_offline(record, report)) => Health::Down,
            Health::Ok if attention.iter().any(|item| item.severity() != Severity::Info) => Health::Degraded,
            health => health,
        }
    }

    /// The alert for a hung data plane. There is none during shutdown, when the data plane is not expected to respond.
    fn hung_data_plane_alert(
        &self,
        state: &ControlState,
        report: &EngineReport,
    ) -> Option<messages::Attention> {
        if !report.is_silent || self.is_stopping() {
            return None;
        }
        let node = &self.node;
        let has_peer = state.nodes().any(|(name, _)| name != node && self.is_reachable(name));
        let message = match has_peer {
            true => message!("status-data-service-hung-with-peer", node),
            false => message!("status-data-service-hung", node),
        };
        let action = message!("action-restart-data-service", node);
        let item = Kind::DataServiceSilent.item(Severity::Error, "", message, action);
        Some(messages::Attention { node: node.to_string(), ..item })
    }

    fn maintenance_alerts(&self, state: &ControlState) -> Vec<messages::Attention> {
        let nodes = state.nodes().filter(|(_, node)| node.is_in_maintenance);
        let item = |name: &NodeName| {
            let warning =
                if self.is_reachable(name) { self.stop_warning(state, name) } else { Message::default() };
            let message = match mirrored(state).any(|record| record.primary == *name) {
                // For example, when the other node is down.
                true => message!("status-maintenance-still-serving", node = name),
                false if warning.is_empty() => message!("status-maintenance", node = name),
                false => message!("status-maintenance-still-needed", node = name, warning),
            };
            let action = message!("action-end-maintenance", node = name);
            Kind::Maintenance.item(Severity::Info, name.as_str(), message, action)
        };
        nodes.map(|(name, _)| item(name)).collect()
    }

    fn add_stop_warning(&self, state: &ControlState, node: &mut messages::Node) {
        if let Some(name) = node.name.parse().ok().filter(|_| node.state() != NodeState::Down) {
            node.last_path_hosts = self.last_path_hosts(state, &name);
            (node.stop_warning, node.stop_warning_text) = encode(&self.stop_warning(state, &name));
        }
    }

    fn node_message(&self, state: &ControlState, report: &EngineReport) -> messages::Node {
        let node = state.nodes().find(|(name, _)| **name == self.node).map(|(_, node)| node);
        messages::Node {
            name: self.node.to_string(),
            state: if node.is_some_and(|node| node.is_in_maintenance) {
                NodeState::Maintenance.into()
            } else {
                NodeState::Up.into()
            },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            portals: report.portals.iter().map(ToString::to_string).collect(),
            portal_group_tag: node.map_or(0, |node| node.portal_group_tag.into()),
            uptime_seconds: self.started.elapsed().as_secs(),
            sessions: clamp(report.sessions),
            engine: report.engine.to_owned(),
            power: self.power().map(|power| power.message()),
            reaches_witness: self.witness().map(|witness| witness.state() == WitnessState::Up),
            addresses: own_addresses::expand_portals(&report.portals)
                .iter()
                .map(|(at, _)| at.to_string())
                .collect(),
            initiators: report.initiators.iter().cloned().collect(),
            room: super::members::room(state, &self.node),
            ..messages::Node::default()
        }
    }

    fn pool_message(&self, state: &ControlState, pool: &PoolReport) -> messages::Pool {
        let forecast = *self.forecast.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        messages::Pool {
            node: self.node.to_string(),
            state: pool_state(pool).into(),
            capacity_bytes: pool.capacity_bytes,
            used_bytes: pool.used_bytes,
            disks: pool.disks.iter().map(|disk| self.disk_message(disk)).collect(),
            provisioned_bytes: state.live_volumes().map(|record| record.size_bytes).sum(),
            cleaned_bytes: pool.cleaned_bytes,
            rebuild_priority: match pool.rebuild_priority {
                Priority::Low => "low",
                Priority::Normal => "normal",
                Priority::High => "high",
            }
            .to_owned(),
            scrub: Some(scrub_message(&self.node, pool)),
            growth_bytes_per_day: forecast.map(|forecast| forecast.bytes_per_day.max(0.0) as u64),
            full_ms: forecast.and_then(|forecast| forecast.full_unix_ms),
            unused_disks: Vec::new(),
            map_damaged: pool.map_damage.is_some(),
            awaited_blocks: pool.awaited_blocks as u64,
            restripe: pool.restripe.map(rebuild_message),
            fast_tier: pool.fast_tier.map(fast_tier_message),
            hard_disks: Some(pool.has_hard_disks),
            deleted_bytes: pool.deleted_bytes,
            peer_capacity_bytes: self.outlook().space.peer_capacity_bytes,
        }
    }
}

fn volume_state(record: &VolumeRecord, is_online: bool, is_resyncing: bool) -> VolumeState {
    match record.redundancy {
        _ if !is_online => VolumeState::Offline,
        // A local volume has all the replicas that it is meant to have.
        Redundancy::Local => VolumeState::InSync,
        Redundancy::Mirrored if record.in_sync.len() == 2 => VolumeState::InSync,
        Redundancy::Mirrored if is_resyncing => VolumeState::Resyncing,
        Redundancy::Mirrored => VolumeState::Solo,
    }
}

/// The protocol message for a pool's scrub.
pub(super) fn scrub_message(node: &NodeName, pool: &PoolReport) -> messages::Scrub {
    let scrub = &pool.scrub;
    let done = u64::from(scrub.next_segment) * 100 / u64::from(pool.segments.max(1));
    let name = |(volume, block): &(u32, u64)| format!("{volume}/{block}");
    messages::Scrub {
        node: node.to_string(),
        running: scrub.is_running,
        percent: if scrub.is_running { clamp(done) } else { 100 },
        started_ms: scrub.started_unix_ms.unwrap_or_default(),
        finished_ms: scrub.finished_unix_ms.unwrap_or_default(),
        checked_blocks: scrub.checked_blocks,
        found: scrub.found,
        repaired: scrub.repaired,
        unrecoverable: scrub.unrecoverable,
        first_unrecoverable: scrub.first_unrecoverable.iter().map(name).collect(),
    }
}

/// A node's health, judged by its pool alone. In a pair, the other node serves while this pool is offline.
fn health(pool: &PoolReport, has_peer: bool) -> Health {
    match pool_state(pool) {
        PoolState::Ok => Health::Ok,
        PoolState::Offline if !has_peer => Health::Down,
        _ => Health::Degraded,
    }
}

fn pool_state(pool: &PoolReport) -> PoolState {
    let is_any = |state: DiskState| pool.disks.iter().any(|disk| disk.state == state);
    if pool.offline {
        PoolState::Offline
    } else if is_any(DiskState::Failed) || is_any(DiskState::Missing) {
        PoolState::Degraded
    } else if is_any(DiskState::Rebuilding) {
        PoolState::Rebuilding
    } else {
        PoolState::Ok
    }
}

/// A clone's origin as `volume@snapshot`; empty for other volumes.
fn origin(state: &ControlState, record: &VolumeRecord) -> String {
    let of = record.origin.as_ref().and_then(|origin| Some((origin, state.volume_by_id(origin.volume)?)));
    of.map_or_else(String::new, |(origin, of)| format!("{}@{}", of.name, origin.snapshot_name))
}

fn clamp(count: u64) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}

/// How long a read-only call waits for the data plane. Shorter than the timeout with which the other node asks for the
/// status.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use tokio::runtime::Runtime;
    use tokio::sync::mpsc::Receiver;

    use super::*;
    use gemel_cluster::state::Command;
    use gemel_cluster::state::volume::SectorSize;
    use gemel_node::config::Config;
    use gemel_node::engine::{DiskReport, EngineHandle, Request};
    use gemel_node::event_log::{self, EventWriter};
    use gemel_node::internal_requests::{InternalRequest, PoolOutlook};
    use gemel_node::state_directory::StateDirectory;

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

    #[test]
    fn a_status_does_not_wait_for_a_data_thread_that_hangs() {
        let place = tempfile::tempdir().unwrap();
        let (control, mut requests, _writer, runtime) = node(place.path());
        let kinds = |status: &messages::Status| -> Vec<String> {
            status.attention.iter().map(|item| item.kind.clone()).collect()
        };
        // The data plane answers once and then hangs.
        let answer = async {
            let disk = DiskReport { id: "1".to_owned(), state: DiskState::Failed, ..DiskReport::default() };
            let pool = PoolReport { disks: vec![disk], ..PoolReport::default() };
            if let Some(Request::Report(reply)) = requests.recv().await {
                reply.send(Ok(Box::new(EngineReport { pool, ..EngineReport::default() }))).unwrap();
            }
            if let Some(Request::Internal(InternalRequest::Outlook(reply))) = requests.recv().await {
                reply.send(Ok(PoolOutlook::default())).unwrap();
            }
        };
        let (status, ()) = runtime.block_on(async { tokio::join!(control.status(), answer) });
        assert_eq!(kinds(&status.unwrap()), [Kind::DiskOutOfService.name()]);
        let status = runtime.block_on(control.status()).unwrap();
        // The pool's alert stays active.
        assert_eq!(kinds(&status), [Kind::DataServiceSilent.name(), Kind::DiskOutOfService.name()]);
        assert_eq!((status.health(), status.pools.len()), (Health::Degraded, 0));

        // A data plane that has exited is an error, except during shutdown.
        drop(requests);
        assert!(runtime.block_on(control.status()).is_err());
        control.begin_stop();
        let status = runtime.block_on(control.status()).unwrap();
        assert_eq!(kinds(&status), [Kind::DiskOutOfService.name()]);
    }

    #[test]
    fn listing_volumes_does_not_wait_for_a_hung_data_plane() {
        let place = tempfile::tempdir().unwrap();
        let (control, _requests, _writer, runtime) = node(place.path());
        let create = Command::CreateVolume {
            name: "data".parse().unwrap(),
            size_bytes: 64 << 20,
            sector: SectorSize::new(512, 4096).unwrap(),
            redundancy: Redundancy::Local,
            primary: "a".parse().unwrap(),
            created_unix_ms: 1,
        };
        let (volume, volumes, snapshots, known) = runtime.block_on(async {
            control.machine.apply(vec![create]).await.unwrap();
            let known = tokio::time::timeout(2 * REPORT_TIMEOUT, control.volume("data"));
            tokio::join!(control.look_at_volume("data"), control.volumes(), control.snapshots("data"), known)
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
        let (control, _requests, _writer, runtime) = node(place.path());
        let look =
            || runtime.block_on(async { tokio::join!(control.look_at_disks(), control.look_at_pool()) });
        assert!(matches!(look(), (Err(Refusal::Silent(_)), Err(Refusal::Silent(_)))));
        let disk = DiskReport { id: "1".to_owned(), ..DiskReport::default() };
        control.pool.lock().unwrap().disks.push(disk);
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
        let scrub = |action: &str| {
            let request = messages::ControlScrubRequest { action: action.to_owned(), ..Default::default() };
            tokio::time::timeout(2 * REPORT_TIMEOUT, control.control_scrub(request))
        };
        let (status, start) = runtime.block_on(async { tokio::join!(scrub("status"), scrub("start")) });
        assert!(matches!(status, Ok(Err(Refusal::Silent(_)))));
        assert!(start.is_err(), "it is not known whether the scrub has started");
    }

    #[test]
    fn a_pool_that_is_gone_is_no_loss_of_service_while_the_other_node_serves() {
        let pool = PoolReport { offline: true, ..PoolReport::default() };
        assert_eq!(health(&pool, false), Health::Down);
        assert_eq!(health(&pool, true), Health::Degraded);
        assert_eq!(health(&PoolReport::default(), true), Health::Ok);
    }
}
