//! Accepts and reverses, by label or by name. By label, both can be repeated, and then take in the disks that a platform has created since.

use std::collections::{BTreeMap, BTreeSet};

use super::{Disk, DiskState, Machine, Plan, Selection, plan};
use crate::admission::is_accepted;
use crate::admission::refused;
use crate::catalog::machine_key;
use crate::frame::Intent;
use crate::grouping::{
    Newcomers, automatic_number, companions, is_automatic, is_formed, is_sent_to, of_volume,
};
use crate::grouping::{form, new_source};
use crate::link::within;
use crate::names::spare;
use crate::pairing::inherit_limits;
use crate::pairing::paired;
use crate::records::find_by_id;
use crate::records::group_of;
use crate::records::{identity, superseded};
use crate::roles::Settings;
use crate::roles::is_promoting;
use crate::{Draft, all, roles};
use crate::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::name::RemoteName;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::replication::{Replication, ReplicationRole};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;

/// The outcome of sending machines back.
pub struct Reversal {
    remote: RemoteName,
    /// The volumes that the remote takes.
    pub sent: Vec<VolumeId>,
    /// The first volume of each machine that is sent already, and gets a transfer.
    repeated: Vec<VolumeId>,
    /// Why it does not take the others.
    pub refusal: Option<Failure>,
}

/// What makes volumes one machine.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Bond {
    Label(String, String),
    Group(u64),
    Alone(VolumeId),
}

impl<S: Site> Replicator<S> {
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
                let offer = self.offer(&record, &own, Intent::CheckReverse);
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

    /// Makes volumes sources, machine by machine.
    pub(crate) async fn send_back(
        &self,
        volumes: &BTreeSet<VolumeId>,
        remote: &RemoteName,
    ) -> Result<(), Failure> {
        let reversal = self.perform(|draft| send_back(draft, volumes, remote, false)).await?;
        self.conclude(&reversal).await?;
        reversal.refusal.map_or(Ok(()), Err)
    }

    /// Does what follows the commit of a reversal.
    ///
    /// # Errors
    /// If the remote is unreachable.
    pub async fn conclude(&self, reversal: &Reversal) -> Result<(), Failure> {
        // One by one, because their transfers keep changing their records.
        for first in &reversal.repeated {
            let volume = self.record(*first)?.0.name;
            self.perform(|draft| roles::run(draft, &volume, false)).await?;
        }
        // Deletions arrive before anyone can promote there.
        let mut attempts = 1;
        loop {
            match self.announce(&reversal.remote).await {
                Err(failure) if failure.kind == FailureKind::Stale && attempts < MAX_ATTEMPTS => {
                    attempts += 1
                }
                outcome => return outcome,
            }
            self.runtime.sleep(self.second / 10).await;
        }
    }
}

/// Makes the selected volumes that are replicated with `remote` its replicas. Returns them.
///
/// # Errors
/// If there are none, or hosts use one.
pub fn accept_selection(
    draft: &mut dyn Draft,
    selection: &Selection,
    remote: &RemoteName,
) -> Result<Vec<VolumeId>, Failure> {
    let state = draft.state();
    paired(&state, remote)?;
    let mut accepted = chosen(&state, selection)?.0;
    accepted.retain(|id| state.replication(*id).is_some_and(|replication| replication.remote == *remote));
    if accepted.is_empty() {
        let label = selection.label();
        return Err(FailureKind::NotFound.because(message!("recovery-nothing-to-accept", label, remote)));
    }
    let writable = accepted.iter().copied().filter(|id| !state.is_replica(*id));
    accept(draft, writable.collect(), remote, true).map(|()| accepted.into_iter().collect())
}

/// Makes a volume the replica of its counterpart at the remote, or of whichever volume the remote offers under its name. Only what
/// differs from its contents is sent.
///
/// # Errors
/// If hosts use the volume.
pub fn accept_volume(draft: &mut dyn Draft, volume: &VolumeName, remote: &RemoteName) -> Result<(), Failure> {
    let id = roles::find_ordinary(&draft.state(), volume)?.0.id;
    if is_promoting(&draft.state(), id) {
        return Err(FailureKind::Stale.because(message!("replica-promoting", volume)));
    }
    accept(draft, [id].into(), remote, false)
}

