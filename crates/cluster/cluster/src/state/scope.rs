//! Scopes, which restrict an API token to the volumes with one label.
//!
//! A host or group that a token has created belongs to its scope; no other scope can change it, and so gain access to the
//! volumes that it is given later.
//!
//! A call that adds to a scope's size first claims that size here. So calls on both nodes cannot exceed the quota together.
//! The batch that creates a volume in a scope is refused beyond a limit that an administrator has set. The
//! default limit binds only the scope's tokens, and is checked before their calls.

use std::collections::{BTreeMap, BTreeSet};

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::access::AllowedInitiator;
use super::legacy::Rule;
use super::naming::is_label;
use super::rejection::Category;
use super::volume::{MAX_VOLUMES, VolumeRecord};
use super::{ControlState, Outcome, Rejection, is_zero};
use crate::name::{TokenName, UserName, VolumeName};
use gemel_base::units::VolumeId;

/// The part of the state that describes scopes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Scopes {
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) tokens: BTreeMap<UserName, BTreeMap<TokenName, Scope>>,
    /// By a random number.
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) claims: BTreeMap<u64, Claim>,
    /// By label, so that a limit outlasts the replacement of a token.
    #[serde(skip_serializing_if = "is_zero")]
    volume_limits: BTreeMap<String, u32>,
}

/// The volumes that a token may use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// The label's key.
    pub key: String,
    /// The label's value.
    pub value: String,
    /// The limit for the sum of their sizes and of their snapshots' space.
    pub quota_bytes: Option<u64>,
}

/// The size that a call in progress is about to give a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Claim {
    /// The caller's scope.
    pub scope: Scope,
    /// The volume, which need not exist yet.
    pub volume: VolumeName,
    /// Its size after the call.
    pub size_bytes: u64,
    /// The time, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// A change of scopes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ScopeCommand {
    /// Restricts a token. It belongs in one batch with the token's creation.
    Restrict { user: UserName, name: TokenName, scope: Scope },
    /// Gives a host or group that does not exist yet to a scope. It belongs in one batch with its creation.
    Own {
        /// The host or group.
        entry: AllowedInitiator,
        /// The scope's label, as `KEY=VALUE`.
        label: String,
    },
    /// Claims a size, if the quota allows it.
    Claim {
        /// A random number.
        id: u64,
        claim: Claim,
        /// What the scope stores beyond its sizes: [`ControlState::scope_extra_bytes`].
        snapshot_bytes: u64,
    },
    /// Sets how many volumes a scope may have.
    LimitVolumes {
        /// The scope's label, as `KEY=VALUE`.
        label: String,
        /// `None` for the default.
        limit: Option<u32>,
    },
    /// Records who has set the CHAP credentials of a scope's host.
    MarkChap {
        entry: AllowedInitiator,
        /// Whether the caller was outside the scope.
        is_foreign: bool,
    },
    /// Ends a claim. Idempotent.
    Release { id: u64 },
}

/// The space that a volume takes in a pool, before compression.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Its own current data, without what a clone inherits.
    pub used_bytes: u64,
    /// What only its snapshots have.
    pub snapshot_bytes: u64,
}

impl Scope {
    /// Whether a volume has the label.
    pub fn contains(&self, record: &VolumeRecord) -> bool {
        record.shown_labels().get(&self.key) == Some(&self.value)
    }

    /// The label as `KEY=VALUE`.
    pub fn label(&self) -> String {
        format!("{}={}", self.key, self.value)
    }

    /// Refuses if `bytes` exceed the quota.
    ///
    /// # Errors
    /// [`Rejection`].
    pub fn check_quota(&self, bytes: u64) -> Result<(), Rejection> {
        let Some(quota) = self.quota_bytes.filter(|quota| bytes > *quota) else { return Ok(()) };
        let reason = message!(
            "token-quota-exceeded",
            scope = self.label(),
            needed = bytes.div_ceil(1 << 20),
            quota = quota >> 20
        );
        Err(Category::Conflict.because(reason))
    }
}

impl ControlState {
    /// A token's scope, if it has one.
    pub fn scope_of(&self, user: &UserName, token: &TokenName) -> Option<&Scope> {
        self.scopes.tokens.get(user)?.get(token)
    }

