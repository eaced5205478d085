//! A host against a node in memory, through the bytes of both sides.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod commands;
mod controllers;
mod keys;
mod limited;
mod reservations;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;

use gemel_base::signal::Signal;
use gemel_fuzzing::nvme::{ASSOCIATION, Link, MemoryNode};
use gemel_fuzzing::scsi::unit_on;
use gemel_nvme::command::{Reply, Request};
use gemel_nvme::fields::Fields;
use gemel_nvme::host::{Association, Host};
use gemel_nvme::status::Status;
use gemel_scsi::probe::HostProbe;
use gemel_testkit::executor::Executor;
use gemel_volume::device::{AllocationRun, BlockDevice, CompareOutcome, DeviceError, DeviceGeometry};

const BLOCKS: u64 = 1 << 26;
const OTHER_HOST: Association = Association { host: "nqn.2026-11.io.gemel:other", ..ASSOCIATION };

/// A device in memory, whose writes can be held or refused.
#[derive(Clone, Default)]
struct Disk(Rc<DiskState>);

#[derive(Default)]
struct DiskState {
    blocks: RefCell<BTreeMap<u64, Bytes>>,
    is_held: Cell<bool>,
    released: Signal,
    failure: RefCell<Option<DeviceError>>,
}

impl Disk {
    fn hold(&self, is_held: bool) {
        self.0.is_held.set(is_held);
        self.0.released.notify();
    }

    fn block(&self, address: u64) -> Bytes {
        self.0.blocks.borrow().get(&address).cloned().unwrap_or_else(|| filled(0, 1))
    }
}

impl BlockDevice for Disk {
    fn geometry(&self) -> DeviceGeometry {
        DeviceGeometry { logical_block_bytes: 512, block_count: BLOCKS }
    }

    async fn read(&self, address: u64, count: u64) -> Result<Vec<Bytes>, DeviceError> {
        Ok((address..address + count).map(|address| self.block(address)).collect())
    }

    async fn write(&self, address: u64, data: Vec<Bytes>) -> Result<(), DeviceError> {
        self.0.released.until(|| !self.0.is_held.get()).await;
        self.0.failure.borrow().clone().map_or(Ok(()), Err)?;
        self.0
            .blocks
            .borrow_mut()
            .extend((address..).zip(data.concat().chunks(512).map(Bytes::copy_from_slice)));
        Ok(())
    }

    async fn write_same(&self, address: u64, count: u64, pattern: Bytes) -> Result<(), DeviceError> {
        self.write(address, vec![pattern; count as usize]).await
    }

    async fn compare_and_write(
        &self,
        address: u64,
        compare: Bytes,
        data: Bytes,
    ) -> Result<CompareOutcome, DeviceError> {
        if self.read(address, compare.len() as u64 / 512).await?.concat() != compare {
            return Ok(CompareOutcome::Miscompare { offset: 0 });
        }
        self.write(address, vec![data]).await.map(|()| CompareOutcome::Written)
    }

    async fn unmap(&self, address: u64, count: u64) -> Result<(), DeviceError> {
        self.0.blocks.borrow_mut().retain(|block, _| !(address..address + count).contains(block));
        Ok(())
    }

    async fn flush(&self) -> Result<(), DeviceError> {
        Ok(())
    }

    async fn allocation(
        &self,
        address: u64,
        count: u64,
        _: usize,
    ) -> Result<Vec<AllocationRun>, DeviceError> {
        Ok(vec![AllocationRun { address, count, mapped: true }])
    }
}

fn filled(byte: u8, blocks: usize) -> Bytes {
    vec![byte; 512 * blocks].into()
}

fn write(address: u64, byte: u8) -> Request {
    Request::write(1, (address, 1), filled(byte, 1))
}

/// A reservation command.
fn with_keys(opcode: u8, word: u32, keys: [u64; 2]) -> Request {
    Request::new(opcode, 1, &[word]).sending(keys.map(u64::to_le_bytes).concat().into())
}

/// A node whose namespace 1 is `disk`.
struct Bench {
    executor: Executor,
    node: Rc<MemoryNode<Disk>>,
    disk: Disk,
}

