//! Named scenarios: how much a transfer sends, what a full or lost destination leads to, and what a hostile remote can do.

use futures::{SinkExt, StreamExt};

use super::workload::stamp;
use super::*;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::volume::SectorSize;
use gemel_replication::FailureKind;
use gemel_replication::frame::{Intent, Offer, Point};
use gemel_replication::recovery::failback::reverse_volume;
use gemel_replication::recovery::promotion::promote_volume;
use gemel_replication::roles;

/// Runs a scenario after the first copy of two full volumes.
pub(super) fn scenario(run: impl AsyncFnOnce(Rc<Sites>)) {
    let live = async |sites: Rc<Sites>| {
        for index in 0..2 {
            write(&sites, false, index, 0..BLOCKS, 1).await;
        }
        sites.add().await?;
        assert_eq!(blocks_of_transfer(&sites, false).await, 2 * BLOCKS);
        Box::pin(run(sites)).await;
        Ok(())
    };
    with_sites(1, true, live).unwrap();
}

pub(super) async fn write(
    sites: &Sites,
    is_third: bool,
    index: usize,
    blocks: std::ops::Range<u64>,
    value: u64,
) {
    let (first, count) = (blocks.start, blocks.end - blocks.start);
    let write = async move |volume: SimVolume| volume.write(first * 8, vec![stamp(value, count)]).await.ok();
    sites.on_volume(is_third, index, write).await.unwrap();
    let mut contents = sites.workload.current.borrow().clone();
    contents[index][first as usize..][..count as usize].fill(value);
    sites.workload.reset(contents);
}

/// The blocks that have been sent since the last call, once the destination is up to date.
pub(super) async fn blocks_of_transfer(sites: &Rc<Sites>, is_from_third: bool) -> u64 {
    sites.synchronize(is_from_third).await.unwrap();
    sites.sent_blocks.take()
}

#[test]
fn only_changes_are_sent_even_after_the_base_is_lost() {
    scenario(async |sites| {
        write(&sites, false, 0, 3..5, 2).await;
        assert_eq!(blocks_of_transfer(&sites, false).await, 2);
        sites.is_linked.set(false);
        sites.pressure.set(Pressure::Critical);
        sites.cluster.clock.sleep(SECOND * 5).await;
        let count = async |volume: SimVolume| Some(volume.snapshots().await.unwrap().len());
        assert_eq!(sites.on_volume(false, 1, count).await, Some(0), "a full source keeps no snapshots");
        write(&sites, false, 1, 40..41, 3).await;
        sites.repair_remote();
        assert_eq!(blocks_of_transfer(&sites, false).await, 16, "the one part whose hash differs");
    });
}

#[test]
fn a_transfer_resumes_after_both_ends_have_failed() {
    scenario(async |sites| {
        write(&sites, false, 0, 0..BLOCKS, 2).await;
        sites.request(false).await;
        sites
            .cluster
            .until("two frames have arrived", 1000, || sites.sent_blocks.get() >= 128)
            .await
            .unwrap();
        sites.sessions.take().iter().for_each(|is_broken| is_broken.set(true));
        sites.cluster.crash(0);
        sites.is_linked.set(false);
        sites.cluster.clock.sleep(SECOND * 15).await;
        sites.crash(THIRD);
        sites.repair_remote();
        assert_eq!(blocks_of_transfer(&sites, false).await, BLOCKS);
    });
}

