//! The stream of a node's events.

use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{Answer, Events, ManagementService};
use gemel_node::event_log::EventLog;
use gemel_node::peer_clients::forwarded;
use gemel_rpc::{NODE_FILTER_KEY, management as messages};

pub(super) async fn stream(
    service: &ManagementService,
    request: Request<messages::StreamEventsRequest>,
) -> Answer<Events> {
    if let Some(mut other) = service.named(&request, &request.get_ref().node).await? {
        let events = other.stream_events(forwarded(request.into_inner())).await?.into_inner();
        return Ok(with_node_marker(Box::pin(events)));
    }
    let messages::StreamEventsRequest { limit, follow, .. } = request.into_inner();
    let (sender, receiver) = mpsc::channel(EVENT_BUFFER);
    let limit = usize::try_from(limit.min(EVENT_LIMIT)).unwrap_or(usize::MAX);
    tokio::spawn(send_events(service.events.clone(), limit, follow, sender));
    Ok(with_node_marker(Box::pin(ReceiverStream::new(receiver))))
}

/// A response marked to show that the events are those of the requested node.
fn with_node_marker(events: Events) -> Response<Events> {
    let mut response = Response::new(events);
    response.metadata_mut().insert(NODE_FILTER_KEY, MetadataValue::from_static("1"));
    response
}

/// Sends the newest `limit` events, then, with `follow`, new events until the receiver disconnects. A slow receiver
/// misses the events that the log drops in the meantime.
async fn send_events(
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

/// Number of events buffered for a subscriber.
const EVENT_BUFFER: usize = 64;
/// Maximum number of past events that one call can request.
const EVENT_LIMIT: u32 = 100_000;
