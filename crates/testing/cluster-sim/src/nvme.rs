//! A simulated host's NVMe controller on a node. The hosts speak SCSI to the oracle, so this translates both ways.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::room::Incarnation;
use super::unit::Device;
use super::{command, transport};
use gemel_base::runtime::{Instant, LocalBoxFuture, Runtime};
use gemel_nvme::authentication::Keys;
use gemel_nvme::command::Request;
use gemel_nvme::discovery::Record;
use gemel_nvme::host::Association;
use gemel_nvme::io::{ACQUIRE, COMPARE, REGISTER, RELEASE, REPORT};
use gemel_nvme::queue::{Controllers, Node, Queue, Refusal};
use gemel_nvme::status::Status;
use gemel_scsi::command::{self as scsi, Command, Response};
use gemel_scsi::identity::Nexus;
use gemel_scsi::session::{Inventory, Session};
use gemel_testkit::executor::World;

pub(super) struct Controller {
    /// Those of the node.
    pub all: Rc<Controllers<Device>>,
    admin: Rc<Queue<Device>>,
    io: Rc<Queue<Device>>,
    /// The identifiers of the commands that are executing, by operation.
    ids: RefCell<BTreeMap<u64, u16>>,
    next_id: Cell<u16>,
}

/// The runtime of a node's controllers. Their pauses are constants in real time, of which simulated time takes a hundredth.
pub(super) struct ScaledRuntime(pub Rc<World>);

impl Runtime for ScaledRuntime {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        self.0.sleep(duration / 100)
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn random(&self) -> u64 {
        self.0.random()
    }
}

/// A subsystem that admits one controller.
struct Subsystem(RefCell<Option<Box<dyn Inventory<Device>>>>);

impl Controller {
    /// Connects, and returns when the controller is ready.
    pub(super) async fn connect(
        all: Rc<Controllers<Device>>,
        luns: Box<dyn Inventory<Device>>,
    ) -> Option<Self> {
        let association = Association { host: "nqn.2007-10.test:host", subsystem: "nqn.2007-10.test:shared" };
        let node = Rc::new(Subsystem(RefCell::new(Some(luns))));
        let [admin, io] = [(); 2].map(|()| Queue::new(all.clone(), node.clone()));
        let id = admin.clone().execute(association.connect_admin(0)).await?.result as u16;
        admin.clone().execute(Request::enable(true)).await?;
        io.clone()
            .execute(association.connect_io(id, 1))
            .await
            .filter(|reply| reply.status == Status::SUCCESS)?;
        Some(Self { all, admin, io, ids: RefCell::default(), next_id: Cell::default() })
    }

    pub(super) fn session(&self) -> Rc<Session<Device>> {
        self.admin.session().unwrap()
    }

    pub(super) async fn execute(
        &self,
        (lun, operation): (u16, u64),
        command: Command,
        (node, collecting): (&Incarnation, &transport::Collecting),
    ) -> Option<Response> {
        let (mut request, id) = (request(u32::from(lun) + 1, &command), self.next_id.get());
        self.next_id.set(id.wrapping_add(1));
        request.entry.0[2..4].copy_from_slice(&id.to_le_bytes());
        let (opcode, is_plain) = (request.entry.opcode(), node.cluster.random.coin());
        self.ids.borrow_mut().insert(operation, id);
        // The data plane executes a plain command itself, unless that needs more than the fast path.
        let reply = match is_plain.then(|| self.io.admit_plain(&request)).flatten() {
            Some((admitted, command)) => self.io.reply(
                request.entry.namespace(),
                transport::execute(admitted, command, (node, collecting)).await,
            ),
            None => self.io.clone().execute(request).await,
        };
        self.ids.borrow_mut().remove(&operation);
        let reply = reply?;
        node.cluster.count_event("NVMe commands");
        Some(match reply.status {
            Status::SUCCESS if opcode == REPORT => Response {
                data_in: vec![keys(&reply.data.concat(), &command)],
                ..Response::of(scsi::Status::Good)
            },
            Status::SUCCESS => Response { data_in: reply.data, ..Response::of(scsi::Status::Good) },
            // Unlike in SCSI, a registration can conflict although it ignores the key.
            Status::RESERVATION_CONFLICT if opcode != REGISTER => {
                Response::of(scsi::Status::ReservationConflict)
            }
            Status::UNRECOVERED_READ_ERROR | Status::INVALID_FIELD | Status::SGL_LENGTH_INVALID => {
                node.cluster.fail(format!("an NVMe host got {:?} for {command:?}", reply.status));
                return None;
            }
            _ => Response::of(scsi::Status::Busy),
        })
    }

