//! The NVM commands (NVMe 1.4 section 6), as SCSI commands for the namespace's logical unit.
//!
//! A unit attention or a full task set means that a command has not begun, so it is repeated here. After any other failure, the
//! host decides.

use std::time::Duration;

use bytes::Bytes;

use crate::command::{Entry, Reply, Request};
use crate::controller::Controller;
use crate::fields::{Fields, Put};
use crate::status::{Status, UNIT_ATTENTION};
use crate::{limits, reservation};
use gemel_scsi::command::sense_code;
use gemel_scsi::command::{self, Command, Response};
use gemel_scsi::limits::{UNMAP_BLOCKS, UNMAP_DESCRIPTORS};
use gemel_scsi::sense::AdditionalSense;
use gemel_scsi::session::{Admitted, Presence};
use gemel_scsi::target::lun_field;
use gemel_scsi::task_set::TaskAttribute;
use gemel_volume::device::{BlockDevice, DeviceGeometry};

/// A read or a write that its logical unit has admitted.
pub type Plain<D> = (Admitted<D>, Command);

/// A failure, or `None` if the controller has ended.
pub(crate) type Outcome<T> = Result<T, Option<Status>>;

/// The namespace of a command in progress, which can be aborted until this is dropped.
pub(crate) struct Namespace<'a, D> {
    pub(crate) controller: &'a Controller<D>,
    lun: u16,
    tag: u64,
}

pub(crate) fn admit_plain<D: BlockDevice + 'static>(
    controller: &Controller<D>,
    queue: u16,
    request: &Request,
) -> Option<Plain<D>> {
    let entry = &request.entry;
    let session = controller.session().filter(|_| {
        matches!(entry.opcode(), READ | WRITE) && request.fused.is_none() && controller.is_live()
    })?;
    let (lun, command) = (lun_field(lun_of(entry.namespace()).ok()?), transfer(request));
    let admitted = session.admit(lun, tag(queue, entry.id()), TaskAttribute::Simple, &command).ok()?;
    fits(entry, admitted.block_bytes()).then_some((admitted, command))
}

pub(crate) fn reply<D: BlockDevice + 'static>(
    controller: &Controller<D>,
    namespace: u32,
    response: Option<Response>,
) -> Option<Reply> {
    if let Some((UNIT_ATTENTION, code)) = response.as_ref().and_then(sense_code) {
        controller.events.note_attention(namespace, code);
    }
    match outcome(controller, response) {
        Ok(data) => Some(Reply::with_pieces(data)),
        Err(status) => status.map(Reply::from),
    }
}

pub(crate) async fn execute<D: BlockDevice + 'static>(
    controller: &Controller<D>,
    queue: u16,
    request: Request,
) -> Option<Reply> {
    let run = async {
        let (entry, namespace) = (&request.entry, Namespace::new(controller, queue, &request.entry)?);
        let data = match (entry.opcode(), &request.fused) {
            (_, Some(second)) => namespace.compare_and_write(&request, second).await?,
            (READ | WRITE | COMPARE, _) if !fits(entry, namespace.geometry()?.logical_block_bytes) => {
                return Err(Some(Status::SGL_LENGTH_INVALID));
            }
            (READ | WRITE | COMPARE, _) => namespace.run(transfer(&request)).await?,
            (FLUSH, _) => namespace.run(Command::new(&[SYNCHRONIZE_CACHE], 0)).await?,
            // Deallocated blocks read as zeros.
            (WRITE_ZEROES, _) => Box::pin(namespace.deallocate(vec![extent(entry)])).await?,
            (DATASET_MANAGEMENT, _) => Box::pin(namespace.deallocate(ranges(&request)?)).await?,
            (opcode, _) if OPCODES.contains(&opcode) => {
                return Box::pin(reservation::execute(&namespace, &request)).await;
            }
            _ => return Err(Some(Status::INVALID_OPCODE)),
        };
        Ok(Reply::with_pieces(data))
    };
    run.await.map_or_else(|status| status.map(Reply::from), Some)
}

