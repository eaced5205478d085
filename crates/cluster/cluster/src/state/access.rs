//! Volume access lists, and CHAP authentication of initiators.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use gemel_message::message;
use serde::{Deserialize, Serialize};

use super::secret::Secret;
use super::volume::VolumeRecord;
use super::{Category, ControlState, Outcome, Rejection};
use crate::name::{HostGroupName, HostName, InitiatorName, NameError, VolumeName};

/// An entry of a volume's access list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum AllowedInitiator {
    /// Every initiator that reaches the portal: written `*`.
    Everyone,
    Named(InitiatorName),
    /// The members of a host group: written `group:NAME`.
    Group(HostGroupName),
    /// The initiators of a host: written `host:NAME`.
    Host(HostName),
}

impl FromStr for AllowedInitiator {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        match text.split_once(':') {
            Some((GROUP, group)) => group.parse().map(Self::Group),
            Some((HOST, host)) => host.parse().map(Self::Host),
            _ if text == EVERYONE => Ok(Self::Everyone),
            _ => text.parse().map(Self::Named),
        }
    }
}

impl TryFrom<String> for AllowedInitiator {
    type Error = NameError;
    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<AllowedInitiator> for String {
    fn from(allowed: AllowedInitiator) -> Self {
        allowed.to_string()
    }
}

impl fmt::Display for AllowedInitiator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Everyone => f.write_str(EVERYONE),
            Self::Named(name) => name.fmt(f),
            Self::Group(name) => write!(f, "{GROUP}:{name}"),
            Self::Host(name) => write!(f, "{HOST}:{name}"),
        }
    }
}

/// A user name and a secret of CHAP (RFC 1994, RFC 7143 section 12.1.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChapCredentials {
    /// User name.
    pub user: String,
    pub secret: Secret,
}

/// The CHAP credentials of one initiator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InitiatorChap {
    /// Authenticates the initiator to the target.
    pub incoming: ChapCredentials,
    /// Authenticates the target to the initiator.
    pub mutual: Option<ChapCredentials>,
}

impl ControlState {
    /// The initiators of [`Self::let_in`], each with whether it may write. An initiator's own entry takes precedence
    /// over its host's, and that over its groups, of which any one can allow writing.
    pub fn write_access(&self, record: &VolumeRecord) -> BTreeMap<String, bool> {
        let precedence = |entry: &AllowedInitiator| {
            let is_group = matches!(entry, AllowedInitiator::Group(_));
            (!is_group, !matches!(entry, AllowedInitiator::Host(_)), !record.read_only.contains(entry))
        };
        let mut entries: Vec<_> = record.access.iter().map(|entry| (precedence(entry), entry)).collect();
        entries.sort();
        let names =
            |((_, _, may_write), entry)| self.expand(entry).into_iter().map(move |name| (name, may_write));
        entries.into_iter().flat_map(names).collect()
    }

    /// A volume, and an initiator that may only read it now but may write to it in `after`.
    pub fn first_new_writer(&self, after: &Self) -> Option<(VolumeName, String)> {
        self.live_volumes().filter(|record| !record.read_only.is_empty()).find_map(|record| {
            let (old, new) = (self.write_access(record), after.write_access(after.volume_by_id(record.id)?));
            let may_write =
                |rules: &BTreeMap<String, bool>, name: &str| rules.get(name).or(rules.get(EVERYONE)).copied();
            let mut names = old.keys().chain(new.keys());
            let name = names
                .find(|name| (may_write(&old, name), may_write(&new, name)) == (Some(false), Some(true)))?;
            Some((record.name.clone(), name.clone()))
        })
    }

    /// The hosts for which an administrator has accepted that they reach only one node.
    pub fn accepted_single_paths(&self) -> impl Iterator<Item = &AllowedInitiator> {
        self.accepted_single_paths.iter()
    }

    /// Whether one of [`Self::accepted_single_paths`] covers `initiator`.
    pub fn is_single_path_accepted(&self, initiator: &str) -> bool {
        let mut names = self.accepted_single_paths().flat_map(|entry| self.expand(entry));
        names.any(|name| name == initiator || name == EVERYONE)
    }

