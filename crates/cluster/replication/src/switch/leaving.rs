//! The half of a switch at the site that the machines leave.

use std::collections::{BTreeMap, BTreeSet};

use super::{Phase, is_sent, leads, member_ids, members, names, wait_for};
use crate::admission::refused;
use crate::catalog::{Announcement, as_deleted};
use crate::frame::SwitchStatus;
use crate::grouping::is_sent_to;
use crate::incoming::copy_of;
use crate::points::{self, cut_name};
use crate::records::{Group, group_of, identity, superseded};
use crate::recovery::Selection;
use crate::recovery::failback::{chosen, whole_machines};
use crate::roles::{check_group_size, make_replica, request};
use crate::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::replication::ReplicationRole;
use gemel_cluster::state::third_site::Switch;
use gemel_jobs::{Remedy, Wait};
use gemel_message::{Message, message};

impl<S: Site> Replicator<S> {
    pub(super) async fn leave(&self, label: &str, mut own: Switch) -> Result<(), Wait> {
        if own.phase == Phase::HandedOver {
            return self.await_reversal(label, &own).await;
        }
        let (volumes, are_sources) = self.site.state(|state| {
            let volumes = whole_machines(state, &Selection::of(label), &member_ids(state, &own));
            let are_sources = volumes
                .iter()
                .all(|id| state.replication(*id).is_some_and(|replication| replication.source().is_some()));
            (volumes, are_sources)
        });
        if volumes.is_empty() {
            return self.enter(label, &own, Phase::Cancelled).await;
        }
        if volumes != own.volumes || own.phase != Phase::Offered && !are_sources {
            let phase =
                if are_sources && volumes.is_subset(&own.volumes) { own.phase } else { Phase::Offered };
            own.volumes = volumes;
            return self.enter(label, &own, phase).await;
        }
        self.site.state(|state| check_movable(state, &own))?;
        if own.phase == Phase::Offered {
            self.announce(&own.remote).await?;
        }
        let theirs = self.ask_partner(label, &own, false).await?;
        let has_withdrawn = |theirs: &SwitchStatus| match theirs.phase {
            Phase::Cancelled => theirs.partner == Some(own.id),
            // It has replaced its half by one in the other direction.
            phase => phase == Phase::Offered && own.phase != Phase::Offered,
        };
        if theirs.as_ref().is_some_and(has_withdrawn) {
            return self.enter(label, &own, Phase::Cancelled).await;
        }
        if own.phase == Phase::Closed {
            return self.send_rest(label, own).await;
        }
        self.check_consent(label, &own, theirs)?;
        match own.phase {
            Phase::Offered => {
                self.send_back(&volumes, &own.remote).await?;
                self.request_changed(&volumes).await?;
                self.enter(label, &own, Phase::Sending).await
            }
            Phase::Sending if self.check_sent(&volumes)? => {
                // What was written during a long transfer is sent before the machines stop.
                if self.switching.quiet_at.borrow_mut().insert(own.id, self.after(0)).is_none()
                    && self.is_stale(&volumes)
                {
                    return Ok(self.request_changed(&volumes).await?);
                }
                self.check_ready(label, &own).await?;
                self.enter(label, &own, Phase::Stopping).await
            }
            Phase::Stopping => self.close_when_stopped(label, &own).await,
            _ => Ok(()),
        }
    }

