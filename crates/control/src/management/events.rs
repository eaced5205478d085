//! The stream of a node's events.

use tokio::sync::mpsc;
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};

use super::Events;
use gemel_node::event_log::EventLog;
use gemel_rpc::{HEEDS_NODE, management as messages};

/// Events of the node whose are asked for.
pub(super) fn heeding_node(events: Events) -> Response<Events> {
    let mut response = Response::new(events);
    response.metadata_mut().insert(HEEDS_NODE, MetadataValue::from_static("1"));
    response
}

/// Sends the newest `limit` events, and later ones for as long as the receiver wants them. One who
/// takes them more slowly than they come misses those that the log has dropped in the meantime.
pub(super) async fn send_events(
    events: EventLog,
    limit: usize,
    follow: bool,
    sender: mpsc::Sender<Result<messages::Event, Status>>,
) {
    let mut newest = events.newest();
    let mut sent = *newest.borrow_and_update();
    let mut batch = events.after(0, limit);
    loop {
        for event in batch {
            sent = sent.max(event.sequence);
            if sender.send(Ok(event.into())).await.is_err() {
                return;
            }
        }
        let changed = async { follow && newest.changed().await.is_ok() };
        tokio::select! {
            changed = changed => if !changed { return },
            () = sender.closed() => return,
        }
        batch = events.after(sent, usize::MAX);
    }
}
