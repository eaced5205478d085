//! A dispatcher and a merger without a network: order, fairness and the loss of lanes.

use std::collections::BTreeMap;
use std::task::{Context, Poll, Waker};

use super::*;
use crate::dispatch::{Dispatcher, LaneKind};
use crate::frame::{Outbox, Outgoing};
use crate::merge::{Inbox, Merger};
use gemel_base::checksum::Crc32;
use gemel_store_api::SharedBlocks;

/// Both ends of a session. Connection 0 is the main one, and the others are lanes with their index as number.
struct Session {
    dispatcher: Dispatcher,
    merger: Merger,
    connections: Vec<(Outbox, Inbox)>,
    receipts: Outbox,
    /// The volume and number of each delivered message.
    delivered: Vec<(u32, u64)>,
}

impl Session {
    fn new(lanes: &[LaneKind]) -> Self {
        let ((outbox, inbox), receipts) = (<(Outbox, Inbox)>::default(), Outbox::default());
        let (dispatcher, merger) =
            (Dispatcher::new(outbox.clone()), Merger::new(inbox.clone(), receipts.clone()));
        let mut session =
            Self { dispatcher, merger, connections: vec![(outbox, inbox)], receipts, delivered: Vec::new() };
        lanes.iter().for_each(|kind| session.open(*kind));
        session
    }

    fn open(&mut self, kind: LaneKind) {
        let ((outbox, inbox), lane) = (<(Outbox, Inbox)>::default(), self.connections.len() as u64);
        self.dispatcher.handle_lane_opened(lane, kind, outbox.clone());
        drop(self.merger.add_lane(lane, inbox.clone()));
        self.connections.push((outbox, inbox));
    }

    /// Carries one message over a connection, and delivers what is due. Returns whether there was one.
    fn carry(&mut self, index: usize) -> bool {
        let (outbox, inbox) = &self.connections[index];
        let sent = outbox.take_now(1);
        for outgoing in &sent {
            let Outgoing::Mirror(item) = outgoing else { unreachable!() };
            inbox.push((item.message.clone(), item.positions.clone()), item.message.size_bytes() as usize);
        }
        while let Poll::Ready(message) = self.merger.poll_next(&Context::from_waker(Waker::noop())) {
            let Some(ToReplica::Write { volume, previous, .. }) = message else { unreachable!() };
            self.delivered.push((volume.0, previous.sequence));
        }
        for outgoing in self.receipts.take_now(usize::MAX) {
            let Outgoing::Receipt(receipt) = outgoing else { unreachable!() };
            self.dispatcher.handle_receipt(receipt);
        }
        !sent.is_empty()
    }

    fn carry_all(&mut self) {
        while (0..self.connections.len()).filter(|index| self.carry(*index)).count() > 0 {}
    }
}

fn write_to(id: u32, number: u32, blocks: u64, source: Option<u32>) -> ToReplica {
    let mut message = write(number, 1);
    let ToReplica::Write { volume, writes, .. } = &mut message else { unreachable!() };
    *volume = VolumeId(id);
    *writes = vec![writes[0].clone(); blocks as usize];
    if let Some(source) = source.map(VolumeId) {
        let (from, through) = (BlockAddress(0), Version::default());
        let blocks = SharedBlocks { source, from, count: 1, through, digest: Crc32(0) };
        *writes = vec![BlockWrite::Shared { address: from, blocks }];
    }
    message
}

#[test]
fn a_small_write_overtakes_only_the_bulk_of_other_volumes() {
    let mut session = Session::new(&[LaneKind::Bulk]);
    for (number, (volume, blocks)) in (0..).zip([(1, 256), (1, 1), (2, 1)]) {
        session.dispatcher.send(write_to(volume, number, blocks, None), false);
    }
    while session.carry(0) {}
    assert_eq!(session.delivered, [(2, 2)]);
    session.carry_all();
    assert_eq!(session.delivered, [(2, 2), (1, 0), (1, 1)]);
}

#[test]
fn volumes_get_equal_shares_of_bytes() {
    let mut session = Session::new(&[LaneKind::Bulk]);
    (0..40).for_each(|number| session.dispatcher.send(write_to(1, number, 256, None), false));
    (0..64).for_each(|number| session.dispatcher.send(write_to(2, number, 16, None), false));
    session.carry_all();
    let last = session.delivered.iter().rposition(|(volume, _)| *volume == 2).unwrap();
    // Four of the large writes were in flight, and four more are as much as all the others.
    assert!((7..=9).contains(&(last + 1 - 64)), "{last}");
}

#[test]
fn every_message_is_delivered_once_and_in_order_whichever_lanes_are_lost() {
    for seed in 1..=200_u64 {
        let mut state = seed;
        let mut below = |limit: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) as usize % limit
        };
        let kinds = [LaneKind::Bulk, LaneKind::Bulk, LaneKind::Small];
        let (mut session, mut lanes) = (Session::new(&kinds), [Some(1), Some(2), Some(3)]);
        let (mut involved, mut expected) = (Vec::new(), BTreeMap::<u32, Vec<u64>>::new());
        for number in 0..200 {
            let (volume, source) = (below(4) as u32, (below(8) == 0).then(|| below(4) as u32));
            let blocks = [1, 1, 32, 256][below(4)];
            session.dispatcher.send(write_to(volume, number, blocks, source), below(2) == 0);
            involved.push(Vec::from_iter([volume].into_iter().chain(source.filter(|id| *id != volume))));
            involved[number as usize]
                .iter()
                .for_each(|id| expected.entry(*id).or_default().push(number.into()));
            for _ in 0..below(5) {
                session.carry(below(session.connections.len()));
            }
            let slot = below(60);
            match lanes.get_mut(slot).map(Option::take) {
                Some(Some(lane)) => {
                    // What was sent on it is lost.
                    let (outbox, inbox) = &session.connections[lane];
                    outbox.take_now(usize::MAX);
                    inbox.close();
                    session.dispatcher.handle_lane_closed(lane as u64);
                }
                Some(None) => {
                    lanes[slot] = Some(session.connections.len());
                    session.open(kinds[slot]);
                }
                None => {}
            }
        }
        session.carry_all();
        let mut found = BTreeMap::<u32, Vec<u64>>::new();
        for (_, number) in session.delivered {
            involved[number as usize].iter().for_each(|id| found.entry(*id).or_default().push(number));
        }
        assert_eq!(found, expected, "seed {seed}");
    }
}