    /// The CHAP credentials of `initiator`.
    pub fn chap(&self, initiator: &InitiatorName) -> Option<&InitiatorChap> {
        self.chap.get(initiator)
    }

    /// Initiators that have CHAP credentials.
    pub fn chap_initiators(&self) -> impl Iterator<Item = (&InitiatorName, &InitiatorChap)> {
        self.chap.iter()
    }

    pub(super) fn allow_initiator(
        &mut self,
        volume: &VolumeName,
        initiator: AllowedInitiator,
        is_read_only: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_entry_exists(&initiator)?;
        let record = self.volume_mut(volume)?;
        if record.is_snapshot_export && !is_read_only {
            return Err(Category::Conflict.because(message!("snapshot-export-read-only", volume)));
        }
        if record.access.len() >= MAX_ACCESS_ENTRIES && !record.access.contains(&initiator) {
            return Err(Rejection::LimitReached { what: "access-entries", limit: MAX_ACCESS_ENTRIES });
        }
        let is_everyone = initiator == AllowedInitiator::Everyone;
        let is_mode_new = match is_read_only {
            true => record.read_only.insert(initiator.clone()),
            false => record.read_only.remove(&initiator),
        };
        let ends_formatting = !is_read_only && std::mem::take(&mut record.is_formatting);
        let is_new = record.access.insert(initiator) | is_mode_new | ends_formatting;
        Ok(match (is_everyone, is_new) {
            (true, is_new) => Outcome::OpenToEveryone { is_new },
            (false, true) => Outcome::Changed,
            (false, false) => Outcome::Unchanged,
        })
    }

    pub(super) fn deny_initiator(
        &mut self,
        volume: &VolumeName,
        initiator: &AllowedInitiator,
    ) -> Result<Outcome, Rejection> {
        let record = self.volume(volume).ok_or_else(|| Rejection::NoSuchVolume(volume.clone()))?;
        let id = record.id;
        if record.access.contains(initiator) {
            self.retire_target(id);
        }
        let removed = self.volume_mut(volume)?.deny(initiator);
        self.retire_luns(id, Some(initiator));
        Ok(if removed { Outcome::Changed } else { Outcome::Unchanged })
    }

    /// Whether the volume holds nothing but what an unfinished formatting has written.
    pub fn is_formatting(&self, volume: &VolumeName) -> bool {
        self.volume(volume).is_some_and(|record| record.is_formatting)
    }

    pub(super) fn set_formatting(
        &mut self,
        volume: &VolumeName,
        owner: Option<&AllowedInitiator>,
    ) -> Result<(), Rejection> {
        owner.map_or(Ok(()), |owner| self.check_exclusive(volume, owner))?;
        self.volume_mut(volume)?.is_formatting = owner.is_some();
        Ok(())
    }

    pub(super) fn export_snapshot(&mut self, volume: &VolumeName) -> Result<Outcome, Rejection> {
        let record = self.volume_mut(volume)?;
        record.read_only.clone_from(&record.access);
        Ok(Outcome::of_setting(&mut record.is_snapshot_export, true))
    }

    pub(super) fn accept_single_path(
        &mut self,
        host: AllowedInitiator,
        is_accepted: bool,
    ) -> Result<Outcome, Rejection> {
        self.check_entry_exists(&host)?;
        let accepted = &mut self.accepted_single_paths;
        if is_accepted && accepted.len() >= MAX_ACCESS_ENTRIES && !accepted.contains(&host) {
            return Err(Rejection::LimitReached { what: "access-entries", limit: MAX_ACCESS_ENTRIES });
        }
        let is_changed = if is_accepted { accepted.insert(host) } else { accepted.remove(&host) };
        Ok(if is_changed { Outcome::Changed } else { Outcome::Unchanged })
    }

