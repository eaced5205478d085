//! Lookups in the tree, each compared with the model at the moment it completes.

use super::*;

/// What the model finds; its lookups never wait.
fn of_model(model: &MemoryMap, lineage: &Lineage, address: u64) -> Option<(VolumeId, MapEntry)> {
    let found = Rc::new(RefCell::new(None));
    let into = found.clone();
    let looking =
        model.look_up(lineage, BlockAddress(address), 1, move |_, shown| *into.borrow_mut() = shown);
    futures::FutureExt::now_or_never(looking).unwrap().unwrap();
    found.borrow_mut().take()
}

/// Leaves results as an I/O thread does: by a searcher that may be outdated, and for more or fewer blocks than the lookup has.
fn search_ahead(world: &World_, lineage: &Lineage, blocks: std::ops::Range<u64>) {
    let mut searcher = world.searcher.borrow_mut();
    if world.random.coin() {
        *searcher = Some(world.tree().borrow().searcher(lineage));
    }
    if let Some(searcher) = searcher.as_ref().filter(|_| world.random.below(4) > 0) {
        searcher.search(&(blocks.start..blocks.end + world.random.below(4) - 1));
    }
}

/// Runs a lookup and compares it when it completes. Returns whether it failed.
pub(super) async fn look_up(world: Rc<World_>, may_fail: bool) -> bool {
    let (lineage, address, incarnation) = (world.lineage(), world.address(), *world.incarnation.borrow());
    let count = 1 + world.random.below(6 << world.random.below(4));
    let is_current = |world: &World_| *world.incarnation.borrow() == incarnation && world.is_there(&lineage);
    let tree = world.tree();
    match world.random.below(4) {
        0 => {
            let looking = tree.borrow().run_from(&lineage, BlockAddress(address));
            match looking.await {
                Ok((length, mapped)) if is_current(&world) => {
                    for block in address..address + length.min(300) {
                        let shown = of_model(&world.model.borrow(), &lineage, block);
                        let is_mapped = shown.is_some_and(|(_, entry)| entry.value.is_mapped());
                        assert_eq!(is_mapped, mapped, "run of {lineage:?} from {address}, block {block}");
                    }
                }
                Ok(_) => {}
                Err(error) => assert!(may_fail && matches!(error, StoreError::Medium { .. }), "{error:?}"),
            }
            false
        }
        1 => {
            let Some(view) = lineage.views().next() else { return false };
            let version = {
                let shown = of_model(&world.model.borrow(), &Lineage::new(view, Vec::new()), address);
                shown.map_or(version(1), |(_, entry)| entry.version)
            };
            let looking = tree.borrow().look_up_version(view.volume, BlockAddress(address), version);
            let found = looking.await;
            if is_current(&world) && !may_fail {
                let model = world.model.borrow();
                let expected = model.look_up_version(view.volume, BlockAddress(address), version);
                let expected = futures::FutureExt::now_or_never(expected).unwrap().unwrap();
                let owner = |entry: Option<MapEntry>| entry.map(|entry| (view.volume, entry));
                world.compare("one version", owner(expected), owner(found.unwrap()));
            }
            if is_current(&world) && !may_fail {
                look_up_extent(&world, view.volume, address..address + count, version).await;
            }
            false
        }
        _ => {
            let shown = Rc::new(RefCell::new(0));
            let (counter, inner) = (shown.clone(), world.clone());
            let of = lineage.clone();
            search_ahead(&world, &lineage, address..address + count);
            let looking =
                tree.borrow().look_up(&lineage, BlockAddress(address), count, move |block, found| {
                    *counter.borrow_mut() += 1;
                    if *inner.incarnation.borrow() == incarnation && inner.is_there(&of) {
                        let expected = of_model(&inner.model.borrow(), &of, block.0);
                        inner.compare(&format!("block {block:?} of {of:?}"), expected, found);
                    }
                });
            match looking.await {
                Ok(()) => assert_eq!(*shown.borrow(), count),
                Err(error) => {
                    assert!(may_fail && matches!(error, StoreError::Medium { .. }), "{error:?}");
                    return true;
                }
            }
            false
        }
    }
}

