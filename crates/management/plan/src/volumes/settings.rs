//! A volume's settings: limits, space, tier, compression, protocol, home, retention window, description and labels.
//!
//! A reservation of space needs both nodes' pools.

use std::collections::BTreeMap;

use super::has_copy;
use super::placement::node_or_none;
use super::{conflict, resize};
use crate::hosts::access::{missing_initiators, set_protocol};
use crate::hosts::check_duplicates;
use crate::policies::warnings;
use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::tier::{self, Tier};
use gemel_cluster::state::volume::{MIN_VOLUME_BYTES, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_model::impact::Shortage;
use gemel_model::impact::{Effect, Purpose};
use gemel_rpc::claims;
use gemel_rpc::management::{self as messages, SetVolumeRequest};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

impl Planner for SetVolumeRequest {
    const PURPOSE: Purpose = Purpose { intends: &[Effect::Protection], ..Purpose::ASSIGNS };
    type Outcome = VolumeId;

    fn plan(&self, plan: &mut Plan) -> Result<VolumeId, Refusal> {
        let (record, mut request) = (plan.served_volume(&self.name)?, self.clone());
        if retires(&self.labels) {
            // The driver of 1.1.0 asks to remove it. It stays for an undeletion.
            request.labels.remove(claims::POLICY);
        }
        change(plan, &record, &request)?;
        if let Some(size_bytes) = self.size_bytes.filter(|size_bytes| *size_bytes != record.size_bytes) {
            plan.state().check_act(&record, Act::Grow)?;
            resize(plan, &self.name, size_bytes, false)?;
        }
        Ok(record.id)
    }
}

/// Whether these labels mark a volume's claim as deleted, which ends its scheduled snapshots.
pub fn retires(labels: &BTreeMap<String, String>) -> bool {
    labels.get(claims::DELETED).is_some_and(|value| !value.is_empty())
}

/// Changes the settings of an existing volume, except for its size.
pub(super) fn change(
    plan: &mut Plan,
    record: &VolumeRecord,
    request: &SetVolumeRequest,
) -> Result<(), Refusal> {
    let name = record.name.as_str();
    plan.warn(warnings::labels(&plan.state(), name, &request.labels));
    plan.warn(warnings::window(&plan.state(), name, request.retention_seconds));
    // A state that is held has to be copied for the next command.
    let before = (!request.protocol.is_empty()).then(|| plan.state());
    for command in commands(plan, record, request)? {
        let event = describe(&record.name, &command);
        if plan.apply(command)?
            && let Some((kind, message)) = event
        {
            plan.log(kind, message).with("volume", name);
        }
    }
    let former = plan.state().former_labels_of(record, plan.facts.now_ms);
    if let Some(former) = former
        && plan.volume(name)?.shown_labels() != record.shown_labels()
    {
        plan.apply(Command::KeepLabels(Box::new(former)))?;
    }
    before.map_or(Ok(()), |before| check_duplicates(&before, &plan.state()))
}

/// Sets those of a volume that the plan creates.
pub(super) fn initialize(
    plan: &mut Plan,
    record: &VolumeRecord,
    request: &SetVolumeRequest,
) -> Result<(), Refusal> {
    commands(plan, record, request)?.into_iter().try_for_each(|command| plan.apply(command).map(drop))
}

fn commands(
    plan: &mut Plan,
    record: &VolumeRecord,
    request: &SetVolumeRequest,
) -> Result<Vec<Command>, Refusal> {
    let state = plan.state();
    let volume = || state.key(record);
    let limits = requested_limits(request, record.limits)?;
    if limits.reserved_bytes > record.limits.reserved_bytes {
        check_reservation(plan, record, limits)?;
    }
    let home = request.home.as_deref().map(node_or_none).transpose()?;
    let description = request.description.as_deref().map(|text| text.trim().to_owned());
    let is_described = description.is_some() || !request.labels.is_empty();
    let is_nvme = match request.protocol.to_ascii_lowercase().as_str() {
        "" => None,
        known @ ("nvme" | "iscsi") => Some(known == "nvme").filter(|is_nvme| record.is_nvme != *is_nvme),
        _ => return Err(Refusal::Invalid(message!("protocol-invalid"))),
    };
    if let Some(is_nvme) = is_nvme {
        let unmapped = without_lun(&state, record).into_iter().filter(|_| is_nvme);
        plan.warn(
            unmapped.map(|initiator| message!("access-needs-namespace", volume = record.name, initiator)),
        );
        plan.warn(
            record.access.iter().filter_map(|entry| missing_initiators(&state, &record.name, entry, is_nvme)),
        );
    }
    let commands = [
        is_nvme.map(|is_nvme| set_protocol(&state, record, is_nvme).map(Command::Hosts)).transpose()?,
        (limits != record.limits).then(|| Command::SetVolumeLimits { volume: volume(), limits }),
        requested_tier(&request.tier)?.map(|tier| Command::SetVolumeTier { volume: volume(), tier }),
        request.compress.map(|is_on| Command::SetCompression { volume: Some(volume()), is_on }),
        home.map(|home| Command::SetHome { volume: volume(), home }),
        request
            .retention_seconds
            .map(|seconds| Command::SetRetentionWindow { volume: volume(), seconds: window(seconds) }),
        is_described.then(|| Command::DescribeVolume {
            volume: volume(),
            description,
            labels: request.labels.clone(),
        }),
    ];
    Ok(commands.into_iter().flatten().collect())
}

/// Refuses a space reservation that the pools cannot honor in addition to those of other volumes.
fn check_reservation(plan: &mut Plan, record: &VolumeRecord, limits: VolumeLimits) -> Result<(), Refusal> {
    let (facts, state) = (plan.reports()?, plan.state());
    let nodes =
        Vec::from_iter(state.nodes().map(|(node, _)| node).filter(|node| has_copy(record, node)).cloned());
    if nodes.iter().any(|node| *node != plan.node.name && !facts.knows_space(node)) {
        return Err(Refusal::Impossible(message!("space-reservation-needs-peer")));
    }
    let reserved = plan.change_with(Some(Command::SetVolumeLimits { volume: state.key(record), limits }));
    plan.shortage(&reserved, &nodes)?.map_or(Ok(()), |Shortage { node, needed_bytes, free_bytes }| {
        let (free, needed) = (show_size(free_bytes), show_size(needed_bytes));
        Err(Refusal::Impossible(message!("space-reservation-too-large", node, free, needed)))
    })
}

/// The retention window of a request. There is none for 0.
pub(super) fn window(seconds: u64) -> Option<RetentionSeconds> {
    RetentionSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX))
}

