//! Decides which epoch changes a replica proposes, and when. The rules are listed in [`super`].

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use super::mutant::{self, Mutant};
use super::node::{NodeServices, Shared};
use super::replica::{ForceRefused, LocalReplica};
use super::tails::{Comparison, Presence};
use gemel_base::runtime::Instant;
use gemel_base::units::Version;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::role::Preconditions;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_message::{Message, message};
use gemel_mirror::{Coverage, ReplicaFailure, Requirement};
use gemel_store_api::LocalStore;

impl<S: LocalStore + 'static> LocalReplica<S> {
    pub(super) async fn decide(self: &Rc<Self>, node: &Rc<Shared<S>>) {
        let now = self.runtime.now();
        let timeouts = &node.services.timeouts;
        self.watch_peer(node, now);
        let is_waiting = self.proposed_at.get().is_some_and(|at| now.since(at) < timeouts.proposal);
        let record = self.record.borrow().clone();
        let own = &node.services.own;
        match node.services.cluster.stores().0 {
            StoreHealth::Gone => return self.leave().await,
            // A stuck store could not carry out a new epoch, and the peer that it would exclude may be the healthier
            // node.
            StoreHealth::Stuck => return,
            StoreHealth::Well if self.is_isolated(&record, now, timeouts.isolation()) => {
                return self.leave().await;
            }
            StoreHealth::Well if is_waiting || !record.in_sync.contains(own) => return,
            StoreHealth::Well => {}
        }
        if self.role.borrow().serving().is_some() {
            return self.decide_as_primary(node, &record, now).await;
        }
        if node.replicas.stream_epoch(self.id) > record.epoch {
            // A newer epoch has begun with the peer as primary; its record has not arrived yet.
            return;
        }
        let misses_peer = self.misses_peer(node, now);
        let transition = match record.primary == *own {
            _ if record.is_certified() && node.is_stopping(now) => None,
            is_primary if record.is_certified() => (is_primary || misses_peer).then_some(Transition::Start),
            true => Some(Transition::Restart),
            false => (misses_peer && !self.awaits_peer(node)).then_some(Transition::TakeOver),
        };
        let Some(transition) = transition else { return };
        // A node that is in sync according to the record, but whose pool was replaced, leaves the volume to the peer.
        let is_whole = node.services.records.coverage(self.id) == Coverage::Whole;
        if is_whole || self.adopt_forced(node, &record).await {
            self.propose_to_serve(node, &record, transition).await;
        } else if record.in_sync.len() == 1 && record.epoch > 0 {
            self.report_problem(node, &record, &message!("replica-incomplete"));
        }
    }

    /// A forced copy defines the volume from then on. A node that crashed before recording that does so now, provided
    /// that its pool is still the forced one, that is, it has the versions that were kept.
    async fn adopt_forced(&self, node: &Rc<Shared<S>>, record: &VolumeRecord) -> bool {
        let NodeServices { own, records, .. } = &node.services;
        let is_forced = record.began_by == Some(Transition::Force) && record.primary == *own;
        let Some(kept) = record.forks.get(&record.epoch).filter(|_| is_forced) else { return false };
        let _guard = self.transition_lock.lock().await;
        let Ok(held) = node.replicas.end(self.id).await else { return false };
        let has = records.coverage(self.id).complete_through(held.latest);
        let is_same_pool = kept.is_covered_by(has) && held.latest > Version::default();
        is_same_pool && node.replicas.adopt(self.id).await
    }

    /// Whether this node has lacked the right to serve for `limit`, while the peer may have taken over.
    fn is_isolated(&self, record: &VolumeRecord, now: Instant, limit: Duration) -> bool {
        let Some(serving) = &mut *self.serving.borrow_mut() else { return false };
        let lacks_right = serving.is_attached && record.in_sync.len() == 2 && !serving.permit.is_given();
        serving.unpermitted_since = lacks_right.then(|| serving.unpermitted_since.unwrap_or(now));
        serving.unpermitted_since.is_some_and(|since| now.since(since) >= limit)
    }

    /// Stops serving in this epoch. Commands in progress end, so that hosts retry them on the other node.
    async fn leave(&self) {
        if self.role.borrow().serving().is_none() && self.serving.borrow().is_none() {
            return;
        }
        let _guard = self.transition_lock.lock().await;
        self.role.borrow_mut().stop();
        self.stop_serving().await;
    }

    async fn decide_as_primary(self: &Rc<Self>, node: &Rc<Shared<S>>, record: &VolumeRecord, now: Instant) {
        let timeouts = &node.services.timeouts;
        let Some(replica) = self.replica(node, now) else {
            // The volume could not be opened in this epoch; retry in a new one.
            self.proposed_at.set(Some(now));
            return self.role.borrow_mut().stop();
        };
        let has_failed = self.serving.borrow().as_ref().is_some_and(|serving| serving.mirror.is_closed());
        if has_failed {
            // The local store no longer accepts writes, so the peer must take over.
            let _guard = self.transition_lock.lock().await;
            self.role.borrow_mut().stop();
            return self.stop_serving().await;
        }
        let is_both = record.in_sync.len() == 2;
        if self.role.borrow().is_undecided() {
            // The outcome has not appeared; a newer epoch supersedes the proposal.
            let reason = message!("epoch-reason-outcome-unknown");
            return self.propose_as_primary(node, Transition::Restart, Preconditions::default(), &reason);
        }
        if self.keep_longer_chain(node, record, replica, now).await {
            return;
        }
        let is_on_both = is_both && matches!(replica, PeerReplica::Whole | PeerReplica::Level);
        let on_both_since = self.on_both_since.get().unwrap_or(now);
        self.on_both_since.set(is_on_both.then_some(on_both_since));
        if is_on_both {
            if node.is_stopping(now) {
                let reason = message!("epoch-reason-cluster-shutdown");
                return self.drain_and_leave(node, Transition::Stop, &reason).await;
            }
            if let Some(reason) = self.reason_to_move(node, record, now.since(on_both_since)) {
                self.want_hand_over(reason);
            }
            if let Some(reason) = self.due_hand_over(node, now) {
                return self.drain_and_leave(node, Transition::Move, &reason).await;
            }
        }
        let is_silent = matches!(replica, PeerReplica::Silent(since) if since >= timeouts.replica);
        if is_both && (is_silent || matches!(replica, PeerReplica::Lost | PeerReplica::Behind)) {
            let reason = self.suspension_reason(node, replica);
            if let Some(serving) =
                self.serving.borrow().as_ref().filter(|_| mutant::is(Mutant::ShrinkOnProposal))
            {
                serving.mirror.require(Requirement::Local);
            }
            return self.propose_as_primary(node, Transition::Shrink, Preconditions::default(), &reason);
        }
        if let Some(serving) = self.serving.borrow_mut().as_mut().filter(|_| !is_both) {
            let is_complete =
                matches!(replica, PeerReplica::Trailing | PeerReplica::Whole | PeerReplica::Level);
            serving.complete_since = is_complete.then(|| serving.complete_since.unwrap_or(now));
            let probation = node.peer_stalls.probation(now, timeouts);
            if serving.complete_since.is_some_and(|since| now.since(since) < probation) {
                return;
            }
            if let Some(requirement) = serving.catching_up.look(replica, now, timeouts.replica) {
                serving.mirror.require(requirement);
            }
        }
        match replica {
            PeerReplica::Silent(_) if !is_both && self.is_fenced_by_replica(node, now) => {
                let preconditions = Preconditions { is_peer_ahead: true, ..Preconditions::default() };
                let peer = &node.services.peer;
                let reason = message!("epoch-reason-takeover-refused", peer);
                self.propose_as_primary(node, Transition::Restart, preconditions, &reason);
            }
            PeerReplica::Silent(since) if since >= timeouts.replica => self.restart_stream(node, now, since),
            PeerReplica::Behind if !is_both => self.start_resync(node, record),
            PeerReplica::Lost | PeerReplica::Silent(_) => self.keep_trying(node, now),
            // This node can serve only while it has no proposal with an unknown outcome.
            PeerReplica::Whole | PeerReplica::Level if !is_both && node.services.cluster.may_learn() => {
                // From the proposal on, acknowledgements require both nodes.
                let serving = self.serving.borrow();
                if let Some(serving) = serving.as_ref().filter(|_| !mutant::is(Mutant::ExpandWithoutBoth)) {
                    serving.mirror.require(Requirement::Both);
                }
                let copied =
                    serving.as_ref().map_or(0, |serving| serving.resync.progress().copied_in_all_blocks);
                drop(serving);
                let preconditions = Preconditions { is_peer_complete: true, ..Preconditions::default() };
                let peer = &node.services.peer;
                let reason = message!("epoch-reason-resynced", peer, copied);
                self.propose_as_primary(node, Transition::Expand, preconditions, &reason);
            }
            _ => {}
        }
    }

    /// Yields to a peer with a longer chain, or waits to learn whether it has one (I27). Returns whether it does either.
    async fn keep_longer_chain(
        self: &Rc<Self>,
        node: &Rc<Shared<S>>,
        record: &VolumeRecord,
        replica: PeerReplica,
        now: Instant,
    ) -> bool {
        // A peer whose control state lags refuses the stream for a while.
        let is_unready = self.replica_failure() == Some(ReplicaFailure::Records) && self.awaits_peer(node);
        match self.compare_chains().filter(|_| replica != PeerReplica::Lost || is_unready) {
            Some(Comparison::PeerIsLonger) => {
                self.leave().await;
                let reason = message!("epoch-reason-longer-chain", peer = node.services.peer);
                self.propose_to_yield(node, record, &reason);
                true
            }
            Some(Comparison::Unknown | Comparison::Running) => {
                let is_comparing = replica == PeerReplica::Behind && self.overdue_for(node, now).is_none();
                let waits = is_comparing || self.awaits_peer(node);
                if waits {
                    self.keep_trying(node, now);
                }
                waits
            }
            Some(Comparison::PeerIsNotLonger) | None => false,
        }
    }

    /// Whether this node has restarted, and still expects its peer.
    fn awaits_peer(&self, node: &Shared<S>) -> bool {
        node.services.cluster.stores().1 != StoreHealth::Gone
            && self.peer_wait.is_on(&node.services.timeouts, node.stream_start_timeout())
    }

    fn propose_to_yield(&self, node: &Rc<Shared<S>>, record: &VolumeRecord, reason: &Message) {
        let first = record.latest_start().max(record.watermark.sequence + 1);
        self.propose(node, Transition::Yield, Preconditions::default(), first, reason);
    }

    /// The state of the peer's replica, as far as this primary knows.
    fn replica(&self, node: &Rc<Shared<S>>, now: Instant) -> Option<PeerReplica> {
        let serving = self.serving.borrow();
        let serving = serving.as_ref()?;
        let since = |since: Instant| now.since(since.max(serving.since));
        let silent_since = node.silent_since(&serving.mirror);
        Some(if node.services.cluster.stores().1 == StoreHealth::Gone {
            PeerReplica::Lost
        } else if let Some(refused) = &serving.refused {
            if refused.failure.is_some() { PeerReplica::Lost } else { PeerReplica::Silent(since(refused.at)) }
        } else if let Some(unlinked) = node.unlinked_since() {
            // There is time to dial again, unless hosts have waited for long on the lost connection.
            let is_long =
                |owed: &Instant| since(*owed) >= node.services.timeouts.replica * LONG_WAIT_TIMEOUTS;
            let owed = serving.mirror.waiting_since();
            PeerReplica::Silent(since(owed.filter(is_long).map_or(unlinked, |owed| owed.min(unlinked))))
        } else if serving.mirror.behind().is_some() {
            PeerReplica::Behind
        } else if serving.mirror.is_replica_whole() {
            // Under load there are always writes that the replica has not acknowledged yet.
            match silent_since.map(since) {
                Some(silent) if silent >= node.services.timeouts.replica => PeerReplica::Silent(silent),
                _ if serving.mirror.is_level() => PeerReplica::Level,
                _ => PeerReplica::Whole,
            }
        } else {
            let silent = silent_since.map_or_else(Default::default, since);
            let is_trailing = serving.mirror.is_replica_trailing() && silent < node.services.timeouts.replica;
            if is_trailing { PeerReplica::Trailing } else { PeerReplica::Silent(silent) }
        })
    }

    /// Whether the replica rejects this epoch because it has promised a newer one that never began: an administrator
    /// forced it while this node was healthy. False if this node might not learn the outcome of a proposal, because
    /// hosts would have to wait for it.
    fn is_fenced_by_replica(&self, node: &Rc<Shared<S>>, now: Instant) -> bool {
        let serving = self.serving.borrow();
        let refused = serving.as_ref().and_then(|serving| serving.refused.as_ref());
        let fenced_since = refused.and_then(|refused| refused.fenced_since);
        fenced_since.is_some_and(|since| now.since(since) >= node.services.timeouts.replica)
            && node.services.cluster.may_learn()
    }

    /// The reason for a handover that is due now, if any. A failed handover is retried only while the requester waits,
    /// so that it cannot surprise hosts much later. Host I/O proceeds between attempts.
    fn due_hand_over(&self, node: &Rc<Shared<S>>, now: Instant) -> Option<Message> {
        let timeouts = &node.services.timeouts;
        let mut hand_over = self.hand_over.borrow_mut();
        hand_over.take_if(|wanted| now.since(wanted.asked_at) >= timeouts.hand_over);
        let was_just_tried = |tried: Instant| now.since(tried) < timeouts.replica * 2;
        let wanted = hand_over.as_mut().filter(|wanted| !wanted.tried_at.is_some_and(was_just_tried))?;
        wanted.tried_at = Some(now);
        Some(wanted.reason.clone())
    }

    /// The reason to move the volume to the other node, if there is one and nothing prevents the move.
    fn reason_to_move(
        &self,
        node: &Rc<Shared<S>>,
        record: &VolumeRecord,
        on_both_for: Duration,
    ) -> Option<Message> {
        let (NodeServices { own, peer, .. }, timeouts) = (&node.services, &node.services.timeouts);
        let is_peer_reliable = !node.peer_stalls.is_unreliable(self.runtime.now(), timeouts);
        match node.in_maintenance.get() {
            (true, false) if on_both_for >= timeouts.proposal => {
                Some(message!("epoch-reason-maintenance", node = own))
            }
            (false, false)
                if record.home.as_ref() == Some(peer)
                    && on_both_for >= timeouts.home
                    && is_peer_reliable
                    && !record.is_being_imported()
                    && !node.migrating.borrow().contains(&self.id) =>
            {
                Some(message!("epoch-reason-failback", peer))
            }
            _ => None,
        }
    }

    /// Why the replica is not accepting writes; `None` while it is.
    pub(super) fn replica_trouble(&self, node: &Rc<Shared<S>>) -> Option<Message> {
        let (now, timeouts) = (self.runtime.now(), &node.services.timeouts);
        match self.replica(node, now)? {
            PeerReplica::Silent(since) if since < timeouts.replica && node.link().is_some() => None,
            replica @ (PeerReplica::Lost | PeerReplica::Silent(_)) => {
                Some(self.suspension_reason(node, replica))
            }
            PeerReplica::Behind => None,
            PeerReplica::Trailing | PeerReplica::Whole | PeerReplica::Level => {
                (!node.peer_stalls.probation(now, timeouts).is_zero())
                    .then(|| message!("peer-disks-stalling", peer = node.services.peer))
            }
        }
    }

    /// Why the primary suspends mirroring.
    fn suspension_reason(&self, node: &Rc<Shared<S>>, replica: PeerReplica) -> Message {
        let (peer, cluster) = (&node.services.peer, &node.services.cluster);
        let serving = self.serving.borrow();
        let refused = serving.as_ref().and_then(|serving| serving.refused.as_ref());
        match (replica, refused.and_then(|refused| refused.failure.as_ref())) {
            (_, Some(failure)) => message!("replica-node-problem", node = peer, problem = failure),
            (PeerReplica::Silent(since), _) if node.link().is_some() => {
                message!("peer-replica-timed-out", peer, seconds = format!("{:.1}", since.as_secs_f64()))
            }
            (PeerReplica::Behind, _) => message!("peer-replica-behind", peer),
            _ => message!("peer-replica-unavailable", peer, trouble = cluster.peer_trouble()),
        }
    }

    /// Proposes that this node, which is not serving, starts to serve. It accepts no more writes of the current epoch,
    /// so its copy no longer changes.
    async fn propose_to_serve(&self, node: &Rc<Shared<S>>, record: &VolumeRecord, transition: Transition) {
        let reason = match transition {
            Transition::TakeOver => {
                let trouble = node.services.cluster.peer_trouble();
                message!("peer-replica-unavailable", peer = node.services.peer, trouble)
            }
            Transition::Start => message!("epoch-reason-clean-start", node = node.services.own),
            _ => message!("epoch-reason-restart", node = node.services.own),
        };
        let held = if mutant::is(Mutant::TakeOverWithoutPromise) && transition == Transition::TakeOver {
            self.held()
        } else {
            if !self.promise(record.epoch + 1).await {
                return;
            }
            let Ok(held) = node.replicas.end(self.id).await else { return };
            held
        };
        if self.record.borrow().epoch != record.epoch {
            return;
        }
        let preconditions = Preconditions::default();
        let Some(lost) = self.lost_writes(record, held) else {
            let behind = held.whole_through.sequence + 1;
            // The clean-stop certificate proves that both nodes have everything before its epoch.
            let min_sequence = if transition == Transition::Start { record.latest_start() } else { 0 };
            return self.propose(node, transition, preconditions, behind.max(min_sequence), &reason);
        };
        let is_new = self.problem.borrow().as_ref() != Some(&lost);
        self.report_problem(node, record, &lost);
        self.has_lost_writes.set(true);
        let gives_way = matches!(transition, Transition::Restart | Transition::Start)
            && record.primary == node.services.own;
        if gives_way && record.in_sync.len() == 2 {
            // The other in-sync node may have all writes, and must not be resynced from this one.
            let reason = message!("replica-node-problem", node = node.services.own, problem = lost);
            self.propose_to_yield(node, record, &reason);
        } else {
            // After a yield, the other node reports it.
            if is_new {
                node.services.cluster.report_lost_writes(&node.services.own, record);
            }
            // Check again when something has changed.
            self.proposed_at.set(Some(self.runtime.now()));
        }
    }

    /// Forces this node to become primary, at an administrator's request.
    pub(super) async fn force(&self, node: &Rc<Shared<S>>) -> Result<(), ForceRefused> {
        let record = self.record.borrow().clone();
        let (NodeServices { own, records, .. }, cluster) = (&node.services, &node.services.cluster);
        if record.primary != *own && cluster.is_peer_alive() {
            return Err(ForceRefused::PeerThere);
        }
        if self.serving.borrow().is_some() {
            return Err(ForceRefused::NotNeeded);
        }
        if !self.promise(record.epoch + 1).await {
            return Err(ForceRefused::Store);
        }
        let held = node.replicas.end(self.id).await.map_err(|_| ForceRefused::Store)?;
        let kept = records.coverage(self.id).complete_through(held.whole_through);
        let has_lost =
            self.lost_writes(&record, held).is_some() || records.coverage(self.id) != Coverage::Whole;
        if record.in_sync.contains(own) && !has_lost {
            return Err(ForceRefused::NotNeeded);
        }
        let proposed =
            self.role.borrow_mut().propose(Transition::Force, &node.services.peer, Preconditions::default());
        let proposed = proposed.filter(|_| self.record.borrow().epoch == record.epoch);
        let Some(proposed) = proposed else { return Err(ForceRefused::NotNeeded) };
        self.proposed_at.set(Some(self.runtime.now()));
        cluster.propose(Command::ForcePrimary {
            volume: self.id,
            expected_epoch: proposed.expected_epoch,
            primary: proposed.primary,
            kept_through: kept,
            forced_unix_ms: 0,
        });
        Ok(())
    }

    /// Proposes a new epoch as the serving primary. The epoch starts after the writes that are durable here, not after
    /// those in flight. If the primary crashes next, it loses those while the replica may have them, and the epoch
    /// history must not count them as common.
    fn propose_as_primary(
        &self,
        node: &Rc<Shared<S>>,
        transition: Transition,
        preconditions: Preconditions,
        reason: &Message,
    ) {
        if self.serving.borrow().is_none() {
            return;
        }
        let durable = (node.services.newest)(self.id);
        let first = self.record.borrow().latest_start().max(durable.sequence + 1);
        self.propose(node, transition, preconditions, first, reason);
    }

    fn propose(
        &self,
        node: &Rc<Shared<S>>,
        transition: Transition,
        preconditions: Preconditions,
        first_sequence: u64,
        reason: &Message,
    ) {
        let proposed = self.role.borrow_mut().propose(transition, &node.services.peer, preconditions);
        let Some(proposed) = proposed else { return };
        self.proposed_at.set(Some(self.runtime.now()));
        node.services.cluster.explain_epoch(self.id, reason);
        node.services.cluster.propose(Command::BeginEpoch {
            volume: self.id,
            expected_epoch: proposed.expected_epoch,
            transition,
            primary: proposed.primary,
            in_sync: proposed.in_sync,
            first_sequence,
            reason: reason.to_string(),
        });
        self.look_again();
    }

    /// Drains and stops serving, then proposes either the peer as primary or the clean-stop certificate.
    async fn drain_and_leave(&self, node: &Rc<Shared<S>>, transition: Transition, reason: &Message) {
        let _guard = self.transition_lock.lock().await;
        let drained = match &mut *self.serving.borrow_mut() {
            Some(serving) => {
                serving.is_attached = false;
                (serving.volume.clone(), serving.mirror.clone())
            }
            None => return,
        };
        let (volume, mirror) = drained;
        let drain = async {
            node.services.hosts.detach(self.id).await;
            volume.close().await;
        };
        // If the replica does not reply, the drain would never finish. Writes in flight then fail.
        let timeout = self.runtime.sleep(node.services.timeouts.replica);
        if !mutant::is(Mutant::HandOverUndrained) {
            select(Box::pin(drain), timeout).await;
        }
        let is_drained = volume.in_flight_count() == 0 && mirror.is_level();
        if is_drained || mutant::is(Mutant::HandOverUndrained) {
            let preconditions = Preconditions { is_drained: true, ..Preconditions::default() };
            if transition == Transition::Stop {
                // Record the watermark so that disks that lose these writes are detected, whichever node starts.
                let watermarks = BTreeMap::from([(self.id, mirror.acknowledged())]);
                node.services.cluster.propose(Command::RecordWatermarks { watermarks });
            }
            self.propose_as_primary(node, transition, preconditions, reason);
        } else {
            // The replica was lost in the meantime; the volume is reopened in a new epoch.
            self.role.borrow_mut().stop();
        }
        // Hosts that were not detached in time are detached now, and their pending commands fail.
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            serving.is_attached = !is_drained;
        }
        self.stop_serving().await;
    }

    fn watch_peer(&self, node: &Rc<Shared<S>>, now: Instant) {
        let cluster = &node.services.cluster;
        let is_alive = cluster.is_peer_alive() && cluster.stores().1 == StoreHealth::Well;
        let since = self.peer_missed_since.get().unwrap_or(now);
        self.peer_missed_since.set((!is_alive).then_some(since));
        self.peer_wait.observe(now, cluster.may_learn(), || match cluster.is_peer_alive() {
            false => Presence::Down,
            true if cluster.is_peer_opening_pool() => Presence::OpeningPool,
            true => Presence::Up,
        });
        self.peer_wait.end_if_appended(|| (node.services.newest)(self.id));
    }

    fn misses_peer(&self, node: &Rc<Shared<S>>, now: Instant) -> bool {
        let (timeouts, (flooded_at, grace)) = (&node.services.timeouts, node.flood.get());
        let timeout = match node.services.cluster.stores().1 {
            // The peer reported that itself.
            StoreHealth::Gone => Duration::ZERO,
            StoreHealth::Well if now.since(flooded_at) < timeouts.replica => timeouts.primary + grace,
            _ => timeouts.primary,
        };
        self.peer_missed_since.get().is_some_and(|since| now.since(since) >= timeout)
    }
}

