//! What an administrator can do to a replicated volume, and what the advice in each refusal tells them to do.

use super::*;
use gemel_message::Message;
use gemel_replication::pairing::{self, FormerLimits};
use gemel_replication::{FailureKind, Site};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Act {
    Rename,
    /// Adds the volume again by itself, which takes it out of its group.
    Regroup,
    AddAs,
    Remove,
    Delete,
    Purge,
    Promote,
    Accept,
    Reverse,
    PairAgain,
    // Only on advice:
    Undelete,
    SetQuota,
}

/// An act at the third site or at the pair, on the volume with this name.
pub(super) type Step = (bool, Act, VolumeName);

impl Act {
    pub(super) const CHOSEN: [Self; 10] = [
        Self::Rename,
        Self::Regroup,
        Self::AddAs,
        Self::Remove,
        Self::Delete,
        Self::Purge,
        Self::Promote,
        Self::Accept,
        Self::Reverse,
        Self::PairAgain,
    ];

    async fn perform(self, replicator: SimReplicator, name: VolumeName) -> Result<(), Failure> {
        let (site, force, deleted_unix_ms) = (replicator.site(), false, 1);
        match self {
            Self::Rename => {
                site.change(Command::RenameVolume { new_name: format!("{name}r").parse()?, name }).await
            }
            Self::Regroup => replicator.add(daily([(name, None)].into())).await,
            Self::AddAs => replicator.add(daily([(name, Some("z".parse()?))].into())).await,
            Self::Remove => replicator.remove(&name).await,
            Self::Delete => site.change(Command::TrashVolume { name, force, deleted_unix_ms }).await,
            Self::Purge => site.change(Command::DeleteVolume { name, force, deleted_unix_ms }).await,
            Self::Promote => replicator.promote(&name).await.map(drop),
            Self::Accept => replicator.accept(&name, &remote()).await,
            Self::Reverse => replicator.reverse(&name, None).await.map(drop),
            Self::PairAgain => {
                let known = site.state(|state| state.remote(&remote()).cloned())?;
                // A remote that volumes are sent to is replaced instead.
                for command in site.state(|state| pairing::removal(state, &remote())).unwrap_or_default() {
                    site.apply(command).await?;
                }
                let key = KeyFingerprint(known.key.0.iter().map(|byte| byte + 1).collect());
                let admitted = Remote { key, policy: pairing::token_policy(None, None), ..known };
                site.apply(site.state(FormerLimits::of).restore(&remote(), &admitted)).await
            }
            Self::Undelete => site.change(Command::UndeleteVolume { name }).await,
            Self::SetQuota => {
                let mut known = site.state(|state| state.remote(&remote()).cloned())?;
                known.policy.quota_bytes = 1 << 30;
                site.apply(ReplicationCommand::SetRemote(remote(), known)).await
            }
        }
    }
}

impl Sites {
    pub(super) async fn step(self: &Rc<Self>, (is_third, act, name): Step) -> Result<(), Failure> {
        self.cluster.trace(|| format!("{act:?} {name} at the third site: {is_third}"));
        self.attempt(is_third, async move |replicator| act.perform(replicator, name).await).await
    }

    /// Performs an act, and returns the first outcome that is not transient.
    pub(super) async fn attempt<T: 'static>(
        self: &Rc<Self>,
        is_third: bool,
        act: impl AsyncFnOnce(SimReplicator) -> Result<T, Failure> + Clone + 'static,
    ) -> Result<T, Failure> {
        let lasting = async move |replicator| match act(replicator).await {
            Err(failure) if failure.kind.is_transient() => Err(failure),
            outcome => Ok(outcome),
        };
        let stuck = |problem| Err(FailureKind::Refused.because(Message::plain(problem)));
        self.act(is_third, lasting).await.unwrap_or_else(stuck)
    }
}

/// A replication whose recovery points are sent only on request, within a run.
pub(super) fn daily(volumes: BTreeMap<VolumeName, Option<VolumeName>>) -> NewReplication {
    let settings = Settings { every_seconds: Some(86_400), ..Settings::default() };
    NewReplication { volumes, remote: remote(), settings }
}

/// What a refusal at the pair tells its administrator to do, to make the third site follow the pair.
pub(super) fn advice(refusal: &Message) -> Option<Step> {
    let argument = |name: &str| Some(&refusal.arguments().iter().find(|(key, _)| key == name)?.1);
    let (is_third, act) = match refusal.id() {
        "remote-refused" | "replication-member-refused" => return advice(argument("reason")?),
        "replica-needs-quota" => return Some((true, Act::SetQuota, name(0))),
        "replica-promoted" | "replica-is-source" | "replica-retired" => (true, Act::Accept),
        "replica-name-taken" | "replica-name-in-the-way" => (true, Act::Accept),
        "replica-deleted" | "replica-name-deleted" => (true, Act::Undelete),
        "replication-copy-incoming" => {
            return Some((false, Act::Delete, argument("copy")?.as_str().parse().ok()?));
        }
        _ => return None,
    };
    Some((is_third, act, argument("volume")?.as_str().parse().ok()?))
}