impl<'a, D: BlockDevice + 'static> Namespace<'a, D> {
    pub(crate) fn new(controller: &'a Controller<D>, queue: u16, entry: &Entry) -> Result<Self, Status> {
        Ok(Self::with_tag(controller, lun_of(entry.namespace())?, tag(queue, entry.id())))
    }

    pub(crate) fn with_tag(controller: &'a Controller<D>, lun: u16, tag: u64) -> Self {
        controller.commands.borrow_mut().insert(tag, (lun, false));
        Self { controller, lun, tag }
    }

    /// The number of blocks, as the serving node reports it.
    pub(crate) async fn served_blocks(&self) -> Option<u64> {
        let data = self.run(Command::new(&READ_CAPACITY_16, 8)).await.ok()?.concat();
        u64::from_be_bytes(*data.first_chunk()?).checked_add(1)
    }

    /// Executes a SCSI command, and returns its data.
    pub(crate) async fn run(&self, command: Command) -> Outcome<Vec<Bytes>> {
        let Self { controller, lun, tag } = *self;
        let is_aborted = || controller.commands.borrow().get(&tag).is_some_and(|(_, is_aborted)| *is_aborted);
        let (mut attentions, began) = (0, controller.runtime.now());
        while !is_aborted() {
            let session = controller.session().filter(|_| controller.is_live()).ok_or(None)?;
            let response = match session.admit(lun_field(lun), tag, TaskAttribute::Simple, &command) {
                Ok(admitted) => admitted.execute(command.clone()).await,
                Err(response) => Some(response),
            };
            match response.as_ref().map(|response| (response.status, sense_code(response))) {
                None if is_aborted() && controller.is_live() => {}
                Some((command::Status::TaskSetFull, _)) => controller.runtime.sleep(FULL_PAUSE).await,
                Some((_, Some((UNIT_ATTENTION, code)))) if attentions < MAX_ATTENTIONS => {
                    controller.events.note_attention(u32::from(lun) + 1, code);
                    attentions += 1;
                    // A repetition could be held just as long again.
                    if let Presence::Online(_, unit) = session.inventory().find(lun)
                        && controller.runtime.now().since(began) >= unit.answer_time()
                    {
                        return Err(Some(Status::INTERNAL_PATH_ERROR));
                    }
                }
                Some((_, Some((_, AdditionalSense::BECOMING_READY)))) => {
                    controller.runtime.sleep(OFFLINE_PAUSE).await;
                    return outcome(controller, response);
                }
                _ => return outcome(controller, response),
            }
        }
        Err(Some(Status::ABORT_REQUESTED))
    }

    fn geometry(&self) -> Outcome<DeviceGeometry> {
        match self
            .controller
            .session()
            .filter(|_| self.controller.is_live())
            .ok_or(None)?
            .inventory()
            .find(self.lun)
        {
            Presence::Online(_, unit) => Ok(unit.geometry()),
            Presence::Offline => Err(Some(Status::ANA_INACCESSIBLE)),
            Presence::Missing => Err(Some(Status::INVALID_NAMESPACE)),
        }
    }

    async fn compare_and_write(&self, compare: &Request, write: &Request) -> Outcome<Vec<Bytes>> {
        let (first, second, block_bytes) =
            (&compare.entry, &write.entry, self.geometry()?.logical_block_bytes);
        if (first.opcode(), second.opcode(), first.namespace(), extent(first))
            != (COMPARE, WRITE, second.namespace(), extent(second))
        {
            return Err(Some(Status::INVALID_FIELD));
        } else if !fits(first, block_bytes) || !fits(second, block_bytes) {
            return Err(Some(Status::SGL_LENGTH_INVALID));
        }
        self.run(Command::with_data(
            &cdb([COMPARE_AND_WRITE, 0], first),
            vec![compare.data.clone(), write.data.clone()],
        ))
        .await
    }

    /// Checks all ranges, and then unmaps them in as many commands as that takes.
    async fn deallocate(&self, mut ranges: Vec<(u64, u32)>) -> Outcome<Vec<Bytes>> {
        let blocks = self.geometry()?.block_count;
        if ranges
            .iter()
            .any(|(address, count)| address.checked_add((*count).into()).is_none_or(|end| end > blocks))
        {
            return Err(Some(Status::LBA_OUT_OF_RANGE));
        }
        while !ranges.is_empty() {
            let (mut list, mut room) = (vec![0; 8], UNMAP_BLOCKS);
            while let Some((address, count)) = ranges.pop_if(|_| room > 0) {
                let taken = count.min(room);
                list.extend([&address.to_be_bytes()[..], &taken.to_be_bytes(), &[0; 4]].concat());
                ranges.extend((taken < count).then_some((address + u64::from(taken), count - taken)));
                room -= taken;
            }
            let (length, mut cdb) = (list.len() as u16, [UNMAP, 0, 0, 0, 0, 0, 0, 0, 0]);
            list.put(0, [(length - 2).to_be_bytes(), (length - 8).to_be_bytes()].concat());
            cdb.put(7, length.to_be_bytes());
            self.run(Command::with_data(&cdb, vec![list.into()])).await?;
        }
        Ok(Vec::new())
    }
}

impl<D> Drop for Namespace<'_, D> {
    fn drop(&mut self) {
        self.controller.commands.borrow_mut().remove(&self.tag);
    }
}

/// A failure tells the host that it may repeat the command. A controller that is still draining must not say so.
fn outcome<D: BlockDevice + 'static>(
    controller: &Controller<D>,
    response: Option<Response>,
) -> Outcome<Vec<Bytes>> {
    match response {
        Some(response) if response.status == command::Status::Good => Ok(response.data_in),
        other => {
            Err(controller.is_live().then(|| other.as_ref().map_or(Status::INTERNAL_PATH_ERROR, Status::of)))
        }
    }
}