/// A wait of so many reply timeouts happens only on a slow or flooded link.
const LONG_WAIT_TIMEOUTS: u32 = 3;

/// The state of the peer's replica, as seen by the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerReplica {
    /// It has reported that it cannot continue.
    Lost,
    /// It has not replied for this long.
    Silent(Duration),
    /// It lacks writes that are no longer in flight.
    Behind,
    /// It lacks only recent host writes, which did not wait for it.
    Trailing,
    /// It has all writes except those in flight.
    Whole,
    /// It has all writes.
    Level,
}

/// Lets a replica catch up that is slower than the local disks and would never finish while hosts keep writing. After a
/// while, host writes wait for it until it has caught up or stops responding.
#[derive(Default)]
pub(super) struct CatchingUp {
    trailing_since: Option<Instant>,
}

impl CatchingUp {
    /// Which nodes must acknowledge writes from now on, while the primary runs solo; `None` for no change.
    fn look(&mut self, replica: PeerReplica, now: Instant, timeout: Duration) -> Option<Requirement> {
        match replica {
            PeerReplica::Trailing => {
                let since = *self.trailing_since.get_or_insert(now);
                (now.since(since) >= timeout).then_some(Requirement::Both)
            }
            // It is about to be proposed for the in-sync set.
            PeerReplica::Whole | PeerReplica::Level => None,
            PeerReplica::Lost | PeerReplica::Silent(_) | PeerReplica::Behind => {
                self.trailing_since.take().map(|_| Requirement::Local)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_wait_for_a_slow_replica_until_it_catches_up_or_times_out() {
        let timeout = Duration::from_secs(1);
        let mut catching_up = CatchingUp::default();
        let mut look = |replica, millis: u64| catching_up.look(replica, Instant(millis * 1_000_000), timeout);
        assert_eq!(look(PeerReplica::Silent(Duration::ZERO), 0), None);
        assert_eq!(look(PeerReplica::Trailing, 100), None);
        assert_eq!(look(PeerReplica::Trailing, 1000), None, "most catch up by themselves");
        assert_eq!(look(PeerReplica::Trailing, 1100), Some(Requirement::Both));
        assert_eq!(look(PeerReplica::Silent(timeout), 2200), Some(Requirement::Local));
        assert_eq!(look(PeerReplica::Silent(timeout), 2300), None);
        assert_eq!(look(PeerReplica::Trailing, 3000), None);
        assert_eq!(look(PeerReplica::Trailing, 4000), Some(Requirement::Both));
        assert_eq!(look(PeerReplica::Whole, 4100), None, "from the proposal on both are needed");
    }
}
