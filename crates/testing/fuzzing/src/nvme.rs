//! The target for NVMe, and the node in memory that it shares with the tests of `gemel-nvme`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::scsi::{Background, NullDevice, unit_on};
use gemel_base::budget::DataBudget;
use gemel_base::buffer::BufferPool;
use gemel_base::dhchap_key::DhchapKey;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::stream_machine::StreamMachine;
use gemel_base::units::VolumeId;
use gemel_nvme::authentication::Keys;
use gemel_nvme::command::{Reply, Request};
use gemel_nvme::connection::{Connection, Event};
use gemel_nvme::discovery::Record;
use gemel_nvme::host::{Association, Host};
use gemel_nvme::queue::{Controllers, Node, Queue, Refusal};
use gemel_scsi::identity::Nexus;
use gemel_scsi::logical_unit::LogicalUnit;
use gemel_scsi::session::{Inventory, Presence, Session};
use gemel_throttle::Throttles;
use gemel_volume::device::BlockDevice;

/// Feeds bytes to a connection, which must not panic, and must return all its memory. The first byte says how far the
/// connection has come: it is new, an admin queue, an I/O queue, or about to authenticate.
pub fn connection(data: &[u8]) {
    let Some((choice, bytes)) = data.split_first() else { return };
    let background = Rc::new(Background::default());
    let node = MemoryNode::new(background.clone());
    node.luns.0.borrow_mut().insert(0, unit_on(NullDevice, background.clone()));
    let key = DhchapKey { hash: 1, bytes: vec![1; 32] };
    node.keys.replace((choice % 4 == 3).then(|| Keys { host: key.clone(), controller: Some(key) }));
    let settle = |link: &mut Link<_>| {
        for _ in 0..8 {
            link.run();
            background.poll();
        }
    };
    let connect = |requests: &[Request]| {
        let (mut link, mut host) = (node.link(), Host::new(node.pool.clone(), false));
        for request in requests {
            host.submit(request.clone());
            link.receive_from(&mut host);
            settle(&mut link);
            link.take_output();
        }
        link
    };
    let admin = [ASSOCIATION.connect_admin(0), Request::enable(true)];
    let mut links = match choice % 4 {
        0 => vec![connect(&[])],
        1 => vec![connect(&admin)],
        2 => vec![connect(&admin), connect(&[ASSOCIATION.connect_io(0x3ff2, 1)])],
        _ => vec![connect(&admin[..1])],
    };
    let link = links.last_mut().expect("each choice has one");
    assert_eq!(link.queue.purpose().is_some(), matches!(choice % 4, 1 | 2));
    for piece in bytes.chunks(1 + 67 * usize::from(choice / 4)) {
        link.receive(piece);
        settle(link);
        link.take_output();
    }
    links.iter().for_each(|link| drop(link.queue.close()));
    drop(links);
    background.clear();
    assert_eq!(node.budget.used_bytes(), 0);
}

pub const ASSOCIATION: Association =
    Association { host: "nqn.2026-11.io.gemel:h", subsystem: "nqn.2026-11.io.gemel:s" };

/// A node with one subsystem, which any host may use.
pub struct MemoryNode<D> {
    pub luns: Luns<D>,
    pub keys: RefCell<Option<Keys>>,
    pub former_keys: RefCell<Vec<Keys>>,
    pub may_be_outdated: Cell<bool>,
    pub throttles: Throttles,
    pub records: RefCell<Vec<Record>>,
    pub refusals: RefCell<Vec<Refusal>>,
    pub pool: BufferPool,
    pub budget: DataBudget,
    pub runtime: RuntimeHandle,
    controllers: Rc<Controllers<D>>,
}

pub struct Luns<D>(pub Rc<RefCell<BTreeMap<u16, Rc<LogicalUnit<D>>>>>);

/// Both halves of a queue.
pub struct Link<D> {
    pub connection: Connection,
    pub queue: Rc<Queue<D>>,
    running: FuturesUnordered<LocalBoxFuture<'static, (u16, Option<Reply>)>>,
    runtime: RuntimeHandle,
}