/// The SCSI command for a read, a write or a comparison. Every write is durable, so Force Unit Access changes nothing.
fn transfer(Request { entry, data, .. }: &Request) -> Command {
    match entry.opcode() {
        READ => Command::new(&cdb([READ_16, 0], entry), entry.data_bytes() as usize),
        WRITE => Command::with_data(&cdb([WRITE_16, 0], entry), vec![data.clone()]),
        _ => Command::with_data(&cdb([VERIFY_16, BYTE_CHECK], entry), vec![data.clone()]),
    }
}

fn cdb(head: [u8; 2], entry: &Entry) -> [u8; 16] {
    let ((address, count), mut cdb) = (extent(entry), [0; 16]);
    cdb.put(0, head);
    cdb.put(2, address.to_be_bytes());
    cdb.put(10, count.to_be_bytes());
    cdb
}

impl Entry {
    /// The first logical block and their number, if this is a read on an I/O queue.
    pub fn read_blocks(&self) -> Option<(u64, u64)> {
        (self.opcode() == READ).then(|| extent(self)).map(|(address, count)| (address, count.into()))
    }
}

fn extent(entry: &Entry) -> (u64, u32) {
    (entry.0.u64_at(40), u32::from(entry.0.u16_at(48)) + 1)
}

/// Whether a command's data has the length of its blocks.
fn fits(entry: &Entry, block_bytes: u32) -> bool {
    u64::from(extent(entry).1) * u64::from(block_bytes) == u64::from(entry.data_bytes())
}

/// The ranges that Dataset Management deallocates, last first. Its other attributes are hints.
fn ranges(Request { entry, data, .. }: &Request) -> Result<Vec<(u64, u32)>, Status> {
    const _: () = assert!(UNMAP_DESCRIPTORS >= 256);
    let listed = data.get(..16 * (usize::from(entry.0[40]) + 1)).ok_or(Status::SGL_LENGTH_INVALID)?;
    let ranges = listed.chunks(16).rev().map(|range| (range.u64_at(8), range.u32_at(4)));
    Ok(ranges.filter(|(_, count)| *count > 0 && entry.word(11) & DEALLOCATE != 0).collect())
}

pub(crate) fn lun_of(namespace: u32) -> Result<u16, Status> {
    (1..=limits::NAMESPACES)
        .contains(&namespace)
        .then(|| namespace as u16 - 1)
        .ok_or(Status::INVALID_NAMESPACE)
}

/// The LUN of a command that rate limits count.
pub(crate) fn counted_lun(entry: &Entry) -> Option<u16> {
    let is_counted = matches!(entry.opcode(), FLUSH | READ | COMPARE) || writes(entry.opcode());
    lun_of(entry.namespace()).ok().filter(|_| is_counted)
}

/// Identifies a command within its controller.
pub(crate) fn tag(queue: u16, command: u16) -> u64 {
    u64::from(queue) << 16 | u64::from(command)
}

/// Whether a command changes blocks.
pub fn writes(opcode: u8) -> bool {
    matches!(opcode, WRITE | WRITE_ZEROES | DATASET_MANAGEMENT)
}

mod opcodes {
    pub const FLUSH: u8 = 0x00;
    pub const WRITE: u8 = 0x01;
    pub const READ: u8 = 0x02;
    pub const COMPARE: u8 = 0x05;
    pub const WRITE_ZEROES: u8 = 0x08;
    pub(crate) const DATASET_MANAGEMENT: u8 = 0x09;
    pub const REGISTER: u8 = 0x0d;
    pub const REPORT: u8 = 0x0e;
    pub const ACQUIRE: u8 = 0x11;
    pub const RELEASE: u8 = 0x15;
}
pub use opcodes::*;
pub(crate) const OPCODES: [u8; 10] =
    [FLUSH, WRITE, READ, COMPARE, WRITE_ZEROES, DATASET_MANAGEMENT, REGISTER, REPORT, ACQUIRE, RELEASE];
const DEALLOCATE: u32 = 4;

const SYNCHRONIZE_CACHE: u8 = 0x35;
const UNMAP: u8 = 0x42;
const READ_16: u8 = 0x88;
const COMPARE_AND_WRITE: u8 = 0x89;
const WRITE_16: u8 = 0x8a;
const VERIFY_16: u8 = 0x8f;
/// With room for the last address.
const READ_CAPACITY_16: [u8; 14] = [0x9e, 0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 8];
const BYTE_CHECK: u8 = 2;

const MAX_ATTENTIONS: usize = 2 * gemel_scsi::limits::ATTENTIONS;
const FULL_PAUSE: Duration = Duration::from_millis(5);
/// Hosts repeat a command at once after a path error.
const OFFLINE_PAUSE: Duration = Duration::from_millis(100);
