//! Commands for volumes: create, move, resize, set limits, delete and list.

use std::collections::BTreeSet;

use super::{Control, Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, VolumeName};
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::{Redundancy, SectorSize, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::{Message, argument, message};
use gemel_node::engine::{EngineError, EngineReport, Request};
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_scsi::rate_limit::RateLimits;
use gemel_store_api::space::SpaceRule;

impl Control {
    /// Creates a volume and serves it.
    pub async fn create_volume(
        &self,
        request: messages::CreateVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let sector_bytes = if request.sector_bytes == 0 { 512 } else { request.sector_bytes };
        let physical_bytes =
            if request.physical_sector_bytes == 0 { 4096 } else { request.physical_sector_bytes };
        let sector = SectorSize::new(sector_bytes, physical_bytes)
            .map_err(|error| Refusal::Invalid(argument!(error).into()))?;
        let tier = self.requested_tier(&request.tier)?.filter(|tier| *tier != Tier::Auto);
        let is_mirrored = self.machine.quorum().is_some() && !request.local;
        let primary = match request.primary.as_str() {
            "" if is_mirrored => self.machine.read(|state| self.less_busy_node(state)),
            "" => self.node.clone(),
            given => given.parse()?,
        };
        if !is_mirrored && primary != self.node {
            return Err(Refusal::Elsewhere(message!("local-volume-on-wrong-node", node = primary).into()));
        }
        let mut change_lock = self.change_lock().await;
        // The new volume's ID must differ from that of every volume in the pool.
        self.reconcile().await?;
        let size_bytes = request.size_bytes;
        let create = Command::CreateVolume {
            name: name.clone(),
            size_bytes,
            sector,
            redundancy: if is_mirrored { Redundancy::Mirrored } else { Redundancy::Local },
            primary,
            created_unix_ms: now_ms(),
        };
        let set_tier = tier.map(|tier| Command::SetVolumeTier { volume: name.clone(), tier });
        self.machine.apply([create].into_iter().chain(set_tier).collect()).await?;
        self.serve_new(&name, is_mirrored, &mut change_lock).await?;
        let size = show_size(size_bytes);
        let message = match is_mirrored {
            true => message!("mirrored-volume-created", volume = name, size),
            false => message!("local-volume-created", volume = name, size),
        };
        self.events.log_info("volume-created", message, &[]);
        self.volume(name.as_str()).await
    }

    /// Brings a newly created volume online.
    pub(super) async fn serve_new(
        &self,
        name: &VolumeName,
        is_mirrored: bool,
        opened: &mut BTreeSet<VolumeId>,
    ) -> Result<(), Refusal> {
        if is_mirrored {
            // Its primary starts to serve it as soon as it sees the record.
            let begun = |record: &VolumeRecord| record.epoch > 0;
            if !self.wait_for_volume(name, begun).await {
                tracing::warn!(%name, "the new volume is not online yet");
            }
            return Ok(());
        }
        let spec =
            self.machine.read(|state| state.volume(name).map(|record| super::machine::spec(state, record)));
        let spec = spec.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
        if let Err(error) = self.engine.ask(|reply| Request::OpenVolume(spec, reply)).await {
            // Do not leave a record of a volume that cannot be served.
            let deleted_unix_ms = now_ms();
            let delete = Command::DeleteVolume { name: name.clone(), force: true, deleted_unix_ms };
            self.machine.apply(vec![delete]).await?;
            return Err(error.into());
        }
        opened.extend(self.machine.read(|state| state.volume(name).map(|record| record.id)));
        Ok(())
    }

    /// Moves a mirrored volume to the other node, while hosts use it.
    pub async fn move_volume(
        &self,
        request: messages::MoveVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let to: NodeName = request.to.parse()?;
        let (record, is_known) = self.machine.read(|state| {
            let record = state.volume(&name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            Ok::<_, Rejection>((record.clone(), state.nodes().any(|(node, _)| *node == to)))
        })?;
        let (id, primary) = (record.id, record.primary);
        if !is_known {
            return Err(Refusal::NotFound(message!("move-node-not-found", node = to).into()));
        }
        if primary == to {
            return self.volume(name.as_str()).await;
        }
        if record.redundancy == Redundancy::Local {
            return Err(Refusal::Impossible(
                message!("move-volume-not-mirrored", volume = name, node = primary).into(),
            ));
        }
        if primary != self.node {
            return Err(Refusal::Elsewhere(
                message!("volume-served-by-other-node", volume = name, node = primary).into(),
            ));
        }
        if record.home.as_ref().is_some_and(|home| *home != to) {
            // Otherwise it would fail back to its home within a minute.
            let command = Command::SetHome { volume: name.clone(), home: Some(to.clone()) };
            self.machine.apply(vec![command]).await?;
        }
        if !self.engine.ask(|reply| Request::HandOver(id, reply)).await? {
            return Err(Refusal::Impossible(
                message!("move-volume-not-in-sync", volume = name, node = to).into(),
            ));
        }
        if !self.wait_for_volume(&name, |record| record.primary == to).await {
            return Err(Refusal::Impossible(message!("move-timed-out", volume = name, node = to).into()));
        }
        self.volume(name.as_str()).await
    }

    /// The node that is the primary of the fewest volumes.
    fn less_busy_node(&self, state: &ControlState) -> NodeName {
        let load = |node: &NodeName| state.volumes().filter(|record| record.primary == *node).count();
        let nodes = state.nodes().filter(|(_, node)| !node.is_in_maintenance).map(|(name, _)| name);
        nodes.min_by_key(|name| load(name)).cloned().unwrap_or_else(|| self.node.clone())
    }

    /// Waits, with a timeout, until a volume's record satisfies `is_wanted`. Always false on a single node.
    pub(super) async fn wait_for_volume(
        &self,
        name: &VolumeName,
        is_wanted: impl Fn(&VolumeRecord) -> bool,
    ) -> bool {
        let Some(quorum) = self.machine.quorum() else { return false };
        quorum.state_becomes(PRIMARY_CHANGE_TIMEOUT, |state| state.volume(name).is_some_and(&is_wanted)).await
    }

    /// Changes a volume's size.
    pub async fn resize_volume(
        &self,
        request: messages::ResizeVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let _change_lock = self.change_lock().await;
        let (id, before_bytes) = self.find(&name)?;
        let (size_bytes, may_shrink) = (request.size_bytes, request.shrink);
        let resize = Command::ResizeVolume { name: name.clone(), size_bytes, may_shrink };
        self.machine.check(resize.clone())?;
        let refusal = |error| match error {
            // The volume is being opened, or closed for a move: the caller should look up its primary again.
            EngineError::NoSuchVolume(_) => {
                Refusal::Elsewhere(message!("volume-temporarily-not-served", volume = name).into())
            }
            error => error.into(),
        };
        if size_bytes >= before_bytes {
            // An earlier shrink may have left data beyond the old end.
            let prepared = self.engine.ask(|reply| Request::PrepareGrowth(id, size_bytes, reply)).await;
            prepared.map_err(refusal)?;
        }
        // Record the size before hosts see it. Writes beyond the recorded size would be lost when the volume is
        // reopened, and after a crash during a shrink the data beyond the new end may be partly gone.
        self.machine.apply(vec![resize]).await.map_err(|error| match error {
            Refusal::Unknown(error) => {
                Refusal::Unknown(message!("resize-outcome-unknown", error, volume = name).into())
            }
            error => error,
        })?;
        let label = self.look(|state| super::machine::spec(state, state.volume_by_id(id)?).label);
        let labels = Vec::from_iter(label.map(|label| (id, label)));
        self.engine.ask(|reply| Request::SetLabels(labels, reply)).await?;
        let resized = self.engine.ask(|reply| Request::ResizeVolume(id, size_bytes, reply)).await;
        resized.map_err(refusal)?;
        let (from, to) = (show_size(before_bytes), show_size(size_bytes));
        self.events.log_info("volume-resized", message!("volume-resized", volume = name, from, to), &[]);
        self.volume(name.as_str()).await
    }

    /// Sets the rate limits, quota, space reservation and tier policy of a volume that this node serves.
    ///
    /// `peer` is the other node's pool, if there is another node and it is reachable.
    pub async fn set_volume(
        &self,
        request: messages::SetVolumeRequest,
        peer: Option<messages::Pool>,
    ) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = request.name.parse()?;
        let tier = self.requested_tier(&request.tier)?;
        let _change_lock = self.change_lock().await;
        let (id, _) = self.find(&name)?;
        let record = self.machine.read(|state| state.volume_by_id(id).cloned());
        let mut limits = record.ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?.limits;
        for bytes in [request.quota_bytes, request.reserved_bytes].into_iter().flatten() {
            if (1..gemel_cluster::state::volume::MIN_VOLUME_BYTES).contains(&bytes) {
                return Err(Refusal::Invalid(message!("quota-or-reservation-too-small", bytes).into()));
            }
        }
        limits.iops = request.iops.unwrap_or(limits.iops);
        limits.bytes_per_second = request.bandwidth_bytes_per_second.unwrap_or(limits.bytes_per_second);
        limits.quota_bytes = request.quota_bytes.unwrap_or(limits.quota_bytes);
        limits.reserved_bytes = request.reserved_bytes.unwrap_or(limits.reserved_bytes);
        if request.reserved_bytes.is_some() {
            self.check_reservation(id, limits.reserved_bytes, peer).await?;
        }
        let set = Command::SetVolumeLimits { volume: name.clone(), limits };
        if changed(&self.machine.apply(vec![set]).await?) {
            // For a mirrored volume, the data plane of its primary gets the limits from the control state.
            let told = self
                .engine
                .ask(|reply| Request::SetLimits(id, rate_limits(limits), space_rule(limits), reply))
                .await;
            if !matches!(told, Ok(()) | Err(EngineError::NoSuchVolume(_))) {
                told?;
            }
            let show = |limit: u64, shown: String| match limit {
                0 => message!("volume-limit-none"),
                _ => Message::plain(shown),
            };
            let message = message!(
                "volume-limits-set",
                volume = name,
                iops = show(limits.iops, limits.iops.to_string()),
                bandwidth =
                    show(limits.bytes_per_second, format!("{}/s", show_size(limits.bytes_per_second))),
                quota = show(limits.quota_bytes, show_size(limits.quota_bytes)),
                reserved = show_size(limits.reserved_bytes),
            );
            self.events.log_info("volume-limits", message, &[("volume", name.to_string())]);
        }
        if let Some(tier) = tier {
            self.set_tier(id, &name, tier).await?;
        }
        self.volume(name.as_str()).await
    }

    /// Refuses a space reservation that the pools cannot honor in addition to those of other volumes.
    async fn check_reservation(
        &self,
        id: VolumeId,
        reserved_bytes: u64,
        peer: Option<messages::Pool>,
    ) -> Result<(), Refusal> {
        let report = self.report().await?;
        let taken = |id| report.volume(id).map_or(0, |volume| volume.used_bytes + volume.snapshot_bytes);
        let (missing, is_mirrored) = self.machine.read(|state| {
            // The reserved space that is still unused, for the volumes in this node's pool.
            let missing = |record: &VolumeRecord| {
                let reserved = if record.id == id { reserved_bytes } else { record.limits.reserved_bytes };
                let is_here = record.redundancy == Redundancy::Mirrored || record.primary == self.node;
                if is_here { reserved.saturating_sub(taken(record.id)) } else { 0 }
            };
            let sum: u64 = state.volumes().map(missing).sum();
            let record = state.volume_by_id(id);
            (sum, record.is_some_and(|record| record.redundancy == Redundancy::Mirrored))
        });
        let too_much = |node: &str, free: u64| {
            let (free, needed) = (show_size(free), show_size(missing));
            Refusal::Impossible(message!("space-reservation-too-large", node, free, needed).into())
        };
        let own = &report.pool;
        let free = own.capacity_bytes.saturating_sub(own.used_bytes);
        if reserved_bytes > 0 && missing > free {
            return Err(too_much(self.node.as_str(), free));
        }
        match peer {
            Some(pool) if is_mirrored && reserved_bytes > 0 => {
                let free = pool.capacity_bytes.saturating_sub(pool.used_bytes);
                if missing > free { Err(too_much(&pool.node, free)) } else { Ok(()) }
            }
            None if is_mirrored && reserved_bytes > 0 => {
                Err(Refusal::Impossible(message!("space-reservation-needs-peer").into()))
            }
            _ => Ok(()),
        }
    }

    /// Deletes a volume and reclaims its space. The caller must ensure that no host is logged in to it through either
    /// node.
    pub async fn delete_volume(&self, request: messages::DeleteVolumeRequest) -> Result<(), Refusal> {
        let name: VolumeName = request.name.parse()?;
        let mut change_lock = self.change_lock().await;
        let (id, size_bytes) = self.find(&name)?;
        let report = self.report().await?;
        self.check_unprotected(id, &name, &report).await?;
        let delete =
            Command::DeleteVolume { name: name.clone(), force: request.force, deleted_unix_ms: now_ms() };
        self.machine.apply(vec![delete]).await?;
        self.send_access().await?;
        self.purge(&mut change_lock).await?;
        let message = message!("volume-deleted", volume = name, size = show_size(size_bytes));
        self.events.log_info("volume-deleted", message, &[]);
        Ok(())
    }

    /// Reclaims the space of as many deleted volumes as possible. Returns an error if any of them fails.
    pub(super) async fn purge(&self, opened: &mut BTreeSet<VolumeId>) -> Result<(), Refusal> {
        let mut outcome = Ok(());
        for id in self.volumes_to_purge() {
            match self.engine.ask(|reply| Request::DeleteVolume(id, reply)).await {
                Ok(()) => {
                    opened.remove(&id);
                    let purged = Command::VolumePurged { volume: id, node: self.node.clone() };
                    outcome = self.machine.apply(vec![purged]).await.map(drop).and(outcome);
                }
                Err(error) => outcome = Err(error.into()),
            }
        }
        outcome
    }

    /// The node that serves a volume.
    pub fn primary_of(&self, name: &str) -> Option<NodeName> {
        let name: VolumeName = name.parse().ok()?;
        self.machine.read(|state| state.volume(&name).map(|record| record.primary.clone()))
    }

    /// One volume, for a caller that relies on its session count. Waits for the data plane without a timeout.
    pub async fn volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.report().await?;
        self.volume_by(name, &report)
    }

    /// One volume, for read-only callers. Does not wait for a hung data plane.
    pub async fn look_at_volume(&self, name: &str) -> Result<messages::Volume, Refusal> {
        let report = self.report_in_time().await?;
        self.volume_by(name, &report)
    }

    fn volume_by(&self, name: &str, report: &EngineReport) -> Result<messages::Volume, Refusal> {
        let name: VolumeName = name.parse()?;
        self.machine.read(|state| {
            let record = state.volume(&name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            Ok(self.volume_message(state, record, report))
        })
    }

    /// All volumes, for read-only callers.
    pub async fn volumes(&self) -> Result<Vec<messages::Volume>, Refusal> {
        let report = self.report_in_time().await?;
        Ok(self.machine.read(|state| {
            state.volumes().map(|record| self.volume_message(state, record, &report)).collect()
        }))
    }

    /// The ID and size of a volume that this node serves.
    pub(super) fn find(&self, name: &VolumeName) -> Result<(VolumeId, u64), Refusal> {
        self.machine.read(|state| {
            let record = state.volume(name).ok_or_else(|| Rejection::NoSuchVolume(name.clone()))?;
            if record.primary != self.node {
                let message = message!("volume-served-by-other-node", volume = name, node = record.primary);
                return Err(Refusal::Elsewhere(message.into()));
            }
            Ok((record.id, record.size_bytes))
        })
    }
}

/// Timeout for a change of a volume's primary.
const PRIMARY_CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// A volume's quota and space reservation, in the data plane's form.
pub fn space_rule(limits: VolumeLimits) -> SpaceRule {
    SpaceRule { quota_bytes: limits.quota_bytes, reserved_bytes: limits.reserved_bytes }
}

/// A volume's rate limits, in the data plane's form.
pub fn rate_limits(limits: VolumeLimits) -> RateLimits {
    RateLimits { operations_per_second: limits.iops, bytes_per_second: limits.bytes_per_second }
}

/// Whether idempotent commands changed anything.
pub(super) fn changed(outcomes: &[Outcome]) -> bool {
    outcomes
        .iter()
        .any(|outcome| !matches!(outcome, Outcome::Unchanged | Outcome::OpenToEveryone { is_new: false }))
}
