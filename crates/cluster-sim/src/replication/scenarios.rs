//! Named scenarios: how much a transfer sends, and what a hostile source can do.

use futures::{SinkExt, StreamExt};

use super::workload::stamp;
use super::*;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::state::volume::SectorSize;
use gemel_replication::frame::{Intent, Offer, Point};

/// Runs a scenario after the first copy of two full volumes.
fn scenario(run: impl AsyncFnOnce(Rc<Sites>)) {
    let live = async |sites: Rc<Sites>| {
        for index in 0..2 {
            write(&sites, false, index, 0..BLOCKS, 1).await;
        }
        sites.add().await?;
        assert_eq!(blocks_of_transfer(&sites, false).await, 2 * BLOCKS);
        run(sites).await;
        Ok(())
    };
    with_sites(1, true, live).unwrap();
}

async fn write(sites: &Sites, is_third: bool, index: usize, blocks: std::ops::Range<u64>, value: u64) {
    let (first, count) = (blocks.start, blocks.end - blocks.start);
    let write = async move |volume: SimVolume| volume.write(first * 8, vec![stamp(value, count)]).await.ok();
    sites.on_volume(is_third, index, write).await.unwrap();
    let mut contents = sites.workload.current.borrow().clone();
    contents[index][first as usize..][..count as usize].fill(value);
    sites.workload.reset(contents);
}

/// The blocks that have been sent since the last call, once the destination is up to date.
async fn blocks_of_transfer(sites: &Rc<Sites>, is_from_third: bool) -> u64 {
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

#[test]
fn a_reversal_sends_only_the_difference() {
    scenario(async |sites| {
        sites.promote(true).await.unwrap();
        let promoted = sites.workload.current.borrow().clone();
        write(&sites, false, 0, 0..3, 2).await;
        let diverged = sites.workload.current.borrow().clone();
        sites.workload.reset(promoted);
        write(&sites, true, 1, 10..14, 3).await;
        sites.act(true, async |replicator| replicator.reverse(&name(0), None).await).await.unwrap();
        assert_eq!(blocks_of_transfer(&sites, true).await, 3 + 4);
        sites.check_kept(&diverged).await.unwrap();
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
            };
            Frame::Control(Control::Offer(offer))
        };
        let point = |size_bytes| {
            Intent::Transfer(Point {
                snapshot: 9,
                cut: 9,
                volumes: 1,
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
            (&stranger, vec![offer(own, Intent::Reverse)], "replica-name-taken"),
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
