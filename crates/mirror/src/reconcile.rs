//! The replica's side of bringing snapshots up to date: its list becomes that of the source before anything else of
//! the stream is taken, and history takes its place under older versions.
//!
//! **The kept state.** A replica that was whole takes a snapshot of what it has, at its latest version, before the
//! first write behind the gap: its last consistent state, until the resync is complete. It is not in the source's list
//! and is spared by all reconciling, also of later streams, by its kind. Where the source has a snapshot at that version
//! itself, it becomes the kept state when the source drops it. When space is short it goes first.
//!
//! **What the coverage says of snapshots.** "Everything through a version" includes what the views at all snapshots show
//! of it. So when one has to be made here that this replica has had (it dropped it, in an epoch that is void), nothing counts
//! any more: everything is compared, and copied as far as it differs. Who dropped it may have given up any entry that only
//! this snapshot showed; and to compare from an older snapshot on is not enough, as the source may have forgotten holes
//! behind it (docs/protocol.md).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures::future::{LocalBoxFuture, try_join_all};

use super::coverage::Coverage;
use super::message::{FromReplica, ReplicaFailure};
use super::mutant::{self, Mutant};
use super::replica::{Chain, MOST_REPORTED_RUNS, Shared};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::{
    BlockWrite, ChangeLog, Changes, SnapshotEntry, SnapshotStore, StoreError, rollback_of,
};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// What a stream has to do with snapshots that are not the source's.
#[derive(Default)]
pub(super) struct Kept {
    /// What the replica had when this stream joined, being whole.
    taken: Cell<Option<Version>>,
    /// The same, while it is needed and the source may have a snapshot there that it drops.
    spared: Cell<Option<Version>>,
    /// All such snapshots that there are.
    all: RefCell<Vec<Version>>,
    /// Snapshots that the parts of the source's list so far do not have. They go with the last part: a store that was
    /// prepared for a late snapshot, which may come in any of them, is so only until one is dropped.
    unlisted: RefCell<Vec<Version>>,
}

