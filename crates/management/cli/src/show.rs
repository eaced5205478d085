//! Human-readable tables and pages, built from the same messages that `--json` prints.

use std::fmt::Write;

use gemel_rpc::in_room;
use gemel_rpc::json::name;
use gemel_rpc::management::{
    AloneVolume, Cluster, Detach, Disk, DiskState, Event, JoinToken, Node, NodeState, Pool, PoolState,
    Rebuild, Scrub, Severity, ShutdownClusterResponse, Snapshot, Status, Volume, VolumeState, WitnessState,
};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_duration;
use gemel_service::terminal;

/// The status page: health, problems with their remedies, then nodes, pools and volumes.
pub fn status(status: &Status) -> String {
    let health = crate::health::headline(status);
    let mut page = format!("Cluster {}: {health}\n", status.cluster);
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for attention in &status.attention {
        let count = counts.entry(&attention.kind).or_default();
        *count += 1;
        if *count > STATUS_ALERTS {
            continue;
        }
        let severity = name::<Severity>(attention.severity);
        let _ = writeln!(page, "  {severity}: {}", attention.message);
        for event in &attention.why {
            let _ = writeln!(page, "    why: {}", event.line());
        }
        if !attention.safe.is_empty() {
            let _ = writeln!(page, "    safe: {}", attention.safe);
        }
        let _ = writeln!(page, "    -> {}", attention.action);
    }
    for (kind, count) in counts.into_iter().filter(|(_, count)| *count > STATUS_ALERTS) {
        let _ = writeln!(
            page,
            "  and {} more of the kind {kind}: see `gemel status --json`",
            count - STATUS_ALERTS
        );
    }
    if !status.summary.is_empty() {
        let _ = writeln!(page, "\n{}", status.summary);
    }
    page.push_str("\nNodes\n");
    page.push_str(&nodes(&status.nodes));
    if let Some(witness) = &status.witness {
        let room = in_room(&witness.room);
        let _ = writeln!(page, "\nWitness: {}{room}", name::<WitnessState>(witness.state));
    }
    page.push_str("\nPools\n");
    page.push_str(&pools(&status.pools));
    for pool in &status.pools {
        for note in pool.notes() {
            let _ = writeln!(page, "  node {}: {note}", pool.node);
        }
    }
    if let Some(note) = status.limit_note() {
        let _ = writeln!(page, "  note: {note}");
    }
    page.push_str("\nVolumes\n");
    page.push_str(&if status.volumes.len() <= STATUS_ROWS {
        volumes(&status.volumes)
    } else {
        volume_summary(status)
    });
    let replications: Vec<_> =
        status.volumes.iter().filter_map(|volume| volume.replication.clone()).collect();
    match replications.len() {
        0 => {}
        1..=STATUS_ROWS => {
            page += &format!("\nReplication\n{}", super::replication::replications(&replications))
        }
        count => page += &format!("\nReplication\n  {count} volumes: see `gemel replication list`\n"),
    }
    page
}

/// The number of volumes in each state and on each node.
fn volume_summary(status: &Status) -> String {
    let count = |key: fn(&Volume) -> String| {
        let mut counts = std::collections::BTreeMap::<String, usize>::new();
        status.volumes.iter().for_each(|volume| *counts.entry(key(volume)).or_default() += 1);
        counts.iter().map(|(key, count)| format!("{count} {key}")).collect::<Vec<_>>().join(", ")
    };
    let (states, nodes) = (
        count(|volume| name::<VolumeState>(volume.state)),
        count(|volume| format!("on node {}", volume.primary)),
    );
    let unprotected = match status.volumes.iter().filter(|volume| volume.protected == Some(false)).count() {
        0 => String::new(),
        count => format!("  {count} without protection: see `gemel volume list --unprotected`\n"),
    };
    format!("  {} volumes: {states}; {nodes}: see `gemel volume list`\n{unprotected}", status.volumes.len())
}

/// The number of volumes that the status lists one by one.
const STATUS_ROWS: usize = 10;
/// The number of alerts of one kind that it explains.
const STATUS_ALERTS: usize = 2;