    pub(super) fn check_entry_exists(&self, entry: &AllowedInitiator) -> Result<(), Rejection> {
        match entry {
            AllowedInitiator::Group(group) if self.host_group(group).is_none() => {
                Err(Rejection::NoSuchHostGroup(group.clone()))
            }
            AllowedInitiator::Host(host) if self.host(host).is_none() => {
                Err(Category::NotFound.because(message!("host-not-found", host)))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn set_chap(
        &mut self,
        initiator: InitiatorName,
        incoming: ChapCredentials,
        mutual: Option<ChapCredentials>,
    ) -> Result<Outcome, Rejection> {
        let chap = InitiatorChap { incoming, mutual };
        if self.is_reflected(&AllowedInitiator::Named(initiator.clone()), &chap)? {
            return Err(Category::Invalid.because(message!("chap-secret-reused", initiator)));
        }
        if self.chap.get(&initiator) == Some(&chap) {
            return Ok(Outcome::Unchanged);
        }
        if self.chap.len() >= MAX_CHAP_INITIATORS && !self.chap.contains_key(&initiator) {
            let what = "chap-initiators";
            return Err(Rejection::LimitReached { what, limit: MAX_CHAP_INITIATORS });
        }
        let is_clear = !chap.is_sealed();
        self.chap.insert(initiator, chap);
        self.count_clear_secret(is_clear);
        Ok(Outcome::Changed)
    }

    /// Validates new credentials of `owner`, and returns whether a secret would be used in both directions. The target's
    /// challenge could then be answered with its own response (RFC 7143 section 9.2.1). Initiators may share secrets with
    /// each other. Sealed secrets can be checked only by the node that seals them.
    pub(super) fn is_reflected(
        &self,
        owner: &AllowedInitiator,
        new: &InitiatorChap,
    ) -> Result<bool, Rejection> {
        [&new.incoming].into_iter().chain(&new.mutual).try_for_each(ChapCredentials::check)?;
        let own = self.chap.iter().map(|(name, chap)| (AllowedInitiator::Named(name.clone()), chap));
        let shared = self.shared_chap().map(|(other, chap)| (other.clone(), chap));
        let others = own.chain(shared).filter(|(other, _)| other != owner).map(|(_, chap)| chap);
        let answers = |target: &InitiatorChap, initiator: &InitiatorChap| {
            target.mutual.as_ref().is_some_and(|mutual| mutual.secret == initiator.incoming.secret)
        };
        let former = self.former_chap().values().flat_map(|change| &change.credentials).map(|(_, chap)| chap);
        Ok(others.chain(former).chain([new]).any(|other| answers(new, other) || answers(other, new)))
    }

    pub(super) fn clear_chap(&mut self, initiator: &InitiatorName) -> Outcome {
        let was_set = self.chap.remove(initiator).is_some();
        self.prune_former_chap();
        Outcome::of(was_set)
    }
}

impl VolumeRecord {
    /// Removes an entry from the access list. Returns whether it was there.
    pub(super) fn deny(&mut self, entry: &AllowedInitiator) -> bool {
        self.read_only.remove(entry);
        self.access.remove(entry)
    }
}

impl ChapCredentials {
    fn check(&self) -> Result<(), Rejection> {
        let is_printable = self.user.bytes().all(|byte| byte.is_ascii_graphic());
        if self.user.is_empty() || self.user.len() > MAX_USER_NAME_BYTES || !is_printable {
            return Err(Category::Invalid.because(message!("chap-user-invalid")));
        }
        match self.secret.wrong_length(MIN_SECRET_BYTES..=MAX_SECRET_BYTES) {
            None => Ok(()),
            Some(length_bytes) => {
                Err(Category::Invalid.because(message!("chap-secret-length-invalid", length_bytes)))
            }
        }
    }
}

const EVERYONE: &str = "*";
const GROUP: &str = "group";
const HOST: &str = "host";
/// 96 bits, the minimum in RFC 7143 section 9.2.1.
const MIN_SECRET_BYTES: usize = 12;
const MAX_SECRET_BYTES: usize = 255;
/// Maximum length of a key's value unless otherwise specified (RFC 7143 section 6.1).
const MAX_USER_NAME_BYTES: usize = 255;
const MAX_ACCESS_ENTRIES: usize = 1024;
const MAX_CHAP_INITIATORS: usize = 4096;
