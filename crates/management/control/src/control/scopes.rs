//! The quotas, the limits and the hosts of scoped tokens. `calls::scope` in `gemel-api` decides what such a token may do.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::core::{Core, clamp};
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::scope::{Claim, Scope, ScopeCommand, Usage};
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::message;
use gemel_rpc::intent;
use gemel_rpc::management as messages;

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
    /// These commands, applied together.
    Commands(Vec<Command>),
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
    ) -> Result<Option<u64>, Refusal> {
        let existing = if let Need::Again(volume, _) = &need { Some(volume.clone()) } else { None };
        match self.claim(scope, need, peer).await {
            Err(_) if existing.is_some_and(|volume| self.core.record_of(&volume).is_ok()) => Ok(None),
            claimed => claimed,
        }
    }

    async fn claim(
        &self,
        scope: &Scope,
        need: Need,
        peer: impl Future<Output = PeerUsage>,
    ) -> Result<Option<u64>, Refusal> {
        let (volume, size_bytes, origin) = match need {
            Need::Commands(commands) => return self.core.apply_together(commands).await.map(|_| None),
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
        if intent::is_dry_run() {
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

    /// The scopes of all tokens, by label.
    pub fn list(&self) -> Vec<messages::TokenScope> {
        let state = self.core.state();
        let scopes = BTreeMap::from_iter(state.scopes().map(|scope| (scope.label(), scope)));
        let shown = scopes.into_iter().map(|(label, scope)| {
            let (count, limit) = state.scope_volumes(scope);
            messages::TokenScope {
                volume_count: clamp(count as u64),
                max_volumes: clamp(limit as u64),
                default_limit: state.volume_limit_of(&label).is_none(),
                label,
            }
        });
        shown.collect()
    }

    /// Sets how many volumes a scope may have.
    pub async fn set(&self, request: messages::SetScopeRequest) -> Result<messages::TokenScope, Refusal> {
        let find = || {
            let found = self.list().into_iter().find(|scope| scope.label == request.label);
            found.ok_or_else(|| {
                Refusal::NotFound(message!("scope-not-found", scope = request.label.escape_debug()))
            })
        };
        let label = find()?.label;
        if let Some(limit) = request.max_volumes {
            let limit = (limit > 0).then_some(limit);
            self.core.change(Command::Scopes(ScopeCommand::LimitVolumes { label, limit })).await?;
        }
        find()
    }

    /// Follows up new CHAP credentials of a scope's host. The scope's own replace those of the host's initiators, which would
    /// take precedence and which its driver does not know.
    pub async fn follow_chap(&self, entry: &str, is_foreign: bool) -> Result<(), Refusal> {
        let (entry, state): (AllowedInitiator, _) = (entry.parse()?, self.core.state());
        if !matches!(entry, AllowedInitiator::Host(_)) || state.owner_of(&entry).is_none() {
            return Ok(());
        }
        let members = state.members(&entry);
        let replaced = state.chap_initiators().filter(|(name, _)| !is_foreign && members.contains(name));
        let mut commands =
            Vec::from_iter(replaced.map(|(name, _)| Command::ClearChap { initiator: name.clone() }));
        if state.has_foreign_chap(&entry) != is_foreign {
            commands.push(Command::Scopes(ScopeCommand::MarkChap { entry: entry.clone(), is_foreign }));
        }
        if !commands.is_empty() {
            self.core.apply_together(commands).await?;
            self.data_plane.catch_up().await?;
        }
        Ok(())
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