/// In each phase of a transfer, a member, a disk or the remote fails permanently.
#[test]
fn a_transfer_ends_after_any_loss() {
    #[derive(Clone, Copy, Debug)]
    enum Loss {
        Member(usize),
        Disk,
        Remote,
    }
    let losses = [Loss::Member(0), Loss::Member(1), Loss::Member(2), Loss::Disk, Loss::Remote];
    for (sent, loss) in [0, 64, BLOCKS].into_iter().flat_map(|sent| losses.map(|loss| (sent, loss))) {
        println!("{loss:?} after {sent} blocks");
        scenario(async |sites| {
            let before = sites.workload.current.borrow().clone();
            write(&sites, false, 0, 0..BLOCKS, 2).await;
            // So large a write can time out on the replica, and the loss would then be a second fault.
            sites.repair().await.unwrap();
            sites.request(false).await;
            sites.cluster.until("the phase begins", 1000, || sites.sent_blocks.get() >= sent).await.unwrap();
            match loss {
                Loss::Member(member) => {
                    sites.cluster.rooms[member].is_installed.set(false);
                    sites.cluster.crash(member);
                }
                Loss::Disk => sites.cluster.rooms[..2].iter().for_each(|room| room.media[0].disappear(false)),
                Loss::Remote => return separate_sites(&sites, before).await,
            }
            sites.synchronize(false).await.unwrap();
        });
    }
}

/// Each site continues alone: the source without leftovers, and the destination with a whole recovery point.
async fn separate_sites(sites: &Rc<Sites>, before: [Contents; 2]) {
    sites.is_linked.set(false);
    sites.sessions.take().iter().for_each(|is_broken| is_broken.set(true));
    for index in 0..2 {
        sites
            .act(false, async move |replicator| {
                replicator
                    .drop_cuts(replicator.perform(|draft| roles::remove(draft, &name(index))).await?)
                    .await
            })
            .await
            .unwrap();
        let count = async |volume: SimVolume| Some(volume.snapshots().await.unwrap().len());
        assert_eq!(sites.on_volume(false, index, count).await, Some(0));
    }
    let newest = sites.workload.current.borrow().clone();
    assert_eq!(sites.contents(false).await.unwrap(), newest);
    sites
        .act(true, async |replicator| replicator.perform(|draft| promote_volume(draft, &name(0), true)).await)
        .await
        .unwrap();
    sites
        .until("the replicas are promoted", true, |replication| replication.role == ReplicationRole::Promoted)
        .await
        .unwrap();
    assert!([before, newest].contains(&sites.contents(true).await.unwrap()));
}

#[test]
fn a_reversal_sends_only_the_difference() {
    scenario(async |sites| {
        sites.promote(true).await.unwrap();
        let promoted = sites.workload.current.borrow().clone();
        write(&sites, false, 0, 0..3, 2).await;
        let diverged = sites.workload.current.borrow().clone();
        sites.workload.reset(promoted);
        write(&sites, true, 1, 10..14, 3).await;
        sites
            .act(true, async |replicator| {
                replicator.perform(|draft| reverse_volume(draft, &name(0), None)).await
            })
            .await
            .unwrap();
        assert_eq!(blocks_of_transfer(&sites, true).await, 4, "the incoming copy begins at the last cut");
        assert_eq!(sites.contents(false).await.unwrap(), diverged);
        assert_eq!(sites.promote(false).await.unwrap(), *sites.workload.current.borrow());
        sites.check_kept(&diverged).await.unwrap();
        // A promotion may crash either site.
        sites.repair().await.unwrap();
        reverse(&sites, false).await;
        assert_eq!(blocks_of_transfer(&sites, false).await, 0);
        assert_eq!([false, true].map(|is_third| volume_count(&sites, is_third)), [2, 2]);
    });
}

pub(super) async fn reverse(sites: &Rc<Sites>, is_third: bool) {
    sites
        .act(is_third, async |replicator| {
            replicator.perform(|draft| reverse_volume(draft, &name(0), None)).await
        })
        .await
        .unwrap();
}

fn volume_count(sites: &Sites, is_third: bool) -> usize {
    sites.state_of(is_third, |state| state.volumes().count())
}

fn is_source(sites: &Sites, is_third: bool, index: usize) -> bool {
    sites.record(is_third, index).unwrap().source().is_some()
}

