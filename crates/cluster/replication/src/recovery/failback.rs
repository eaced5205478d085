//! Accepts and reverses by label. Both can be repeated, and then take in the disks that a platform has created since.

use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, DiskState, Machine, Plan, Selection, plan};
use crate::admission::refused;
use crate::catalog::machine_key;
use crate::frame::Intent;
use crate::grouping::{
    Newcomers, automatic_number, companions, is_automatic, is_formed, is_sent_to, of_volume,
};
use crate::link::within;
use crate::names::spare;
use crate::pairing::paired;
use crate::records::{Group, identity, superseded};
use crate::roles::{is_promoting, valid_schedule};
use crate::{Failure, FailureKind, Replicator, Settings, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{Replication, ReplicationRole, SourceState};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;

/// What makes volumes one machine.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Bond {
    Label(String, String),
    Group(u64),
    Alone(VolumeId),
}

impl<S: Site> Replicator<S> {
    /// Makes the selected volumes that are replicated with `remote` its replicas, all or none. Returns them.
    ///
    /// # Errors
    /// If there are none, or hosts use one.
    pub async fn accept_selection(
        &self,
        selection: &Selection,
        remote: &RemoteName,
    ) -> Result<Vec<VolumeId>, Failure> {
        let all: Vec<_> = self.site.state(|state| {
            paired(state, remote)?;
            let is_own = |id: &VolumeId| {
                state.replication(*id).is_some_and(|replication| replication.remote == *remote)
            };
            Ok::<_, Failure>(chosen(state, selection)?.0.into_iter().filter(is_own).collect())
        })?;
        if all.is_empty() {
            return Err(FailureKind::NotFound.because(message!(
                "recovery-nothing-to-accept",
                label = selection.label(),
                remote
            )));
        }
        let mut writable = Vec::new();
        for id in all.iter().copied() {
            let (record, own) = self.record(id)?;
            if !own.is_read_only() {
                self.check_unused(&record).await?;
                writable.push(id);
            }
        }
        let now_ms = self.now_ms();
        let accept = |_: &ControlState, records: &mut Group| {
            for own in records.values_mut().filter(|replication| !replication.is_read_only()) {
                crate::roles::make_replica(own, now_ms);
                own.group = automatic_number(self.runtime.random());
            }
            Ok(())
        };
        self.modify_all(|_| Ok(writable.clone()), accept).await.map(|()| all)
    }

    /// Sends the selected volumes back, machine by machine: promoted ones, new ones, and those that are being sent back already.
    /// `to` replaces a remote that is gone. Returns the volumes, for each of which a transfer has been requested.
    ///
    /// # Errors
    /// If the remote is unreachable, or refuses a volume. It gets the other volumes all the same.
    pub async fn reverse_selection(
        &self,
        selection: &Selection,
        to: Option<RemoteName>,
    ) -> Result<Vec<VolumeId>, Failure> {
        let (remote, all) = self.site.state(|state| {
            let (mut all, _) = chosen(state, selection)?;
            let remote = destination(state, (&all, selection), to)?;
            all.retain(|id| state.volume_by_id(*id).is_some_and(|record| !record.is_retired()));
            all.retain(|id| {
                state.replication(*id).is_none_or(|replication| {
                    replication.role == ReplicationRole::Promoted || is_sent_to(replication, &remote)
                })
            });
            Ok::<_, Failure>((remote, all))
        })?;
        self.send_back(&all, &remote, true).await
    }

