//! Remotes: other clusters that this one is paired with for asynchronous replication, and what they may do here.
//!
//! Invariants: no two remotes have the same key, and an invitation admits one key.

use std::collections::BTreeMap;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::node::KeyFingerprint;
use super::replication::ReplicationRole;
use super::secret::Secret;
use super::user::KeyDigest;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::RemoteName;

/// A paired cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remote {
    /// Its TLS key.
    pub key: KeyFingerprint,
    /// Its addresses, as HOST:PORT. Empty if it connects to this cluster.
    pub addresses: Vec<String>,
    /// This cluster's limits for it.
    pub policy: RemotePolicy,
}

/// The limits that a cluster sets for a remote. The remote cannot change them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemotePolicy {
    /// Maximum space of its replicas and their recovery points. Zero means no quota.
    pub quota_bytes: u64,
    /// How long its recovery points are kept.
    pub keep_seconds: u64,
    /// Limits on the rate of sending to it. The last one that applies wins.
    pub bandwidth: Vec<BandwidthLimit>,
}

/// A rate limit for a part of each day, in local time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BandwidthLimit {
    /// The first minute of the day in which it applies.
    pub from_minute: u32,
    /// The first minute in which it no longer applies. If that equals `from_minute`, it applies all day.
    pub to_minute: u32,
    /// The rate. Zero means unlimited.
    pub bytes_per_second: u64,
}

/// A pairing token that has not been used yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoteInvitation {
    /// Digest of the token's secret.
    pub secret: KeyDigest,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until_unix_ms: u64,
    /// The name of the new remote. It replaces a remote of that name and inherits its replicas.
    pub name: Option<RemoteName>,
    /// The limits of the new remote.
    pub policy: RemotePolicy,
}

/// The pairing state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Remotes {
    pub(super) identity: Option<Secret>,
    known: BTreeMap<RemoteName, Remote>,
    pub(super) invitations: Vec<RemoteInvitation>,
    /// The generation of the certificate authority when the key was made.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub(super) identity_generation: u32,
}

impl RemotePolicy {
    /// The rate limit in a minute of the day, if there is one.
    pub fn bytes_per_second_at(&self, minute: u32) -> Option<u64> {
        let applies = |limit: &&BandwidthLimit| match limit.from_minute < limit.to_minute {
            true => (limit.from_minute..limit.to_minute).contains(&minute),
            false => !(limit.to_minute..limit.from_minute).contains(&minute),
        };
        self.bandwidth.iter().rfind(applies).map(|limit| limit.bytes_per_second).filter(|rate| *rate > 0)
    }

    fn check(&self) -> Result<(), Rejection> {
        let is_valid = |limit: &BandwidthLimit| {
            limit.from_minute.max(limit.to_minute) < 24 * 60
                && !(1..MIN_BYTES_PER_SECOND).contains(&limit.bytes_per_second)
        };
        if self.bandwidth.len() > MAX_BANDWIDTH_LIMITS || !self.bandwidth.iter().all(is_valid) {
            return Err(Category::Invalid.because(message!("remote-bandwidth-invalid")));
        }
        if !(DAY_SECONDS..=MAX_KEEP_DAYS * DAY_SECONDS).contains(&self.keep_seconds) {
            return Err(
                Category::Invalid.because(message!("remote-retention-invalid", max_days = MAX_KEEP_DAYS))
            );
        }
        Ok(())
    }
}

impl Default for RemotePolicy {
    fn default() -> Self {
        Self { quota_bytes: 0, keep_seconds: 30 * DAY_SECONDS, bandwidth: Vec::new() }
    }
}

impl ControlState {
    /// The private key with which this cluster authenticates to remotes, once it has one.
    pub fn remote_identity(&self) -> Option<&Secret> {
        self.remotes.identity.as_ref()
    }

    pub fn remotes(&self) -> impl Iterator<Item = (&RemoteName, &Remote)> {
        self.remotes.known.iter()
    }

    /// The remote with this name.
    ///
    /// # Errors
    /// [`Rejection::NoSuchRemote`].
    pub fn remote(&self, name: &RemoteName) -> Result<&Remote, Rejection> {
        self.remotes.known.get(name).ok_or_else(|| Rejection::NoSuchRemote(name.clone()))
    }

    pub fn remote_with_key(&self, key: &KeyFingerprint) -> Option<&RemoteName> {
        self.remotes().find(|(_, remote)| remote.key == *key).map(|(name, _)| name)
    }

    /// The invitations that are still valid at this time.
    pub fn remote_invitations(&self, now_unix_ms: u64) -> impl Iterator<Item = &RemoteInvitation> {
        self.remotes.invitations.iter().filter(move |invitation| now_unix_ms < invitation.until_unix_ms)
    }