    /// The scopes of all tokens.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.scopes.tokens.values().flat_map(BTreeMap::values)
    }

    /// The label of the scope that has created a host or group.
    pub fn owner_of(&self, entry: &AllowedInitiator) -> Option<&String> {
        self.host_records.get(entry)?.scope.as_ref()
    }

    /// Whether the CHAP credentials of a scope's host were last set from outside the scope.
    pub fn has_foreign_chap(&self, entry: &AllowedInitiator) -> bool {
        self.host_records.get(entry).is_some_and(|record| record.has_foreign_chap)
    }

    /// Whether a volume is in a scope. The export of a snapshot belongs to its volume's scope. A replica belongs to none.
    pub fn is_in_scope(&self, scope: &Scope, record: &VolumeRecord) -> bool {
        let origin = record.origin.as_ref().filter(|_| record.is_snapshot_export);
        let record = origin.and_then(|origin| self.volume_by_id(origin.volume)).unwrap_or(record);
        scope.contains(record) && !record.is_replica()
    }

    /// The limit that an administrator has set for the number of a scope's volumes.
    pub fn volume_limit_of(&self, label: &str) -> Option<u32> {
        self.scopes.volume_limits.get(label).copied()
    }

    /// The number of volumes that count towards a scope's limit, and that limit. One that an administrator has set does not
    /// count deleted volumes, so that a disk can be replaced.
    pub fn scope_volumes(&self, scope: &Scope) -> (usize, usize) {
        let Some(limit) = self.volume_limit_of(&scope.label()) else { return self.scope_kept_volumes(scope) };
        (self.live_volumes().filter(|record| self.is_in_scope(scope, record)).count(), limit as usize)
    }

    /// The number of a scope's volumes, with deleted ones and exports, and its bound. Unless the scope's limit is higher, that
    /// is seven eighths of what the others leave, so some always remain for them.
    pub fn scope_kept_volumes(&self, scope: &Scope) -> (usize, usize) {
        let count = self.volumes().filter(|record| self.is_in_scope(scope, record)).count();
        let default = MAX_VOLUMES.saturating_sub(self.volumes.len() - count) * 7 / 8;
        (count, self.volume_limit_of(&scope.label()).map_or(default, |limit| default.max(limit as usize)))
    }

    /// Refuses if a scope would exceed its limit with `added` more volumes.
    ///
    /// # Errors
    /// [`Rejection`].
    pub fn check_scope_volumes(&self, scope: &Scope, added: usize) -> Result<(), Rejection> {
        let ((count, limit), (kept, bound)) = (self.scope_volumes(scope), self.scope_kept_volumes(scope));
        if count + added <= limit && kept + added <= bound {
            return Ok(());
        }
        let limit = if count + added > limit { limit } else { bound };
        Err(Category::Conflict.because(message!("scope-volume-limit-reached", scope = scope.label(), limit)))
    }

    /// The sum of the sizes in a scope, with its claims.
    pub fn scope_bytes(&self, scope: &Scope) -> u64 {
        let own = self
            .volumes_in_use()
            .filter(|record| scope.contains(record) && !record.is_replica() && self.counts_by_size(record));
        let (deleted, live): (Vec<_>, Vec<_>) = own.partition(|record| record.is_deleted());
        let mut sizes: BTreeMap<_, _> = live.iter().map(|record| (&record.name, record.size_bytes)).collect();
        for claim in self.scopes.claims.values().filter(|claim| claim.scope.label() == scope.label()) {
            let size = sizes.entry(&claim.volume).or_default();
            *size = claim.size_bytes.max(*size);
        }
        sizes.into_values().chain(deleted.iter().map(|record| record.size_bytes)).fold(0, u64::saturating_add)
    }

    /// What a scope stores beyond [`Self::scope_bytes`]: snapshots, and the data of volumes that stay only for their clones or
    /// snapshots. A clone's size pays for what it may inherit from those. `heir` is a volume whose data is about to be
    /// paid for by a claim, and that claim's size.
    pub fn scope_extra_bytes(
        &self,
        scope: &Scope,
        heir: Option<(VolumeId, u64)>,
        usage: impl Fn(&VolumeRecord) -> Usage,
    ) -> u64 {
        let (mut paid, mut extra_bytes) = (BTreeMap::from_iter(heir), 0);
        let own = Vec::from_iter(
            self.volumes_in_use().filter(|record| scope.contains(record) && !record.is_replica()),
        );
        // A clone has a higher number than its origin.
        for record in own.into_iter().rev() {
            let Usage { used_bytes, snapshot_bytes } = usage(record);
            let unspent_bytes = if self.counts_by_size(record) {
                extra_bytes += snapshot_bytes;
                record.size_bytes.saturating_sub(used_bytes)
            } else {
                let (stored_bytes, paid_bytes) =
                    (used_bytes + snapshot_bytes, paid.remove(&record.id).unwrap_or(0));
                extra_bytes += stored_bytes.saturating_sub(paid_bytes);
                paid_bytes.saturating_sub(stored_bytes)
            };
            if let Some(origin) = &record.origin {
                let paid_bytes = paid.entry(origin.volume).or_default();
                *paid_bytes = paid_bytes.saturating_add(unspent_bytes);
            }
        }
        extra_bytes
    }

    /// Refuses if a volume with a number above `last_id` exceeds the limit that was set for its scope.
    pub(super) fn check_volume_limits(&self, last_id: u32) -> Result<(), Rejection> {
        let new = Vec::from_iter(
            (last_id..self.last_volume_id).filter_map(|id| self.volume_by_id(VolumeId(id + 1))),
        );
        self.scopes()
            .filter(|scope| self.volume_limit_of(&scope.label()).is_some())
            .filter(|scope| new.iter().any(|record| self.is_in_scope(scope, record)))
            .try_for_each(|scope| self.check_scope_volumes(scope, 0))
    }

    /// Whether a quota counts a volume's size, because its data can grow, and not only its data.
    fn counts_by_size(&self, record: &VolumeRecord) -> bool {
        let is_idle = record.is_retired() && record.detach.is_none() && record.limits.reserved_bytes == 0;
        !(record.is_deleted() || is_idle) || self.predates(Rule::IdleVolumesCountByData)
    }

    pub(super) fn change_scopes(&mut self, command: ScopeCommand) -> Result<Outcome, Rejection> {
        match command {
            ScopeCommand::Restrict { user, name, scope } => {
                if scope.value.is_empty() || !is_label(&scope.key, &scope.value) {
                    return Err(Rejection::BadLabel { key: scope.key.chars().take(63).collect() });
                }
                if !self.user(&user).is_some_and(|user| user.tokens.contains_key(&name)) {
                    return Err(Rejection::NoSuchUser(user));
                }
                self.scopes.tokens.entry(user).or_default().insert(name, scope);
            }
            ScopeCommand::Own { entry, label } => {
                if self.has_entry(&entry) && self.owner_of(&entry) != Some(&label) {
                    return Err(Category::Exists.because(message!("token-host-taken", host = entry)));
                }
                if matches!(entry, AllowedInitiator::Host(_) | AllowedInitiator::Group(_)) {
                    self.host_record_mut(entry).scope = Some(label);
                }
            }
            ScopeCommand::Claim { id, claim, snapshot_bytes } => {
                let mut next = self.clone();
                // Those of a node that died during its call.
                next.scopes.claims.retain(|_, other| other.unix_ms.abs_diff(claim.unix_ms) < CLAIM_MS);
                if next.scopes.claims.values().filter(|other| other.scope == claim.scope).count()
                    >= MAX_CLAIMS
                {
                    return Err(Category::Conflict.because(message!("token-too-many-calls")));
                }
                let scope = claim.scope.clone();
                next.scopes.claims.insert(id, claim);
                scope.check_quota(next.scope_bytes(&scope).saturating_add(snapshot_bytes))?;
                *self = next;
            }
            ScopeCommand::LimitVolumes { label, limit } => return self.limit_volumes(label, limit),
            ScopeCommand::MarkChap { entry, .. } if self.owner_of(&entry).is_none() => {
                return Ok(Outcome::Unchanged);
            }
            ScopeCommand::MarkChap { entry, is_foreign } => {
                return Ok(Outcome::of_setting(
                    &mut self.host_record_mut(entry).has_foreign_chap,
                    is_foreign,
                ));
            }
            ScopeCommand::Release { id } => return Ok(Outcome::of(self.scopes.claims.remove(&id).is_some())),
        }
        Ok(Outcome::Changed)
    }

    fn limit_volumes(&mut self, label: String, limit: Option<u32>) -> Result<Outcome, Rejection> {
        let Some(limit) = limit else {
            return Ok(Outcome::of(self.scopes.volume_limits.remove(&label).is_some()));
        };
        if !(1..=MAX_VOLUMES).contains(&(limit as usize)) {
            return Err(Rejection::BadSetting { name: "max_volumes", least: 1, most: MAX_VOLUMES as u64 });
        }
        if self.volume_limit_of(&label) == Some(limit) {
            return Ok(Outcome::Unchanged);
        }
        if self.scopes.volume_limits.len() >= MAX_UNUSED_LIMITS {
            let used = BTreeSet::from_iter(self.scopes().map(Scope::label));
            self.scopes.volume_limits.retain(|label, _| used.contains(label));
        }
        self.scopes.volume_limits.insert(label, limit);
        Ok(Outcome::Changed)
    }

    /// Refuses to free a name that is claimed: claims of one name count once, and each could then create a volume.
    pub(super) fn check_unclaimed(&self, volume: &VolumeName) -> Result<(), Rejection> {
        match self.scopes.claims.values().any(|claim| claim.volume == *volume) {
            true => Err(Category::Conflict.because(message!("token-too-many-calls"))),
            false => Ok(()),
        }
    }

    /// Forgets the tokens that no longer exist.
    pub(super) fn prune_scopes(&mut self) {
        let users = &self.users;
        self.scopes.tokens.retain(|user, scopes| {
            scopes.retain(|name, _| users.get(user).is_some_and(|user| user.tokens.contains_key(name)));
            !scopes.is_empty()
        });
    }
}

/// Longer than any call.
const CLAIM_MS: u64 = 5 * 60_000;
/// For one scope.
const MAX_CLAIMS: usize = 256;
/// With this many limits, those of scopes that have no token are forgotten.
const MAX_UNUSED_LIMITS: usize = 1024;