    /// Limits the promotion of a failback to the machines that return. A third site that still answers keeps the others. Returns
    /// the warning about them.
    pub async fn limit_to_failback(&self, selection: &mut Selection) -> Option<gemel_message::Message> {
        if selection.only.is_some() || selection.timelines.is_some() {
            return None;
        }
        let plan = self.site.state(|state| plan(state, selection));
        let mut staying = BTreeSet::new();
        for (machine, is_earlier) in self.site.state(|state| bystanders(state, &plan)) {
            let ready = machine.disks.iter().filter(|disk| disk.state == DiskState::Ready);
            for id in ready.filter_map(|disk| disk.volume) {
                let (record, own) = self.record(id).ok()?;
                let offer = self.offer(&record, &own, Intent::CheckReverse, None);
                let stays = match within(&*self.runtime, self.second * PROBE_SECONDS, offer).await {
                    Ok(_) => is_earlier,
                    Err(failure) if failure.kind.is_transient() => return None,
                    Err(failure) => {
                        failure.message.arguments().iter().any(|(_, reason)| reason.id() == "replica-in-use")
                    }
                };
                if stays {
                    staying.extend(machine.disks.iter().filter_map(|disk| disk.volume));
                    break;
                }
            }
        }
        if staying.is_empty() {
            return None;
        }
        let returning = plan.disks().filter(|disk| disk.volume.is_none_or(|id| !staying.contains(&id)));
        selection.only = Some(returning.filter_map(|disk| disk.id).collect());
        let volumes = self.site.state(|state| crate::switch::names(state, &staying));
        Some(message!("recovery-machines-stay", volumes))
    }

    /// Makes volumes sources, machine by machine. Machines that are sent already get a transfer if `repeats`.
    pub(crate) async fn send_back(
        &self,
        volumes: &BTreeSet<VolumeId>,
        remote: &RemoteName,
        repeats: bool,
    ) -> Result<Vec<VolumeId>, Failure> {
        let machines = self.site.state(|state| {
            let is_due = |id: &VolumeId| {
                repeats || state.replication(*id).is_none_or(|replication| replication.source().is_none())
            };
            let all = if volumes.iter().any(is_due) { machines(state, volumes) } else { BTreeMap::new() };
            Vec::from_iter(all.into_iter().filter(|(_, disks)| disks.iter().any(is_due)))
        });
        let mut groups = self.site.state(|state| self.site.policy_groups(state));
        groups.retain(|group| group.remote == *remote);
        let (mut sent, mut refusals) = (Vec::new(), Vec::new());
        for (bond, volumes) in machines {
            let (mut members, mut newcomers) = (BTreeSet::new(), Newcomers::new());
            for id in volumes {
                let (record, known) = self.find_by_id(id)?;
                let prepared = match known {
                    Some(own) if own.source().is_some() => Ok(None),
                    Some(own) => {
                        self.reversed(&record, &own, remote).await.map(|new| Some((Some(own.revision), new)))
                    }
                    None => self.new_source(&record, remote).await.map(|new| Some((None, new))),
                };
                match prepared {
                    Ok(new) => {
                        members.insert(id);
                        newcomers.extend(new.map(|new| (id, new)));
                    }
                    Err(failure) if failure.kind == FailureKind::Link => return Err(failure),
                    Err(failure) => refusals.push(of_volume(&record, failure)),
                }
            }
            let is_chosen = matches!(bond, Bond::Group(number) if !is_automatic(number));
            // The remote keeps the objective of the first transfer, so that must be the policy's already.
            let policy = groups.iter().find(|group| !is_chosen && !group.volumes.is_disjoint(&members));
            let settings = policy.map(|group| group.settings).unwrap_or_default();
            match self.send_machine(&members, &newcomers, (remote, settings), !is_chosen).await {
                Ok(()) => sent.extend(members),
                Err(failure) => refusals.push(failure),
            }
        }
        // Deletions arrive before anyone can promote there.
        self.until_current(|| self.announce(remote)).await?;
        let count = refusals.len();
        refusals
            .into_iter()
            .next()
            .map_or(Ok(sent), |reason| Err(refused(message!("recovery-reversed-in-part", count, reason))))
    }

