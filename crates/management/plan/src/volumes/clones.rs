//! Clones: volumes that start as a copy of another volume or of one of its snapshots.

use std::collections::BTreeMap;

use super::deletion::retained_name;
use super::take_name;

use crate::snapshots::{named, or_shown, point_at};
use crate::{Plan, Planner, Refusal};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_rpc::management::CloneVolumeRequest;
use gemel_rpc::size::show as show_size;

/// A clone that has to be served, and then grown like any volume, because its origin may have left data beyond its end.
pub struct Cloned {
    pub id: VolumeId,
    /// False if it has existed before.
    pub is_created: bool,
    pub size_bytes: u64,
}

/// The snapshot or recovery point that a clone starts from.
pub(crate) struct Start<'a> {
    pub origin: &'a VolumeRecord,
    /// The epoch in which the origin's primary has found it.
    pub epoch: u32,
    pub version: Version,
    pub name: String,
}

impl Planner for CloneVolumeRequest {
    const PURPOSE: Purpose = Purpose::ASSIGNS;
    type Outcome = Cloned;

    fn plan(&self, plan: &mut Plan) -> Result<Cloned, Refusal> {
        let (volume, name): (VolumeName, VolumeName) =
            (retained_name(&plan.state(), &self.volume).parse()?, self.name.parse()?);
        let given = match self.at_ms {
            None => or_shown(&plan.state(), &volume, &self.snapshot)?,
            Some(_) if self.snapshot.is_empty() => String::new(),
            Some(_) => return Err(Refusal::Invalid(message!("clone-source-ambiguous"))),
        };
        let (origin, size_bytes) = (plan.served(plan.snapshot_source(&volume)?)?, self.size_bytes);
        if given.is_empty() && self.at_ms.is_none() {
            // This frees the snapshot's name after a purge.
            plan.drop_unused_snapshots(plan.volume(volume.as_str())?.id)?;
        }
        if let Ok(known) = plan.volume(&self.name) {
            return match self.if_not_exists && is_repetition(self, plan, (&origin, given), &known)? {
                true => Ok(Cloned { id: known.id, is_created: false, size_bytes }),
                false => Err(Rejection::VolumeExists(name).into()),
            };
        }
        if (1..origin.size_bytes).contains(&size_bytes) {
            let size = show_size(origin.size_bytes);
            return Err(Refusal::Invalid(message!("clone-smaller-than-origin", volume, size)));
        }
        let (version, snapshot) = start(plan, &origin, (&given, self.at_ms), &name)?;
        let start = Start { origin: &origin, epoch: origin.epoch, version, name: snapshot.clone() };
        let id = add(plan, start, &name, (None, &self.labels))?;
        if size_bytes > origin.size_bytes {
            plan.state_after(&Command::ResizeVolume {
                name: plan.key(&name)?,
                size_bytes,
                may_shrink: false,
            })?;
        }
        plan.log("volume-created", message!("volume-cloned", clone = name, volume, snapshot))
            .with("volume", name);
        Ok(Cloned { id, is_created: true, size_bytes })
    }
}

/// Adds a clone with this description and these labels.
pub(crate) fn add(
    plan: &mut Plan,
    Start { origin, epoch, version, name: snapshot_name }: Start<'_>,
    name: &VolumeName,
    (description, labels): (Option<String>, &BTreeMap<String, String>),
) -> Result<VolumeId, Refusal> {
    let clone = Command::CloneVolume {
        name: name.clone(),
        origin: origin.id,
        expected_epoch: epoch,
        snapshot: version,
        snapshot_name,
        created_unix_ms: plan.facts.now_ms,
    };
    take_name(plan, name, clone)?;
    if plan.state().ancestor_count(origin) >= MAX_SHARED_DEPTH {
        plan.apply(Command::SetDetaching { volume: plan.key(name)?, is_on: true })?;
    }
    if description.is_some() || !labels.is_empty() {
        plan.apply(Command::DescribeVolume { volume: plan.key(name)?, description, labels: labels.clone() })?;
    }
    Ok(plan.volume(name.as_str())?.id)
}

/// The version and the name of the given snapshot, of the recovery point for a time, or else of a new snapshot.
fn start(
    plan: &mut Plan,
    origin: &VolumeRecord,
    (given, at_ms): (&str, Option<u64>),
    clone: &VolumeName,
) -> Result<(Version, String), Refusal> {
    let snapshot = match at_ms {
        Some(at_ms) => point_at(plan, origin, at_ms)?,
        None if given.is_empty() => {
            plan.state().check_act(origin, Act::Capture)?;
            let taken = plan.take_clone_snapshot(origin.id, clone.clone())?;
            return Ok(taken.map_or_else(
                || (Version::default(), stem(clone)),
                |taken| (taken.version, taken.record.name),
            ));
        }
        None => named(plan, origin, given)?,
    };
    plan.check_fits(snapshot.clone())?;
    if at_ms.is_some() {
        plan.outlast_clone(origin.id, snapshot.version)?;
    }
    Ok((snapshot.version, snapshot.record.name))
}

/// Whether a volume is the clone that the request asks for.
fn is_repetition(
    request: &CloneVolumeRequest,
    plan: &mut Plan,
    (origin, given): (&VolumeRecord, String),
    known: &VolumeRecord,
) -> Result<bool, Refusal> {
    let source = match request.at_ms {
        Some(at_ms) => plan.recovery_point_at(origin.id, at_ms)?.record.name,
        None => given,
    };
    // A deleted snapshot that clones still need gives up its name.
    let listed = plan.snapshots(origin.id)?;
    let named = listed.iter().rfind(|snapshot| snapshot.record.name == source);
    let has_labels = request
        .labels
        .iter()
        .all(|(key, value)| known.shown_labels().get(key).map_or("", String::as_str) == value);
    Ok(has_labels
        && known.origin.as_ref().is_some_and(|link| {
            link.volume == origin.id
                && named.is_none_or(|snapshot| snapshot.version == link.version())
                && if source.is_empty() {
                    is_named_for(&link.snapshot_name, &known.name)
                } else {
                    link.snapshot_name == source
                }
        }))
}

/// Whether a snapshot has one of the names that cloning gives for `clone`.
fn is_named_for(snapshot: &str, clone: &VolumeName) -> bool {
    // No volume name has an underscore. Earlier releases did not shorten the name.
    snapshot.split('_').next() == Some(&stem(clone))
        || snapshot.strip_prefix("clone-") == Some(clone.as_str())
}

/// The first choice of name for the snapshot that is taken for a clone. It leaves room for a number.
pub fn stem(clone: &VolumeName) -> String {
    format!("clone-{clone}").chars().take(120).collect()
}

/// A clone with more ancestors is made independent in the background, because reads look through all of them.
const MAX_SHARED_DEPTH: usize = 32;
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_request_recognizes_the_snapshot_of_its_clone() {
        let is_for = |snapshot: &str, clone: &str| is_named_for(snapshot, &clone.parse().unwrap());
        assert!(is_for("clone-test", "test") && is_for("clone-test_12", "test"));
        assert!(!is_for("clone-test-2", "test") && !is_for("monday", "test"));
        let long = "v".repeat(122);
        assert!(is_for(&stem(&long.parse().unwrap()), &long) && is_for(&format!("clone-{long}"), &long));
    }
}
