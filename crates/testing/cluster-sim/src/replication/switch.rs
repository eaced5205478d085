//! Moves a platform between the sites. The oracles:
//! - under any faults, a switch ends by itself, and the new site has exactly the disks that the old one had;
//! - the old site is no longer writable when the new one promotes;
//! - if either site is lost in any phase, one promotion starts the machines with the newest data that is left.

use super::platform::{Disks, create, labelled, selection};
use super::*;
use gemel_cluster::state::third_site::SwitchPhase::{self, *};
use gemel_model::conditions::Observations;
use gemel_replication::Site;
use gemel_replication::switch::{SwitchRequest, cancellation, jobs};

/// How the machines came to the site that they leave.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Story {
    PlannedMove,
    PlannedReturn,
    Failback,
}

#[test]
fn either_site_may_be_lost_at_every_step_of_a_planned_move() {
    lose_each(Story::PlannedMove);
}

#[test]
fn either_site_may_be_lost_at_every_step_of_a_planned_return() {
    lose_each(Story::PlannedReturn);
}

#[test]
fn either_site_may_be_lost_at_every_step_of_a_failback() {
    lose_each(Story::Failback);
}

#[test]
fn a_cancelled_switch_gives_the_disks_back_and_ends_the_consent() {
    with_sites(1, true, async |sites| {
        sites.prepare(Story::PlannedMove).await?;
        let expected = sites.switch_until(false, Closed).await?.pop();
        sites
            .act(false, async |replicator| {
                replicator
                    .site()
                    .change(replicator.site().state(|state| cancellation(state, LABEL).unwrap()))
                    .await
            })
            .await?;
        sites.reach(true, Cancelled).await?;
        assert!(
            sites.writable_disks(false) == 3
                && sites.writable_disks(true) == 0
                && Some(sites.disks(false).await?) == expected
        );
        Ok(())
    })
    .unwrap();
}

#[test]
fn a_switch_in_the_wrong_direction_overwrites_no_promoted_disk() {
    with_sites(1, true, async |sites| {
        sites.prepare(Story::Failback).await?;
        let expected = sites.disks(true).await?;
        sites.start_switch(false).await?;
        sites.cluster.clock.sleep(SECOND * 20).await;
        assert!(
            sites.phase(false) == Some(Offered)
                && sites.writable_disks(true) == 3
                && sites.disks(true).await? == expected
        );
        Ok(())
    })
    .unwrap();
}

fn lose_each(story: Story) {
    let old = story != Story::PlannedMove;
    let phases = [Offered, Sending, Stopping, Closed, HandedOver, Promoting, Reversing, Done];
    for (phase, survivor) in phases.into_iter().flat_map(|phase| [(phase, false), (phase, true)]) {
        println!("{phase:?}; the third site survives: {survivor}");
        with_sites(phase as u64 + 1, true, async |sites| {
            let mut states = vec![sites.prepare(story).await?];
            states.extend(sites.switch_until(old, phase).await?);
            sites.is_linked.set(false);
            (0..=THIRD).filter(|place| (*place == THIRD) != survivor).for_each(|place| sites.crash(place));
            sites.machines_at.take();
            // Only data from before the first disaster needs that confirmation.
            let is_partial = story == Story::Failback && survivor != old && phase <= Sending;
            if survivor == old
                || phase < Done && (phase, story) != (Offered, Story::Failback)
                || sites.writable_disks(survivor) < 3
            {
                sites
                    .act(survivor, async move |replicator| {
                        replicator.promote_selection(&selection(), is_partial, None).await
                    })
                    .await?;
            }
            sites
                .cluster
                .until("the machines can start", 2000, || sites.writable_disks(survivor) == 3)
                .await?;
            let oldest = if survivor == old || phase >= HandedOver {
                states.len() - 1
            } else {
                usize::from(phase >= Stopping)
            };
            let found = sites.disks(survivor).await?;
            for machine in ["vm-0", "vm-1"] {
                let of = |disks: &Disks| {
                    Vec::from_iter(
                        disks.clone().into_iter().filter(|(name, _)| name.as_str().starts_with(machine)),
                    )
                };
                assert!(
                    states[oldest..].iter().any(|state| of(state) == of(&found)),
                    "{machine} has {found:?}"
                );
            }
            Ok(())
        })
        .unwrap();
    }
}

impl Sites {
    /// Makes the pair the site that has used the other's token.
    pub(super) async fn make_home(self: &Rc<Self>) -> Result<(), String> {
        self.act(false, async |replicator| {
            let known = replicator.site().state(|state| state.remote(&remote()).cloned())?;
            replicator
                .site()
                .apply(ReplicationCommand::SetRemote(
                    remote(),
                    Remote { addresses: vec!["dr:1".to_owned()], ..known },
                ))
                .await
        })
        .await
    }

    pub(super) async fn switch_under_faults(self: &Rc<Self>, old: bool) -> Result<(), String> {
        self.machines_at.set(Some(old));
        self.change_disks(old).await;
        self.change_disks(old).await;
        self.start_switch(old).await?;
        self.endure_switch(old, Stopping).await?;
        self.write_disks(old).await;
        self.cluster.clock.sleep(SECOND * 3).await;
        let expected = self.disks(old).await?;
        self.machines_at.take();
        self.reach(old, Closed).await?;
        self.endure_switch(old, Done).await?;
        self.reach(!old, Done).await?;
        let found = self.disks(!old).await?;
        self.cluster.count_event("switches");
        if found == expected {
            Ok(())
        } else {
            Err(format!("a switch has turned {expected:?} into {found:?}"))
        }
    }