/// Makes volumes replicas. Those of a group stay one, for the case that this is undone. Its number tells whether a label has chosen them.
fn accept(
    draft: &mut dyn Draft,
    volumes: BTreeSet<VolumeId>,
    remote: &RemoteName,
    is_by_label: bool,
) -> Result<(), Failure> {
    let (state, mut swap) = (draft.state(), BTreeMap::new());
    draft.check_unused(volumes.iter().copied().filter(|id| !state.is_replica(*id)).collect())?;
    for id in volumes {
        let (record, known) = find_by_id(&state, id)?;
        let (mut own, now_ms) =
            (known.cloned().unwrap_or_else(|| roles::new_record(draft, record, remote)), draft.now_ms());
        own.group = match (is_by_label, is_automatic(own.group)) {
            (true, false) => automatic_number(own.group),
            (false, true) => !own.group,
            _ => own.group,
        };
        let is_kept = is_accepted(&own);
        match &mut own.role {
            ReplicationRole::Replica(_) if is_kept => {}
            ReplicationRole::Replica(replica) if state.counts_revisions() && own.remote == *remote => {
                replica.is_open = true
            }
            // Without an identity, it is open to a new source too.
            ReplicationRole::Replica(_) => own.id = None,
            _ => roles::make_replica(&mut own, now_ms),
        }
        (own.remote, own.since_unix_ms) = (remote.clone(), now_ms);
        inherit_limits(draft, record, remote)?;
        swap.insert(id, (known.map(|known| known.revision), Some(own)));
    }
    draft.apply(vec![Command::Replicate(ReplicationCommand::Swap(swap))])
}

/// Sends back a promoted volume and the promoted members of its group, except those that the remote no longer replicates. Returns them.
///
/// # Errors
/// If the remote refuses one. If it became unreachable, it may expect some of them already; repeat the act.
pub fn reverse_volume(
    draft: &mut dyn Draft,
    volume: &VolumeName,
    to: Option<&RemoteName>,
) -> Result<Vec<VolumeId>, Failure> {
    let state = draft.state();
    let id = roles::find(&state, volume)?.0.id;
    let mut group = group_of(&state, id)?;
    if group.keys().any(|member| is_promoting(&state, *member)) {
        return Err(FailureKind::Stale.because(message!("replica-promoting", volume)));
    }
    group.retain(|_, replication| replication.role == ReplicationRole::Promoted);
    let remote = to.unwrap_or(
        &group.get(&id).ok_or_else(|| refused(message!("replication-not-promoted", volume)))?.remote,
    );
    let taken = all(group.iter().map(|(member, known)| {
        let record = find_by_id(&state, *member)?.0;
        match reversed(draft, record, Replication { remote: remote.clone(), ..known.clone() }) {
            Ok(own) => Ok(Some((*member, (Some(known.revision), own)))),
            Err(failure) if *member == id || failure.kind.is_transient() => Err(failure),
            Err(failure) if failure.kind == FailureKind::Retired => Ok(None),
            Err(reason) => {
                Err(reason.kind.because(message!("replication-member-refused", volume = record.name, reason)))
            }
        }
    }))?;
    let newcomers = Newcomers::from_iter(taken.into_iter().flatten());
    let members = newcomers.keys().copied().collect();
    form(draft, &members, &newcomers, (remote, Settings::default()), is_automatic(group[&id].group))?;
    Ok(members.into_iter().collect())
}

/// Sends the selected volumes back, machine by machine: promoted ones, new ones, and those that are being sent back already.
/// `to` replaces a remote that is gone.
///
/// # Errors
/// If the remote is unreachable.
pub fn reverse_selection(
    draft: &mut dyn Draft,
    selection: &Selection,
    to: Option<RemoteName>,
) -> Result<Reversal, Failure> {
    let state = draft.state();
    let (mut volumes, _) = chosen(&state, selection)?;
    let remote = destination(&state, (&volumes, selection), to)?;
    volumes.retain(|id| state.volume_by_id(*id).is_some_and(|record| !record.is_retired()));
    volumes.retain(|id| {
        state.replication(*id).is_none_or(|replication| {
            replication.role == ReplicationRole::Promoted || is_sent_to(replication, &remote)
        })
    });
    send_back(draft, &volumes, &remote, true)
}