#[test]
fn only_a_stand_in_that_has_sent_everything_back_yields_to_a_reversal() {
    scenario(async |sites| {
        for is_written in [false, true] {
            sites.promote(true).await.unwrap();
            reverse(&sites, true).await;
            assert!(is_source(&sites, false, 0), "the volume's own site, also after a failback");
            blocks_of_transfer(&sites, true).await;
            sites.promote(false).await.unwrap();
            sites.repair().await.unwrap();
            if is_written {
                write(&sites, true, 0, 0..1, 7).await;
            }
            reverse(&sites, false).await;
            assert_eq!([0, 1].map(|index| is_source(&sites, true, index)), [is_written, false]);
            if !is_written {
                blocks_of_transfer(&sites, false).await;
            }
        }
    });
}

#[test]
fn a_copy_that_is_gone_is_noticed_and_sent_again() {
    scenario(async |sites| {
        let every_day = Settings { every_seconds: Some(86_400), ..Settings::default() };
        sites
            .act(false, async move |replicator| {
                replicator.perform(|draft| roles::set(draft, &name(0), every_day)).await
            })
            .await
            .unwrap();
        let purge = Command::DeleteVolume { name: name(1).into(), force: false, deleted_unix_ms: 1 };
        sites.act(true, async move |replicator| replicator.site().change(purge).await).await.unwrap();
        sites.until("the copy is back", true, |replication| replication.shown().is_some()).await.unwrap();
        // A failover may make the transfer begin again.
        assert!(sites.sent_blocks.take() >= BLOCKS);
        assert_eq!(sites.check_shown(true).await.unwrap().as_ref(), Some(&*sites.workload.current.borrow()));
    });
}

#[test]
fn data_that_did_not_fit_stops_counting_once_it_is_discarded() {
    // Whether the discarded data had arrived in part, or in full while the other volume did not fit.
    for (burst, other) in [(400..700, 300..300), (400..470, 300..380)] {
        scenario(async |sites| {
            let fill = async |index, blocks: std::ops::Range<u64>, value| {
                let data = vec![stamp(value, blocks.end - blocks.start)];
                let write = async move |volume: SimVolume| volume.write(blocks.start * 8, data).await.ok();
                // With the simulator's short timeouts, the burst may cause a failover. A host then writes again.
                while sites.on_volume(false, index, write.clone()).await.is_none() {
                    sites.cluster.clock.sleep(SECOND).await;
                }
            };
            let is_full = || {
                let nodes = (0..2).filter_map(|node| sites.replicator(node));
                let mut problems =
                    nodes.flat_map(|node| VOLUMES.map(|id| node.activities().of(id).problem)).flatten();
                problems.any(|problem| problem.kind == FailureKind::Full)
            };
            sites.third.recount().await;
            sites.quota_bytes.set(Some(sites.third.used_bytes() + 120 * 4096));
            fill(0, burst.clone(), 5).await;
            fill(1, other.clone(), 6).await;
            sites.request(false).await;
            sites.cluster.until("the destination is full", 1000, is_full).await.unwrap();
            fill(0, burst, 0).await;
            // This comes first in the transfer, before the discarded blocks.
            write(&sites, false, 0, 0..30, 8).await;
            sites.synchronize(false).await.unwrap();
        });
    }
}

#[test]
fn a_volume_that_leaves_its_group_is_not_reversed_with_it() {
    for has_sent_since in [false, true] {
        scenario(async |sites| {
            sites
                .act(false, async |replicator| {
                    replicator
                        .drop_cuts(replicator.perform(|draft| roles::remove(draft, &name(1))).await?)
                        .await
                })
                .await
                .unwrap();
            if has_sent_since {
                sites.request(false).await;
                let is_apart =
                    || sites.record(true, 0).unwrap().group != sites.record(true, 1).unwrap().group;
                sites.cluster.until("the group is split", 1000, is_apart).await.unwrap();
            }
            let promoted = sites
                .act(true, async |replicator| {
                    replicator.perform(|draft| promote_volume(draft, &name(0), true)).await
                })
                .await;
            assert_eq!(promoted.unwrap().disks().count(), if has_sent_since { 1 } else { 2 });
            reverse(&sites, true).await;
            assert_eq!([0, 1].map(|index| is_source(&sites, true, index)), [true, false]);
            assert_eq!((sites.record(false, 1), volume_count(&sites, false)), (None, 3));
        });
    }
}