    async fn endure_switch(self: &Rc<Self>, old: bool, until: SwitchPhase) -> Result<(), String> {
        self.has_faults.set(true);
        for _ in 0..4 {
            self.cluster.clock.sleep(micros(self.cluster.random.below(40_000))).await;
            self.inject_fault(!old).await?;
        }
        self.repair().await?;
        self.reach(old, until).await
    }

    /// Returns what the new site has before the switch.
    async fn prepare(self: &Rc<Self>, story: Story) -> Result<Disks, String> {
        self.make_home().await?;
        for (number, (name, vm)) in (1..).zip([("vm-0-a", 0), ("vm-0-b", 0), ("vm-1-a", 1)]) {
            self.try_change(false, create(false, name.parse().unwrap(), vm, number)).await.unwrap();
        }
        let is_sent = |state: &ControlState| {
            labelled(state).all(|record| {
                state
                    .replication(record.id)
                    .and_then(Replication::source)
                    .is_some_and(|source| !source.is_requested)
            })
        };
        self.cluster.until("the disks are replicated", 2000, || self.state_of(false, is_sent)).await?;
        if story == Story::PlannedReturn {
            let last = self.switch_until(false, Done).await?.pop().unwrap();
            self.reach(false, Done).await?;
            self.check_no_alerts();
            return Ok(last);
        } else if story == Story::Failback {
            self.hand_over(false).await?;
            self.write_disks(false).await;
            let name: VolumeName = "vm-0-b".parse().unwrap();
            let purge = Command::DeleteVolume { name: name.clone(), force: true, deleted_unix_ms: 1 };
            self.try_change(true, [vec![purge], create(true, name, 0, 9)].concat()).await.unwrap();
        }
        self.disks(false).await
    }

    /// Returns the states that the machines have had.
    async fn switch_until(self: &Rc<Self>, old: bool, phase: SwitchPhase) -> Result<Vec<Disks>, String> {
        self.machines_at.set(Some(old));
        self.write_disks(old).await;
        let mut states = vec![self.disks(old).await?];
        self.start_switch(old).await?;
        if phase >= Stopping {
            self.reach(old, Stopping).await?;
            self.write_disks(old).await;
            states.push(self.disks(old).await?);
            self.machines_at.set((phase == Stopping).then_some(old));
        }
        self.reach(if phase <= HandedOver { old } else { !old }, phase).await.map(|()| states)
    }

    async fn start_switch(self: &Rc<Self>, old: bool) -> Result<(), String> {
        for site in [!old, old] {
            let request = SwitchRequest {
                selection: selection(),
                remote: remote(),
                is_leaving: site == old,
                is_forced: false,
            };
            self.act(site, async move |replicator| replicator.start_switch(&request).await).await?;
        }
        Ok(())
    }

    /// Some phases are short.
    async fn reach(&self, site: bool, phase: SwitchPhase) -> Result<(), String> {
        for _ in 0..50_000 {
            if self.phase(site) == Some(phase) {
                return Ok(());
            }
            let old = [false, true]
                .into_iter()
                .find(|site| self.phase(*site).is_some_and(|phase| (Closed..=HandedOver).contains(&phase)));
            if old.is_some_and(|old| self.writable_disks(old) > 0) {
                return Err("the old site is writable after it has closed".to_owned());
            }
            if matches!(self.phase(site), Some(Promoting | Reversing)) && self.writable_disks(!site) > 0 {
                return Err("both sites are writable".to_owned());
            }
            self.cluster.clock.sleep(micros(100)).await;
        }
        let all = (0..=THIRD).filter_map(|place| self.replicator(place));
        let jobs = Vec::from_iter(
            all.flat_map(|replicator| {
                replicator
                    .site()
                    .state(|state| jobs(state, replicator.site().node(), replicator.activities()))
            })
            .map(|job| (job.phase, job.wait)),
        );
        Err(format!("the switch does not reach {phase:?}: {jobs:?}"))
    }

    fn phase(&self, site: bool) -> Option<SwitchPhase> {
        self.state_of(site, |state| Some(state.switches().get(LABEL)?.phase))
    }

    fn writable_disks(&self, site: bool) -> usize {
        self.state_of(site, |state| {
            labelled(state)
                .filter(|record| !state.is_replica(record.id) && !state.is_closed_by_switch(record.id))
                .count()
        })
    }

    fn check_no_alerts(&self) {
        for own in (0..=THIRD).filter_map(|place| self.replicator(place)) {
            let (site, observed) =
                (own.site(), Observations { replication: own.activities().clone(), ..Default::default() });
            let alerts = site.state(|state| {
                crate::jobs::alerts(state, site.node(), site.clocks().unix_ms, &observed, |_| None)
            });
            assert!(
                alerts.iter().all(|(kind, _)| !kind.starts_with("replica") && kind != "writes-left-behind"),
                "{alerts:?}"
            );
        }
    }
}

const LABEL: &str = "platform=pve";