impl<D: BlockDevice + 'static> MemoryNode<D> {
    pub fn new(runtime: RuntimeHandle) -> Rc<Self> {
        let (luns, keys, former_keys, may_be_outdated, throttles, records, refusals) = Default::default();
        let (pool, budget) = (BufferPool::new(0), DataBudget::new(4 << 20, 1 << 20));
        let controllers = Controllers::new(runtime.clone(), 1, 64);
        Rc::new(Self {
            luns: Luns(luns),
            keys,
            former_keys,
            may_be_outdated,
            throttles,
            records,
            refusals,
            pool,
            budget,
            runtime,
            controllers,
        })
    }

    /// Accepts a connection, which has ten seconds to be admitted.
    pub fn link(self: &Rc<Self>) -> Link<D> {
        let deadline = Instant(self.runtime.now().0 + 10_000_000_000);
        Link {
            connection: Connection::new(self.pool.clone(), (&self.budget, Waker::noop().clone()), deadline),
            queue: Queue::new(self.controllers.clone(), self.clone()),
            running: FuturesUnordered::new(),
            runtime: self.runtime.clone(),
        }
    }
}

impl<D: BlockDevice + 'static> Node<D> for MemoryNode<D> {
    fn keys(&self, _: &str, subsystem: &str) -> Result<Option<Keys>, Refusal> {
        (subsystem == ASSOCIATION.subsystem).then(|| self.keys.borrow().clone()).ok_or(Refusal::NoSubsystem)
    }

    fn former_keys(&self, _: &str) -> Vec<Keys> {
        self.former_keys.borrow().clone()
    }

    fn may_be_outdated(&self) -> bool {
        self.may_be_outdated.get()
    }

    fn attach(&self, _: &str, subsystem: &str, nexus: Nexus) -> Option<Rc<Session<D>>> {
        let (luns, throttle) = (Luns(self.luns.0.clone()), self.throttles.session());
        throttle.set_luns(&Vec::from_iter(luns.luns().into_iter().map(|lun| (lun, VolumeId(lun.into())))));
        Some(Rc::new(Session::new(nexus, Some(subsystem.into()), Box::new(luns), throttle)))
    }

    fn records(&self, _: &str) -> Vec<Record> {
        self.records.borrow().clone()
    }

    fn refused(&self, _: &str, _: &str, refusal: Refusal) {
        self.refusals.borrow_mut().push(refusal);
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.runtime.random() as u8 | 1);
    }
}

impl<D> Inventory<D> for Luns<D> {
    fn luns(&self) -> Vec<u16> {
        self.0.borrow().keys().copied().collect()
    }

    fn find(&self, lun: u16) -> Presence<D> {
        let unit = self.0.borrow().get(&lun).cloned();
        unit.map_or(Presence::Missing, |unit| Presence::Online(VolumeId(lun.into()), unit))
    }

    fn open_path(&self) -> bool {
        true
    }

    fn close_path(&self) {}
}

impl<D: BlockDevice + 'static> Link<D> {
    pub fn receive(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.connection.closing().is_none() {
            let buffer = self.connection.receive_buffer();
            let (piece, rest) = bytes.split_at(bytes.len().min(buffer.len()));
            assert!(!piece.is_empty(), "an open connection has room");
            buffer[..piece.len()].copy_from_slice(piece);
            self.connection.handle_received(piece.len(), self.runtime.now());
            bytes = rest;
        }
    }

    pub fn receive_from(&mut self, host: &mut Host) {
        self.receive(&take_sent(host));
    }

    /// Starts the requests that have arrived, and completes those that can.
    pub fn run(&mut self) {
        self.connection.handle_wake(self.runtime.now());
        self.connection.handle_timeout(self.runtime.now());
        while let Some(event) = self.connection.poll_event() {
            let Event::Request(request) = event else { continue };
            let (id, execution) = (request.entry.id(), self.queue.clone().execute(request));
            self.running.push(Box::pin(async move { (id, execution.await) }));
        }
        while let Poll::Ready(Some((id, reply))) =
            self.running.poll_next_unpin(&mut Context::from_waker(Waker::noop()))
        {
            self.queue.purpose().into_iter().for_each(|_| self.connection.admit(self.queue.throttle()));
            match reply {
                Some(reply) => self.connection.complete(id, reply),
                None => self.connection.abandon(id),
            }
        }
    }

    pub fn take_output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        while !self.connection.is_flushed() {
            let mut slice = [IoSlice::new(&[])];
            self.connection.transmit_slices(&mut slice);
            let count = slice[0].len();
            output.extend_from_slice(&slice[0]);
            self.connection.handle_transmitted(count, self.runtime.now());
        }
        output
    }
}

pub fn take_sent(host: &mut Host) -> Vec<u8> {
    let mut sent = Vec::new();
    while !host.is_flushed() {
        let mut slice = [IoSlice::new(&[])];
        host.transmit_slices(&mut slice);
        let count = slice[0].len();
        sent.extend_from_slice(&slice[0]);
        host.handle_transmitted(count);
    }
    sent
}
