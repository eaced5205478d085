//! Keeps a remote's limits when it is removed and paired again.
//!
//! Guarantee: a retention or a quota changes only if an administrator gives a new value. A removed remote that still has
//! volumes here keeps its record, under a key that nobody has. A token records only the limits that were given for it.

use std::collections::BTreeMap;

use super::admission::refused;
use super::{Event, Failure};
use crate::{Draft, Inquiry};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::remote::{Remote, RemotePolicy};
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_message::message;

/// The limits of all remotes before a pairing.
pub struct FormerLimits(BTreeMap<RemoteName, RemotePolicy>);

impl FormerLimits {
    /// Reads the limits.
    pub fn of(state: &ControlState) -> Self {
        // An earlier release forgot the limits of a removed remote.
        let unknown = RemotePolicy { keep_seconds: MAX_KEEP_SECONDS, ..RemotePolicy::default() };
        let orphaned =
            state.all_replications().map(|(_, replication)| (replication.remote.clone(), unknown.clone()));
        let known = state.remotes().map(|(name, remote)| (name.clone(), remote.policy.clone()));
        Self(orphaned.chain(known).collect())
    }

    /// The limits that a remote of this name gets by default.
    pub fn policy(mut self, name: &RemoteName) -> RemotePolicy {
        self.0.remove(name).unwrap_or_default()
    }

    /// The command that gives a remote that has just been admitted the limits that its token left open.
    pub fn restore(self, name: &RemoteName, admitted: &Remote) -> ReplicationCommand {
        let mut policy = self.policy(name);
        if admitted.policy.quota_bytes != OPEN_QUOTA_BYTES {
            policy.quota_bytes = admitted.policy.quota_bytes;
        }
        if admitted.policy.keep_seconds != OPEN_KEEP_SECONDS {
            policy.keep_seconds = admitted.policy.keep_seconds;
        }
        ReplicationCommand::SetRemote(name.clone(), Remote { policy, ..admitted.clone() })
    }
}

/// The limits to record for a token. Those that are not given are as strict as possible until [`FormerLimits::restore`].
pub fn token_policy(quota_bytes: Option<u64>, keep_seconds: Option<u64>) -> RemotePolicy {
    RemotePolicy {
        quota_bytes: quota_bytes.unwrap_or(OPEN_QUOTA_BYTES),
        keep_seconds: keep_seconds.unwrap_or(OPEN_KEEP_SECONDS),
        bandwidth: Vec::new(),
    }
}

/// The remotes that have not been removed.
pub fn all_paired(state: &ControlState) -> impl Iterator<Item = (&RemoteName, &Remote)> {
    state.remotes().filter(|(name, remote)| remote.key != void_key(name))
}

/// The remote with this name.
///
/// # Errors
/// If there is none, or it has been removed.
pub fn paired<'a>(state: &'a ControlState, name: &RemoteName) -> Result<&'a Remote, Rejection> {
    let remote = Some(state.remote(name)?).filter(|remote| remote.key != void_key(name));
    remote.ok_or_else(|| Rejection::NoSuchRemote(name.clone()))
}

/// The commands that end a pairing, and forget the removed remotes that have no volumes left.
///
/// # Errors
/// If the remote is unknown, or is a third site that volumes are sent to.
pub fn removal(state: &ControlState, name: &RemoteName) -> Result<Vec<ReplicationCommand>, Rejection> {
    let policy = paired(state, name)?.policy.clone();
    let remove = |name: &RemoteName| ReplicationCommand::RemoveRemote(name.clone());
    // A third site must be able to cut off a compromised source at once. What it sends there resumes with the next pairing.
    if !state.is_third_site_of(name) {
        state.clone().apply(state.applied_index() + 1, Command::Replicate(remove(name)))?;
    }
    let has_volumes =
        |name: &RemoteName| state.all_replications().any(|(_, replication)| replication.remote == *name);
    let void = Remote { key: void_key(name), addresses: Vec::new(), policy };
    let first =
        if has_volumes(name) { ReplicationCommand::SetRemote(name.clone(), void) } else { remove(name) };
    let unused = state.remotes().filter(|(name, remote)| remote.key == void_key(name) && !has_volumes(name));
    Ok(std::iter::once(first).chain(unused.map(|(name, _)| remove(name))).collect())
}

/// Prepares to replicate a volume with the remote `to`, whose retention then applies to its recovery points. That
/// remote inherits the limits of the volume's present one. If those are unknown, no point may expire as a result.
pub(super) fn inherit_limits(
    draft: &mut dyn Draft,
    record: &VolumeRecord,
    to: &RemoteName,
) -> Result<(), Failure> {
    let state = draft.state();
    let (known, mut remote) = (state.replication(record.id), paired(&state, to)?.clone());
    if known.is_some_and(|known| known.remote == *to) {
        return Ok(());
    }
    let Some(Remote { policy: former, .. }) = known.and_then(|known| state.remote(&known.remote).ok()) else {
        // A point's age counts from when the next one arrived.
        let second_ms = draft.inquire(Inquiry::PointTimes(record.id))?.times_ms.into_iter().nth(1);
        let seconds = second_ms.map_or(0, |unix_ms| draft.now_ms().saturating_sub(unix_ms) / 1000);
        let (volume, days) = (&record.name, seconds / DAY_SECONDS + 1);
        return match seconds > remote.policy.keep_seconds {
            true => Err(refused(message!("replica-points-would-expire", volume, remote = to, days))),
            false => Ok(()),
        };
    };
    let before = remote.policy.clone();
    remote.policy.keep_seconds = before.keep_seconds.max(former.keep_seconds);
    // The quota was not meant for other volumes.
    if before.quota_bytes == 0 && state.all_replications().all(|(_, replication)| replication.remote != *to) {
        remote.policy.quota_bytes = former.quota_bytes;
    }
    if remote.policy != before {
        draft.apply(vec![Command::Replicate(ReplicationCommand::SetRemote(to.clone(), remote))])?;
        draft.log(record.id, Event::LimitsInherited(to.clone()));
    }
    Ok(())
}

