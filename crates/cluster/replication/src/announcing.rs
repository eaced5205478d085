//! Both ends of the session in which a source describes its volumes ([`super::catalog`]).
//!
//! Each node announces before a cut, after a change, and every minute. Only a digest travels while the destination is up to date.
//!
//! Invariant: an older announcement never replaces a newer one. The destination notes its digest first, the source then proves that
//! its state is current, and the update is a compare-and-swap on that digest.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::lock::Mutex;

use super::catalog::{Announcement, MAX_BYTES, too_large};
use super::frame::{self, Control, Frame, MAX_PART_BYTES};
use super::link::within;
use super::pairing::{all_paired, paired};
use super::records::superseded;
use super::sender::refusal;
use super::{Failure, Link, Replicator, Site};
use gemel_base::runtime::Instant;
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::catalog::CatalogCommand;
use gemel_cluster::state::replication::ReplicationCommand;

/// This node's memory of its announcements to one remote, and from it.
#[derive(Default)]
pub(super) struct Announcer {
    /// The route that has worked last. A lock, so that the cuts of many groups send a change only once.
    route: Mutex<usize>,
    /// A log index, and the digest of the announcement at that index.
    current: Cell<(u64, u64)>,
    /// The digest that the remote has last confirmed.
    confirmed: Cell<u64>,
    due_at: Cell<Instant>,
    is_running: Cell<bool>,
    problem: RefCell<Option<Failure>>,
    received: RateLimit,
}

/// A token bucket for a remote's changes of its catalogue: the time at which it is full again.
#[derive(Default)]
struct RateLimit(Cell<Instant>);

impl RateLimit {
    /// Takes `tokens`, of which one is added in each `second`. Returns how long to wait for them.
    fn take(&self, tokens: u32, now: Instant, second: Duration) -> Duration {
        self.0.set(Instant(self.0.get().max(now).0 + (second * tokens).as_nanos() as u64));
        self.0.get().since(now).saturating_sub(second * BURST_TOKENS)
    }
}

impl<S: Site> Replicator<S> {
    /// Starts the announcements that are due.
    pub(super) fn start_announcements(self: &Rc<Self>) {
        let remotes: Vec<_> =
            self.site.state(|state| all_paired(state).map(|(name, _)| name.clone()).collect());
        self.announcers.borrow_mut().retain(|remote, _| remotes.contains(remote));
        for remote in remotes {
            let (replicator, own) = (self.clone(), self.announcer(&remote));
            let has_changed =
                || own.problem.borrow().is_none() && self.digest(&remote) != own.confirmed.get();
            if !own.is_running.get() && (self.runtime.now() >= own.due_at.get() || has_changed()) {
                own.is_running.set(true);
                self.runtime.spawn(Box::pin(async move {
                    let _ = replicator.announce(&remote).await; // the announcer keeps the failure
                    own.is_running.set(false);
                }));
            }
        }
    }

    /// Brings the remote's catalogue up to date. Only a transient failure is returned: a refusal must not keep data from being
    /// sent, and is reported by [`Self::announcement_problem`].
    pub(super) async fn announce(&self, remote: &RemoteName) -> Result<(), Failure> {
        let own = self.announcer(remote);
        let mut route = own.route.lock().await;
        let outcome = match self.digest(remote) {
            0 if own.confirmed.get() == 0 => Ok(0),
            digest => Box::pin(self.send_announcement(remote, digest, &mut route)).await,
        };
        let is_transient = outcome.as_ref().is_err_and(|failure| failure.kind.is_transient());
        own.due_at.set(self.after(if is_transient { RETRY_SECONDS } else { REPEAT_SECONDS }));
        own.problem.replace(outcome.clone().err());
        match outcome {
            Ok(digest) if own.confirmed.replace(digest) != digest => self.check_names_soon(),
            Err(failure) if is_transient => return Err(failure),
            _ => {}
        }
        Ok(())
    }

    /// Why a remote refuses the announcement.
    pub(super) fn announcement_problem(&self, remote: &RemoteName) -> Option<Failure> {
        self.announcer(remote).problem.borrow().clone().filter(|problem| !problem.kind.is_transient())
    }

