//! Executes a command as the data plane's connections do: a plain read by a plan, where there is one.

use super::room::Incarnation;
use super::unit::Device;
use gemel_scsi::command::{Command, Response, Status};
use gemel_scsi::plain_read::PlainRead;
use gemel_scsi::session::Admitted;
use gemel_testkit::planned;

pub(super) async fn execute(
    admitted: Admitted<Device>,
    command: Command,
    node: &Incarnation,
) -> Option<Response> {
    let mut read = match PlainRead::start(admitted, &command) {
        Ok(read) => read,
        Err(admitted) => return admitted.execute(command).await,
    };
    let Some(transfer) = read.plan().await else { return read.execute().await };
    let outcome = planned::transfer(transfer, &*node.world, std::time::Duration::from_micros(30)).await;
    read.finish(&outcome);
    let Ok(done) = outcome else { return read.execute().await };
    node.cluster.count_event("planned reads");
    Some(Response { data_in: done.pieces, data_in_length: read.bytes() as u64, ..Response::of(Status::Good) })
}