/// No key has this fingerprint.
fn void_key(name: &RemoteName) -> KeyFingerprint {
    KeyFingerprint(format!("removed:{name}").into_bytes())
}

const DAY_SECONDS: u64 = 86_400;
/// The longest retention that the control state accepts.
const MAX_KEEP_SECONDS: u64 = 1100 * DAY_SECONDS;
const OPEN_KEEP_SECONDS: u64 = MAX_KEEP_SECONDS - 1;
const OPEN_QUOTA_BYTES: u64 = 1;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::remote::RemoteInvitation;
    use gemel_cluster::state::replication::Replication;
    use gemel_cluster::state::user::KeyDigest;
    use gemel_message::ToMessage;

    /// Has the remote `campus` with replicas, and the key 0x0a.
    fn third_site() -> ControlState {
        let mut state =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-19.json")).unwrap();
        set_limits(&mut state, (200 << 20, 365));
        state
    }

    fn campus() -> RemoteName {
        "campus".parse().unwrap()
    }

    fn apply(state: &mut ControlState, command: ReplicationCommand) {
        state.apply(state.applied_index() + 1, Command::Replicate(command)).unwrap();
    }

    fn set_limits(state: &mut ControlState, (quota_bytes, days): (u64, u64)) {
        let mut remote = state.remote(&campus()).unwrap().clone();
        (remote.policy.quota_bytes, remote.policy.keep_seconds) = (quota_bytes, days * DAY_SECONDS);
        apply(state, ReplicationCommand::SetRemote(campus(), remote));
    }

    /// Creates a token, runs `meanwhile`, and uses the token. Returns the remote's quota, and its retention in days.
    fn pair(
        (name, key, policy): (Option<RemoteName>, u8, RemotePolicy),
        meanwhile: impl FnOnce(&mut ControlState),
    ) -> (u64, u64) {
        let (mut state, secret, key) = (third_site(), KeyDigest(vec![7]), KeyFingerprint(vec![key]));
        let invitation = RemoteInvitation { secret: secret.clone(), until_unix_ms: 9, name, policy };
        apply(&mut state, ReplicationCommand::Invite(invitation));
        meanwhile(&mut state);
        let former = FormerLimits::of(&state);
        let admit = ReplicationCommand::Admit { secret, name: campus(), key: key.clone(), now_unix_ms: 1 };
        apply(&mut state, admit);
        let name = state.remote_with_key(&key).unwrap().clone();
        let restore = former.restore(&name, paired(&state, &name).unwrap());
        apply(&mut state, restore);
        let policy = &paired(&state, &name).unwrap().policy;
        (policy.quota_bytes, policy.keep_seconds / DAY_SECONDS)
    }

    fn remove(state: &mut ControlState) {
        removal(state, &campus()).unwrap().into_iter().for_each(|command| apply(state, command));
        assert!(paired(state, &campus()).is_err() && all_paired(state).all(|(name, _)| *name != campus()));
        assert_eq!(state.remote_with_key(&KeyFingerprint(vec![0x0a])), None);
    }

    #[test]
    fn pairing_again_changes_only_the_limits_that_were_given() {
        let named = |policy| (Some(campus()), 0x77, policy);
        let open = || token_policy(None, None);
        assert_eq!(pair(named(open()), remove), (200 << 20, 365));
        assert_eq!(pair((None, 0x0a, open()), |_| ()), (200 << 20, 365), "known by its key");
        assert_eq!(pair(named(open()), |state| set_limits(state, (1 << 20, 500))), (1 << 20, 500));
        assert_eq!(pair(named(token_policy(Some(0), None)), remove), (0, 365));
        assert_eq!(pair(named(token_policy(None, Some(7 * DAY_SECONDS))), remove), (200 << 20, 7));
        assert_eq!(pair((None, 0x77, open()), remove), (0, 30), "another remote");
    }

    #[test]
    fn a_remote_that_an_earlier_release_removed_gets_the_longest_retention() {
        let forget = |state: &mut ControlState| apply(state, ReplicationCommand::RemoveRemote(campus()));
        assert_eq!(pair((Some(campus()), 0x77, token_policy(None, None)), forget), (0, 1100));
    }

    #[test]
    fn a_source_is_cut_off_although_volumes_are_sent_back_to_it() {
        let mut state = third_site();
        let (record, own) =
            state.replications().find(|(_, replication)| replication.source().is_some()).unwrap();
        let swap = [(record.id, (Some(own.revision), Some(Replication { remote: campus(), ..own.clone() })))];
        apply(&mut state, ReplicationCommand::Swap(swap.into()));
        remove(&mut state);
    }

    #[test]
    fn a_remote_that_volumes_are_sent_to_is_not_removed() {
        let refused = removal(&third_site(), &"dr".parse().unwrap());
        assert_eq!(refused.unwrap_err().to_message().id(), "remote-in-use");
    }
}