/// A table of nodes. It has a column for NVMe/TCP only if a node listens for it.
pub fn nodes(nodes: &[Node]) -> String {
    let all = ["NAME", "STATE", "VERSION", "UP", "SESSIONS", "DISK I/O", "ROOM", "PORTALS", "NVME PORTALS"];
    let columns = all.len() - usize::from(nodes.iter().all(|node| node.nvme_portals.is_empty()));
    let rows = nodes.iter().map(|node| {
        let cells = [
            node.name.clone(),
            name::<NodeState>(node.state),
            node.version.clone(),
            show_duration(node.uptime_seconds),
            node.sessions.to_string(),
            node.engine.clone(),
            node.room.clone(),
            node.portals.join(" "),
            node.nvme_portals.join(" "),
        ];
        cells.into_iter().take(columns).collect()
    });
    table(&all[..columns], rows)
}

/// A node that has entered or left maintenance, and whether it can be switched off.
pub fn maintenance(node: &Node) -> String {
    let note = match node.stop_warning.as_str() {
        warning if node.state() == NodeState::Maintenance && !warning.is_empty() => {
            format!("Not safe to switch off: {warning}\n")
        }
        _ => String::new(),
    };
    nodes(std::slice::from_ref(node)) + &note
}

/// The command for joining with a token.
pub(crate) fn join_token(token: &JoinToken) -> String {
    let options = match token.kind.as_str() {
        "node" => format!(
            " --console ADDRESS:3262{}",
            crate::cluster::disks::join_options(token.parity as u8, token.fast_tier)
        ),
        _ => String::new(),
    };
    format!(
        "On {} {}, within {} (the token can be used once):\n    gemel cluster join {}{options}\n",
        token.kind,
        token.name,
        humantime::format_duration(std::time::Duration::from_secs(token.valid_seconds)),
        token.token
    )
}

/// A table of snapshots.
pub fn snapshots(snapshots: &[Snapshot]) -> String {
    let rows = snapshots.iter().map(|snapshot| {
        vec![
            format!("{}@{}", snapshot.volume, snapshot.name),
            gemel_rpc::time::show_seconds(snapshot.taken_ms),
            match snapshot.only_on.as_str() {
                "" if !snapshot.policy.is_empty() => format!("policy {}", snapshot.policy),
                "" => snapshot.kind.clone(),
                node => format!("{} (only on {node})", snapshot.kind),
            },
            snapshot.unique_bytes.map(size).unwrap_or_default(),
            snapshot.protected_until_ms.map_or_else(String::new, gemel_rpc::time::show_seconds),
            snapshot.clones.join(" "),
        ]
    });
    table(&["SNAPSHOT", "TAKEN", "BY", "FREES", "PROTECTED UNTIL", "CLONES"], rows)
}

/// A size, or an empty string for zero.
fn some_size(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { size(bytes) }
}

/// A volume's retention window, and its oldest recovery point.
fn window_of(volume: &Volume) -> String {
    let Volume { retention_seconds: seconds, kept_since_ms, .. } = *volume;
    match (seconds, kept_since_ms) {
        (0, None) => String::new(),
        (0, Some(since)) => format!(
            "that of a former policy, until it runs out; back to {}",
            gemel_rpc::time::show_seconds(since)
        ),
        (_, None) => format!("{}, no recovery points yet", show_duration(seconds)),
        (_, Some(since)) => {
            let steps = match gemel_volume::recovery_point_interval_seconds(seconds) {
                1 => String::new(),
                step => format!(", one every {step} seconds (windows up to 8h have one every second)"),
            };
            format!(
                "{}: recovery points since {}{steps}",
                show_duration(seconds),
                gemel_rpc::time::show_seconds(since)
            )
        }
    }
}

/// A volume's IOPS and bandwidth limits.
fn limits_of(volume: &Volume) -> String {
    let operations = (volume.iops_limit > 0).then(|| format!("{} IOPS", volume.iops_limit));
    let bytes = volume.bytes_per_second_limit;
    let bytes = (bytes > 0).then(|| format!("{}/s", size(bytes)));
    let limits: Vec<String> = operations.into_iter().chain(bytes).collect();
    limits.join(", ")
}

