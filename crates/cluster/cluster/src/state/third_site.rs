//! What a cluster remembers about its work with remotes, besides each volume's role: switches, earlier roles, its own objectives,
//! and the results of rehearsals.
//!
//! Invariant: an act that changes a role against a running switch cancels that switch in the same command.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::replication::{Cut, Replication, ReplicationRole};
use super::volume::VolumeRecord;
use super::{ClusterUuid, Command, ControlState, Outcome, Rejection, is_zero};
use crate::name::RemoteName;
use gemel_base::units::VolumeId;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ThirdSite {
    pub(super) switches: BTreeMap<String, Switch>,
    objectives: BTreeMap<RemoteName, u64>,
    rehearsals: BTreeMap<String, RehearsalRecord>,
}

/// One site's half of a move of machines between two sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Switch {
    /// The log index of its last change, or zero before the first.
    pub revision: u64,
    /// A random number.
    pub id: u64,
    /// The other site.
    pub remote: RemoteName,
    /// Its phase, which also tells its direction.
    pub phase: SwitchPhase,
    /// When the administrator last asked for it, in milliseconds since the Unix epoch.
    pub asked_unix_ms: u64,
    /// At the old site, the volumes that move. At the new site, those that may be overwritten.
    pub volumes: BTreeSet<VolumeId>,
    /// At the old site: whether hosts lose their access while they are logged in.
    pub is_forced: bool,
    /// At the old site: the closed volumes that equal their last cut.
    pub proven: BTreeSet<VolumeId>,
    /// At the new site: the number of the other half.
    pub partner: Option<u64>,
    /// At the new site: the disks that it is ready to receive.
    pub disks: BTreeSet<ClusterUuid>,
}

/// The phases of the old site, those of the new site, and the two ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SwitchPhase {
    /// It waits for the new site's consent.
    Offered,
    /// It sends ahead, while the machines run.
    Sending,
    /// It waits until the machines have stopped.
    Stopping,
    /// Hosts have no access. It sends the rest, and compares.
    Closed,
    /// Its volumes are replicas, and the new site may promote.
    HandedOver,
    /// It has consented, and waits for the hand-over.
    Receiving,
    /// Its volumes are becoming writable.
    Promoting,
    /// The machines can run. It sends their disks to the old site.
    Reversing,
    /// The disks are protected again.
    Done,
    /// It has ended before that.
    Cancelled,
}

/// What a replicated volume's earlier roles have left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RoleHistory {
    /// The highest volume number when it was promoted here, while it is writable.
    #[serde(skip_serializing_if = "is_zero")]
    pub arrived_after: Option<u32>,
    /// Whether its last promotion was part of a switch, and the highest volume number then. It stays when the volume leaves.
    #[serde(skip_serializing_if = "is_zero")]
    pub last_arrival: Option<(bool, u32)>,
    /// When it first sent a cut after that promotion, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "is_zero")]
    pub reversed_unix_ms: Option<u64>,
    /// The space beyond its quota that its recovery points may come to hold, until the last of them has expired.
    #[serde(skip_serializing_if = "is_zero")]
    pub allowance_bytes: u64,
    /// The last cut that it sent before it became a replica.
    #[serde(skip_serializing_if = "is_zero")]
    pub last_sent: Option<Cut>,
    /// Whether a switch has handed it over with that cut.
    #[serde(skip_serializing_if = "is_zero")]
    pub is_handed_over: bool,
    /// A snapshot with writes that the remote has never received, and whether no disaster explains that.
    #[serde(skip_serializing_if = "is_zero")]
    pub unsent: Option<(String, bool)>,
    /// When its last promotions began, in milliseconds since the Unix epoch. What hosts wrote afterwards is in no point that it had then.
    #[serde(skip_serializing_if = "is_zero")]
    promotions_unix_ms: Vec<u64>,
    /// The shortest of a replica's earlier objectives, if its source has changed that.
    #[serde(rename = "first_objective_seconds", skip_serializing_if = "is_zero")]
    shortest_objective_seconds: Option<u64>,
}

/// The schedule and the results of a label's rehearsals. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RehearsalRecord {
    pub schedule: Option<RehearsalSchedule>,
    /// When the last one began, and whether it has passed.
    pub last: Option<(u64, bool)>,
    /// When the last one began that has passed.
    pub passed_unix_ms: Option<u64>,
    /// The earlier time that the present clones are of.
    pub at_unix_ms: Option<u64>,
    /// Whether the schedule has made the present clones, and deletes them.
    pub is_unattended: bool,
}

/// When a rehearsal runs by itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RehearsalSchedule {
    /// When it was set.
    pub since_unix_ms: u64,
    pub every_seconds: u64,
    /// The maximum age of a machine's data, in place of its objective.
    pub max_age_seconds: Option<u64>,
    /// Only the volumes of this remote.
    pub remote: Option<RemoteName>,
}

