//! Has all volumes take their recovery points together ([`gemel_volume::cuts`]), once a second.
//!
//! If both nodes serve volumes with a window, the node that is first by name leads. The other cuts on its own whenever it is
//! not led. Volumes with a longer interval are due at its multiples, by the leader's clock.
//!
//! The leader's hosts wait for a round trip through both control threads. [`HoldBudget`] limits what a slow one costs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::transport::Channel;

use super::TICK;
use crate::control::core::Core;
use crate::control::data_plane::DataPlane;
use crate::control::{Refusal, now_ms};
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_node::engine::Request;
use gemel_node::internal_requests::NewCut;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{JoinCutRequest, JoinCutResponse};
use gemel_volume::cuts::MAX_HOLD;
use gemel_volume::recovery_line::CutNumbers;

/// This node's cuts.
pub struct Cuts {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    plan: Mutex<Plan>,
}

#[derive(Default)]
struct Plan {
    members: BTreeMap<VolumeId, Member>,
    /// When the other node last led a cut.
    led: Option<Instant>,
    /// The last report of the other node. One that is too late for its cut still extends the horizons of idle volumes.
    known: CutNumbers,
    budget: HoldBudget,
}

/// Keeps holds to a share of the time. A cut without a hold takes its points, but they may not be a recovery line.
#[derive(Default)]
struct HoldBudget {
    /// How far recent holds have exceeded that share.
    excess: Duration,
}

#[derive(Default)]
struct Member {
    interval_ms: u64,
    /// The leader's time at the last cut for which the volume was due, if it took part.
    taken_ms: Option<u64>,
    is_partial: bool,
}

impl Cuts {
    pub(super) fn new(core: &Arc<Core>, data_plane: &Arc<DataPlane>) -> Self {
        Self { core: core.clone(), data_plane: data_plane.clone(), plan: Mutex::default() }
    }

    /// Sets the interval of a volume's recovery points. Returns whether the cuts are taking them.
    pub(super) fn plan(&self, volume: VolumeId, interval_ms: u64) -> bool {
        let mut plan = self.plan.lock();
        let member = plan.members.entry(volume).or_default();
        member.interval_ms = interval_ms;
        member.taken_ms.is_some()
    }

    /// Runs until the task is cancelled.
    pub(crate) async fn run(&self, runner: &gemel_jobs::Runner<'_>, others: Option<PeerClients>) {
        let mut client = None;
        let cut = async |_| {
            let is_led = self.plan.lock().led.is_some_and(|led| led.elapsed() < TICK * 3 / 2);
            if is_led || self.plan.lock().members.is_empty() {
                return;
            }
            let connected = match (others.as_ref().zip(self.follower()), client.take()) {
                (Some((others, node)), None) => {
                    timeout(PEER_TIMEOUT, others.client(&node)).await.ok().and_then(Result::ok)
                }
                (follower, known) => follower.and(known),
            };
            match connected {
                Some(mut other) => client = self.lead(&mut other).await.map(|()| other),
                // This fails only during a shutdown.
                None => drop(self.cut(now_ms(), None).await),
            }
        };
        runner.each_second(cut).await;
    }

    /// Takes this node's cut, after that of the leader.
    pub async fn join(&self, request: JoinCutRequest) -> Result<JoinCutResponse, Refusal> {
        self.plan.lock().led = Some(Instant::now());
        self.plan.lock().known = request.cuts.first_chunk().copied().unwrap_or_default();
        Ok(JoinCutResponse { cuts: self.cut(request.time_ms, None).await?.into() })
    }

    /// `None` if the other node has not answered.
    async fn lead(&self, other: &mut ManagementClient<Channel>) -> Option<()> {
        let ((confirm, answer), time_ms, began) = (oneshot::channel(), now_ms(), Instant::now());
        let cuts = self.cut(time_ms, Some(answer)).await.ok()?.to_vec();
        let joined = timeout(PEER_TIMEOUT, other.join_cut(forwarded(JoinCutRequest { time_ms, cuts }))).await;
        self.plan.lock().budget.record_cut(began.elapsed());
        let theirs: CutNumbers = *joined.ok()?.ok()?.get_ref().cuts.first_chunk()?;
        let _ = confirm.send(theirs); // the data plane may have stopped waiting
        self.plan.lock().known = theirs;
        Some(())
    }