    async fn close_when_stopped(&self, label: &str, own: &Switch) -> Result<(), Wait> {
        let used = if own.is_forced { BTreeSet::new() } else { self.site.in_use(&own.volumes).await? };
        if !used.is_empty() {
            self.switching.quiet_at.borrow_mut().insert(own.id, self.after(QUIET_SECONDS));
            if self.runtime.now() >= self.switching.refresh_at.get() && self.is_stale(&own.volumes) {
                self.switching.refresh_at.set(self.after(REFRESH_SECONDS));
                self.request_changed(&own.volumes).await?;
            }
            let volumes = self.site.state(|state| names(state, &used));
            return Err(Remedy::None.because(message!("switch-stop-machines", volumes)));
        }
        let quiet_at = *self.switching.quiet_at.borrow_mut().entry(own.id).or_default();
        if !own.is_forced && self.runtime.now() < quiet_at {
            return Ok(());
        }
        let (started_ms, started) = self.switching.started;
        if !own.is_forced
            && own.asked_unix_ms < started_ms
            && self.runtime.now().since(started) < self.second * RETURN_SECONDS
        {
            return Err(Remedy::None.because(message!("switch-awaits-hosts")));
        }
        self.check_ready(label, own).await?;
        self.switching.quiet_at.borrow_mut().remove(&own.id);
        self.enter(label, own, Phase::Closed).await
    }

    /// Each node proves its own volumes equal to their last cuts, or has them sent again.
    async fn send_rest(&self, label: &str, mut own: Switch) -> Result<(), Wait> {
        let (due, is_leader) = self.site.state(|state| {
            let mut due = members(state, &own);
            due.retain(|record| {
                record.primary == *self.site.node()
                    && !own.proven.contains(&record.id)
                    && is_sent(state, record.id)
            });
            (Vec::from_iter(due.iter().map(|record| record.id)), leads(state, &own, self.site.node()))
        });
        if !due.is_empty() {
            self.site.await_closed().await?;
            let mut changed = BTreeSet::new();
            for id in due {
                if self.equals_last_cut(id).await? {
                    own.proven.insert(id)
                } else {
                    changed.insert(id)
                };
            }
            self.request_all(&changed).await?;
            return self.enter(label, &own, Phase::Closed).await;
        }
        if !(self.check_sent(&own.volumes)? && is_leader && own.proven.is_superset(&own.volumes)) {
            return Ok(());
        }
        let theirs = self.check_ready(label, &own).await?;
        let differing = |state: &ControlState| {
            let differs = members(state, &own).into_iter().filter(|record| {
                let last = state.replication(record.id).and_then(|replication| replication.source()?.last);
                last.is_none_or(|cut| theirs.disks.get(&identity(state, record)) != Some(&Some(cut.id)))
            });
            BTreeSet::from_iter(differs.map(|record| record.id))
        };
        let (behind, now_ms) = (self.site.state(differing), self.now_ms());
        if !behind.is_empty() {
            return Ok(self.request_all(&behind).await?);
        }
        let hand_over = |state: &ControlState, records: &mut Group| {
            if !differing(state).is_empty()
                || records
                    .values()
                    .any(|replication| replication.source().is_none_or(|source| source.pending.is_some()))
            {
                return Err(superseded());
            }
            records.values_mut().for_each(|replication| make_replica(replication, now_ms));
            Ok(((), vec![own.enter(label, Phase::HandedOver), self.own_entries(state, &own).into()]))
        };
        self.modify_with(|_| Ok(own.volumes.iter().copied().collect()), hand_over).await?;
        self.site.log_switch(label, &own.remote, Phase::HandedOver);
        Ok(())
    }

    /// Describes the disks as they leave, for a promotion before the new site has announced them. A replica under the name of one
    /// of them was replaced by it.
    fn own_entries(&self, state: &ControlState, own: &Switch) -> CatalogCommand {
        let ids = BTreeSet::from_iter(members(state, own).into_iter().map(|record| identity(state, record)));
        let mut entries = Announcement::of(state, &self.site.policy_groups(state), &own.remote).volumes;
        entries.retain(|id, _| ids.contains(id));
        let taken = BTreeSet::from_iter(entries.values().map(|entry| &entry.name));
        let replaced =
            state.catalog(&own.remote).entries.iter().filter(|(id, entry)| {
                !ids.contains(id) && taken.contains(&entry.name) && !entry.is_deleted()
            });
        let replaced =
            BTreeMap::from_iter(replaced.map(|(id, entry)| (*id, as_deleted(entry.clone(), self.now_ms()))));
        entries.extend(replaced);
        CatalogCommand::Record(own.remote.clone(), entries)
    }