/// The tier policy of a request. `None` if the text is empty.
fn requested_tier(text: &str) -> Result<Option<Tier>, Refusal> {
    let tier = (!text.is_empty()).then(|| tier::parse(text));
    tier.transpose().map_err(|error| Refusal::Invalid(error.to_message()))
}

/// The entries of a volume's access list that reach it only through its own target, which NVMe does not have.
fn without_lun<'a>(state: &ControlState, record: &'a VolumeRecord) -> Vec<&'a AllowedInitiator> {
    let lun = |entry| state.shared_target(entry)?.lun_of(record.id);
    record.access.iter().filter(|entry| lun(*entry).is_none()).collect()
}

/// The settings of a new volume that differ from the defaults.
pub fn properties_of(request: &messages::CreateVolumeRequest) -> SetVolumeRequest {
    let number = |number: u64| (number > 0).then_some(number);
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    SetVolumeRequest {
        iops_limit: number(request.iops_limit),
        bytes_per_second_limit: number(request.bytes_per_second_limit),
        quota_bytes: number(request.quota_bytes),
        reserved_bytes: number(request.reserved_bytes),
        retention_seconds: number(request.retention_seconds),
        tier: request.tier.clone(),
        compress: request.compress,
        description: text(&request.description),
        home: text(&request.home),
        labels: request.labels.clone(),
        ..SetVolumeRequest::default()
    }
}