/// Makes volumes sources, machine by machine. Machines that are sent already get a transfer if `repeats`.
fn send_back(
    draft: &mut dyn Draft,
    volumes: &BTreeSet<VolumeId>,
    remote: &RemoteName,
    repeats: bool,
) -> Result<Reversal, Failure> {
    let state = draft.state();
    let is_due = |id: &VolumeId| {
        repeats || state.replication(*id).is_none_or(|replication| replication.source().is_none())
    };
    let mut machines = if volumes.iter().any(is_due) { machines(&state, volumes) } else { BTreeMap::new() };
    machines.retain(|_, disks| disks.iter().any(is_due));
    let (mut newcomers, mut refusals) = (Newcomers::new(), BTreeMap::new());
    all(machines.values().flatten().map(|id| {
        let (record, known) = find_by_id(&state, *id)?;
        let prepared = match known {
            Some(own) if own.source().is_some() => return Ok(()),
            Some(own) => reversed_with_free_name(draft, record, own, remote),
            None => new_source(draft, record, remote),
        };
        match prepared {
            Ok(new) => drop(newcomers.insert(*id, (known.map(|own| own.revision), new))),
            Err(failure) if matches!(failure.kind, FailureKind::Link | FailureKind::Unanswered) => {
                return Err(failure);
            }
            Err(failure) => drop(refusals.insert(*id, of_volume(record, failure))),
        }
        Ok(())
    }))?;
    let mut groups = draft.policy_groups();
    groups.retain(|group| group.remote == *remote);
    let (mut sent, mut repeated) = (Vec::new(), Vec::new());
    for (bond, disks) in machines {
        let members = BTreeSet::from_iter(disks.into_iter().filter(|id| !refusals.contains_key(id)));
        let Some(first) = members.first().copied() else { continue };
        let is_chosen = matches!(bond, Bond::Group(number) if !is_automatic(number));
        // The remote keeps the objective of the first transfer, so that must be the policy's already.
        let policy = groups.iter().find(|group| !is_chosen && !group.volumes.is_disjoint(&members));
        let settings = policy.map(|group| group.settings).unwrap_or_default();
        if is_formed(&state, &members, settings) {
            repeated.push(first);
        } else if let Err(failure) = form(draft, &members, &newcomers, (remote, settings), !is_chosen) {
            refusals.insert(first, failure);
            continue;
        }
        sent.extend(members);
    }
    let count = refusals.len();
    let refusal =
        refusals.pop_first().map(|(_, reason)| refused(message!("recovery-reversed-in-part", count, reason)));
    Ok(Reversal { remote: remote.clone(), sent, repeated, refusal })
}

/// The same as [`reversed`], under the volume's present name, or a spare one if that is taken there.
fn reversed_with_free_name(
    draft: &mut dyn Draft,
    record: &VolumeRecord,
    known: &Replication,
    remote: &RemoteName,
) -> Result<Replication, Failure> {
    let id = identity(&draft.state(), record);
    let named = |remote_volume| Replication { remote: remote.clone(), remote_volume, ..known.clone() };
    match reversed(draft, record, named(record.name.clone())) {
        Err(failure) if failure.kind == FailureKind::Refused => {
            reversed(draft, record, named(spare(&record.name, id)))
        }
        outcome => outcome,
    }
}

/// Offers the reversal of a promoted volume. Returns its record as a source.
fn reversed(
    draft: &mut dyn Draft,
    record: &VolumeRecord,
    promoted: Replication,
) -> Result<Replication, Failure> {
    if promoted.role != ReplicationRole::Promoted {
        return Err(superseded());
    }
    let own = Replication {
        id: Some(identity(&draft.state(), record)),
        ..roles::as_source(&promoted, draft.now_ms())
    };
    draft.inquire(draft.offer(record, &own, Intent::CheckReverse))?;
    inherit_limits(draft, record, &own.remote)?;
    draft.prepare(draft.offer(record, &own, Intent::Reverse)).map(|()| own)
}

/// The volumes with the label, and those that an administrator has grouped with them. Fails during their promotion.
pub(crate) fn selected(state: &ControlState, selection: &Selection) -> Result<BTreeSet<VolumeId>, Failure> {
    let is_disk = |record: &&VolumeRecord| is_disk(state, record);
    let labelled =
        || state.live_volumes().filter(|record| selection.matches(&record.shown_labels())).filter(is_disk);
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
    is_visiting(state, record) || state.role_history(record.id).arrived_after.is_some() || record.is_replica()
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
    let last_own = last_own_volume(state, |record| {
        volumes.contains(&record.id) || selection.matches(&record.shown_labels())
    });
    let is_member = |record: &&VolumeRecord| {
        // What a third site had before the promotion is tied to the others neither by a policy's group nor by a namespace, which
        // two Kubernetes clusters have in common.
        let is_own =
            || last_own.is_some_and(|last_own| record.id.0 <= last_own) && !is_foreign(state, record);
        let has_group = || {
            group(record.id).is_some_and(|key| groups.contains(&key) && !(is_automatic(key.1) && is_own()))
        };
        let has_machine = || {
            selection.matches(&record.shown_labels())
                && record
                    .labels
                    .iter()
                    .any(|label| labels.contains(&label) && !(label.0 == NAMESPACE_LABEL && is_own()))
        };
        !volumes.contains(&record.id)
            && !record.is_replica()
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