/// A host's end of a queue, with the node's.
struct Wire<'a> {
    bench: &'a Bench,
    host: Host,
    link: Link<Disk>,
    replies: BTreeMap<u16, Reply>,
    /// Whether the node wants to close the connection.
    has_ended: Rc<Cell<bool>>,
    answers_probes: bool,
}

impl Bench {
    fn new() -> Self {
        let (executor, disk) = (Executor::new(1), Disk::default());
        let node = MemoryNode::new(executor.world("node"));
        node.luns.0.borrow_mut().insert(0, unit_on(disk.clone(), node.runtime.clone()));
        Self { executor, node, disk }
    }

    fn pass(&self, milliseconds: u64) {
        self.executor.run_for(Duration::from_millis(milliseconds)).unwrap();
    }

    fn wire(&self) -> Wire<'_> {
        let (link, has_ended) = (self.node.link(), Rc::new(Cell::new(false)));
        let slot = has_ended.clone();
        self.node.runtime.spawn(Box::pin(link.queue.clone().ended().map(move |()| slot.set(true))));
        Wire {
            bench: self,
            host: Host::new(self.node.pool.clone(), true),
            link,
            replies: BTreeMap::new(),
            has_ended,
            answers_probes: true,
        }
    }

    /// The admin queue and the I/O queue of a new controller.
    fn connect_as(&self, association: Association, keep_alive_ms: u32) -> (Wire<'_>, Wire<'_>) {
        let (mut admin, mut io) = (self.wire(), self.wire());
        let controller = admin.good(association.connect_admin(keep_alive_ms)).result as u16;
        admin.good(Request::enable(true));
        io.good(association.connect_io(controller, 1));
        (admin, io)
    }

    fn connect(&self) -> (Wire<'_>, Wire<'_>) {
        self.connect_as(ASSOCIATION, 0)
    }
}

impl Wire<'_> {
    /// Lets both sides run for a few milliseconds.
    fn exchange(&mut self) {
        for _ in 0..8 {
            self.link.receive_from(&mut self.host);
            self.link.run();
            let output = self.take_output();
            let mut rest = &output[..];
            while !rest.is_empty() {
                let buffer = self.host.receive_buffer();
                let count = buffer.len().min(rest.len()).min(40_001);
                buffer[..count].copy_from_slice(&rest[..count]);
                self.host.handle_received(count).unwrap();
                rest = &rest[count..];
            }
            self.replies.extend(std::iter::from_fn(|| self.host.poll_completion()));
            self.bench.pass(1);
        }
    }

    /// What the node sends. The host acknowledges it at once, and so answers a probe.
    fn take_output(&mut self) -> Vec<u8> {
        let session = self.link.queue.session();
        let probe = session.map(|session| session.probe().clone()).filter(|_| self.answers_probes);
        let request = probe.as_ref().and_then(HostProbe::pending);
        request.iter().for_each(|_| self.link.connection.probe());
        let output = self.link.take_output();
        if let Some((probe, request)) = probe.zip(request).filter(|_| !output.is_empty()) {
            probe.confirm(request.generation);
        }
        output
    }

    fn begin(&mut self, request: Request) -> u16 {
        let id = self.host.submit(request);
        self.exchange();
        id
    }

    fn reply(&mut self, id: u16) -> Option<Reply> {
        self.exchange();
        self.replies.remove(&id)
    }

    fn send(&mut self, request: Request) -> Option<Reply> {
        let id = self.begin(request);
        self.reply(id)
    }

    fn status(&mut self, request: Request) -> Status {
        self.send(request).expect("a reply").status
    }

    #[track_caller]
    fn good(&mut self, request: Request) -> Reply {
        let reply = self.send(request).expect("a reply");
        assert_eq!(reply.status, Status::SUCCESS);
        reply
    }

    #[track_caller]
    fn data(&mut self, request: Request) -> Vec<u8> {
        self.good(request).data.concat()
    }

    fn log(&mut self, page: u32, bytes: u32) -> Vec<u8> {
        self.data(Request::new(0x02, 0, &[page | (bytes / 4 - 1) << 16]).receiving(bytes))
    }
}
