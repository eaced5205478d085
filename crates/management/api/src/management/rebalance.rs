//! Rebalances the volumes: on request, and when a node is back.

use std::collections::BTreeSet;

use futures::StreamExt;
use tokio::time::Instant;

use super::*;
use gemel_plan::Planner;
use gemel_plan::volumes::rebalance::{Moves, check_balanceable};

impl Call for messages::RebalanceVolumesRequest {
    const ROUTES: &[Route] = &[post("/cluster/rebalance")];
    const ROLE: Role = Role::Operator;
    const PLAN: Option<Carrier<Self>> = Some(carry_out);

    fn audit(&self) -> Option<String> {
        audited(format!("volume rebalance{}", flag(self.dry_run, "dry-run")))
    }
}

impl Finish<messages::RebalanceVolumesResponse> for Moves {
    async fn finish(self, service: &ManagementService) -> Result<messages::RebalanceVolumesResponse, Status> {
        Ok(messages::RebalanceVolumesResponse { moves: service.carry_out(self.0, false).await })
    }

    fn preview(self) -> Option<messages::RebalanceVolumesResponse> {
        Some(messages::RebalanceVolumesResponse { moves: self.0 })
    }
}

impl ManagementService {
    /// Rebalances after volumes were displaced, once the pair has been whole for a while. Runs until the task is cancelled.
    pub(super) async fn rebalance_after_outages(&self, runner: &Runner<'_>) {
        // Numbers of displacements. Those before this process started may not have been handled.
        let (mut handled, mut seen, mut whole_since) = (0, 0, Instant::now());
        // The volumes that could not move, because their hosts had not returned to the other node.
        let mut tied = BTreeSet::new();
        runner
            .repeat(TICK, async || {
                let state = self.control.core.state();
                let count = state.displacements();
                if count == handled || !state.is_rebalancing() {
                    handled = count;
                } else if count != seen
                    || check_balanceable(&state, self.control.core.are_all_reachable()).is_err()
                {
                    (seen, whole_since, tied) = (count, Instant::now(), BTreeSet::new());
                } else if whole_since.elapsed() >= SETTLING_TIME {
                    whole_since = Instant::now();
                    let request = messages::RebalanceVolumesRequest::default();
                    let Ok(Moves(moves)) = self.act(|plan| request.plan(plan)).await else { return };
                    let now_tied = self.control.hosts.tied_volumes(&state);
                    if !tied.is_empty() && tied.is_subset(&now_tied) {
                        return;
                    }
                    tied = if tied.is_empty() { now_tied } else { &tied & &now_tied };
                    // Only the busier node acts.
                    if moves.first().is_some_and(|first| first.to != self.control.core.node().as_str()) {
                        self.carry_out(moves, true).await;
                    }
                    if tied.is_empty() {
                        handled = count;
                    }
                }
            })
            .await;
    }

    async fn carry_out(
        &self,
        moves: Vec<messages::VolumeMove>,
        is_automatic: bool,
    ) -> Vec<messages::VolumeMove> {
        let one = |planned: messages::VolumeMove| async move {
            let request =
                messages::MoveVolumeRequest { name: planned.volume.clone(), to: planned.to.clone() };
            let automatic = async {
                let planned = self.control.commits.carry_out(|plan| request.plan(plan)).await?;
                self.control.volumes.hand_over(&planned, message!("move-reason-rebalance")).await
            };
            let failure = match is_automatic {
                true => automatic.await.err().map(status),
                false => messages::MoveVolumeRequest::run(self, Request::new(request.clone())).await.err(),
            };
            messages::VolumeMove {
                error: failure.map(|status| status.message().to_owned()).unwrap_or_default(),
                ..planned
            }
        };
        let moves: Vec<_> = futures::stream::iter(moves).map(one).buffered(MOVES_AT_ONCE).collect().await;
        if let Some(messages::VolumeMove { to, .. }) = moves.first() {
            let moved = moves.iter().filter(|step| step.error.is_empty()).count();
            let message = message!("volumes-rebalanced", moved, planned = moves.len(), node = to);
            self.control.core.events.log_info("volumes-rebalanced", message, &[]);
        }
        moves
    }
}

const TICK: Duration = Duration::from_millis(500);
/// As for the failback to a home node.
const SETTLING_TIME: Duration = Duration::from_secs(60);
const MOVES_AT_ONCE: usize = 16;