    async fn await_reversal(&self, label: &str, own: &Switch) -> Result<(), Wait> {
        let has_new_points = self.site.state(|state| {
            member_ids(state, own).into_iter().all(|id| {
                let shown = state.replication(id).and_then(|replication| replication.shown()?.cut);
                shown.is_some() && shown != state.role_history(id).last_sent.map(|cut| cut.id)
            })
        });
        if has_new_points {
            return self.enter(label, own, Phase::Done).await;
        }
        let remote = &own.remote;
        match self
            .ask_partner(label, own, false)
            .await?
            .filter(|theirs| theirs.partner == Some(own.id) && theirs.phase != Phase::Cancelled)
        {
            Some(theirs) if theirs.phase == Phase::Done => self.enter(label, own, Phase::Done).await,
            Some(theirs) if theirs.phase == Phase::Reversing => {
                Err(wait_for(remote, theirs, message!("switch-start-machines", remote)))
            }
            Some(theirs) => Err(wait_for(remote, theirs, message!("switch-remote-promotes", remote))),
            None => Err(message!("switch-awaits-consent", label, remote).into()),
        }
    }

    /// The status of the other half, if that is ready to receive exactly these volumes.
    fn check_consent(
        &self,
        label: &str,
        own: &Switch,
        theirs: Option<SwitchStatus>,
    ) -> Result<SwitchStatus, Wait> {
        let remote = &own.remote;
        let theirs = theirs.filter(|theirs| theirs.phase == Phase::Receiving);
        let theirs = theirs.ok_or_else(|| message!("switch-awaits-consent", label, remote))?;
        let ids = self.site.state(|state| {
            BTreeSet::from_iter(members(state, own).into_iter().map(|record| identity(state, record)))
        });
        match theirs.partner == Some(own.id) && theirs.disks.keys().eq(&ids) {
            true => Ok(theirs),
            false => Err(wait_for(remote, theirs, message!("switch-remote-prepares", remote))),
        }
    }

    /// The same if it could promote them now, under their present names.
    async fn check_ready(&self, label: &str, own: &Switch) -> Result<SwitchStatus, Wait> {
        self.announce(&own.remote).await?;
        self.announcement_problem(&own.remote).map_or(Ok(()), Err)?;
        let theirs = self.check_consent(label, own, self.ask_partner(label, own, true).await?)?;
        let Some(reason) = theirs.missing else { return Ok(theirs) };
        Err(message!("switch-remote-waits", remote = own.remote, reason = theirs.problem.unwrap_or(reason))
            .into())
    }

    async fn equals_last_cut(&self, id: VolumeId) -> Result<bool, Failure> {
        let ((record, own), volume) = (self.record(id)?, self.site.volume(id)?);
        let last = own.source().and_then(|source| source.last);
        let Some(cut) = last.filter(|cut| cut.size_bytes == record.size_bytes && record.import.is_none())
        else {
            return Ok(false);
        };
        let snapshots = points::settled_snapshots(&volume).await?;
        points::is_unchanged(
            &volume,
            &record,
            snapshots.iter().find(|(_, snapshot)| snapshot.name == cut_name(cut)),
        )
        .await
    }

    fn is_stale(&self, volumes: &BTreeSet<VolumeId>) -> bool {
        let oldest_ms = self.site.state(|state| {
            volumes.iter().filter_map(|id| Some(state.replication(*id)?.source()?.last?.unix_ms)).min()
        });
        oldest_ms.is_some_and(|ms| self.now_ms().abs_diff(ms) > u64::from(REFRESH_SECONDS) * 1000)
    }

