//! Compares the ends of two replicas' chains after a restart (I27).
//!
//! Both members of the in-sync set hold a prefix of one chain, so the later version is the longer one. If their versions are equal,
//! either may hold only the first part of that append, and the one with more of its blocks is longer.

use futures::channel::oneshot;

use super::Mirror;
use super::requests::ResyncRequests;
use super::stream::Stream;
use crate::message::ToReplica;
use crate::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::{Changes, LocalStore};

impl<S: LocalStore + 'static> Mirror<S> {
    /// Whether a replica that is [`crate::MirrorEvent::Behind`] is intact, and has writes that this node lacks. It must be in the
    /// in-sync set, and this mirror must have had no append. `None` if there is no such replica, or its stream ends first.
    pub async fn is_replica_longer(&self) -> Option<bool> {
        let (shared, volume) = (&self.shared, self.shared.volume);
        let (link, stream, durable) = match &*shared.stream.borrow() {
            Stream::Behind { durable, coverage, .. } if !coverage.is_intact(*durable) => return Some(false),
            Stream::Behind { link, id, durable, .. } => (link.clone(), *id, *durable),
            _ => return None,
        };
        let latest = shared.chain.borrow().last();
        if durable != latest || mutant::is(Mutant::TornTailWins) {
            return Some(durable > latest);
        }
        let since = latest.before();
        let ask = async |from| {
            let (sender, report) = oneshot::channel();
            shared.is_present(volume, stream).then_some(())?;
            shared.joining.replace(Some(ResyncRequests::of_report(from, shared.runtime.now(), sender)));
            link.send(ToReplica::Report { volume, stream, since, at: None, from });
            report.await.ok()
        };
        let there = count_blocks(latest, ask).await?;
        let look = async |from| shared.local.changed_since(volume, since, from, RUNS_PER_PAGE).await.ok();
        // A replica that can list its blocks is the better one if this node cannot.
        Some(count_blocks(latest, look).await.is_none_or(|here| there > here))
    }

    /// The latest version of an intact replica that is [`crate::MirrorEvent::Behind`].
    pub fn latest_intact(&self) -> Option<Version> {
        match &*self.shared.stream.borrow() {
            Stream::Behind { durable, coverage, .. } => coverage.is_intact(*durable).then_some(*durable),
            _ => None,
        }
    }
}

/// Counts the blocks of `version` in a list of changes.
async fn count_blocks(version: Version, page: impl AsyncFn(BlockAddress) -> Option<Changes>) -> Option<u64> {
    let (mut count, mut next) = (0, Some(BlockAddress(0)));
    while let Some(from) = next {
        let changes = page(from).await?;
        count += changes.runs.iter().filter(|run| run.version == version).map(|run| run.count).sum::<u64>();
        next = changes.next;
    }
    Some(count)
}

const RUNS_PER_PAGE: usize = 512;