/// Whether a volume is compressed, and what that has saved. Empty if it never was.
fn compression_of(volume: &Volume) -> String {
    let switch = if volume.compress() { "on" } else { "off" };
    match volume.compression_ratio_percent.map(gemel_rpc::pool::show_ratio) {
        Some(ratio) => format!("{switch}: {ratio}, {} saved", size(volume.saved_bytes)),
        None if volume.compress() => switch.to_owned(),
        None => String::new(),
    }
}

/// A volume's tier policy, and why it has no effect, if so.
fn tier_of(volume: &Volume) -> String {
    match volume.tier_note.as_str() {
        "" => volume.tier.clone(),
        note => format!("{} ({note})", volume.tier),
    }
}

/// The number and size of a volume's snapshots, its schedules, and the progress of a rollback.
fn snapshots_of(volume: &Volume) -> String {
    let count = match volume.snapshots {
        0 => String::new(),
        count => format!("{count}, using {}", size(volume.snapshot_bytes)),
    };
    let schedules = volume.snapshot_schedules.iter().map(ToString::to_string);
    let rollback = volume.rollback_percent.map(|percent| format!("rollback {percent} % done"));
    let all = std::iter::once(count).chain(schedules).chain(rollback);
    all.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("; ")
}

/// The result of a cluster shutdown.
pub(crate) fn cluster_shutdown(stopped: &ShutdownClusterResponse) -> String {
    let mut text = format!("Stopped: {}\n", stopped.nodes.join(", "));
    if !stopped.on_both.is_empty() {
        let volumes = stopped.on_both.join(", ");
        let _ = writeln!(text, "In sync, so either node can bring them online: {volumes}");
    }
    for AloneVolume { volume, node } in &stopped.alone {
        let _ = writeln!(text, "Only node {node} has the current data of {volume}: start that node first");
    }
    if !stopped.witness_reachable {
        text.push_str("The witness is unreachable: without it, both nodes must be started\n");
    }
    text
}

/// A cluster and its members.
pub fn cluster(cluster: &Cluster) -> String {
    let leader = if cluster.leader.is_empty() { "none" } else { &cluster.leader };
    let majority = match (cluster.members.is_empty(), cluster.has_majority) {
        (true, _) => "single node",
        (false, true) => "has quorum",
        (false, false) => "NO QUORUM: this information may be out of date",
    };
    let rows = cluster.members.iter().map(|member| {
        let since = match member.since_ms {
            0 => String::new(),
            since_ms => gemel_rpc::time::show(since_ms),
        };
        let link = if member.reachable { "up" } else { "down" };
        let votes = if member.votes { "yes" } else { "no" };
        let (name, kind) = (member.name.clone(), member.kind.clone());
        vec![
            name,
            kind,
            votes.to_owned(),
            link.to_owned(),
            since,
            member.version.clone(),
            member.reason.clone(),
        ]
    });
    let limit = match cluster.resync_limit_bytes_per_second {
        0 => "unlimited".to_owned(),
        limit => format!("{}/s", size(limit)),
    };
    let [reserve, rebalance] =
        [cluster.resync_reserve(), cluster.rebalance()].map(|is_on| if is_on { "on" } else { "off" });
    let compression = if cluster.compress() { ", new volumes compressed" } else { "" };
    format!(
        "Cluster {} ({}): {majority}\nLeader {leader}, term {}, applied index {}\nResync {limit}, space warning at \
         {} %, error at {} %, resync reserve {reserve}, rebalance {rebalance}{compression}\n\nMembers\n{}",
        cluster.name,
        cluster.uuid,
        cluster.term,
        cluster.applied_index,
        cluster.space_warning_percent,
        cluster.space_error_percent,
        table(&["NAME", "KIND", "VOTES", "LINK", "SINCE", "VERSION", "REASON"], rows)
    )
}