    /// Requests a transfer of each volume, unless it is known to have nothing new.
    async fn request_changed(&self, volumes: &BTreeSet<VolumeId>) -> Result<(), Failure> {
        let mut changed = BTreeSet::new();
        for id in volumes.iter().copied() {
            if self.site.state(|state| is_sent(state, id)) && self.equals_last_cut(id).await != Ok(true) {
                changed.insert(id);
            }
        }
        self.request_all(&changed).await
    }

    async fn request_all(&self, volumes: &BTreeSet<VolumeId>) -> Result<(), Failure> {
        let mut left = volumes.clone();
        while let Some(id) = left.pop_first() {
            self.site.state(|state| group_of(state, id))?.keys().for_each(|id| _ = left.remove(id));
            self.modify(id, |_, group| {
                group.values_mut().for_each(|replication| request(replication, false));
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

fn check_movable(state: &ControlState, own: &Switch) -> Result<(), Failure> {
    for record in members(state, own) {
        let (volume, remote) = (&record.name, &own.remote);
        let is_sendable = state.replication(record.id).is_none_or(|replication| {
            replication.role == ReplicationRole::Promoted || is_sent_to(replication, remote)
        });
        if !is_sendable || !state.joins_cuts(record) {
            return Err(refused(message!("switch-volume-not-sent", volume, remote)));
        }
        if copy_of(state, record.id).is_some() {
            return Err(refused(message!("switch-remote-is-newer", volume, remote)));
        }
    }
    Ok(())
}

/// Chooses the volumes.
pub(super) fn plan(
    state: &ControlState,
    selection: &Selection,
    own: &mut Switch,
) -> Result<Vec<Message>, Failure> {
    let ((mut moving, staying), label, remote) =
        (chosen(state, selection)?, selection.label(), own.remote.clone());
    moving.retain(|id| !state.is_replica(*id));
    own.volumes = whole_machines(state, selection, &(&moving | &own.volumes));
    own.volumes = member_ids(state, own);
    if own.volumes.is_empty() {
        return Err(FailureKind::NotFound.because(message!("switch-nothing-to-move", label, remote)));
    }
    check_group_size(own.volumes.len())?;
    check_movable(state, own)?;
    let mut lines = vec![message!(
        "switch-plan-leaves",
        count = own.volumes.len(),
        volumes = names(state, &own.volumes),
        remote
    )];
    let new = Vec::from_iter(own.volumes.iter().filter(|id| state.replication(**id).is_none()));
    lines.extend((!new.is_empty()).then(|| message!("switch-plan-new", volumes = names(state, new))));
    lines.extend(
        (!staying.is_empty()).then(|| message!("switch-plan-stays", volumes = names(state, &staying))),
    );
    let others = Vec::from_iter(
        members(state, own)
            .into_iter()
            .filter(|record| !selection.matches(&record.shown_labels()))
            .map(|record| record.id),
    );
    lines.extend(
        (!others.is_empty()).then(|| message!("switch-plan-grouped", label, volumes = names(state, &others))),
    );
    // Each platform numbers its own machines, so a machine's label can match on several.
    let records = members(state, own);
    let scopes = state.scopes().filter(|scope| records.iter().any(|record| scope.contains(record)));
    let scopes = Vec::from_iter(scopes);
    let rivals = scopes
        .iter()
        .filter(|one| scopes.iter().any(|other| one.key == other.key && one.value != other.value));
    let rivals = Vec::from_iter(BTreeSet::from_iter(rivals.map(|scope| scope.label())));
    lines.extend(
        (!rivals.is_empty()).then(|| message!("switch-plan-platforms", label, scopes = rivals.join(", "))),
    );
    lines.push(if own.is_forced { message!("switch-plan-forced") } else { message!("switch-plan-stop") });
    Ok(lines)
}

/// A host that has lost its connection logs in again within this time.
const QUIET_SECONDS: u32 = 5;
/// The same after a restart of the node.
const RETURN_SECONDS: u32 = 20;
/// How often changes are sent while the machines have yet to be stopped.
const REFRESH_SECONDS: u32 = 120;
