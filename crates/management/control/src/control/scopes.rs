//! The quotas and the hosts of scoped tokens. [`crate::calls::scope`] decides what such a token may do.

use std::sync::Arc;

use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::{Refusal, now_ms};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::scope::{Claim, Scope, ScopeCommand};

/// What a call of a scoped token needs before it runs.
pub(crate) enum Need {
    /// Room in the quota for a volume of this size.
    Size(VolumeName, u64),
    /// A quota that is not exceeded.
    Room,
    /// These commands, applied together.
    Commands(Vec<Command>),
}

/// Provides what calls of scoped tokens need.
pub(crate) struct Scopes {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
}

impl Scopes {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self { core: core.clone(), data_plane: data_plane.clone() }
    }

    /// Provides for a call, or refuses it. Returns the claim to release afterwards, if any.
    pub(crate) async fn provide(&self, scope: &Scope, need: Need) -> Result<Option<u64>, Refusal> {
        match need {
            Need::Commands(commands) => self.core.apply_together(commands).await.map(|_| None),
            _ if scope.quota_bytes.is_none() => Ok(None),
            Need::Room => Ok(scope.check_quota(self.used_bytes(scope).await?).map(|()| None)?),
            Need::Size(volume, size_bytes) => {
                let (id, snapshot_bytes) =
                    (getrandom::u64().map_err(random_failed)?, self.snapshot_bytes(scope).await?);
                let claim = Claim { scope: scope.clone(), volume, size_bytes, unix_ms: now_ms() };
                self.core
                    .apply(vec![Command::Scopes(ScopeCommand::Claim { id, claim, snapshot_bytes })])
                    .await?;
                Ok(Some(id))
            }
        }
    }

    /// What counts against a scope's quota.
    pub(crate) async fn used_bytes(&self, scope: &Scope) -> Result<u64, Refusal> {
        Ok(self.snapshot_bytes(scope).await? + self.core.look(|state| state.scope_bytes(scope)))
    }

    /// Ends a claim. If that fails, it expires.
    pub(crate) async fn release(&self, id: u64) {
        let _ = self.core.apply(vec![Command::Scopes(ScopeCommand::Release { id })]).await;
    }

    async fn snapshot_bytes(&self, scope: &Scope) -> Result<u64, Refusal> {
        let report = self.data_plane.current_report().await?;
        Ok(self.core.look(|state| {
            let own = report
                .volumes
                .iter()
                .filter(|volume| state.volume_by_id(volume.id).is_some_and(|record| scope.contains(record)));
            own.map(|volume| volume.snapshot_bytes).sum()
        }))
    }
}
