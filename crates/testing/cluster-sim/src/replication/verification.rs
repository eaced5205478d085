//! Faults that the verification of a transfer has to find or outlast, and their scenarios.

use std::ops::Range;

use super::scenarios::{blocks_of_transfer, reverse, scenario, write};
use super::workload::stamp;
use super::*;
use gemel_base::units::BLOCK_SIZE;
use gemel_message::Message;
use gemel_replication::FailureKind;
use gemel_replication::roles;

#[derive(Default)]
pub(super) struct Faults {
    /// The destination answers like a release that knows only CRC sums.
    has_earlier_release: Cell<bool>,
    /// The next write of replication stores other pages with the same CRC-32.
    is_next_write_wrong: Cell<bool>,
    /// A snapshot that cannot be read, and whether it is at the third site.
    unreadable: Cell<Option<(bool, Version)>>,
    read_time: Cell<Option<Duration>>,
    /// The blocks that replication has read at both sites.
    read_blocks: Cell<u64>,
    has_sent: Cell<bool>,
}

impl Faults {
    pub(super) fn delivered(&self, frame: Bytes) -> Bytes {
        match Frame::decode(&frame) {
            Ok(Frame::Control(Control::Start { base, from, .. })) if self.has_earlier_release.get() => {
                return Frame::Control(Control::Start { base, from, accepts_hash: false }).encode();
            }
            Ok(Frame::Control(Control::Sent)) => self.has_sent.set(true),
            _ => {}
        }
        frame
    }

    pub(super) fn written(&self, data: Bytes) -> Bytes {
        if self.is_next_write_wrong.take() { stamp(999, (data.len() / BLOCK_SIZE) as u64) } else { data }
    }
}

impl Sites {
    pub(super) async fn before_read(
        &self,
        is_third: bool,
        at: Option<Version>,
        blocks: &Range<u64>,
    ) -> Result<(), Failure> {
        let faults = &self.verification;
        if let Some(time) = faults.read_time.get() {
            self.cluster.clock.sleep(time).await;
        }
        faults.read_blocks.update(|count| count + blocks.end - blocks.start);
        match at.is_some_and(|at| faults.unreadable.get() == Some((is_third, at))) {
            true => Err(FailureKind::Unreadable.because(Message::plain("medium error"))),
            false => Ok(()),
        }
    }
}

#[test]
fn the_hash_finds_a_wrong_page_with_the_right_crc() {
    scenario(async |sites| {
        sites.is_hostile.set(true);
        sites.verification.is_next_write_wrong.set(true);
        write(&sites, false, 0, 3..5, 2).await;
        sites.synchronize(false).await.unwrap();
        assert!(!sites.verification.is_next_write_wrong.get());
    });
}

#[test]
fn a_destination_that_knows_only_crc_sums_is_refused_with_the_step_to_take() {
    scenario(async |sites| {
        sites.verification.has_earlier_release.set(true);
        write(&sites, false, 0, 3..5, 2).await;
        sites.request(false).await;
        let is_shown = || {
            let nodes = (0..2).filter_map(|node| sites.replicator(node));
            let mut problems =
                nodes.flat_map(|node| VOLUMES.map(|id| node.activities().of(id).problem)).flatten();
            problems.any(|problem| problem.message.id() == "remote-release-too-old")
        };
        sites.cluster.until("the refusal is shown", 2000, is_shown).await.unwrap();
        sites.verification.has_earlier_release.set(false);
        sites.synchronize(false).await.unwrap();
    });
}

#[test]
fn a_failback_finds_a_wrong_page_with_the_right_crc() {
    scenario(async |sites| {
        sites.is_hostile.set(true);
        sites.promote(true).await.unwrap();
        write(&sites, true, 1, 10..14, 3).await;
        reverse(&sites, true).await;
        blocks_of_transfer(&sites, true).await;
        sites.verification.is_next_write_wrong.set(true);
        assert_eq!(sites.promote(false).await.unwrap(), *sites.workload.current.borrow());
        assert!(!sites.verification.is_next_write_wrong.get());
    });
}

#[test]
fn verification_reads_only_what_has_changed() {
    scenario(async |sites| {
        sites.verification.read_blocks.take();
        write(&sites, false, 0, 3..10, 2).await;
        assert_eq!(blocks_of_transfer(&sites, false).await, 7);
        assert_eq!(sites.verification.read_blocks.get(), 7 * 5, "to send, and old and new at both sites");
    });
}

#[test]
fn an_unreadable_base_at_either_site_does_not_stop_replication() {
    for is_third in [false, true] {
        scenario(async |sites| {
            sites.is_hostile.set(true);
            let newest = async |volume: SimVolume| Some(volume.snapshots().await.ok()?.pop()?.0);
            let base = sites.on_volume(is_third, 0, newest).await.unwrap();
            sites.verification.unreadable.set(Some((is_third, base)));
            write(&sites, false, 0, 3..5, 2).await;
            assert_eq!(blocks_of_transfer(&sites, false).await, 2);
        });
    }
}

#[test]
fn a_verification_that_outlasts_every_session_ends() {
    scenario(async |sites| {
        let every_day = Settings { every_seconds: Some(86_400), ..Settings::default() };
        sites
            .act(false, async move |replicator| {
                replicator.perform(|draft| roles::set(draft, &name(0), every_day)).await
            })
            .await
            .unwrap();
        // Twelve rounds of eight runs, each with two reads of a second.
        for block in (0..192).step_by(2) {
            write(&sites, false, 0, block..block + 1, 2).await;
        }
        sites.verification.read_time.set(Some(SECOND));
        sites.request(false).await;
        let (cluster, has_sent) = (&sites.cluster, &sites.verification.has_sent);
        cluster.until("the data has arrived", 2000, || sites.sent_blocks.get() >= 96).await.unwrap();
        let is_done = || !sites.record(false, 0).unwrap().source().unwrap().is_requested;
        let mut sessions = 0;
        while !is_done() {
            sessions += 1;
            assert!(sessions < 8, "the verification starts over");
            cluster.until("a verification begins", 5000, || has_sent.take() || is_done()).await.unwrap();
            cluster.clock.sleep(SECOND * 7).await;
            sites.sessions.take().iter().for_each(|is_broken| is_broken.set(true));
        }
        assert!(sessions > 1);
        assert_eq!(sites.check_shown(true).await.unwrap().as_ref(), Some(&*sites.workload.current.borrow()));
    });
}