    /// Returns the digest that the remote has now.
    async fn send_announcement(
        &self,
        remote: &RemoteName,
        digest: u64,
        route: &mut usize,
    ) -> Result<u64, Failure> {
        let is_answer = |answer: &Control| matches!(answer, Control::Done | Control::Continue);
        let (mut link, Control::Continue) =
            self.open(remote, route, Control::Announce(digest), is_answer).await?
        else {
            return Ok(digest);
        };
        self.site.apply(ReplicationCommand::Swap(BTreeMap::new())).await?;
        let (digest, json) = self.site.state(|state| self.announcement(state, remote)).encode();
        if json.len() > MAX_BYTES {
            return Err(too_large());
        }
        let compressed = lz4::block::compress(&json, None, false).map_err(|_| too_large())?;
        let sending = async {
            for part in compressed.chunks(MAX_PART_BYTES) {
                link.outgoing.send(Frame::Part(Bytes::copy_from_slice(part)).encode()).await?;
            }
            link.outgoing.control(Control::Announce(digest)).await?;
            match link.incoming.next().await?.0 {
                Frame::Control(Control::Done) => Ok(digest),
                other => Err(refusal(remote, other)),
            }
        };
        within(&*self.runtime, self.second * TIMEOUT_SECONDS, sending).await
    }

    /// Serves a session that has begun with the digest `offered`.
    pub(super) async fn receive_announcement(
        &self,
        remote: &RemoteName,
        offered: u64,
        link: &mut Link,
    ) -> Result<(), Failure> {
        let key = || self.site.state(|state| paired(state, remote).map(|known| known.key.clone()));
        let stored = || self.site.state(|state| state.catalog(remote).digest);
        key()?;
        let own = self.announcer(remote);
        // Each format since 22 stores more of an entry, so what an earlier one has stored must not count as the same.
        let turns = self.site.state(|state| state.format().clamp(23, 24) - 22);
        let as_stored = |digest: u64| digest.rotate_left(turns);
        let offered = as_stored(offered);
        if offered != stored() {
            // A refusal would also fail the source's cut. The sessions that can wait here are limited.
            self.runtime.sleep(own.received.take(1, self.runtime.now(), self.second)).await;
        }
        let (first_key, expected) = (key()?, stored());
        if offered != expected {
            let (digest, all) = within(&*self.runtime, self.second * TIMEOUT_SECONDS, read(link)).await?;
            let (digest, now_ms) = (as_stored(digest), self.now_ms());
            let changes = self.site.state(|state| all.changes(state, remote, now_ms))?;
            if key()? == first_key && stored() == expected {
                own.received.take(
                    (changes.len() / ENTRIES_PER_TOKEN) as u32,
                    self.runtime.now(),
                    self.second,
                );
                let update = CatalogCommand::Update {
                    remote: remote.clone(),
                    expected,
                    digest,
                    changes,
                    unix_ms: now_ms,
                };
                self.site.apply_batch(vec![update.into()]).await?;
            }
            if stored() != digest {
                return Err(superseded());
            }
        }
        // A replica works under any name, and the next announcement tries again.
        let _ = self.follow_names(remote).await;
        Ok(())
    }

    fn digest(&self, remote: &RemoteName) -> u64 {
        let own = self.announcer(remote);
        let changed = self.site.state(|state| {
            let index = state.applied_index();
            (index != own.current.get().0).then(|| (index, self.announcement(state, remote)))
        });
        if let Some((index, announcement)) = changed {
            own.current.set((index, announcement.encode().0));
        }
        own.current.get().1
    }

    pub(super) fn announcement(&self, state: &ControlState, remote: &RemoteName) -> Announcement {
        Announcement::of(state, &self.site.policy_groups(state), remote)
    }

    fn announcer(&self, remote: &RemoteName) -> Rc<Announcer> {
        self.announcers.borrow_mut().entry(remote.clone()).or_default().clone()
    }
}

/// Asks for the announcement, and reads it and its digest.
async fn read(link: &mut Link) -> Result<(u64, Announcement), Failure> {
    link.outgoing.control(Control::Continue).await?;
    let mut compressed = Vec::new();
    loop {
        match link.incoming.next().await?.0 {
            Frame::Part(part) if compressed.len() + part.len() <= MAX_BYTES => {
                compressed.extend_from_slice(&part)
            }
            Frame::Control(Control::Announce(digest)) => {
                let json = lz4::block::decompress(&compressed, Some(MAX_BYTES as i32))
                    .map_err(|_| frame::invalid())?;
                return Ok((digest, Announcement::decode(&json)?));
            }
            _ => return Err(frame::invalid()),
        }
    }
}

const REPEAT_SECONDS: u32 = 60;
const RETRY_SECONDS: u32 = 2;
const TIMEOUT_SECONDS: u32 = 120;
const BURST_TOKENS: u32 = 30;
const ENTRIES_PER_TOKEN: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_announcement_passes_each_second() {
        let (limit, second) = (RateLimit::default(), Duration::from_secs(1));
        let wait = |at: u64| limit.take(1, Instant(at * 1_000_000_000), second).as_secs();
        for at in [100, 1000] {
            assert!((0..BURST_TOKENS).all(|_| wait(at) == 0));
            assert_eq!([wait(at), wait(at), wait(at + 2)], [1, 2, 1]);
        }
    }
}
