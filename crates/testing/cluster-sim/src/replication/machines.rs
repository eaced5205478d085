//! Starts and crashes the machines of both sites, and runs work in their processes.

use super::*;
use gemel_replication::roles;

impl Sites {
    /// Gives each process of the pair its replicator.
    pub(super) async fn start_replicators(self: Rc<Self>) {
        loop {
            for node in (0..2).filter(|node| self.replicator(*node).is_none()) {
                if let Some(incarnation) =
                    self.cluster.incarnation(node).filter(|incarnation| incarnation.data().is_some())
                {
                    self.start_replicator(node, incarnation.world.clone());
                }
            }
            self.cluster.clock.sleep(micros(1000)).await;
        }
    }

    pub(super) fn start_replicator(self: &Rc<Self>, place: usize, world: Rc<World>) {
        let node = if place == THIRD { "d" } else { NAMES[place] }.parse().unwrap();
        let site = SimSite { sites: self.clone(), place, node, world: world.clone() };
        let replicator = Replicator::new(site, world.clone(), SECOND, Activities::default());
        world.spawn(Box::pin(replicator.clone().run()));
        let follower = replicator.clone();
        world.spawn(Box::pin(async move {
            loop {
                follower.site().world.sleep(SECOND).await;
                follower.follow_policies().await;
            }
        }));
        self.replicators[place].replace(Some(replicator));
    }

    pub(super) fn crash(&self, place: usize) {
        if place != THIRD {
            self.cluster.crash(place);
        } else if self.third.crash() {
            self.cluster.trace(|| "the third site loses power".to_owned());
            self.cluster.count_event("crashes of the third site");
        }
    }

    pub(super) fn restart(self: &Rc<Self>, is_third: bool) -> Result<(), String> {
        if !is_third {
            return (0..2).try_for_each(|node| self.cluster.start(node));
        }
        if self.third.world.borrow().is_none() {
            let (sites, world) = (self.clone(), self.cluster.executor.world("d"));
            self.third.world.replace(Some(world.clone()));
            world.clone().spawn(Box::pin(async move {
                sites.third.open(&world).await;
                sites.start_replicator(THIRD, world);
            }));
        }
        Ok(())
    }

    pub(super) fn repair_remote(self: &Rc<Self>) {
        self.is_linked.set(true);
        self.is_full.set(false);
        self.pressure.set(Pressure::None);
        self.restart(true).unwrap();
    }

    pub(super) async fn repair(self: &Rc<Self>) -> Result<(), String> {
        self.has_faults.set(false);
        // A crash may just have been decided.
        self.cluster.clock.sleep(micros(1000)).await;
        self.repair_remote();
        heal(&self.cluster).await
    }

    pub(super) fn replicator(&self, place: usize) -> Option<SimReplicator> {
        self.replicators[place].borrow().clone().filter(|replicator| replicator.site().world.is_alive())
    }

    pub(super) fn world(&self, place: usize) -> Option<Rc<World>> {
        if place == THIRD {
            self.third.world.borrow().clone()
        } else {
            Some(self.cluster.incarnation(place)?.world.clone())
        }
    }

    pub(super) fn server(&self, is_third: bool, id: VolumeId) -> Option<usize> {
        if is_third { Some(THIRD) } else { self.cluster.server(id) }
    }

    pub(super) fn volume_at(&self, place: usize, id: VolumeId) -> Option<SimVolume> {
        if place == THIRD {
            return self.third.volume(id);
        }
        let device = self.cluster.incarnation(place)?.data()?.luns.borrow().get(&id)?.unit.device()?;
        Some(device.volume().clone())
    }

    pub(super) fn state_of<T>(&self, is_third: bool, look: impl FnOnce(&ControlState) -> T) -> T {
        look(&if is_third { &self.third.state } else { &self.cluster.newest_state }.borrow())
    }

    pub(super) fn id(&self, is_third: bool, index: usize) -> Option<VolumeId> {
        self.state_of(is_third, |state| Some(state.volume(&name(index))?.id))
    }

    /// The volume that receives what is sent to a site: the one of that name or, if that is a source, its incoming copy.
    pub(super) fn receiver(&self, is_third: bool, index: usize) -> Option<VolumeId> {
        let id = self.id(is_third, index)?;
        self.state_of(is_third, |state| {
            let copy = state.clones(id).map(|clone| clone.id).find(|clone| state.is_replica(*clone));
            let has_point = |id| {
                state.replication(id).and_then(Replication::shown).is_some_and(|point| point.cut.is_some())
            };
            match state.replication(id)?.source() {
                // A transfer that began before the volume was accepted ends in its copy, which a promotion then takes.
                None => copy.filter(|copy| has_point(*copy) && !has_point(id)).or(Some(id)),
                Some(_) => copy,
            }
        })
    }

    pub(super) fn record(&self, is_third: bool, index: usize) -> Option<Replication> {
        self.state_of(is_third, |state| state.replication(state.volume(&name(index))?.id).cloned())
    }

