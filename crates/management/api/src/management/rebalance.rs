//! Rebalances the volumes: on request, and when a node is back.

use std::collections::BTreeSet;

use futures::StreamExt;
use tokio::time::Instant;

use super::*;

impl Call for messages::RebalanceVolumesRequest {
    const ROUTES: &[Route] = &[post("/cluster/rebalance")];
    const ROLE: Role = Role::Operator;
    const PURPOSE: Option<Purpose> = Some(Purpose::HARMLESS);

    fn audit(&self) -> Option<String> {
        audited(format!("volume rebalance{}", flag(self.dry_run, "dry-run")))
    }

    async fn run(service: &ManagementService, request: Request<Self>) -> Answer<Self::Response> {
        let planned = service.planned_moves().await?;
        let moves = if request.get_ref().dry_run { planned } else { service.carry_out(planned, false).await };
        answer(Ok(messages::RebalanceVolumesResponse { moves }))
    }
}

impl ManagementService {
    /// Rebalances after volumes were displaced, once the pair has been whole for a while. Runs until the task is cancelled.
    pub async fn rebalance_after_outages(self: Arc<Self>) {
        // Numbers of displacements. Those before this process started may not have been handled.
        let (mut handled, mut seen, mut whole_since) = (0, 0, Instant::now());
        // The volumes that could not move, because their hosts had not returned to the other node.
        let mut tied = BTreeSet::new();
        self.control
            .runner()
            .repeat(TICK, async || {
                let state = self.control.core.state();
                let count = state.displacements();
                if count == handled || !state.is_rebalancing() {
                    handled = count;
                } else if count != seen || self.control.volumes.check_balanceable(&state).is_err() {
                    (seen, whole_since, tied) = (count, Instant::now(), BTreeSet::new());
                } else if whole_since.elapsed() >= SETTLING_TIME {
                    whole_since = Instant::now();
                    let Ok(moves) = self.planned_moves().await else { return };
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

    async fn planned_moves(&self) -> Result<Vec<messages::VolumeMove>, Status> {
        let wanted = messages::GetLoadRequest { seconds: LOAD_SECONDS, ..Default::default() };
        let load = messages::GetLoadRequest::run(self, Request::new(wanted)).await?.into_inner();
        self.control.volumes.plan_rebalance(&load.volumes, &self.facts().await).map_err(status)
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
                let planned =
                    self.control.commits.carry_out(|plan| gemel_plan::Planner::plan(&request, plan)).await?;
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
/// The period whose load counts.
const LOAD_SECONDS: u64 = 300;
const MOVES_AT_ONCE: usize = 16;
