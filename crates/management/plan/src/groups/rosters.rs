//! Checks that the restore of a group has all volumes that belonged to it then.

use std::collections::BTreeMap;

use super::Source;
use crate::{Plan, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::is_scratch;
use gemel_message::{Message, message};
use gemel_rpc::management::GetGroupSourcesRequest;

/// Refuses a restore that lacks a volume which had the labels of one of `selected_by` at that time. Warns of other volumes that
/// took part in these group snapshots.
pub(super) fn check_absent(
    plan: &mut Plan,
    wanted: &GetGroupSourcesRequest,
    sources: &[Source],
    selected_by: &[String],
) -> Result<(), Refusal> {
    let (state, mut absent, mut taken_ms) = (plan.state(), BTreeMap::new(), None);
    let first =
        sources.first().zip(wanted.volume_ids.first().and_then(|id| state.volume_by_id(VolumeId(*id))));
    let snapshot = first.filter(|(source, _)| wanted.at_ms.is_some() && !source.name.starts_with("moment-"));
    plan.warn(snapshot.map(|(source, record)| {
        crate::snapshots::uses_snapshot(&record.name, &source.name, source.point.taken_unix_ms)
    }));
    let lacks = |id: &VolumeId| {
        !wanted.volume_ids.contains(&id.0)
            && !state.volume_by_id(*id).is_some_and(|now| is_scratch(&now.labels))
    };
    let (mut departed, mut received) = (BTreeMap::new(), BTreeMap::new());
    for (id, own) in wanted.volume_ids.iter().zip(sources) {
        if own.name.starts_with("received-") {
            let members = (!received.contains_key(&VolumeId(*id)))
                .then(|| state.machine_in_point(VolumeId(*id), own.point.version));
            received.extend(
                members.flatten().into_iter().flatten().map(|member| (&member.volume, &member.entry)),
            );
            continue;
        }
        let earlier = || {
            state.rosters_of(VolumeId(*id)).filter(|roster| roster.since_unix_ms <= own.point.taken_unix_ms)
        };
        let scheduled =
            earlier().find(|roster| !roster.series.is_empty() && own.name.starts_with(&roster.series));
        let roster = scheduled.or_else(|| {
            earlier().find(|roster| roster.series.is_empty() && !is_automatic(&state, &own.name))
        });
        absent.extend(roster.into_iter().flat_map(|roster| &roster.members));
        taken_ms = taken_ms.max(Some(own.point.taken_unix_ms));
    }
    for (id, entry) in received {
        let has = |label: &str| {
            label
                .split_once('=')
                .is_some_and(|(key, value)| entry.labels.get(key).is_some_and(|own| own == value))
        };
        let is_selected = selected_by.iter().any(|labels| labels.lines().all(has));
        if is_selected { &mut departed } else { &mut absent }.insert(id, &entry.name);
    }
    absent.retain(|id, _| lacks(id));
    if let Some(unix_ms) = wanted.at_ms.filter(|_| snapshot.is_none()).or(taken_ms) {
        let members = |labels: &String| state.former_members(&Vec::from_iter(labels.lines()), unix_ms);
        departed.extend(selected_by.iter().flat_map(members).map(|former| (&former.volume, &former.name)));
    }
    departed.retain(|id, _| lacks(id));
    if !departed.is_empty() {
        let volumes = shown_names(plan, &departed);
        return Err(Refusal::Impossible(message!("group-restore-incomplete", volumes)));
    }
    if !absent.is_empty() {
        let warning = message!("group-restore-lacks", volumes = shown_names(plan, &absent));
        plan.warn([warning]);
    }
    Ok(())
}

/// The names that volumes had, with their present ones. Those outside the caller's scope are hidden.
fn shown_names(plan: &Plan, volumes: &BTreeMap<&VolumeId, &VolumeName>) -> Message {
    let (state, scope) = (plan.state(), &plan.caller.scope);
    let named = volumes.iter().map(|(id, then)| match state.volume_by_id(**id) {
        now if scope
            .as_ref()
            .is_some_and(|scope| !now.is_some_and(|record| state.is_in_scope(scope, record))) =>
        {
            "?".to_owned()
        }
        Some(now) if now.name != **then => format!("{then} ({})", now.name),
        _ => then.to_string(),
    });
    gemel_node::volume_names::list(&Vec::from_iter(named))
}

/// Whether the cluster has named this snapshot or recovery point. The rosters of manual snapshots say nothing about it.
fn is_automatic(state: &ControlState, name: &str) -> bool {
    let policies = state.policies().keys().map(|policy| policy.as_str());
    let mut stems = policies.chain(["moment", "auto", "before-rollback"]);
    (name.ends_with('Z') || name.contains("Z-"))
        && stems.any(|stem| name.strip_prefix(stem).is_some_and(|rest| rest.starts_with('-')))
}