fn pools(pools: &[Pool]) -> String {
    let rows = pools.iter().map(|pool| {
        let working = pool.disks.iter().filter(|disk| disk.state() == DiskState::Ok).count();
        vec![
            pool.node.clone(),
            name::<PoolState>(pool.state),
            size(pool.capacity_bytes),
            format!("{} ({}%)", size(pool.used_bytes), percent(pool.used_bytes, pool.capacity_bytes)),
            size(pool.provisioned_bytes),
            pool.full_ms.map_or_else(|| "-".to_owned(), day),
            format!(
                "{working} of {}",
                pool.disks.iter().filter(|disk| disk.state() != DiskState::Spare).count()
            ),
        ]
    });
    table(&["NODE", "STATE", "CAPACITY", "USED", "PROVISIONED", "FULL BY", "DISKS"], rows)
}

/// A pool and its disks.
pub fn pool(pool: &Pool) -> String {
    let scrubbed = pool.scrub.as_ref().map_or_else(String::new, scrub);
    let rebuild = &pool.rebuild_priority;
    let unused = pool.unused_disks.iter();
    let unused = unused.map(|disk| format!("appears unused: {} ({})\n", disk.path, size(disk.size_bytes)));
    let unused: String = unused.collect();
    let details: String = pool.details().iter().map(|line| format!("{line}\n")).collect();
    format!(
        "{}\n{}{details}\nDisks\n{}{unused}\nrebuild priority {rebuild}\n{scrubbed}",
        pools(std::slice::from_ref(pool)),
        forecast(pool),
        disks(&pool.disks)
    )
}

/// A pool's growth rate, and when it will be full.
fn forecast(pool: &Pool) -> String {
    let full = pool.full_ms.map(day);
    match (pool.growth_bytes_per_day, full) {
        (None, _) => "growth: not yet known\n".to_owned(),
        (Some(0), _) => "growth: none recently\n".to_owned(),
        (Some(growth), Some(full)) => {
            format!("growth: {} per day; at this rate the pool will be full by {full}\n", size(growth))
        }
        (Some(growth), None) => {
            format!("growth: {} per day; the pool will not fill up in the foreseeable future\n", size(growth))
        }
    }
}

/// The date of a timestamp.
fn day(unix_ms: u64) -> String {
    gemel_rpc::time::show(unix_ms).chars().take("2027-01-31".len()).collect()
}

/// The progress and results of a pool's scrub.
pub fn scrub(scrub: &Scrub) -> String {
    let state = match (scrub.running, scrub.started_ms) {
        (_, 0) => return format!("scrub on {}: never run\n", scrub.node),
        (true, at) => format!("running since {}, {} %", gemel_rpc::time::show(at), scrub.percent),
        (false, at) if scrub.finished_ms >= at => {
            format!("finished at {}", gemel_rpc::time::show(scrub.finished_ms))
        }
        (false, at) => format!("started at {}, then stopped", gemel_rpc::time::show(at)),
    };
    let mut text = format!(
        "scrub on {}: {state}; {} blocks checked, {} damaged, {} repaired, {} not recoverable from parity\n",
        scrub.node, scrub.checked_blocks, scrub.found, scrub.repaired, scrub.unrecoverable
    );
    for block in &scrub.first_unrecoverable {
        text.push_str(&format!("  damaged: volume/block {block}\n"));
    }
    text
}

/// A table of volumes.
pub fn volumes(volumes: &[Volume]) -> String {
    let rows = volumes.iter().map(|volume| {
        vec![
            volume.name.clone(),
            name::<VolumeState>(volume.state),
            mirrored(volume).to_owned(),
            size(volume.size_bytes),
            size(volume.used_bytes),
            sector(volume),
            volume.primary.clone(),
            volume.sessions.to_string(),
            if volume.protocol == "nvme" { "(NVMe/TCP)".to_owned() } else { volume.target.clone() },
        ]
    });
    let head = ["NAME", "STATE", "MIRRORED", "SIZE", "USED", "SECTOR", "PRIMARY", "SESSIONS", "TARGET"];
    table(&head, rows)
}

