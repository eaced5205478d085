//! The quotas, the limits and the hosts of scoped tokens. `calls::scope` in `gemel-api` decides what such a token may do.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::scope::{Claim, Scope, ScopeCommand, Usage};
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};

/// The space of the other node's local volumes.
pub type PeerUsage = BTreeMap<VolumeId, Usage>;

/// What a call of a scoped token needs before it runs.
pub enum Need {
    /// Room in the quota for a volume of this size.
    Size(VolumeName, u64),
    /// The same for a volume that starts with the data of this one: its clone, or itself in use again.
    Inherited(VolumeName, u64, VolumeId),
    /// The same as `Size` for a repeated creation, which a volume that still exists satisfies.
    Again(VolumeName, u64),
    /// A quota that is not exceeded.
    Room,
    /// That a new host or group belongs to the scope. This is a part of the call's plan.
    Ownership(AllowedInitiator),
}

/// Provides what calls of scoped tokens need.
pub struct Scopes {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
}

impl Scopes {
    /// Provides for a call, or refuses it. Returns the claim to release afterwards, if any.
    pub async fn provide(
        &self,
        scope: &Scope,
        need: Need,
        peer: impl Future<Output = PeerUsage>,
        is_dry_run: bool,
    ) -> Result<Option<u64>, Refusal> {
        let existing = if let Need::Again(volume, _) = &need { Some(volume.clone()) } else { None };
        match self.claim(scope, need, peer, is_dry_run).await {
            Err(_) if existing.is_some_and(|volume| self.core.record_of(&volume).is_ok()) => Ok(None),
            claimed => claimed,
        }
    }

    async fn claim(
        &self,
        scope: &Scope,
        need: Need,
        peer: impl Future<Output = PeerUsage>,
        is_dry_run: bool,
    ) -> Result<Option<u64>, Refusal> {
        let (volume, size_bytes, origin) = match need {
            Need::Ownership(_) => return Ok(None),
            _ if scope.quota_bytes.is_none() => return Ok(None),
            Need::Room => {
                return Ok(scope.check_quota(self.used_bytes(scope, peer.await).await?).map(|()| None)?);
            }
            Need::Size(volume, size_bytes) | Need::Again(volume, size_bytes) => (volume, size_bytes, None),
            Need::Inherited(volume, size_bytes, origin) => (volume, size_bytes, Some(origin)),
        };
        let snapshot_bytes = self.extra_bytes(scope, origin.map(|id| (id, size_bytes)), peer.await).await?;
        let id = getrandom::u64().map_err(random_failed)?;
        let claim = Claim { scope: scope.clone(), volume, size_bytes, unix_ms: now_ms() };
        let command = Command::Scopes(ScopeCommand::Claim { id, claim, snapshot_bytes });
        if is_dry_run {
            self.core.check(command)?;
            return Ok(None);
        }
        self.core.change(command).await?;
        Ok(Some(id))
    }

    /// What counts against a scope's quota.
    pub async fn used_bytes(&self, scope: &Scope, peer: PeerUsage) -> Result<u64, Refusal> {
        Ok(self.extra_bytes(scope, None, peer).await? + self.core.state().scope_bytes(scope))
    }

    /// Ends a claim. If that fails, it expires.
    pub async fn release(&self, id: u64) {
        let _ = self.core.apply(vec![Command::Scopes(ScopeCommand::Release { id })]).await;
    }

    /// Whether only the other node knows a volume's space.
    pub fn is_only_on_peer(&self, record: &VolumeRecord) -> bool {
        record.redundancy == Redundancy::Local && record.primary != self.core.node
    }

    /// A volume on a node that does not respond counts as full.
    async fn extra_bytes(
        &self,
        scope: &Scope,
        heir: Option<(VolumeId, u64)>,
        peer: PeerUsage,
    ) -> Result<u64, Refusal> {
        let report = self.data_plane.current_report().await?;
        let usage = |record: &VolumeRecord| match report.volume(record.id) {
            _ if self.is_only_on_peer(record) => peer
                .get(&record.id)
                .copied()
                .unwrap_or(Usage { used_bytes: record.size_bytes, snapshot_bytes: 0 }),
            Some(own) => Usage { used_bytes: own.used_bytes, snapshot_bytes: own.snapshot_bytes },
            None => Usage::default(),
        };
        Ok(self.core.state().scope_extra_bytes(scope, heir, usage))
    }
}