    /// Waits until the records of both volumes satisfy a condition, and restarts that site's machines meanwhile.
    pub(super) async fn until(
        self: &Rc<Self>,
        what: &str,
        is_third: bool,
        is_met: impl Fn(&Replication) -> bool,
    ) -> Result<(), String> {
        let condition = || {
            self.restart(is_third).unwrap();
            (0..2).all(|index| self.record(is_third, index).is_some_and(|replication| is_met(&replication)))
        };
        let records = || [0, 1].map(|index| self.record(is_third, index));
        self.cluster
            .until(what, 5000, condition)
            .await
            .map_err(|problem| format!("{problem} {:?}", records()))
    }

    /// Runs `work` in a process. `None` if it fails or the process ends.
    pub(super) async fn on<T: 'static>(
        &self,
        place: usize,
        work: impl Future<Output = Option<T>> + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.world(place)?.spawn(Box::pin(async move { drop(done.send(work.await)) }));
        result.await.ok()?
    }

    pub(super) async fn on_volume<T: 'static>(
        &self,
        is_third: bool,
        index: usize,
        work: impl AsyncFnOnce(SimVolume) -> Option<T> + 'static,
    ) -> Option<T> {
        self.on_id(is_third, self.id(is_third, index)?, work).await
    }

    pub(super) async fn on_id<T: 'static>(
        &self,
        is_third: bool,
        id: VolumeId,
        work: impl AsyncFnOnce(SimVolume) -> Option<T> + 'static,
    ) -> Option<T> {
        let place = self.server(is_third, id)?;
        let volume = self.volume_at(place, id)?;
        self.on(place, async move { Box::pin(work(volume)).await }).await
    }

    /// Gives up on a machine that is paused or has no quorum.
    pub(super) async fn briefly<T>(&self, work: impl Future<Output = Option<T>>) -> Option<T> {
        match futures::future::select(Box::pin(work), self.cluster.clock.sleep(SECOND * 3)).await {
            futures::future::Either::Left((result, _)) => result,
            futures::future::Either::Right(_) => None,
        }
    }

    /// Reads two volumes, each from a snapshot or not.
    pub(super) async fn read(
        &self,
        is_third: bool,
        views: [(VolumeId, Option<Version>); 2],
    ) -> Option<[Contents; 2]> {
        let read = async |(id, at): (VolumeId, Option<Version>)| {
            let read = async move |volume: SimVolume| {
                volume.pin(at);
                Some(contents_of(&volume.read(0, BLOCKS * 8).await.ok()?))
            };
            self.briefly(self.on_id(is_third, id, read)).await
        };
        Some([read(views[0]).await?, read(views[1]).await?])
    }

    /// The current contents of a site's two volumes.
    pub(super) async fn contents(self: &Rc<Self>, is_third: bool) -> Result<[Contents; 2], String> {
        loop {
            self.restart(is_third)?;
            match self.read(is_third, [0, 1].map(|index| (self.id(is_third, index).unwrap(), None))).await {
                Some(contents) => return Ok(contents),
                None => self.cluster.clock.sleep(SECOND).await,
            }
        }
    }

    /// The contents of all snapshots of a volume.
    pub(super) async fn snapshot_contents(&self, is_third: bool, id: VolumeId) -> Vec<Contents> {
        let read_all = async |volume: SimVolume| {
            let mut all = Vec::new();
            for (version, _) in volume.snapshots().await.ok()? {
                all.push(contents_of(&volume.read_unpinned(Some(version), 0..BLOCKS).await.ok()?));
            }
            Some(all)
        };
        loop {
            match self.on_id(is_third, id, read_all).await {
                Some(all) => return all,
                None => self.cluster.clock.sleep(SECOND).await,
            }
        }
    }

    /// Requests a transfer, if a node can take the request now.
    pub(super) async fn request(&self, is_third: bool) {
        let place = if is_third { THIRD } else { self.cluster.random.index(2) };
        let (Some(replicator), verifies) = (self.replicator(place), self.cluster.random.below(10) == 0)
        else {
            return;
        };
        self.briefly(self.on(place, async move {
            replicator.perform(|draft| roles::run(draft, &name(0), verifies)).await.ok()
        }))
        .await;
    }

    /// Repeats an administrator's act until it succeeds.
    pub(super) async fn act<T: 'static>(
        self: &Rc<Self>,
        is_third: bool,
        act: impl AsyncFnOnce(SimReplicator) -> Result<T, Failure> + Clone + 'static,
    ) -> Result<T, String> {
        let mut last = None;
        for _ in 0..300 {
            self.restart(is_third)?;
            let (place, act) = (if is_third { THIRD } else { self.cluster.random.index(2) }, act.clone());
            if let Some(replicator) = self.replicator(place) {
                match self.on(place, async move { Some(Box::pin(act(replicator)).await) }).await {
                    Some(Ok(result)) => return Ok(result),
                    failed => last = failed.and_then(Result::err),
                }
            }
            self.cluster.clock.sleep(SECOND).await;
        }
        Err(format!("an act keeps failing: {last:?}"))
    }
}