    /// Offers the reversal of a promoted volume. Returns its record as a source.
    async fn reversed(
        &self,
        record: &VolumeRecord,
        known: &Replication,
        remote: &RemoteName,
    ) -> Result<Replication, Failure> {
        if known.role != ReplicationRole::Promoted {
            return Err(superseded());
        }
        let id = known.id.unwrap_or_else(|| self.site.state(|state| state.volume_uuid(record)));
        let (every_seconds, objective_seconds) = valid_schedule(known.every_seconds, known.objective_seconds);
        let mut own = Replication {
            remote: remote.clone(),
            remote_volume: record.name.clone(),
            id: Some(id),
            every_seconds,
            objective_seconds,
            since_unix_ms: self.now_ms(),
            role: ReplicationRole::Source(SourceState::default()),
            ..known.clone()
        };
        match self.offer(record, &own, Intent::CheckReverse, None).await {
            Err(failure) if failure.kind == FailureKind::Refused => {
                // The name may be taken there. Any other refusal recurs here, where a dry run sees it.
                own.remote_volume = spare(&record.name, id);
                self.offer(record, &own, Intent::CheckReverse, None).await?;
            }
            checked => drop(checked?),
        }
        self.inherit_limits(record, Some(known), remote).await?;
        self.offer_reversal(record, &own).await.map(|()| own)
    }

    /// Forms a machine's group if necessary, and requests a transfer.
    async fn send_machine(
        &self,
        members: &BTreeSet<VolumeId>,
        newcomers: &Newcomers,
        (remote, settings): (&RemoteName, Settings),
        is_automatic: bool,
    ) -> Result<(), Failure> {
        let Some(first) = members.first() else { return Ok(()) };
        if self.site.state(|state| is_formed(state, members, settings)) {
            return self.request(&self.record(*first)?.0.name, false).await.map(drop);
        }
        self.until_current(|| self.form(members, newcomers, (remote, settings), is_automatic)).await
    }

    /// Repeats a step that a transfer or the other node has overtaken.
    pub(crate) async fn until_current<T>(
        &self,
        step: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut attempts = 1;
        loop {
            match step().await {
                Err(failure) if failure.kind == FailureKind::Stale && attempts < MAX_ATTEMPTS => {
                    attempts += 1
                }
                outcome => return outcome,
            }
            self.runtime.sleep(self.second / 10).await;
        }
    }
}

/// The volumes with the label, and those that an administrator has grouped with them. Fails during their promotion.
pub(crate) fn selected(state: &ControlState, selection: &Selection) -> Result<BTreeSet<VolumeId>, Failure> {
    let is_disk = |record: &&VolumeRecord| is_disk(state, record);
    let labelled = || state.live_volumes().filter(|record| selection.matches(&record.labels)).filter(is_disk);
    if let Some(record) = labelled().find(|record| is_promoting(state, record.id)) {
        return Err(FailureKind::Stale.because(message!("replica-promoting", volume = record.name)));
    }
    let all: BTreeSet<_> = labelled().map(|record| record.id).collect();
    Ok(&all | &companions(state, &all))
}

fn is_disk(state: &ControlState, record: &VolumeRecord) -> bool {
    state.replication(record.id).is_some()
        || !(record.is_snapshot_export || record.is_scratch() || record.is_retired())
}

/// The selected volumes that go to the other site, and those that stay: a third site's own machines, which were there before the
/// others were promoted.
pub(crate) fn chosen(
    state: &ControlState,
    selection: &Selection,
) -> Result<(BTreeSet<VolumeId>, BTreeSet<VolumeId>), Failure> {
    let all = selected(state, selection)?;
    let Some(last_own) = last_own_volume(state, |record| all.contains(&record.id)) else {
        return Ok((all, BTreeSet::new()));
    };
    let is_foreign = |id: &VolumeId| state.volume_by_id(*id).is_some_and(|record| is_foreign(state, record));
    let foreign = BTreeSet::from_iter(all.iter().copied().filter(is_foreign));
    let earlier = BTreeSet::from_iter(all.iter().copied().filter(|id| id.0 <= last_own));
    // A new disk follows its machine, and moves if the whole machine is new.
    let arrived = whole_machines(state, selection, &foreign);
    let known = whole_machines(state, selection, &(&foreign | &earlier));
    Ok(all.into_iter().partition(|id| arrived.contains(id) || !known.contains(id)))
}

