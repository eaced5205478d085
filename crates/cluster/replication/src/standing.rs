//! Keeps hosts from writing to sources that were promoted at the remote while this whole site was down.
//!
//! The first node to start marks all sources as unconfirmed, and the remote's next answer within a day decides. Hosts may write until then, because the
//! remote may be lost. An outdated source stays so until it gets another role, or the promotion is undone.

use super::frame::Holding;
use super::incoming::copy_of;
use super::records::Group;
use super::{Failure, FailureKind, Replicator, Site};
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::replication::{ReplicationRole, Standing};

impl<S: Site> Replicator<S> {
    /// Marks the sources as unconfirmed, if the site has started with this node. Waits for a quorum.
    pub(super) async fn question_sources(&self) {
        let current = |state: &ControlState| {
            let sources = state
                .replications()
                .filter(|(_, own)| own.source().is_some_and(|source| source.standing.is_current()));
            Vec::from_iter(sources.map(|(record, _)| record.id))
        };
        if !self.site.is_first_to_start().await {
            return;
        }
        for ids in self.site.state(current).chunks(MAX_MARKED) {
            let select = |state: &ControlState| {
                Ok(Vec::from_iter(current(state).into_iter().filter(|id| ids.contains(id))))
            };
            let mark = |_: &ControlState, group: &mut Group| {
                set_standing(group, Standing::Unconfirmed);
                Ok(())
            };
            while self.modify_all(select, mark).await.is_err_and(|failure| failure.kind.is_transient()) {
                self.runtime.sleep(self.second / 2).await;
            }
        }
    }

    /// Takes up the remote's answer to the question what it holds of a source.
    pub(super) async fn note_answer(
        &self,
        id: VolumeId,
        answer: Result<&Holding, &Failure>,
    ) -> Result<(), Failure> {
        let has_run_long = self.runtime.now().since(self.started) > self.second * MAX_UNCONFIRMED_SECONDS;
        let next = |state: &ControlState| match (state.replication(id)?.standing(), answer) {
            (Standing::Current, _) => None,
            (Standing::Outdated, answer) => answer.ok()?.name.as_ref().map(|_| Standing::Current),
            (Standing::Unconfirmed, Err(refusal)) if !has_run_long => {
                match shows_promotion(state, id, refusal) {
                    true => Some(Standing::Outdated),
                    false => (refusal.kind == FailureKind::Full).then_some(Standing::Current),
                }
            }
            (Standing::Unconfirmed, _) => Some(Standing::Current),
        };
        let Some(standing) = self.site.state(next) else { return Ok(()) };
        let change = |_: &ControlState, group: &mut Group| {
            set_standing(group, standing);
            Ok(())
        };
        self.modify_all(|_| Ok(vec![id]), change).await
    }
}

/// Whether the remote's copy is in use. It may also have been reversed since, or have ended its replication.
fn shows_promotion(state: &ControlState, id: VolumeId, refusal: &Failure) -> bool {
    let was_sent = state.replication(id).and_then(|own| own.source()?.last).is_some();
    refusal.message.has_id("replica-promoted")
        || refusal.message.has_id("replica-is-source") && copy_of(state, id).is_some()
        || refusal.message.has_id("replica-name-taken") && was_sent
}

fn set_standing(group: &mut Group, standing: Standing) {
    for own in group.values_mut() {
        if let ReplicationRole::Source(source) = &mut own.role {
            source.standing = standing;
        }
    }
}

/// Hosts that have been running for so long are not cut off.
const MAX_UNCONFIRMED_SECONDS: u32 = 86_400;
/// The records in one command.
const MAX_MARKED: usize = 256;