/// Looks up one version of consecutive blocks, as the cleaner does. It is compared if nothing has changed meanwhile.
async fn look_up_extent(world: &World_, volume: VolumeId, blocks: std::ops::Range<u64>, version: Version) {
    let changes = || (*world.incarnation.borrow(), world.log.borrow().len());
    let identity =
        |address| gemel_base::units::BlockIdentity { volume, address: BlockAddress(address), version };
    let (before, looking) =
        (changes(), world.tree().borrow().look_up_versions(blocks.clone().map(identity).collect()));
    let found = looking.await;
    if changes() != before {
        return;
    }
    for (address, found) in blocks.zip(found.unwrap()) {
        let expected = world.model.borrow().look_up_version(volume, BlockAddress(address), version);
        let expected = futures::FutureExt::now_or_never(expected).unwrap().unwrap();
        world.compare(
            "an extent",
            expected.map(|entry| (volume, entry)),
            found.map(|(entry, _)| (volume, entry)),
        );
    }
}

pub(super) async fn changed_since(world: &Rc<World_>) {
    let volumes = world.volumes.borrow().clone();
    let ids: Vec<VolumeId> = volumes.keys().copied().collect();
    let volume = ids[world.random.index(ids.len())];
    let state = &volumes[&volume];
    let since = version(world.random.below(state.newest + 2));
    let at = match state.snapshots.first() {
        Some(snapshot) if world.random.coin() => *snapshot,
        _ => Version::GREATEST,
    };
    let limit = 1 + world.random.index(50);
    let mut expected = BTreeMap::new();
    let mut next = Some(BlockAddress(0));
    while let Some(from) = next {
        let changes = world.model.borrow().changed_since(volume, since, at, from, limit);
        let changes = futures::FutureExt::now_or_never(changes).unwrap().unwrap();
        for run in &changes.runs {
            (0..run.count).for_each(|n| {
                expected.insert(run.address.0 + n, (run.version, run.is_mapped));
            });
        }
        next = changes.next;
    }
    let (mut next, mut behind, mut runs) = (Some(BlockAddress(0)), 0, Vec::new());
    while let Some(from) = next {
        let asked = world.tree().borrow().changed_since(volume, since, at, from, limit);
        let changes = asked.await.unwrap();
        for run in changes.runs {
            assert!(run.address >= from && run.address.0 >= behind && run.count > 0);
            behind = run.end().0;
            runs.push(run);
        }
        assert!(changes.next.is_none_or(|next| next > from && next.0 >= behind));
        next = changes.next;
    }
    for run in runs {
        let known: Vec<u64> =
            expected.range(run.address.0..run.end().0).map(|(address, _)| *address).collect();
        assert!(!run.is_mapped || known.len() as u64 == run.count, "{run:?} is not in {known:?}");
        for address in known {
            assert_eq!(expected.remove(&address), Some((run.version, run.is_mapped)), "{address}");
        }
    }
    let is_forgotten = |(version, is_mapped): &(Version, bool)| !is_mapped && version.sequence <= state.floor;
    assert!(expected.values().all(is_forgotten), "since {since:?} at {at:?} not found: {expected:?}");
}

/// Compares the history of blocks. Holes may be purged, or recorded over no data.
pub(super) async fn history_since(world: &Rc<World_>) {
    let volumes = world.volumes.borrow().clone();
    for (volume, state) in &volumes {
        let (since, from) = (version(world.random.below(state.newest + 2)), BlockAddress(world.address()));
        let asked = world.tree().borrow().history_since(*volume, since, from, 50);
        let found = asked.await.unwrap();
        let model = world.model.borrow().history_since(*volume, since, from, 50);
        let expected = futures::FutureExt::now_or_never(model).unwrap().unwrap();
        let data = |(entries, until): &(Vec<ChangedRun>, BlockAddress)| {
            (entries.iter().copied().filter(|entry| entry.is_mapped).collect::<Vec<_>>(), *until)
        };
        assert_eq!(data(&found), data(&expected), "of {volume:?} since {since:?}");
        let is_left = |entry: &&ChangedRun| !entry.is_mapped && entry.version.sequence > state.floor;
        assert!(
            expected.0.iter().filter(is_left).all(|hole| found.0.contains(hole)),
            "{found:?}, {expected:?}"
        );
    }
}