#[test]
fn a_volume_that_leaves_during_a_transfer_does_not_hold_the_others_back() {
    scenario(async |sites| {
        write(&sites, false, 1, 0..BLOCKS, 2).await;
        write(&sites, false, 0, 0..1, 3).await;
        let before = sites.record(true, 0).unwrap().shown().cloned();
        sites.request(false).await;
        let is_sent = || sites.record(false, 0).unwrap().source().unwrap().is_sent;
        sites.cluster.until("one volume has arrived", 1000, is_sent).await.unwrap();
        sites.is_linked.set(false);
        sites.sessions.take().iter().for_each(|is_broken| is_broken.set(true));
        let delete = Command::TrashVolume { name: name(1).into(), force: false, deleted_unix_ms: 1 };
        sites.act(false, async move |replicator| replicator.site().change(delete).await).await.unwrap();
        sites.is_linked.set(true);
        let is_done = || !sites.record(false, 0).unwrap().source().unwrap().is_requested;
        sites.cluster.until("the request is complete", 1000, is_done).await.unwrap();
        assert_ne!(sites.record(true, 0).unwrap().shown(), before.as_ref());
    });
}

#[test]
fn a_hostile_source_changes_no_recovery_point_and_no_other_volume() {
    scenario(async |sites| {
        sites.is_hostile.set(true);
        let stranger: RemoteName = "stranger".parse().unwrap();
        sites.third.change(Command::Replicate(set_remote(stranger.clone(), 3))).unwrap();
        let own = sites.record(true, 0).unwrap().id.unwrap();
        let offer = |id, intent| {
            let (name, source_name, sector) = (name(0), name(0), SectorSize::Emulated512);
            let offer = Offer {
                id,
                name,
                source_name,
                sector,
                group: 1,
                every_seconds: 0,
                objective_seconds: 0,
                intent,
                question: None,
            };
            Frame::Control(Control::Offer(offer))
        };
        let point = |size_bytes| {
            Intent::Transfer(Point {
                entry: None,
                snapshot: 9,
                cut: 9,
                volumes: 1,
                members: Vec::new(),
                unix_ms: u64::MAX,
                size_bytes,
                bases: vec![],
            })
        };
        let data = |through, blocks: std::ops::Range<u64>| Frame::Data {
            through,
            runs: vec![(blocks, Some(stamp(9, 1)))],
        };
        let [sent, commit] = [Control::Sent, Control::Commit(0)].map(Frame::Control);
        let attempts = [
            (&stranger, vec![offer(own, point(1 << 20))], "replica-name-taken"),
            (&stranger, vec![offer(own, Intent::Reverse)], "replica-name-in-the-way"),
            (&remote(), vec![offer(ClusterUuid([1; 16]), point(1 << 20))], "replica-name-taken"),
            (&remote(), vec![offer(own, point(1 << 20)), data(257, 256..257)], "replication-frame-invalid"),
            (
                &remote(),
                vec![offer(own, point(1 << 20)), data(9, 8..9), data(9, 0..1)],
                "replication-frame-invalid",
            ),
            (&remote(), vec![offer(own, point(1 << 20)), sent.clone()], "replication-frame-invalid"),
            (
                &remote(),
                vec![offer(own, point(1 << 20)), data(256, 20..21), sent, commit],
                "replica-verification-failed",
            ),
        ];
        for (remote, frames, expected) in attempts {
            let (mut outgoing, mut incoming) = sites.connect(THIRD, remote.clone()).unwrap();
            for frame in frames {
                outgoing.send(frame.encode()).await.unwrap();
            }
            let refusal = loop {
                if let Ok(Frame::Control(Control::Refused(failure))) =
                    Frame::decode(&incoming.next().await.unwrap())
                {
                    break failure.message;
                }
            };
            assert_eq!(refusal.id(), expected);
            assert_eq!(
                sites.check_shown(true).await.unwrap().as_ref(),
                Some(&*sites.workload.current.borrow())
            );
        }
        sites.synchronize(false).await.unwrap();
    });
}