    pub(super) fn set_remote_identity(&mut self, key: Secret) -> Outcome {
        if self.remotes.identity.is_some() {
            return Outcome::Unchanged;
        }
        self.remotes.identity = Some(key);
        self.remotes.identity_generation = self.authority().generation;
        Outcome::Changed
    }

    /// Whether the key for remotes is older than the certificate authority, so that it may have leaked with the former one.
    pub fn is_remote_identity_outdated(&self) -> bool {
        self.remotes.identity.is_some() && self.remotes.identity_generation < self.authority().generation
    }

    pub(super) fn discard_remote_identity(&mut self) -> Outcome {
        self.remotes.invitations.clear();
        Outcome::of(self.remotes.identity.take().is_some())
    }

    pub(super) fn invite_remote(&mut self, invitation: RemoteInvitation) -> Result<Outcome, Rejection> {
        invitation.policy.check()?;
        let invitations = &mut self.remotes.invitations;
        if invitations.len() >= MAX_INVITATIONS {
            invitations.remove(0);
        }
        invitations.push(invitation);
        Ok(Outcome::Changed)
    }

    pub(super) fn admit_remote(
        &mut self,
        secret: &KeyDigest,
        (name, key): (&RemoteName, KeyFingerprint),
        now_unix_ms: u64,
    ) -> Result<Outcome, Rejection> {
        let found = self.remote_invitations(now_unix_ms).find(|invitation| invitation.secret == *secret);
        let invitation = found.ok_or(Rejection::BadRemoteToken)?.clone();
        // The caller chooses `name`, so it must not inherit the replicas of another remote by it.
        let is_free =
            |name: &RemoteName| self.remote(name).is_err() && self.replications_with(name).next().is_none();
        let stem: String = name.as_str().chars().take(56).collect();
        let numbered = (2..).filter_map(|number| format!("{stem}-{number}").parse().ok());
        let free = || std::iter::once(name.clone()).chain(numbered).find(is_free);
        let name = invitation.name.or_else(|| self.remote_with_key(&key).cloned()).or_else(free);
        let name = name.ok_or(Rejection::BadRemoteToken)?;
        self.set_remote(name, Remote { key, addresses: Vec::new(), policy: invitation.policy })?;
        self.remotes.invitations.retain(|other| other.secret != *secret && now_unix_ms < other.until_unix_ms);
        Ok(Outcome::Changed)
    }

    pub(super) fn set_remote(&mut self, name: RemoteName, remote: Remote) -> Result<Outcome, Rejection> {
        remote.policy.check()?;
        if let Some(known) = self.remote_with_key(&remote.key).filter(|known| **known != name) {
            return Err(Category::Conflict.because(message!("remote-already-paired", remote = known)));
        }
        if self.remotes.known.len() >= MAX_REMOTES && self.remote(&name).is_err() {
            return Err(Rejection::LimitReached { what: "remotes", limit: MAX_REMOTES });
        }
        let before = self.remotes.known.insert(name, remote.clone());
        Ok(if before == Some(remote) { Outcome::Unchanged } else { Outcome::Changed })
    }

    /// Its replicas stay, so that a compromised source can be cut off at once.
    pub(super) fn remove_remote(&mut self, name: &RemoteName) -> Result<Outcome, Rejection> {
        self.remote(name)?;
        let sent = self.replications().find(|(_, replication)| {
            replication.remote == *name && matches!(replication.role, ReplicationRole::Source(_))
        });
        if let Some((record, _)) = sent {
            return Err(Category::Conflict.because(message!(
                "remote-in-use",
                remote = name,
                volume = record.name
            )));
        }
        self.remotes.known.remove(name);
        self.drop_unused_catalogs();
        Ok(Outcome::Changed)
    }

    /// A removed remote's catalogue stays with its replicas, whose promotion needs it.
    pub(super) fn drop_unused_catalogs(&mut self) {
        let mut catalogs = std::mem::take(&mut self.catalogs);
        catalogs.retain(|name, _| self.remote(name).is_ok() || self.replications_with(name).next().is_some());
        self.catalogs = catalogs;
        self.drop_unused_manifests();
    }
}

const DAY_SECONDS: u64 = 86_400;
/// Two daily recovery points for this long fit beside the finer ones in a volume's 4096 snapshots.
const MAX_KEEP_DAYS: u64 = 1100;
const MIN_BYTES_PER_SECOND: u64 = 16 << 10;
const MAX_BANDWIDTH_LIMITS: usize = 24;
const MAX_INVITATIONS: usize = 16;
const MAX_REMOTES: usize = 32;
