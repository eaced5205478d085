//! The primary's handle on a replica that is being resynced. Alongside the write chain it sends copies (which have
//! their own credits), report requests and the resync cursor.
//!
//! Invariant: a copy counts as done only when the replica has acknowledged it on the stream on which it was sent. When
//! the stream ends, all pending operations fail, and so do all later ones of the [`ResyncTarget`].

use std::rc::Rc;

use futures::channel::oneshot;

use super::requests::ResyncRequests;
use super::stream::PrimaryVolume;
use crate::coverage::CoverageStep;
use crate::message::{StreamId, ToReplica, size_of_writes};
use crate::throttle::CopyPermit;
use gemel_base::units::{BlockAddress, Version};
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::{BlockWrite, Changes};

/// The target of a resync: a replica that receives new writes but lacks older data. Valid until its stream ends.
pub struct ResyncTarget<S> {
    shared: Rc<PrimaryVolume<S>>,
    stream: StreamId,
    steps: Vec<CoverageStep>,
    mirrored_after: Version,
}

/// The stream has ended. The request may or may not have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct StreamEnded;

impl ToMessage for StreamEnded {
    fn to_message(&self) -> Message {
        message!("resync-stream-ended")
    }
}

impl<S> ResyncTarget<S> {
    pub(super) fn begin(
        shared: &Rc<PrimaryVolume<S>>,
        stream: StreamId,
        steps: Vec<CoverageStep>,
        mirrored_after: Version,
    ) -> Self {
        let joined_at = shared.runtime.now();
        *shared.joining.borrow_mut() = Some(ResyncRequests::new(joined_at));
        Self { shared: shared.clone(), stream, steps, mirrored_after }
    }

    /// The replica's coverage when it joined.
    pub fn steps(&self) -> &[CoverageStep] {
        &self.steps
    }

    /// Waits until the replica's snapshot list matches the source's, and returns its coverage at that point. The
    /// coverage is lower than before if the replica had to recreate a snapshot that it is known to have had.
    ///
    /// # Errors
    /// If the stream ends first.
    pub async fn reconciled(&self) -> Result<Vec<CoverageStep>, StreamEnded> {
        let steps = || self.shared.joining.borrow().as_ref().and_then(|joining| joining.reconciled.clone());
        self.until(|| steps().is_some()).await?;
        steps().ok_or(StreamEnded)
    }

    /// Appends newer than this version reach the replica as mirrored writes.
    pub fn mirrored_after(&self) -> Version {
        self.mirrored_after
    }

    /// Waits until the append of `version` has been sent.
    ///
    /// # Errors
    /// If the stream ends first.
    pub async fn until_sent(&self, version: Version) -> Result<(), StreamEnded> {
        let sent = || self.shared.chain.borrow().sent().is_some_and(|sent| sent >= version);
        self.until(sent).await
    }

    /// Waits until the window has room for a copy.
    ///
    /// # Errors
    /// If the stream ends first.
    pub async fn room(&self) -> Result<(), StreamEnded> {
        let limit = self.shared.window.borrow().limits().copy_bytes;
        let has_room = || self.shared.joining.borrow().as_ref().is_some_and(|joining| joining.bytes < limit);
        self.until(has_room).await
    }

    /// Sends the current content of blocks. The caller must hold their range lock from the read until this call, so
    /// that the copy is not reordered with an append to them. An append of this epoch must already have been sent.
    ///
    /// The future completes when the blocks are on the replica's stable media. The permit is released then, or when the
    /// stream ends.
    ///
    /// # Errors
    /// If the stream has ended, either immediately or from the future.
    pub fn copy(
        &self,
        writes: Vec<BlockWrite>,
        place: CopyPermit,
    ) -> Result<impl Future<Output = Result<(), StreamEnded>> + 'static, StreamEnded> {
        self.check()?;
        let version = self.shared.chain.borrow().sent().ok_or(StreamEnded)?;
        assert_eq!(version.epoch, self.stream.epoch, "a copy before the epoch's marker append");
        let (number, done) = self.add_copy(size_of_writes(&writes), place)?;
        let volume = self.shared.volume;
        self.shared.send(|stream| ToReplica::Copy { volume, stream, number, version, writes });
        Ok(done)
    }

    /// Sends the content of blocks in a snapshot. The replica has that snapshot because it has received the source's
    /// list. Otherwise like [`ResyncTarget::copy`].
    ///
    /// # Errors
    /// If the stream has ended, either immediately or from the future.
    pub fn copy_history(
        &self,
        snapshot: Version,
        writes: Vec<BlockWrite>,
        place: CopyPermit,
    ) -> Result<impl Future<Output = Result<(), StreamEnded>> + 'static, StreamEnded> {
        self.check()?;
        let (number, done) = self.add_copy(size_of_writes(&writes), place)?;
        let volume = self.shared.volume;
        self.shared.send(|stream| ToReplica::History { volume, stream, number, version: snapshot, writes });
        Ok(done)
    }

    fn add_copy(
        &self,
        bytes: u64,
        place: CopyPermit,
    ) -> Result<(u64, impl Future<Output = Result<(), StreamEnded>> + 'static), StreamEnded> {
        let now = self.shared.runtime.now();
        let mut joining = self.shared.joining.borrow_mut();
        let added = joining.as_mut().map(|joining| joining.add_copy(bytes, place, now));
        let (number, done) = added.ok_or(StreamEnded)?;
        Ok((number, async move { done.await.map_err(|_| StreamEnded) }))
    }

    /// Asks the replica for its changes that `since` does not cover, starting at `from`, in a snapshot or the current
    /// view.
    ///
    /// # Errors
    /// If the stream ends first.
    pub async fn report(
        &self,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
    ) -> Result<Changes, StreamEnded> {
        self.check()?;
        let (sender, answer) = oneshot::channel();
        let now = self.shared.runtime.now();
        if let Some(joining) = self.shared.joining.borrow_mut().as_mut() {
            joining.report = Some((from, now, sender));
        }
        let volume = self.shared.volume;
        self.shared.send(|stream| ToReplica::Report { volume, stream, since, at, from });
        answer.await.map_err(|_| StreamEnded)
    }

    /// Tells the replica that all copies of blocks before `cursor` have been acknowledged.
    pub fn passed(&self, cursor: BlockAddress) {
        if self.check().is_ok() {
            let volume = self.shared.volume;
            self.shared.send(|stream| ToReplica::Passed { volume, stream, cursor });
        }
    }

    /// Waits until the replica has recorded the end of the resync. All copies must have been acknowledged.
    ///
    /// # Errors
    /// If the stream ends first.
    pub async fn finish(&self) -> Result<(), StreamEnded> {
        self.check()?;
        if let Some(joining) = self.shared.joining.borrow_mut().as_mut() {
            joining.finishing_since = Some(self.shared.runtime.now());
        }
        let volume = self.shared.volume;
        self.shared.send(|stream| ToReplica::Finish { volume, stream });
        let is_whole = || self.shared.joining.borrow().is_none() && self.is_present();
        self.until(is_whole).await
    }

    fn is_present(&self) -> bool {
        self.shared.stream.borrow().carrying().is_some_and(|(_, stream)| stream == self.stream)
    }

    fn check(&self) -> Result<(), StreamEnded> {
        if self.is_present() { Ok(()) } else { Err(StreamEnded) }
    }

    async fn until(&self, condition: impl Fn() -> bool) -> Result<(), StreamEnded> {
        self.shared.progress.until(|| condition() || !self.is_present()).await;
        self.check()
    }
}