/// A table of deleted volumes.
pub(crate) fn deleted_volumes(volumes: &[Volume]) -> String {
    let time = |unix_ms: Option<u64>| unix_ms.map(gemel_rpc::time::show_seconds).unwrap_or_default();
    let rows = volumes.iter().map(|volume| {
        let used = size(volume.used_bytes + volume.snapshot_bytes);
        vec![
            volume.name.clone(),
            size(volume.size_bytes),
            used,
            volume.snapshots.to_string(),
            time(volume.deleted_ms),
            if volume.needed_by.is_empty() {
                time(volume.purge_ms)
            } else {
                format!("clone {} is gone", volume.needed_by)
            },
        ]
    });
    table(&["NAME", "SIZE", "USED", "SNAPSHOTS", "DELETED", "KEPT UNTIL"], rows)
}

/// The progress of making a clone independent.
pub fn detach(detach: &Detach) -> String {
    match detach.waiting.as_str() {
        "" => format!("{} % copied", detach.percent),
        waiting => format!("{} % copied, {waiting}", detach.percent),
    }
}

fn mirrored(volume: &Volume) -> &'static str {
    if volume.mirrored() { "yes" } else { "no" }
}

/// The sector size, in the form that `volume create` accepts.
fn sector(volume: &Volume) -> String {
    let is_native = volume.sector_bytes == 512 && volume.physical_sector_bytes == 512;
    if is_native { "512n".to_owned() } else { volume.sector_bytes.to_string() }
}

/// The details of one volume.
pub fn volume(volume: &Volume) -> String {
    let facts = [
        ("name", volume.name.clone()),
        ("about", volume.description.clone()),
        (
            "labels",
            volume.labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", "),
        ),
        ("state", name::<VolumeState>(volume.state)),
        ("mirrored", mirrored(volume).to_owned()),
        ("size", format!("{} ({} bytes)", size(volume.size_bytes), volume.size_bytes)),
        ("used", format!("{} ({} bytes)", size(volume.used_bytes), volume.used_bytes)),
        ("snapshots", snapshots_of(volume)),
        ("window", window_of(volume)),
        ("policies", volume.policies.join(", ")),
        (if volume.snapshot_export { "exports" } else { "clone of" }, volume.origin.clone()),
        ("detaching", volume.detach.as_ref().map(detach).unwrap_or_default()),
        ("remote", volume.replication.as_ref().map(super::replication::summary).unwrap_or_default()),
        ("limits", limits_of(volume)),
        ("quota", some_size(volume.quota_bytes)),
        ("reserved", some_size(volume.reserved_bytes)),
        ("tier", tier_of(volume)),
        ("compress", compression_of(volume)),
        ("sector", sector(volume)),
        if volume.protocol == "nvme" {
            ("protocol", "NVMe/TCP".to_owned())
        } else {
            ("target", format!("{} LUN 0", volume.target))
        },
        ("WWID", format!("{} (multipath), {} (ESXi)", volume.wwid, volume.naa)),
        ("primary", volume.primary.clone()),
        ("epoch", volume.epoch.to_string()),
        ("id", volume.id.to_string()),
        ("sessions", volume.sessions.to_string()),
        ("created", gemel_rpc::time::show(volume.created_ms)),
        ("reason", volume.reason.clone()),
        ("home", volume.home.clone()),
        ("problem", volume.trouble.clone()),
    ];
    facts
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .fold(String::new(), |text, (name, value)| format!("{text}{name:<10}{value}\n"))
}

/// A table of disks. It has a column for the tier only if one of them is in a fast tier.
pub fn disks(disks: &[Disk]) -> String {
    let has_tiers = disks.iter().any(|disk| disk.tier == "fast");
    let rows = disks.iter().map(|disk| {
        let mut row = vec![
            disk.id.clone(),
            disk.node.clone(),
            disk.slot.map_or_else(String::new, |slot| slot.to_string()),
            name::<DiskState>(disk.state),
            size(disk.size_bytes),
        ];
        row.extend(has_tiers.then(|| disk.tier.clone()));
        row.extend([
            if disk.encrypted { "yes" } else { "no" }.to_owned(),
            format!("{}/{}/{}", disk.read_errors, disk.write_errors, disk.checksum_errors),
            disk.health.clone(),
            disk.path.clone(),
            disk_remark(disk),
        ]);
        row
    });
    let mut head = vec!["ID", "NODE", "SLOT", "STATE", "SIZE"];
    head.extend(has_tiers.then_some("TIER"));
    head.extend(["ENCRYPTED", "ERRORS (READ/WRITE/CHECKSUM)", "HEALTH", "PATH", "DETAILS"]);
    table(&head, rows)
}

