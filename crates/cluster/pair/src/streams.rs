//! Brings a primary's replica back: replaces streams that have failed or are overdue, and runs resyncs.
//!
//! `proposals` decides when. A stream that keeps timing out gets more time, so that a slow replica succeeds.

use std::rc::Rc;
use std::time::Duration;

use super::mutant::{self, Mutant};
use super::node::Shared;
use super::replica::LocalReplica;
use gemel_base::runtime::Instant;
use gemel_base::units::{BLOCK_SIZE, Version};
use gemel_cluster::state::history::CommonPoint;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_mirror::{Mirror, ReplicaFailure, ResyncError};
use gemel_store_api::LocalStore;

impl<S: LocalStore + 'static> LocalReplica<S> {
    /// Starts a resync, unless one is running for this volume or too many are running for others.
    pub(super) fn start_resync(self: &Rc<Self>, node: &Rc<Shared<S>>, record: &VolumeRecord) {
        if node.resyncs.get() >= MAX_RESYNCS {
            return;
        }
        let (resync, is_resyncing, joiner, mirror) = {
            let serving = self.serving.borrow();
            let Some(serving) = serving.as_ref().filter(|serving| !serving.is_resyncing.get()) else {
                return;
            };
            // A replica that ran solo before this node was forced may have used higher sequence numbers than this node
            // has.
            if let Some(latest) = serving.mirror.latest_behind() {
                serving.volume.skip_through(latest.sequence);
            }
            let Some(joiner) = serving.mirror.join() else { return };
            (serving.resync.clone(), serving.is_resyncing.clone(), joiner, serving.mirror.clone())
        };
        is_resyncing.set(true);
        let resyncs = node.resyncs.clone();
        resyncs.set(resyncs.get() + 1);
        let (local, record) = (self.clone(), record.clone());
        let failed_resync = node.services.timeouts.failed_resync;
        self.runtime.spawn(Box::pin(async move {
            let outcome = resync.run(&joiner, |newest| common_point(&record, newest)).await;
            resyncs.set(resyncs.get() - 1);
            let tell = |message: Message| {
                if let Some(node) = local.node.upgrade() {
                    node.services.cluster.event(&record, message);
                }
            };
            let refusal = local.replica_failure().filter(|_| outcome.is_err());
            let is_unready = refusal == Some(ReplicaFailure::Records);
            let is_repeated = local.resync_refusal.replace(refusal.clone()) == refusal;
            let (name, progress) = (&record.name, resync.progress());
            match (&outcome, progress.first_unreadable, refusal) {
                (Ok(()), Some(first), _) => tell(message!(
                    "resync-skipped-unreadable",
                    volume = name,
                    count = progress.unreadable_blocks,
                    offset = first.0 * BLOCK_SIZE as u64
                )),
                (Ok(()), None, _) => {}
                (Err(_), _, Some(_)) if is_repeated => {}
                (Err(_), _, Some(reason)) => tell(message!("resync-postponed", volume = name, reason)),
                (Err(error), _, None) => tell(message!("resync-interrupted", volume = name, error)),
            }
            if is_unready || matches!(outcome, Err(ResyncError::Store(_))) {
                // The next attempt would fail the same way, unless a host has rewritten the blocks or the replica's
                // store has become ready.
                local.runtime.sleep(failed_resync).await;
                // A new stream is needed, because the replica counts as joining in this one.
                if !mirror.is_replica_whole() {
                    mirror.disconnected();
                }
            }
            is_resyncing.set(false);
            local.changed.notify();
        }));
    }

    /// Why the replica ended the last stream, if it gave a reason.
    pub(super) fn replica_failure(&self) -> Option<ReplicaFailure> {
        self.serving.borrow().as_ref()?.refused.as_ref()?.failure.clone()
    }

    /// For how long the current stream has been silent, once that is too long.
    pub(super) fn overdue_for(&self, node: &Shared<S>, now: Instant) -> Option<Duration> {
        let silent_since = node.silent_since(&self.mirror().filter(Mirror::is_connected)?)?;
        Some(now.since(silent_since)).filter(|silence| *silence >= node.services.timeouts.replica)
    }

    /// Replaces a stream that has ended or is overdue.
    pub(super) fn keep_trying(&self, node: &Rc<Shared<S>>, now: Instant) {
        match self.overdue_for(node, now) {
            Some(silence) => self.restart_stream(node, now, silence),
            None => self.try_again(node, now),
        }
    }

    /// After a delay, starts a new stream to a replica that refused the last one.
    fn try_again(&self, node: &Rc<Shared<S>>, now: Instant) {
        let (Some(link), Some(serving)) = (node.link(), &mut *self.serving.borrow_mut()) else { return };
        let was_just_tried = now.since(serving.tried_at) < node.services.timeouts.proposal;
        if !serving.mirror.is_connected() && !was_just_tried {
            serving.tried_at = now;
            serving.mirror.connected(link);
        }
    }

    /// Restarts the stream to a replica that has not replied for `silence`. While no host is waiting for it, each
    /// stream gets twice the timeout of the previous one, so that a slow replica eventually succeeds.
    pub(super) fn restart_stream(&self, node: &Rc<Shared<S>>, now: Instant, silence: Duration) {
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            let is_pressing = serving.mirror.holds_up_appends() || !serving.mirror.is_connected();
            let allowed = node.services.timeouts.replica * (1 << serving.restarts.min(MAX_DOUBLINGS));
            if now.since(serving.tried_at) < node.stream_start_timeout()
                || (!is_pressing && silence < allowed)
            {
                return;
            }
            serving.restarts += u32::from(serving.mirror.is_connected());
            serving.mirror.disconnected();
        }
        self.try_again(node, now);
    }
}

impl<S: LocalStore + 'static> Shared<S> {
    /// Since when a request of this volume has been silent.
    pub(super) fn silent_since(&self, mirror: &Mirror<S>) -> Option<Instant> {
        match mutant::is(Mutant::AnyTrafficAnswers) {
            true => mirror.waiting_since().map(|owed| owed.max(self.heartbeat_at.get())),
            false => mirror.silent_since(),
        }
    }
}

/// The last version that a replica, complete through `newest`, shares with the volume's history.
fn common_point(record: &VolumeRecord, newest: Version) -> Version {
    match record.common_point(newest) {
        _ if mutant::is(Mutant::CommonPointIgnored) => newest,
        CommonPoint::Everything => newest,
        CommonPoint::Through(kept) => kept,
        CommonPoint::Unknown => Version::default(),
    }
}

/// Maximum concurrent resyncs. Each starts and ends with records that the replica writes while the connection, and
/// therefore host writes, wait.
const MAX_RESYNCS: usize = 16;

/// How many times the timeout of an unresponsive stream doubles.
const MAX_DOUBLINGS: u32 = 5;
