//! A volume's settings: limits, space, tier, compression, protocol, home, retention window, description and labels. All settings of a request
//! are checked before the first is applied.

use std::collections::BTreeMap;

use super::Volumes;
use crate::control::core::has_copy;
use crate::control::hosts::access::{set_protocol, warn_of_missing_initiators};
use crate::control::hosts::duplicates;
use crate::control::{Refusal, gate, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::tier::{self, Tier};
use gemel_cluster::state::volume::{MIN_VOLUME_BYTES, Redundancy, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, message};
use gemel_model::impact::Change;
use gemel_rpc::management::{self as messages, SetVolumeRequest};
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_duration;

impl Volumes {
    /// Changes the settings of a volume that this node serves, and grows it if the request has a size.
    ///
    /// `peer` is the other node's pool, if there is another node and it is reachable.
    pub async fn set_volume(
        &self,
        request: SetVolumeRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let change_lock = self.core.change_lock().await;
        self.core.find(&name)?;
        let record = self.core.record_of(&name)?;
        let is_mirrored = record.redundancy == Redundancy::Mirrored;
        let commands = self.plan_properties(&name, &request, (Some(&record), is_mirrored), peer).await?;
        let size_bytes = request.size_bytes.filter(|size_bytes| *size_bytes != record.size_bytes);
        let resize = size_bytes.map(|size_bytes| Command::ResizeVolume {
            name: name.clone(),
            size_bytes,
            may_shrink: false,
        });
        let after = self.core.state_after(commands.iter().cloned().chain(resize).collect())?;
        duplicates::check(&self.core.state(), &after)?;
        self.core.approve(Change::Commands(commands.clone())).await?;
        let is_relabelled = after.volume_by_id(record.id).is_some_and(|after| after.labels != record.labels);
        let mut former = after.former_labels_of(&record, now_ms()).filter(|_| is_relabelled).map(Box::new);
        for command in commands {
            let keep = former.take_if(|_| matches!(command, Command::DescribeVolume { .. }));
            let together = keep.map(Command::KeepLabels).into_iter().chain([command.clone()]);
            if self.core.apply_together(together.collect()).await?
                && let Some((kind, message)) = describe(&name, &command)
            {
                self.core.events.log_info(kind, message, &[("volume", name.to_string())]);
            }
        }
        self.data_plane.catch_up().await?;
        drop(change_lock);
        match size_bytes {
            Some(size_bytes) => {
                self.resize_volume(messages::ResizeVolumeRequest {
                    name: request.name,
                    size_bytes,
                    ..Default::default()
                })
                .await
            }
            None => self.volume(name.as_str()).await,
        }
    }

    /// The commands for the settings in `request`. `record` is `None` for a volume that is about to be created.
    pub(super) async fn plan_properties(
        &self,
        name: &VolumeName,
        request: &SetVolumeRequest,
        (record, is_mirrored): (Option<&VolumeRecord>, bool),
        peer: Option<messages::Pool>,
    ) -> Result<Vec<Command>, Refusal> {
        let volume = || name.clone();
        let before = record.map(|record| record.limits).unwrap_or_default();
        let limits = requested_limits(request, before)?;
        if limits.reserved_bytes > before.reserved_bytes {
            self.check_reservation(record.map(|record| record.id), limits.reserved_bytes, is_mirrored, peer)
                .await?;
        }
        let tier = requested_tier(&request.tier)?.filter(|tier| record.is_some() || *tier != Tier::Auto);
        let home = request
            .home
            .as_deref()
            .map(|home| (!home.is_empty()).then(|| home.parse()).transpose())
            .transpose()?;
        let window = request
            .retention_seconds
            .map(|seconds| RetentionSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX)));
        let description = request.description.as_deref().map(|text| text.trim().to_owned());
        let is_described = description.is_some() || !request.labels.is_empty();
        let is_nvme = match request.protocol.to_ascii_lowercase().as_str() {
            "" => None,
            known @ ("nvme" | "iscsi") => Some(known == "nvme"),
            _ => return Err(Refusal::Invalid(message!("protocol-invalid"))),
        };
        let protocol =
            record.zip(is_nvme).filter(|(record, is_nvme)| self.core.state().is_nvme(record.id) != *is_nvme);
        if let Some((record, true)) = protocol {
            for initiator in without_lun(&self.core.state(), record) {
                gate::warn(message!("access-needs-namespace", volume = name, initiator));
            }
        }
        if let Some((record, is_nvme)) = protocol {
            let state = self.core.state();
            record.access.iter().for_each(|entry| warn_of_missing_initiators(&state, name, entry, is_nvme));
        }
        let commands = [
            protocol
                .map(|(record, is_nvme)| set_protocol(record, is_nvme).map(Command::Hosts))
                .transpose()?,
            (limits != before).then(|| Command::SetVolumeLimits { volume: volume(), limits }),
            tier.map(|tier| Command::SetVolumeTier { volume: volume(), tier }),
            request.compress.map(|is_on| Command::SetCompression { volume: Some(volume()), is_on }),
            home.map(|home| Command::SetHome { volume: volume(), home }),
            window.map(|seconds| Command::SetRetentionWindow { volume: volume(), seconds }),
            is_described.then(|| Command::DescribeVolume {
                volume: volume(),
                description,
                labels: request.labels.clone(),
            }),
        ];
        Ok(commands.into_iter().flatten().collect())
    }

    /// Refuses a space reservation that the pools cannot honor in addition to those of other volumes.
    async fn check_reservation(
        &self,
        id: Option<VolumeId>,
        reserved_bytes: u64,
        is_mirrored: bool,
        peer: Option<messages::Pool>,
    ) -> Result<(), Refusal> {
        let report = self.data_plane.report().await?;
        let unused = |id: Option<VolumeId>, reserved_bytes: u64| {
            let volume = id.and_then(|id| report.volume(id));
            reserved_bytes
                .saturating_sub(volume.map_or(0, |volume| self.data_plane.outlook().stored_bytes(volume)))
        };
        let needed = self.core.look(|state| {
            let is_here = |record: &&VolumeRecord| has_copy(record, &self.core.node);
            let others = state.volumes().filter(is_here).filter(|record| Some(record.id) != id);
            others
                .map(|record| unused(Some(record.id), record.limits.reserved_bytes))
                .fold(unused(id, reserved_bytes), u64::saturating_add)
        });
        let check = |node: &str, capacity_bytes: u64, used_bytes: u64| match capacity_bytes
            .saturating_sub(used_bytes)
        {
            free if needed > free => {
                let (free, needed) = (show_size(free), show_size(needed));
                Err(Refusal::Impossible(message!("space-reservation-too-large", node, free, needed)))
            }
            _ => Ok(()),
        };
        check(self.core.node.as_str(), report.pool.capacity_bytes, report.pool.used_bytes)?;
        match peer {
            _ if !is_mirrored => Ok(()),
            Some(pool) => check(&pool.node, pool.capacity_bytes, pool.used_bytes),
            None => Err(Refusal::Impossible(message!("space-reservation-needs-peer"))),
        }
    }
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
        (Some(value), Some(alias)) if value != alias => {
            Err(Refusal::Invalid(message!("request-fields-conflict", one, other)))
        }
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
pub(crate) fn describe_window(volume: &VolumeName, seconds: Option<RetentionSeconds>) -> Message {
    match seconds {
        Some(seconds) => {
            message!("retention-window-set", volume, length = show_duration(u64::from(seconds.get())))
        }
        None => message!("retention-window-disabled", volume),
    }
}