/// The highest volume number when the selected volumes were promoted at this third site. The machines that are still here count first,
/// and then those that a disaster has brought. A deleted claim may be left from an earlier disaster.
fn last_own_volume(state: &ControlState, is_selected: impl Fn(&VolumeRecord) -> bool) -> Option<u32> {
    let arrivals = state.replications().filter_map(|(record, replication)| {
        let counts = is_selected(record)
            && !record.is_retired()
            && is_visiting(state, record)
            && state.is_third_site_of(&replication.remote);
        Some((replication.is_read_only(), counts.then(|| state.role_history(record.id).last_arrival)??))
    });
    arrivals.min().map(|(_, (_, last_own))| last_own)
}

/// Whether a volume stands in for one of another cluster.
fn is_visiting(state: &ControlState, record: &VolumeRecord) -> bool {
    identity(state, record) != state.volume_uuid(record)
}

fn is_foreign(state: &ControlState, record: &VolumeRecord) -> bool {
    is_visiting(state, record)
        || state.role_history(record.id).arrived_after.is_some()
        || state.is_replica(record.id)
}

/// The machines of a failback's plan that this site has never run, each with whether its replicas were here before the others left.
pub(super) fn bystanders<'p>(state: &ControlState, plan: &'p Plan) -> Vec<(&'p Machine, bool)> {
    let record = |disk: &Disk| state.volume_by_id(disk.volume?);
    let last_sent_ms = |disk: &Disk| {
        let id = disk.volume?;
        let source = state.replication(id)?.source();
        Some(source.map_or(state.role_history(id).last_sent, |source| source.last)?.unix_ms)
    };
    let returns = |disk: &Disk| {
        last_sent_ms(disk).is_some()
            || record(disk).is_some_and(|volume| disk.id == Some(state.volume_uuid(volume)))
    };
    let bystander = |machine: &'p Machine| {
        let all = plan.machines.iter().filter(|other| other.remote == machine.remote);
        let all = all.flat_map(|other| &other.disks).filter(|disk| !disk.state.is_former());
        let returning = Vec::from_iter(all.filter(|disk| returns(disk)));
        let left_ms = returning.iter().copied().filter_map(last_sent_ms).min();
        let is_earlier =
            machine.disks.iter().filter_map(record).any(|volume| Some(volume.created_unix_ms) < left_ms);
        let is_ours = machine.disks.iter().any(|disk| returns(disk) || disk.state.has_begun());
        (!returning.is_empty() && !is_ours).then_some((machine, is_earlier))
    };
    plan.machines
        .iter()
        .filter(|machine| !state.is_third_site_of(&machine.remote))
        .filter_map(bystander)
        .collect()
}

/// The warning about the selected volumes that a reversal leaves out.
pub fn left_out(state: &ControlState, selection: &Selection) -> Option<gemel_message::Message> {
    let (_, staying) = chosen(state, selection).ok().filter(|(_, staying)| !staying.is_empty())?;
    Some(message!("switch-plan-stays", volumes = crate::switch::names(state, &staying)))
}