impl<S: SnapshotStore + ChangeLog + 'static> Shared<S> {
    /// Takes the kept state, if this replica has one: its record still says that it is whole. Behind a resync that was broken off,
    /// finds it among the source's snapshots, where it was one of them.
    pub(super) async fn keep_state(&self, chain: &Chain) {
        let (volume, latest) = (chain.volume, chain.last.get());
        let coverage = self.records.coverage(volume);
        if coverage != Coverage::Whole {
            let had = coverage.least(latest);
            let own = self.store.snapshots(volume).unwrap_or_default();
            let is_other = |entry: &SnapshotEntry| {
                SnapshotRecord::is_before_resync(&entry.record) || rollback_of(&entry.record).is_some()
            };
            // A replica that was killed does not answer for its newest version. Where that is a snapshot, it shows what was before.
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
            // A view is not what the volume shows then; and the mark goes when the source is done.
            Ok(own) if own.iter().any(is_rollback) && !mutant::is(Mutant::KeptStateInRollback) => false,
            Ok(own) if own.iter().chain(&self.store.set_aside(volume)).any(is_there) => true,
            Ok(_) => self.append_statement(chain, latest, self.kept_record()).await.is_ok(),
            Err(_) => false,
        };
        // Without it, the resync goes on all the same: redundancy comes first.
        chain.kept.taken.set(is_taken.then_some(latest));
        chain.kept.spared.set(chain.kept.taken.get());
    }

    /// What is to be taken for a write of the source: where it drops the snapshot that is the kept state, that stays.
    pub(super) fn spare_kept(&self, chain: &Chain, writes: Vec<BlockWrite>) -> Vec<BlockWrite> {
        match writes[..] {
            [BlockWrite::SnapshotDropped { snapshot }] if chain.kept.spared.get() == Some(snapshot) => {}
            _ => return writes,
        }
        chain.kept.all.borrow_mut().extend(chain.kept.spared.take());
        // It goes on by itself.
        drop(self.append_statement(chain, chain.kept.taken.get().unwrap_or_default(), self.kept_record()));
        // There is no such snapshot: the log says that this version has come.
        vec![BlockWrite::SnapshotDropped { snapshot: Version::default() }]
    }

    fn kept_record(&self) -> BlockWrite {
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

    fn append_statement(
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
        self.append_statement(chain, chain.last.get(), BlockWrite::SnapshotDropped { snapshot })
    }

    /// Makes the replica's snapshots behind `after`, through `through`, those of `list`.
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
        let given_up = self.given_up(chain, unlisted).await.ok_or(ReplicaFailure::Records)?;
        let missing: Vec<&SnapshotEntry> =
            list.iter().filter(|entry| find(&own, entry.version).is_none()).collect();
        // Before the record says that less is here: only what is complete is set aside. One that is in a later part of the list is made
        // the volume's again by that.
        let set_aside = |(version, record): &(Version, SnapshotRecord)| {
            let record = record.encode_aside(version.epoch).into();
            self.append_statement(chain, *version, BlockWrite::Snapshot { record })
        };
        let mut statements: Vec<_> = given_up.iter().map(set_aside).collect();
        // Whoever has come past the version of a snapshot has had it.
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
        // Before others are dropped: what these show stays then.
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
                    statements.push(self.append_statement(chain, known.version, self.kept_record()));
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
        if mutant::is(Mutant::KeptStateDroppedEarly) {
            self.drop_kept(chain).await?;
        }
        Ok(())
    }

    fn create(
        &self,
        chain: &Chain,
        entry: &SnapshotEntry,
    ) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        let record: Bytes = entry.record.clone();
        self.append_statement(chain, entry.version, BlockWrite::Snapshot { record })
    }

    /// The kept state is not needed any more.
    pub(super) async fn drop_kept(&self, chain: &Chain) -> Result<(), StoreError> {
        chain.kept.spared.set(None);
        let all = chain.kept.all.take();
        let dropped = all.into_iter().map(|version| self.append_drop(chain, version));
        try_join_all(dropped).await.map(drop)
    }

    /// Gives up the kept state, and what is to go anyway, so that the resync finds space.
    pub(super) fn shed_kept(&self, chain: &Chain) {
        chain.kept.spared.set(None);
        for version in chain.kept.all.take().into_iter().chain(chain.kept.unlisted.take()) {
            // It goes on by itself.
            drop(self.append_drop(chain, version));
        }
    }

    /// Takes what blocks were at a snapshot.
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
        for (version, writes) in self.spare_aside(chain.volume, version, writes).await? {
            durable.push(self.store.start_append_at(chain.volume, version, writes)?);
        }
        Ok(Box::pin(async move { try_join_all(durable).await.map(drop) }))
    }

    /// Drops the snapshots that a resync has not brought in full, before what is here becomes the volume: the other node may have
    /// them whole.
    pub(super) async fn drop_incomplete(&self, volume: VolumeId) {
        let coverage = self.coverage(volume);
        if coverage == Coverage::Whole || mutant::is(Mutant::IncompleteAdopted) {
            return;
        }
        let latest = self.held(volume).latest;
        let complete_through = coverage.least(latest);
        let is_incomplete = |entry: &SnapshotEntry| {
            !entry.version.before().is_covered_by(complete_through)
                && !SnapshotRecord::is_before_resync(&entry.record)
        };
        let own = self.store.snapshots(volume).unwrap_or_default();
        for SnapshotEntry { version: snapshot, .. } in own.into_iter().filter(is_incomplete) {
            let drop = vec![BlockWrite::SnapshotDropped { snapshot }];
            if let Ok(dropped) = self.store.start_append_at(volume, latest, drop) {
                // One that a clone needs stays.
                let _ = dropped.await;
            }
        }
    }

    /// Tells what is here that `since` does not cover, in the view at a snapshot or now.
    pub(super) async fn report(
        &self,
        chain: &Rc<Chain>,
        since: Version,
        at: Option<Version>,
        from: BlockAddress,
    ) {
        let (volume, stream) = (chain.volume, chain.stream);
        let reported = match at {
            None => self.store.changed_since(volume, since, from, MOST_REPORTED_RUNS).await,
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
            // Its statement came before this question, and may not have settled.
            self.store.flush().await?;
        }
        match self.store.changed_between(volume, since, at, from, MOST_REPORTED_RUNS).await {
            // Dropped since it was asked for: the source sees that before it uses the answer.
            Err(StoreError::NoSuchSnapshot { .. }) => Ok(Changes::default()),
            reported => reported,
        }
    }
}

/// Of entries in the order of their versions, that of one.
fn find(entries: &[SnapshotEntry], version: Version) -> Option<&SnapshotEntry> {
    let index = entries.binary_search_by_key(&version, |entry| entry.version);
    index.ok().map(|index| &entries[index])
}