    /// Returns whether the command was aborted.
    pub(super) async fn abort(&self, operation: u64) -> bool {
        let Some(id) = self.ids.borrow().get(&operation).copied() else { return false };
        let reply = self.admin.clone().execute(Request::abort(1, id)).await;
        reply.is_some_and(|reply| (reply.status, reply.result) == (Status::SUCCESS, 0))
    }

    /// The node notices that the I/O queue is lost. The future then ends the admin queue.
    pub(super) fn close(&self) -> impl Future<Output = ()> {
        let drained = self.io.close();
        async {
            drained.await;
            self.admin.close().await;
        }
    }
}

impl Node<Device> for Subsystem {
    fn keys(&self, _: &str, _: &str) -> Result<Option<Keys>, Refusal> {
        Ok(None)
    }

    fn attach(&self, _: &str, subsystem: &str, nexus: Nexus) -> Option<Rc<Session<Device>>> {
        Some(Rc::new(Session::new(nexus, Some(subsystem.into()), self.0.take()?, Default::default())))
    }

    fn records(&self, _: &str) -> Vec<Record> {
        Vec::new()
    }

    fn refused(&self, _: &str, _: &str, _: Refusal) {}

    fn fill_random(&self, _: &mut [u8]) {}

    fn former_keys(&self, _: &str) -> Vec<Keys> {
        Vec::new()
    }

    fn may_be_outdated(&self) -> bool {
        false
    }
}

/// The NVMe command for one of those in `command`.
fn request(namespace: u32, command: &Command) -> Request {
    let (cdb, data) = (command.cdb.bytes(), Bytes::from(command.data_out.concat()));
    let number = |bytes: &[u8]| bytes.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let blocks = || (number(&cdb[2..10]), number(&cdb[10..14]) as u32);
    match cdb[0] {
        0x88 => Request::read(namespace, blocks(), command::SECTOR as u32),
        0x8a => Request::write(namespace, blocks(), command.data_out[0].clone()),
        0x89 => {
            let compare =
                Request::on_blocks(COMPARE, namespace, blocks()).sending(data.slice(..data.len() / 2));
            compare.fused_with(Request::write(namespace, blocks(), data.slice(data.len() / 2..)))
        }
        0x42 => Request::deallocate(namespace, (number(&data[8..16]), number(&data[16..20]) as u32)),
        0x5e => Request::new(REPORT, namespace, &[255, 1]).receiving(1024),
        _ => {
            let keys = [number(&data[..8]), number(&data[8..16])];
            // Write exclusive, registrants only. A registration ignores the key, and persists.
            let (opcode, word) = match cdb[1] {
                command::REGISTER_AND_IGNORE => (REGISTER, 3 << 30 | 8 | if keys[1] == 0 { 1 } else { 2 }),
                command::RESERVE => (ACQUIRE, 0x300),
                command::PREEMPT_AND_ABORT => (ACQUIRE, 0x302),
                command::RELEASE => (RELEASE, 0x300),
                _ => (RELEASE, 1),
            };
            Request::new(opcode, namespace, &[word]).sending(keys.map(u64::to_le_bytes).concat().into())
        }
    }
}

/// A Reservation Report as the data of READ KEYS or READ RESERVATION.
fn keys(report: &[u8], command: &Command) -> Bytes {
    let wants_holder = command.cdb.bytes()[1] == 1;
    let registrants = report
        .chunks(64)
        .skip(1)
        .take(report[5].into())
        .filter(|registrant| !wants_holder || registrant[2] == 1);
    let entry = |registrant: &[u8]| {
        let key = registrant[8..16].iter().rev().copied();
        Vec::from_iter(key.chain([0; 8].into_iter().filter(|_| wants_holder)))
    };
    [0; 8].into_iter().chain(registrants.flat_map(entry)).collect()
}