/// A change of these records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ThirdSiteCommand {
    /// Replaces the switch of a label, if that still has the given revision.
    Switch(String, Box<Switch>),
    /// Sets [`RoleHistory::unsent`].
    Unsent(VolumeId, Option<(String, bool)>),
    /// Sets [`RoleHistory::allowance_bytes`].
    Allowance(VolumeId, u64),
    /// Restores a history from a backup.
    History(VolumeId, RoleHistory),
    /// Sets the objective for a remote's replicas.
    Objective(RemoteName, Option<u64>),
    /// Replaces the record of a label's rehearsals.
    Rehearsal(String, RehearsalRecord),
}

impl From<ThirdSiteCommand> for Command {
    fn from(command: ThirdSiteCommand) -> Self {
        Self::ThirdSite(Box::new(command))
    }
}

impl RoleHistory {
    /// Whether the volume was promoted after a recovery point had arrived, and before a time. The promotion's own second counts as earlier.
    pub fn was_promoted_between(&self, arrived_ms: u64, at_ms: u64) -> bool {
        self.promotions_unix_ms.iter().any(|ms| arrived_ms <= *ms && ms.next_multiple_of(1000) < at_ms)
    }
}

impl Switch {
    /// Whether it has not ended.
    pub fn is_running(&self) -> bool {
        self.phase < SwitchPhase::Done
    }

    /// Whether it runs, and the machines leave this site.
    pub fn is_leaving(&self) -> bool {
        self.phase <= SwitchPhase::HandedOver
    }

    /// Whether it moves the volume with this record.
    pub fn moves(&self, volume: VolumeId, own: Option<&Replication>) -> bool {
        let is_received = own.is_some_and(|replication| {
            replication.remote == self.remote && replication.id.is_some_and(|id| self.disks.contains(&id))
        });
        self.is_running() && is_received || self.is_leaving() && self.volumes.contains(&volume)
    }

    /// The command that saves it in this phase.
    pub fn enter(&self, label: &str, phase: SwitchPhase) -> Command {
        ThirdSiteCommand::Switch(label.to_owned(), Box::new(Self { phase, ..self.clone() })).into()
    }
}

impl VolumeRecord {
    /// Its quota, or zero. A replica is bound by its remote's quota instead.
    pub fn quota_in_effect(&self) -> u64 {
        match self.limits.quota_bytes {
            quota if quota == 0 || self.is_replica() => 0,
            quota => quota.saturating_add(self.role_history.allowance_bytes),
        }
    }
}

impl ControlState {
    /// The switches that run and the last that have ended, by label.
    pub fn switches(&self) -> &BTreeMap<String, Switch> {
        &self.work.third_site.switches
    }

    /// The running switch that moves a volume.
    pub fn switch_of(&self, volume: VolumeId) -> Option<(&String, &Switch)> {
        self.switches()
            .iter()
            .find(|(_, switch)| switch.is_running() && switch.moves(volume, self.replication(volume)))
    }

    /// Whether a switch has ended the hosts' access to a volume that is still the source.
    pub fn is_closed_by_switch(&self, volume: VolumeId) -> bool {
        self.closed_volumes().any(|all| all.contains(&volume))
    }

    pub(super) fn closed_volumes(&self) -> impl Iterator<Item = &BTreeSet<VolumeId>> {
        self.switches()
            .values()
            .filter(|switch| switch.phase == SwitchPhase::Closed)
            .map(|switch| &switch.volumes)
    }

    /// What a volume's earlier roles have left.
    pub fn role_history(&self, volume: VolumeId) -> RoleHistory {
        self.volume_by_id(volume).map(|record| record.role_history.clone()).unwrap_or_default()
    }

    /// Whether this cluster has issued the token with which a remote was paired.
    pub fn is_third_site_of(&self, remote: &RemoteName) -> bool {
        self.remote(remote).is_ok_and(|known| known.addresses.is_empty())
    }

    /// A volume's objective. The source of a replica can tighten it, but cannot loosen it.
    pub fn objective_seconds(&self, volume: VolumeId, own: &Replication) -> u64 {
        let limit = self
            .work
            .third_site
            .objectives
            .get(&own.remote)
            .copied()
            .or_else(|| self.role_history(volume).shortest_objective_seconds);
        own.objective_seconds.min(limit.filter(|_| own.is_read_only()).unwrap_or(u64::MAX))
    }

    /// The records of rehearsals, by label.
    pub fn rehearsals(&self) -> &BTreeMap<String, RehearsalRecord> {
        &self.work.third_site.rehearsals
    }

