//! The replica's side of resyncing snapshots. Its snapshot list is made to match the source's before any other message
//! of the stream is applied. Snapshot content (history) is then inserted under older versions.
//!
//! **The pre-resync snapshot.** A replica that was complete takes a snapshot at its latest version before it applies
//! the first write after the gap. This preserves its last consistent state until the resync finishes. The snapshot is
//! not in the source's list, and its kind exempts it from reconciliation, on later streams too. If the source has its
//! own snapshot at that version, that one becomes the pre-resync snapshot when the source deletes it. When space runs
//! short, the pre-resync snapshot is deleted first.
//!
//! **Coverage and snapshots.** "Complete through a version" includes what every snapshot shows of the writes through
//! that version. So if the replica must recreate a snapshot that it once had (because it deleted it in an epoch that
//! was later discarded), its whole coverage is invalid: every block is compared, and copied if it differs. The deletion
//! may have freed any entry that only this snapshot referenced. Comparing from an older snapshot onward is not enough,
//! because the source may have forgotten holes newer than that one (docs/internals/protocol.md).

use std::rc::Rc;

use bytes::Bytes;
use futures::future::{LocalBoxFuture, try_join_all};

use super::volumes::{Chain, ReplicaVolumes};
use crate::coverage::Coverage;
use crate::message::{FromReplica, ReplicaFailure};
use crate::mutant::{self, Mutant};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, Changes, LocalStore, SnapshotEntry, StoreError, rollback_of};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