/// These volumes, and the other writable disks of their machines.
pub(crate) fn whole_machines(
    state: &ControlState,
    selection: &Selection,
    volumes: &BTreeSet<VolumeId>,
) -> BTreeSet<VolumeId> {
    let records = || volumes.iter().filter_map(|id| state.volume_by_id(*id));
    let of_policies = state.policies().values().filter_map(|policy| policy.rules.group_by.as_deref());
    let keys = BTreeSet::from_iter(
        records().filter_map(|record| machine_key(state, record)).chain(of_policies).chain(["pve-vm"]),
    );
    let labels = BTreeSet::from_iter(
        records().flat_map(|record| keys.iter().filter_map(|key| record.labels.get_key_value(*key))),
    );
    let group = |id| {
        state
            .replication(id)
            .filter(|replication| !replication.is_read_only())
            .map(|replication| (&replication.remote, replication.group))
    };
    let groups = BTreeSet::from_iter(volumes.iter().copied().filter_map(group));
    let last_own =
        last_own_volume(state, |record| volumes.contains(&record.id) || selection.matches(&record.labels));
    let is_member = |record: &&VolumeRecord| {
        // What a third site had before the promotion is tied to the others neither by a policy's group nor by a namespace, which
        // two Kubernetes clusters have in common.
        let is_own =
            || last_own.is_some_and(|last_own| record.id.0 <= last_own) && !is_foreign(state, record);
        let has_group = || {
            group(record.id).is_some_and(|key| groups.contains(&key) && !(is_automatic(key.1) && is_own()))
        };
        let has_machine = || {
            selection.matches(&record.labels)
                && record
                    .labels
                    .iter()
                    .any(|label| labels.contains(&label) && !(label.0 == NAMESPACE_LABEL && is_own()))
        };
        !volumes.contains(&record.id)
            && !state.is_replica(record.id)
            && !record.is_retired()
            && is_disk(state, record)
            && (has_group() || has_machine())
    };
    state.live_volumes().filter(is_member).map(|record| record.id).chain(volumes.iter().copied()).collect()
}

/// The remote that the volumes go back to.
fn destination(
    state: &ControlState,
    (volumes, selection): (&BTreeSet<VolumeId>, &Selection),
    to: Option<RemoteName>,
) -> Result<RemoteName, Failure> {
    let records = volumes.iter().filter_map(|id| state.replication(*id));
    let sent = records.filter(|replication| {
        replication.role == ReplicationRole::Promoted || is_sent_to(replication, &replication.remote)
    });
    let (remotes, label) =
        (BTreeSet::from_iter(sent.map(|replication| &replication.remote)), selection.label());
    let remote = match (remotes.first(), to) {
        (None, _) => return Err(FailureKind::NotFound.because(message!("recovery-nothing-promoted", label))),
        (_, Some(to)) => to,
        (Some(only), None) if remotes.len() == 1 => RemoteName::clone(only),
        _ => return Err(FailureKind::Invalid.because(message!("recovery-several-remotes", label))),
    };
    paired(state, &remote)?;
    Ok(remote)
}

/// Groups volumes as their former source did.
fn machines(state: &ControlState, volumes: &BTreeSet<VolumeId>) -> BTreeMap<Bond, Vec<VolumeId>> {
    let records = || volumes.iter().filter_map(|id| state.volume_by_id(*id));
    let keys: BTreeSet<_> = records().filter_map(|record| machine_key(state, record)).collect();
    let mut machines: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in records() {
        let mut keys = machine_key(state, record).into_iter().chain(keys.iter().copied());
        let bond = match (state.replication(record.id), keys.find_map(|key| record.labels.get_key_value(key)))
        {
            (Some(own), _) if !companions(state, &[record.id].into()).is_empty() => Bond::Group(own.group),
            (_, Some((key, value))) => Bond::Label(key.clone(), value.clone()),
            (Some(own), None) if is_automatic(own.group) => Bond::Group(own.group),
            _ => Bond::Alone(record.id),
        };
        machines.entry(bond).or_default().push(record.id);
    }
    machines
}

/// The label in which the Kubernetes driver records a claim's namespace.
const NAMESPACE_LABEL: &str = "csi.gemel.io/namespace";
const MAX_ATTEMPTS: u32 = 8;
/// How long a promotion waits for a third site that may be lost.
const PROBE_SECONDS: u32 = 5;