    pub(super) fn change_third_site(&mut self, command: ThirdSiteCommand) -> Result<Outcome, Rejection> {
        let all = &mut self.work.third_site;
        match command {
            ThirdSiteCommand::Switch(label, mut own) => {
                if all.switches.get(&label).map_or(0, |known| known.revision) != own.revision {
                    return Err(Rejection::StaleReplication("switch".parse().expect("a valid name")));
                }
                make_room(&mut all.switches, &label, "switches", |switch| {
                    (!switch.is_running()).then_some(switch.revision)
                })?;
                if !own.is_running() {
                    (own.volumes, own.disks) = Default::default();
                }
                if own.phase != SwitchPhase::Closed {
                    own.proven.clear();
                }
                all.switches.insert(label, Switch { revision: self.applied_index, ..*own });
            }
            ThirdSiteCommand::Unsent(volume, unsent) => {
                self.set_history(volume, RoleHistory { unsent, ..self.role_history(volume) })
            }
            ThirdSiteCommand::Allowance(volume, allowance_bytes) => {
                self.set_history(volume, RoleHistory { allowance_bytes, ..self.role_history(volume) })
            }
            ThirdSiteCommand::History(volume, own) => self.set_history(volume, own),
            ThirdSiteCommand::Objective(remote, Some(seconds)) => {
                all.objectives.insert(remote, seconds);
            }
            ThirdSiteCommand::Objective(remote, None) => drop(all.objectives.remove(&remote)),
            ThirdSiteCommand::Rehearsal(label, own) => {
                let rank = |rehearsal: &RehearsalRecord| {
                    rehearsal.schedule.is_none().then_some(rehearsal.passed_unix_ms.unwrap_or(0))
                };
                make_room(&mut all.rehearsals, &label, "rehearsals", rank)?;
                all.rehearsals.insert(label, own);
            }
        }
        Ok(Outcome::Changed)
    }

    /// Called before a volume's replication record is replaced.
    pub(super) fn note_role(&mut self, volume: VolumeId, new: Option<&Replication>) {
        let Some((old, new)) = self.replication(volume).cloned().zip(new) else {
            return self.set_history(volume, RoleHistory::default());
        };
        let (was_replica, is_replica) = (old.replica().is_some(), new.replica().is_some());
        for own in self.work.third_site.switches.values_mut() {
            let wants_replica = matches!(own.phase, SwitchPhase::HandedOver | SwitchPhase::Receiving);
            if was_replica != is_replica && is_replica != wants_replica && own.moves(volume, Some(&old)) {
                (own.phase, own.revision) = (SwitchPhase::Cancelled, self.applied_index);
            }
        }
        let mut history = self.role_history(volume);
        if was_replica
            && !is_replica
            && history.unsent.as_ref().map(|(name, _)| name) == new.shown().map(|point| &point.name)
        {
            history.unsent = None;
        }
        if old.is_read_only() != new.is_read_only() {
            let arrived_after = (new.role == ReplicationRole::Promoted).then_some(self.last_volume_id);
            let mut promotions_unix_ms = history.promotions_unix_ms;
            if old.is_read_only() && !self.predates(super::legacy::Rule::PromotionTimes) {
                promotions_unix_ms.push(new.since_unix_ms);
                promotions_unix_ms.drain(..promotions_unix_ms.len().saturating_sub(MAX_PROMOTIONS));
            }
            history = RoleHistory {
                arrived_after,
                promotions_unix_ms,
                last_arrival: arrived_after
                    .map(|last| (self.switch_of(volume).is_some(), last))
                    .or(history.last_arrival),
                reversed_unix_ms: None,
                allowance_bytes: history.allowance_bytes,
                last_sent: old.source().and_then(|source| source.last),
                is_handed_over: self
                    .switch_of(volume)
                    .is_some_and(|(_, switch)| switch.phase == SwitchPhase::HandedOver),
                unsent: history.unsent,
                shortest_objective_seconds: None,
            };
        } else if old.objective_seconds != new.objective_seconds
            // After a switch, the first transfer of the new source sets the objective.
            && old.shown().and_then(|point| point.cut).is_some_and(|cut| history.last_sent.is_none_or(|sent| sent.id != cut))
        {
            let shortest = history.shortest_objective_seconds.unwrap_or(u64::MAX);
            history.shortest_objective_seconds = Some(shortest.min(old.objective_seconds));
        }
        if history.arrived_after.is_some() {
            history.reversed_unix_ms = history
                .reversed_unix_ms
                .or(new.source().and_then(|source| source.last).map(|cut| cut.unix_ms));
        }
        self.set_history(volume, history);
    }

    fn set_history(&mut self, volume: VolumeId, own: RoleHistory) {
        self.change_volume(volume, |record| {
            record.role_history = record.replication.as_ref().map(|_| own).unwrap_or_default();
        });
    }
}

/// Forgets the record with the lowest rank, if a new label needs its place. One without a rank stays.
fn make_room<T>(
    all: &mut BTreeMap<String, T>,
    label: &str,
    what: &'static str,
    rank: impl Fn(&T) -> Option<u64>,
) -> Result<(), Rejection> {
    if all.len() >= MAX_LABELS && !all.contains_key(label) {
        let oldest = all.iter().filter_map(|(label, entry)| Some((rank(entry)?, label.clone()))).min();
        all.remove(&oldest.ok_or(Rejection::LimitReached { what, limit: MAX_LABELS })?.1);
    }
    Ok(())
}

const MAX_LABELS: usize = 64;

const MAX_PROMOTIONS: usize = 32;