/// A disk's rebuild progress, why it is out of service, or its self-reported health.
fn disk_remark(disk: &Disk) -> String {
    match &disk.rebuild {
        Some(progress) => rebuild(progress),
        None if disk.reason.is_empty() => disk.health_detail.clone(),
        None => disk.reason.clone(),
    }
}

fn rebuild(rebuild: &Rebuild) -> String {
    let left = rebuild.remaining_seconds.map(|seconds| {
        format!(", {}/s, about {} left", size(rebuild.bytes_per_second), show_duration(seconds))
    });
    let done = percent(rebuild.done_bytes, rebuild.total_bytes);
    format!("{done} % of {} rebuilt{}", size(rebuild.total_bytes), left.unwrap_or_default())
}

/// One line for an event.
pub fn event(event: &Event) -> String {
    let severity = name::<Severity>(event.severity);
    let evidence =
        if event.evidence.is_empty() { String::new() } else { format!(" ({})", event.short_evidence()) };
    let node = if event.node.is_empty() { String::new() } else { format!(" {}", event.node) };
    format!("{}{node} {severity:<7} {}: {}{evidence}\n", event.time, event.kind, event.message)
}

fn percent(part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(part) * 100 / u128::from(whole.max(1))).unwrap_or(u64::MAX)
}

/// Columns as wide as their widest cell; the last one is not padded.
pub(super) fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut lines = vec![head.iter().map(|&cell| cell.to_owned()).collect::<Vec<_>>()];
    lines.extend(rows.map(|row| row.iter().map(|cell| terminal::line(cell)).collect()));
    if lines.len() == 1 {
        return "  (none)\n".to_owned();
    }
    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<_> = (0..head.len()).map(width).collect();
    let mut text = String::new();
    for line in &lines {
        let padded = line.iter().zip(&widths).fold(String::from(" "), |mut text, (cell, width)| {
            let _ = write!(text, " {cell:<width$}");
            text
        });
        text.push_str(padded.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = vec![vec!["long name".to_owned(), "1".to_owned()], vec!["x".to_owned(), "22".to_owned()]];
        let text = table(&["NAME", "N"], rows.into_iter());
        assert_eq!(text, "  NAME      N\n  long name 1\n  x         22\n");
        assert_eq!(table(&["NAME"], std::iter::empty()), "  (none)\n");
    }

    #[test]
    fn the_status_notes_the_pool_that_limits() {
        let pool =
            |node: &str, capacity_bytes| Pool { node: node.to_owned(), capacity_bytes, ..Pool::default() };
        let page = |pools| status(&Status { pools, ..Status::default() });
        assert!(!page(vec![pool("a", 1 << 30), pool("b", 1 << 30)]).contains("note:"));
        let text = page(vec![pool("a", 2 << 30), pool("b", 1 << 30)]);
        assert!(text.contains("\n  note: the pool on node b limits mirrored volumes to 1G:"), "{text}");
    }

    #[test]
    fn disks_show_their_tier_only_beside_a_fast_tier() {
        let all = ["capacity", "fast"].map(|tier| Disk { tier: tier.to_owned(), ..Disk::default() });
        assert!(!disks(&all[..1]).contains("TIER"));
        let text = disks(&all);
        assert!(["TIER", "capacity", "fast"].iter().all(|word| text.contains(word)), "{text}");
    }

    #[test]
    fn an_event_is_one_line() {
        let shown = event(&Event {
            time: "2026-01-01T00:00:00Z".into(),
            severity: Severity::Warning.into(),
            kind: "disk-failed".into(),
            message: "disk 2 failed".into(),
            evidence: vec!["errno=5".into()],
            ..Event::default()
        });
        assert_eq!(shown, "2026-01-01T00:00:00Z warning disk-failed: disk 2 failed (errno=5)\n");
    }
}
