//! The stream of a node's events.

use tokio::sync::mpsc;
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};

use super::Events;
use gemel_node::event_log::EventLog;
use gemel_rpc::{NODE_FILTER_KEY, management as messages};

/// A response marked to show that the events are those of the requested node.
pub(super) fn with_node_marker(events: Events) -> Response<Events> {
    let mut response = Response::new(events);
    response.metadata_mut().insert(NODE_FILTER_KEY, MetadataValue::from_static("1"));
    response
}

/// Sends the newest `limit` events, then, with `follow`, new events until the receiver disconnects. A slow receiver
/// misses the events that the log drops in the meantime.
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
