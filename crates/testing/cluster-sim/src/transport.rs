//! Executes a command as the data plane's connections do: a plain read by a plan, where there is one, and plain
//! writes in batches.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use super::oracle::Operation;
use super::room::Incarnation;
use super::unit::Device;
use gemel_base::checksum::KnownChecksums;
use gemel_base::read_plan::{Failure, Transferred};
use gemel_base::runtime::Runtime;
use gemel_scsi::command::{Command, Response, Status};
use gemel_scsi::plain_read::{DataIn, PlainRead};
use gemel_scsi::plain_write::{PlainWrite, WriteBatch, Written};
use gemel_scsi::session::Admitted;
use gemel_testkit::planned;

/// The batch that a session's first plain write is collecting.
pub(super) type Collecting = RefCell<Option<Batch>>;

pub(super) struct Batch {
    /// Each tag gets a response, or its write back.
    writes: WriteBatch<Device, oneshot::Sender<WriteOutcome>>,
    operations: Vec<Rc<Operation>>,
}

type WriteOutcome = Result<Option<Response>, PlainWrite<Device>>;

pub(super) async fn execute(
    admitted: Admitted<Device>,
    command: Command,
    (node, collecting): (&Incarnation, &Collecting),
) -> Option<Response> {
    let known = command.data_out.first().and_then(|data| KnownChecksums::of(data));
    let (admitted, command) = match PlainWrite::start(admitted, command) {
        Ok(mut write) => {
            write.checksums = known.unwrap_or_default();
            return write_in_batch(write, node, collecting).await;
        }
        Err(other) => other,
    };
    let mut read = match PlainRead::start(admitted, &command) {
        Ok(read) => read,
        Err(admitted) => return admitted.execute(command).await,
    };
    let outcome = match read.plan().await {
        None => return read.execute().await,
        Some(DataIn::Ready(pieces)) => Ok(Transferred { pieces: pieces.into(), elapsed: Duration::ZERO }),
        Some(DataIn::Transfer) => {
            node.cluster.count_event("planned reads");
            let transfer = planned::transfer(read.take_transfer(), &*node.world, Duration::from_micros(30));
            match select(pin!(transfer), node.world.sleep(TRANSFER_TIMEOUT)).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right(_) => Err(Failure::Abandoned),
            }
        }
    };
    read.finish(&outcome);
    let Ok(done) = outcome else { return read.execute().await };
    Some(Response {
        data_in: done.pieces.into_vec(),
        data_in_length: read.bytes() as u64,
        ..Response::of(Status::Good)
    })
}

async fn write_in_batch(
    write: PlainWrite<Device>,
    node: &Incarnation,
    collecting: &Collecting,
) -> Option<Response> {
    let (sender, outcome) = oneshot::channel();
    let operations = node.cluster.oracle.executing();
    match collecting.take() {
        Some(mut batch) if batch.writes.takes(&write) => {
            batch.writes.push(write, sender);
            batch.operations.extend(operations);
            collecting.replace(Some(batch));
            node.cluster.count_event("writes that joined a batch");
        }
        Some(batch) => {
            collecting.replace(Some(batch));
            write_batch(Batch { writes: WriteBatch::of(write, sender), operations }, node).await;
        }
        None => {
            collecting.replace(Some(Batch { writes: WriteBatch::of(write, sender), operations }));
            node.world.sleep(Duration::from_micros(node.cluster.random.below(1000))).await;
            write_batch(collecting.take()?, node).await;
        }
    }
    match outcome.await.ok()? {
        Ok(response) => response,
        Err(write) => write.execute().await,
    }
}

async fn write_batch(batch: Batch, node: &Incarnation) {
    match node.cluster.oracle.execute(batch.operations, batch.writes.execute()).await {
        Written::Together(all, result) => {
            all.into_iter().for_each(|(write, sender)| drop(sender.send(Ok(write.respond(&result)))))
        }
        Written::Apart(all) => all.into_iter().for_each(|(write, sender)| drop(sender.send(Err(write)))),
    }
}

/// The product's own is longer than the shortened time in which this cluster answers a command.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(10);