fn requested_limits(request: &SetVolumeRequest, before: VolumeLimits) -> Result<VolumeLimits, Refusal> {
    let mut sizes = [request.quota_bytes, request.reserved_bytes].into_iter().flatten();
    if let Some(bytes) = sizes.find(|bytes| (1..MIN_VOLUME_BYTES).contains(bytes)) {
        return Err(Refusal::Invalid(message!("quota-or-reservation-too-small", bytes)));
    }
    let either = |(one, value): (&str, Option<u64>), (other, alias): (&str, Option<u64>)| match (value, alias)
    {
        (Some(value), Some(alias)) if value != alias => Err(conflict(one, other)),
        _ => Ok(value.or(alias)),
    };
    let iops = either(("iops", request.iops), ("iops_limit", request.iops_limit))?;
    let bandwidth = either(
        ("bandwidth_bytes_per_second", request.bandwidth_bytes_per_second),
        ("bytes_per_second_limit", request.bytes_per_second_limit),
    )?;
    Ok(VolumeLimits {
        iops: iops.unwrap_or(before.iops),
        bytes_per_second: bandwidth.unwrap_or(before.bytes_per_second),
        quota_bytes: request.quota_bytes.unwrap_or(before.quota_bytes),
        reserved_bytes: request.reserved_bytes.unwrap_or(before.reserved_bytes),
    })
}

/// The kind and the message of the event for a changed setting.
fn describe(volume: &VolumeName, command: &Command) -> Option<(&'static str, Message)> {
    let show = |limit: u64, shown: String| match limit {
        0 => message!("volume-limit-none"),
        _ => Message::plain(shown),
    };
    let pairs = |labels: &BTreeMap<String, String>| {
        Message::list(labels.iter().map(|(key, value)| Message::plain(format!("{key}={value}"))))
    };
    Some(match command {
        Command::SetVolumeLimits { limits, .. } => {
            let iops = show(limits.iops, limits.iops.to_string());
            let bandwidth =
                show(limits.bytes_per_second, format!("{}/s", show_size(limits.bytes_per_second)));
            let (quota, reserved) =
                (show(limits.quota_bytes, show_size(limits.quota_bytes)), show_size(limits.reserved_bytes));
            ("volume-limits", message!("volume-limits-set", volume, iops, bandwidth, quota, reserved))
        }
        Command::SetVolumeTier { tier, .. } => {
            ("volume-tier", message!("volume-tier-set", volume, tier = tier.name()))
        }
        Command::Hosts(HostCommand::SetProtocol { is_nvme, .. }) => (
            "volume-protocol",
            message!("volume-protocol-set", volume, protocol = if *is_nvme { "NVMe/TCP" } else { "iSCSI" }),
        ),
        Command::SetCompression { is_on: true, .. } => {
            ("volume-compression", message!("volume-compression-on", volume))
        }
        Command::SetCompression { .. } => ("volume-compression", message!("volume-compression-off", volume)),
        Command::SetRetentionWindow { seconds, .. } => {
            ("retention-window", describe_window(volume, *seconds))
        }
        Command::DescribeVolume { labels, .. } if labels.is_empty() => {
            ("volume-described", message!("volume-description-set", volume))
        }
        Command::DescribeVolume { labels, .. } => {
            ("volume-described", message!("volume-labels-set", volume, labels = pairs(labels)))
        }
        _ => return None,
    })
}

/// The event message for a changed window.
pub(super) fn describe_window(volume: &VolumeName, seconds: Option<RetentionSeconds>) -> Message {
    match seconds {
        Some(seconds) => {
            message!("retention-window-set", volume, length = show_duration(u64::from(seconds.get())))
        }
        None => message!("retention-window-disabled", volume),
    }
}