    async fn cut(
        &self,
        time_ms: u64,
        answer: Option<oneshot::Receiver<CutNumbers>>,
    ) -> Result<CutNumbers, Refusal> {
        let state = self.core.state();
        let is_own = |record: &VolumeRecord| record.primary == self.core.node && is_member(&state, record);
        self.plan.lock().members.retain(|id, member| {
            let record = state.volume_by_id(*id);
            member.is_partial = record.is_some_and(|record| !state.allows(record, Act::Capture));
            record.is_some_and(is_own)
        });
        let cut = self.plan.lock().cut(time_ms, answer);
        let request = |reply| Request::Cut(cut, reply);
        let (known, taken) = self.data_plane.ask(request).await?;
        for (id, member) in self.plan.lock().members.iter_mut().filter(|(_, member)| member.is_due(time_ms)) {
            member.taken_ms = taken.contains(id).then_some(time_ms);
        }
        Ok(known)
    }

    /// The node to lead, if any.
    fn follower(&self) -> Option<NodeName> {
        let state = self.core.state();
        let theirs =
            state.volumes().find(|record| record.primary > self.core.node && is_member(&state, record))?;
        Some(theirs.primary.clone()).filter(|node| self.core.is_reachable(node))
    }
}

impl HoldBudget {
    /// Whether the next cut may hold a volume. With a long interval, even the longest holds are within the share.
    fn allows(&self, interval: Duration) -> bool {
        self.excess <= MAX_EXCESS || interval >= MAX_HOLD * HOLD_DIVISOR
    }

    fn record_cut(&mut self, round_trip: Duration) {
        let held = if self.allows(TICK) { round_trip.min(MAX_HOLD) } else { Duration::ZERO };
        self.excess = (self.excess + held).saturating_sub(TICK / HOLD_DIVISOR);
    }
}

impl Plan {
    fn cut(&self, time_ms: u64, answer: Option<oneshot::Receiver<CutNumbers>>) -> NewCut {
        let (mut volumes, mut held) = (Vec::new(), BTreeSet::new());
        for (id, member) in &self.members {
            volumes.push((*id, member.is_due(time_ms)));
            if self.budget.allows(Duration::from_millis(member.interval_ms)) {
                held.insert(*id);
            }
        }
        NewCut { volumes, now_unix_ms: now_ms(), known: self.known, held, answer }
    }
}

impl Member {
    fn is_due(&self, time_ms: u64) -> bool {
        let is_later = |taken_ms: u64| taken_ms / self.interval_ms != time_ms / self.interval_ms;
        !self.is_partial
            && (Duration::from_millis(self.interval_ms) <= TICK || self.taken_ms.is_none_or(is_later))
    }
}

fn is_member(state: &ControlState, record: &VolumeRecord) -> bool {
    !record.is_deleted() && !record.is_replica() && state.window_in_effect(record).is_some()
}

/// Short enough not to miss the next cut.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// A volume is held for a hundredth of the time at most.
const HOLD_DIVISOR: u32 = 100;
/// A few slow round trips in a row cost no recovery line.
const MAX_EXCESS: Duration = Duration::from_millis(150);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_round_trips_make_holds_rarer() {
        let mut budget = HoldBudget::default();
        for (round_trip_ms, expected) in
            [(10, 1000..=1000), (20, 500..=510), (500, 195..=205), (1, 995..=1000)]
        {
            let mut holds = 0u32;
            for _ in 0..1000 {
                holds += u32::from(budget.allows(TICK));
                assert!(budget.allows(TICK * 5));
                budget.record_cut(Duration::from_millis(round_trip_ms));
            }
            assert!(expected.contains(&holds), "{round_trip_ms} ms: {holds}");
        }
    }
}