impl<S: LocalStore + 'static> ReplicaVolumes<S> {
    pub(super) async fn join(&self, chain: &Rc<Chain>) {
        let known = self.volumes.borrow().get(&chain.volume).map(|r| (r.coverage.clone(), r.is_recorded));
        let Some((coverage, is_recorded)) = known else { return };
        if mutant::is(Mutant::JoinNotRecorded) {
            return;
        }
        self.take_pre_resync_snapshot(chain).await;
        if coverage != Coverage::Whole && is_recorded {
            return;
        }
        let has = Coverage::Partial(coverage.steps(chain.last.get()));
        if !self.save(chain.volume, |_| Some(has), Some(chain)).await {
            chain.fail(ReplicaFailure::Records);
        }
    }

    pub(super) async fn finish(&self, chain: &Rc<Chain>) {
        let (volume, stream) = (chain.volume, chain.stream);
        // Before the save: a complete replica has exactly the snapshots of its source.
        let deleted = self.delete_pre_resync_snapshots(chain).await;
        if let Err(error) = deleted {
            return chain.fail(error.into());
        }
        if let Err(reason) = self.trust_map(chain).await {
            return chain.fail(reason);
        }
        if !self.save(volume, |_| Some(Coverage::Whole), Some(chain)).await {
            return chain.fail(ReplicaFailure::Records);
        }
        if !chain.has_ended.get() {
            (chain.answer)(FromReplica::Whole { volume, stream });
        }
    }

    /// Ends the stream because of a store error. If the store is out of space or at its snapshot limit, first deletes
    /// the pre-resync snapshot. The source will retry.
    pub(super) fn fail(&self, chain: &Chain, reason: ReplicaFailure) {
        let lacks_room = ReplicaFailure::Store(StoreError::OutOfSpace);
        if reason == lacks_room || matches!(reason, ReplicaFailure::Store(StoreError::TooManySnapshots(_))) {
            self.free_space_for_resync(chain);
        }
        chain.fail(reason);
    }

    /// Takes the pre-resync snapshot if the replica's metadata still says that it is complete. After an interrupted
    /// resync, looks for that state among the source's snapshots, in case it was one of them.
    async fn take_pre_resync_snapshot(&self, chain: &Chain) {
        let (volume, latest) = (chain.volume, chain.last.get());
        let coverage = self.records.coverage(volume);
        if coverage != Coverage::Whole {
            let had = coverage.complete_through(latest);
            let own = self.store.snapshots(volume).unwrap_or_default();
            let is_other = |entry: &SnapshotEntry| {
                SnapshotRecord::is_before_resync(&entry.record) || rollback_of(&entry.record).is_some()
            };
            // A replica that crashed cannot vouch for its newest version. If that is a snapshot, it shows the state
            // before it.
            let shows_it = |version: &Version| *version == had || version.before() == had;
            let kept = own.iter().rev().map(|entry| entry.version).find(shows_it);
            let kept = kept.filter(|_| !own.iter().any(is_other));
            chain.kept.taken.set(kept);
            chain.kept.spared.set(kept);
            return;
        }
        if latest == Version::default() {
            return;
        }
        let is_there = |entry: &SnapshotEntry| entry.version == latest;
        let is_rollback = |entry: &SnapshotEntry| rollback_of(&entry.record).is_some();
        let is_taken = match self.store.snapshots(volume) {
            // During a rollback a view differs from the volume's content, and the source removes the rollback marker
            // when done.
            Ok(own) if own.iter().any(is_rollback) && !mutant::is(Mutant::KeptStateInRollback) => false,
            Ok(own) if own.iter().chain(&self.store.set_aside(volume)).any(is_there) => true,
            Ok(_) => self.append_snapshot_record(chain, latest, self.pre_resync_record()).await.is_ok(),
            Err(_) => false,
        };
        // The resync proceeds even without the snapshot: restoring redundancy takes priority.
        chain.kept.taken.set(is_taken.then_some(latest));
        chain.kept.spared.set(chain.kept.taken.get());
    }

    /// Returns the writes to apply for a write from the source. If that deletes the snapshot that serves as the
    /// pre-resync snapshot, the snapshot is kept.
    pub(super) fn preserve_pre_resync_snapshot(
        &self,
        chain: &Chain,
        writes: Vec<BlockWrite>,
    ) -> Vec<BlockWrite> {
        match writes[..] {
            [BlockWrite::SnapshotDropped { snapshot }] if chain.kept.spared.get() == Some(snapshot) => {}
            _ => return writes,
        }
        chain.kept.all.borrow_mut().extend(chain.kept.spared.take());
        // The append completes without being awaited.
        drop(self.append_snapshot_record(
            chain,
            chain.kept.taken.get().unwrap_or_default(),
            self.pre_resync_record(),
        ));
        // Deleting a nonexistent snapshot just records in the log that this version has arrived.
        vec![BlockWrite::SnapshotDropped { snapshot: Version::default() }]
    }

    fn pre_resync_record(&self) -> BlockWrite {
        let record = SnapshotRecord {
            id: self.runtime.random().max(1),
            name: "before-resync".to_owned(),
            taken_unix_ms: self.records.unix_ms(),
            protected_until_unix_ms: None,
            kind: SnapshotKind::BeforeResync,
            group: None,
        };
        BlockWrite::Snapshot { record: record.encode().into() }
    }

    fn append_snapshot_record(
        &self,
        chain: &Chain,
        version: Version,
        statement: BlockWrite,
    ) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        match self.store.start_append_at(chain.volume, version, vec![statement]) {
            Ok(durable) => Box::pin(durable),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    fn append_drop(
        &self,
        chain: &Chain,
        snapshot: Version,
    ) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        self.append_snapshot_record(chain, chain.last.get(), BlockWrite::SnapshotDropped { snapshot })
    }

    /// Makes the replica's snapshots after `after`, up to and including `through`, match `list`.
    pub(super) async fn reconcile(
        &self,
        chain: &Rc<Chain>,
        after: Option<Version>,
        through: Option<Version>,
        list: Vec<SnapshotEntry>,
    ) {
        if !mutant::is(Mutant::SnapshotNotReconciled)
            && let Err(reason) = self.try_reconcile(chain, after, through, &list).await
        {
            return self.fail(chain, reason);
        }
        if through.is_none() && !chain.has_ended.get() {
            let (volume, stream) = (chain.volume, chain.stream);
            let coverage = Coverage::Partial(self.coverage(volume).steps(chain.last.get()));
            (chain.answer)(FromReplica::Reconciled { volume, stream, coverage });
        }
    }

    async fn try_reconcile(
        &self,
        chain: &Rc<Chain>,
        after: Option<Version>,
        through: Option<Version>,
        list: &[SnapshotEntry],
    ) -> Result<(), ReplicaFailure> {
        let volume = chain.volume;
        let own = self.store.snapshots(volume)?;
        let is_meant = |version: Version| {
            after.is_none_or(|after| version > after) && through.is_none_or(|through| version <= through)
        };
        let listed = |version: Version| find(list, version);
        let unlisted =
            own.iter().filter(|known| Some(known.version) > after && listed(known.version).is_none());
        let given_up = self.snapshots_to_set_aside(chain, unlisted).await.ok_or(ReplicaFailure::Records)?;
        // This lowers the coverage, after which no snapshot would count as complete enough to be set aside.
        if after.is_none() && given_up.is_empty() {
            self.discard_damaged_map(chain).await?;
        }
        let missing: Vec<&SnapshotEntry> =
            list.iter().filter(|entry| find(&own, entry.version).is_none()).collect();
        // Do this before the recorded coverage is lowered, because only complete snapshots are set aside. One that
        // appears in a later part of the list is returned to the volume then.
        let set_aside = |(version, record): &(Version, SnapshotRecord)| {
            let record = record.encode_aside(version.epoch).into();
            self.append_snapshot_record(chain, *version, BlockWrite::Snapshot { record })
        };
        let mut statements: Vec<_> = given_up.iter().map(set_aside).collect();
        // A replica that has passed a snapshot's version must have had that snapshot.
        let had = |entry: &&SnapshotEntry| entry.version.is_covered_by(chain.last.get());
        let is_any_late = missing.iter().any(had);
        if is_any_late && !self.store.takes_late_snapshots(volume) {
            return Err(ReplicaFailure::Records);
        }
        if is_any_late
            && !mutant::is(Mutant::VoidDropCounts)
            && !self.save(volume, |_| Some(Coverage::through(Version::default())), Some(chain)).await
        {
            return Err(ReplicaFailure::Records);
        }
        // Create before deleting, so that the blocks that these snapshots reference are kept.
        statements.extend(missing.iter().map(|entry| self.create(chain, entry)));
        if through.is_none() {
            let unlisted = chain.kept.unlisted.take();
            statements.extend(unlisted.into_iter().map(|version| self.append_drop(chain, version)));
        }
        let is_given_up = |version: Version| given_up.iter().any(|(aside, _)| *aside == version);
        for known in own.iter().filter(|known| is_meant(known.version) && !is_given_up(known.version)) {
            let is_taken = chain.kept.taken.get() == Some(known.version);
            let is_kept = SnapshotRecord::is_before_resync(&known.record);
            let has_taken = chain.kept.taken.get().is_some();
            match listed(known.version) {
                Some(entry) if entry.record == known.record => {}
                Some(entry) => statements.push(self.create(chain, entry)),
                None if is_taken && !is_kept => {
                    statements.push(self.append_snapshot_record(
                        chain,
                        known.version,
                        self.pre_resync_record(),
                    ));
                    chain.kept.all.borrow_mut().push(known.version);
                }
                None if is_taken || (is_kept && !has_taken) => {
                    chain.kept.all.borrow_mut().push(known.version);
                }
                None if through.is_some() => chain.kept.unlisted.borrow_mut().push(known.version),
                None => statements.push(self.append_drop(chain, known.version)),
            }
        }
        try_join_all(statements).await?;
        // A later part of the list may have returned the snapshots that were set aside.
        if through.is_none() && chain.kept.suspects.borrow().is_empty() {
            self.discard_damaged_map(chain).await?;
        }
        if mutant::is(Mutant::KeptStateDroppedEarly) {
            self.delete_pre_resync_snapshots(chain).await?;
        }
        Ok(())
    }

    /// Has the resync compare every block for which the local map is damaged. A snapshot that is set aside has no other copy to
    /// be compared with, so its volume keeps the damage.
    async fn discard_damaged_map(&self, chain: &Chain) -> Result<(), ReplicaFailure> {
        let (volume, suspect) = (chain.volume, self.store.suspect_blocks(chain.volume));
        if suspect.is_empty() || !self.store.set_aside(volume).is_empty() {
            return Ok(());
        }
        let lowered = |coverage: &Coverage| {
            Some(
                suspect
                    .iter()
                    .fold(coverage.clone(), |coverage, blocks| coverage.without(blocks, chain.last.get())),
            )
        };
        // The save may wait for merges. Until it ends, `Replicas::discard_damaged_map` must stay free to unblock them.
        self.save(volume, lowered, Some(chain)).await.then_some(()).ok_or(ReplicaFailure::Records)?;
        chain.kept.suspects.replace(suspect.clone());
        let is_ready = self.store.discard_damaged_map(volume, suspect).await;
        is_ready.then_some(()).ok_or(ReplicaFailure::Records)
    }

    /// Ends the suspicion that [`Self::discard_damaged_map`] began, once this stream's resync is complete. Fails if more damage was
    /// found meanwhile, so that the next resync compares those blocks before the replica counts as in sync.
    async fn trust_map(&self, chain: &Chain) -> Result<(), ReplicaFailure> {
        let (compared, suspect) =
            (chain.kept.suspects.borrow().clone(), self.store.suspect_blocks(chain.volume));
        if suspect.is_empty() || !self.store.set_aside(chain.volume).is_empty() {
            return Ok(());
        }
        suspect
            .iter()
            .all(|blocks| compared.contains(blocks))
            .then_some(())
            .ok_or(ReplicaFailure::Records)?;
        Ok(self.store.trust_map(chain.volume).await?)
    }

    fn create(
        &self,
        chain: &Chain,
        entry: &SnapshotEntry,
    ) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        let record: Bytes = entry.record.clone();
        self.append_snapshot_record(chain, entry.version, BlockWrite::Snapshot { record })
    }

    /// Deletes the pre-resync snapshots, which are no longer needed.
    async fn delete_pre_resync_snapshots(&self, chain: &Chain) -> Result<(), StoreError> {
        chain.kept.spared.set(None);
        let all = chain.kept.all.take();
        let dropped = all.into_iter().map(|version| self.append_drop(chain, version));
        try_join_all(dropped).await.map(drop)
    }

    /// Frees space for the resync by deleting the pre-resync snapshots and those already due for deletion.
    fn free_space_for_resync(&self, chain: &Chain) {
        chain.kept.spared.set(None);
        for version in chain.kept.all.take().into_iter().chain(chain.kept.unlisted.take()) {
            // The append completes without being awaited.
            drop(self.append_drop(chain, version));
        }
    }

    /// Starts appending the content that blocks had in a snapshot.
    pub(super) async fn start_history(
        &self,
        chain: &Rc<Chain>,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<LocalBoxFuture<'static, Result<(), StoreError>>, ReplicaFailure> {
        if version > chain.last.get() || writes.is_empty() {
            return Err(ReplicaFailure::Protocol);
        }
        let mut durable = Vec::new();
        for (version, writes) in self.appends_preserving_set_aside(chain.volume, version, writes).await? {
            durable.push(self.store.start_append_at(chain.volume, version, writes)?);
        }
        Ok(Box::pin(async move { try_join_all(durable).await.map(drop) }))
    }

    /// Deletes the snapshots that a resync has not fully copied, before this replica's data becomes the volume. The
    /// other node may have complete copies of them.
    pub(super) async fn drop_incomplete(&self, volume: VolumeId) {
        let coverage = self.coverage(volume);
        if coverage == Coverage::Whole || mutant::is(Mutant::IncompleteAdopted) {
            return;
        }
        let latest = self.held(volume).latest;
        let complete_through = coverage.complete_through(latest);
        let is_incomplete = |entry: &SnapshotEntry| {
            !entry.version.before().is_covered_by(complete_through)
                && !SnapshotRecord::is_before_resync(&entry.record)
        };
        let own = self.store.snapshots(volume).unwrap_or_default();
        for SnapshotEntry { version: snapshot, .. } in own.into_iter().filter(is_incomplete) {
            let drop = vec![BlockWrite::SnapshotDropped { snapshot }];
            if let Ok(dropped) = self.store.start_append_at(volume, latest, drop) {
                // A snapshot that a clone depends on is kept.
                let _ = dropped.await;
            }
        }
    }

    /// Reports the local changes that `since` does not cover, in a snapshot or the current view.
    pub(super) async fn report(
        &self,
        chain: &Rc<Chain>,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
    ) {
        let (volume, stream) = (chain.volume, chain.stream);
        let reported = match at {
            None => self.store.changed_since(volume, since, from, MAX_REPORTED_RUNS).await,
            Some(at) => self.report_at(chain, since, at, from).await,
        };
        match reported {
            Ok(_) if chain.has_ended.get() => {}
            Ok(changes) => {
                (chain.answer)(FromReplica::Reported { volume, stream, from, changes });
            }
            Err(error) => chain.fail(error.into()),
        }
    }

    async fn report_at(
        &self,
        chain: &Chain,
        since: Version,
        at: Version,
        from: BlockAddress,
    ) -> Result<Changes, StoreError> {
        let volume = chain.volume;
        if self.store.snapshot_versions(volume)?.binary_search(&at).is_err() {
            // The snapshot's creation preceded this request, but may not have settled yet.
            self.store.flush().await?;
        }
        match self.store.changed_between(volume, since, at, from, MAX_REPORTED_RUNS).await {
            // Deleted since the request was sent. The source notices that before it uses the reply.
            Err(StoreError::NoSuchSnapshot { .. }) => Ok(Changes::default()),
            reported => reported,
        }
    }
}

/// Finds the entry of `version` in a list sorted by version.
fn find(entries: &[SnapshotEntry], version: Version) -> Option<&SnapshotEntry> {
    let index = entries.binary_search_by_key(&version, |entry| entry.version);
    index.ok().map(|index| &entries[index])
}

/// Maximum runs in a report, which is then about 20 KiB.
const MAX_REPORTED_RUNS: usize = 512;
