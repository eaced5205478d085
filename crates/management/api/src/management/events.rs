//! The event log: a node's own events, or those of the whole cluster. Each node keeps a copy of the other's, from which a replaced
//! node gets its history back.

use std::collections::HashMap;
use std::ops::ControlFlow;

use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Response, Status};

use super::{Answer, Events, ManagementService};
use gemel_cluster::name::NodeName;
use gemel_jobs::Runner;
use gemel_message::message;
use gemel_node::event_log::EventLog;
use gemel_node::peer_clients::forwarded;
use gemel_rpc::error;
use gemel_rpc::management::{Event, Severity, StreamEventsRequest};

pub(super) async fn stream(
    service: &ManagementService,
    request: Request<StreamEventsRequest>,
) -> Answer<Events> {
    let own = service.control.core.node().to_string();
    let wanted = request.get_ref().clone();
    let is_named = |severity: &Severity| {
        wanted.severity.is_empty() || gemel_rpc::json::name::<Severity>(*severity as i32) == wanted.severity
    };
    let Some(least) = [Severity::Info, Severity::Warning, Severity::Error].into_iter().find(is_named) else {
        return Err(error::status(
            Code::InvalidArgument,
            message!("event-severity-unknown", severity = wanted.severity.escape_debug()),
        ));
    };
    let mut is_copied = wanted.node == own;
    service.events.of_peer().look_back(|_, event| {
        is_copied |= event.node == wanted.node;
        if is_copied { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    // The copy may lag, so it serves only while the other node does not answer.
    let is_up = wanted.node.parse().is_ok_and(|node| service.control.core.is_reachable(&node));
    if is_up || !is_copied {
        let relayed = async {
            let Some(mut other) = service.named(&request, &wanted.node).await? else { return Ok(None) };
            other.stream_events(forwarded(wanted.clone())).await.map(Some)
        };
        match relayed.await {
            Ok(Some(events)) => return Ok(with_node_marker(Box::pin(events.into_inner()))),
            Err(refusal) if !is_copied => return Err(refusal),
            _ => {}
        }
    }
    let words = wanted.search.split_whitespace().map(str::to_lowercase).collect();
    let node = if wanted.node.is_empty() && !wanted.all { own.clone() } else { wanted.node.clone() };
    let reader = Reader {
        log: service.events.clone(),
        own,
        words,
        least,
        wanted: StreamEventsRequest { node, ..wanted },
        read: (0, 0),
        recent: HashMap::new(),
    };
    let (sender, receiver) = mpsc::channel(EVENT_BUFFER);
    tokio::spawn(reader.send(sender));
    Ok(with_node_marker(Box::pin(ReceiverStream::new(receiver))))
}

/// Without this marker, the command line of 1.1.0 concludes that the node has ignored the filters.
fn with_node_marker(events: Events) -> Response<Events> {
    let mut response = Response::new(events);
    response.metadata_mut().insert("gemel-heeds-node", MetadataValue::from_static("2"));
    response
}

/// Selects events from the node's log and from its copy of the other node's.
struct Reader {
    log: EventLog,
    own: String,
    /// An empty node stands for all.
    wanted: StreamEventsRequest,
    words: Vec<String>,
    least: Severity,
    /// The last position read in each.
    read: (u64, u64),
    /// The node and the time of recent messages.
    recent: HashMap<String, (String, u64)>,
}

impl Reader {
    /// Sends the newest `limit` events, then, with `follow`, new events until the receiver disconnects. A slow receiver
    /// misses the events that the log drops in the meantime.
    async fn send(mut self, sender: mpsc::Sender<Result<Event, Status>>) {
        let (mut own, mut theirs) = (self.log.newest(), self.log.of_peer().newest());
        let mut limit = self.wanted.limit.min(EVENT_LIMIT) as usize;
        loop {
            for event in self.next_batch(limit) {
                if sender.send(Ok(event)).await.is_err() {
                    return;
                }
            }
            limit = usize::MAX;
            tokio::select! {
                changed = own.changed(), if self.wanted.follow => if changed.is_err() { return },
                _ = theirs.changed(), if self.wanted.follow => {}
                () = sender.closed(), if self.wanted.follow => return,
                else => return,
            }
        }
    }

    /// The newest `limit` of the events that have not been read yet, oldest first.
    fn next_batch(&mut self, limit: usize) -> Vec<Event> {
        let (before, mut read) = (self.read, self.read);
        let visit = |found: &mut Vec<Event>, is_new: bool, event: &dyn Fn() -> Event| {
            if !is_new || found.len() >= limit {
                return ControlFlow::Break(());
            }
            found.extend(Some(event()).filter(|event| self.is_wanted(event)));
            ControlFlow::Continue(())
        };
        let (mut own, mut theirs) = (Vec::new(), Vec::new());
        if [self.own.as_str(), ""].contains(&self.wanted.node.as_str()) {
            self.log.look_back(|event| {
                read.0 = read.0.max(event.sequence);
                visit(&mut own, event.sequence > before.0, &|| Event {
                    node: self.own.clone(),
                    ..event.clone().into()
                })
            });
            // Their sequence numbers are of another log, so a reader that continues would take them for new.
            if before.0 == 0 && self.wanted.after == 0 {
                self.log.former().look_back(|_, event| visit(&mut own, true, &|| event.clone()));
            }
        }
        if self.wanted.node != self.own {
            self.log.of_peer().look_back(|position, event| {
                read.1 = read.1.max(position);
                visit(&mut theirs, position > before.1, &|| event.clone())
            });
        }
        self.read = read;
        // Each node's events stay in their order, even if its clock has jumped.
        let mut merged = Vec::with_capacity(own.len() + theirs.len());
        while let Some(event) = match (own.last(), theirs.last()) {
            (Some(one), Some(other)) if other.time_ms < one.time_ms => theirs.pop(),
            _ => own.pop().or_else(|| theirs.pop()),
        } {
            if !self.repeats_other_node(&event) {
                merged.push(event);
            }
        }
        merged.split_off(merged.len().saturating_sub(limit))
    }

    fn is_wanted(&self, event: &Event) -> bool {
        let StreamEventsRequest { node, kind, since_ms, until_ms, after, after_ms, .. } = &self.wanted;
        let has_words = || {
            let text =
                format!("{} {} {}", event.kind, event.message, event.evidence.join(" ")).to_lowercase();
            self.words.iter().all(|word| text.contains(word))
        };
        (node.is_empty() || event.node == *node)
            && (kind.is_empty() || event.kind == *kind)
            && (event.time_ms >= *since_ms && (*until_ms == 0 || event.time_ms < *until_ms))
            && is_after(event, (*after, *after_ms))
            && event.severity() >= self.least
            && (self.words.is_empty() || has_words())
    }

    /// Whether the other node has just logged the same, as both do for the cluster's decisions.
    fn repeats_other_node(&mut self, event: &Event) -> bool {
        if !self.wanted.node.is_empty()
            || !(event.kind.starts_with("volume-") || event.kind == "format-raised")
        {
            return false;
        }
        if self.recent.len() >= MAX_RECENT {
            self.recent.clear();
        }
        match self.recent.remove(&event.message) {
            Some((node, time_ms))
                if node != event.node && time_ms.abs_diff(event.time_ms) < SAME_EVENT_MS =>
            {
                true
            }
            _ => self.recent.insert(event.message.clone(), (event.node.clone(), event.time_ms)).is_some(),
        }
    }
}

/// A node that was set up again has lower numbers but later times, and one whose clock was set back the reverse.
fn is_after(event: &Event, (sequence, time_ms): (u64, u64)) -> bool {
    event.sequence > sequence || event.time_ms > time_ms
}

impl ManagementService {
    /// Copies the other node's events as they happen, until the task is cancelled.
    pub(super) async fn copy_peer_events(&self, runner: &Runner<'_>) {
        let Some(node) = self.names_of_others().next() else { return };
        let mut has_recovered = false;
        runner.repeat(COPY_RETRY, async || {
            let copy = async {
                has_recovered = has_recovered || self.recover_events_from(&node).await.is_ok();
                self.copy_events_of(&node).await
            };
            let lost = async {
                while self.control.core.is_reachable(&node) {
                    tokio::time::sleep(COPY_RETRY).await;
                }
            };
            tokio::select! {
                biased;
                () = lost => {}
                ended = copy => tracing::debug!(%node, ?ended, "the copy of the other node's events has stopped"),
            }
}).await;
    }

    /// Fetches the events of this node that only the other node still has.
    async fn recover_events_from(&self, node: &NodeName) -> Result<(), Status> {
        let Some(mut other) = self.forwarding_client(Some(node.clone()), false).await? else { return Ok(()) };
        let own = self.control.core.node().to_string();
        let wanted = StreamEventsRequest { limit: EVENT_LIMIT, node: own.clone(), ..Default::default() };
        let copied = other.stream_events(forwarded(wanted)).await?.into_inner();
        let mut copied: Vec<Event> = copied.take(EVENT_LIMIT as usize).try_collect().await?;
        let (mut known, mut dropped_until_ms) = (std::collections::HashSet::new(), 0);
        self.events.look_back(|event| {
            known.insert((event.sequence, event.time_ms));
            dropped_until_ms = if event.sequence > 1 { event.time_ms } else { 0 };
            ControlFlow::Continue(())
        });
        self.events.former().look_back(|_, event| {
            known.insert((event.sequence, event.time_ms));
            ControlFlow::Continue(())
        });
        copied.retain(|event| {
            event.node == own
                && event.time_ms > dropped_until_ms
                && !known.contains(&(event.sequence, event.time_ms))
        });
        let log = self.events.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || log.former().append(copied)).await {
            tracing::error!(%error, "cannot save this node's earlier events");
        }
        Ok(())
    }

    async fn copy_events_of(&self, node: &NodeName) -> Result<(), Status> {
        let Some(mut other) = self.forwarding_client(Some(node.clone()), false).await? else { return Ok(()) };
        let last @ (after, after_ms) = self.events.of_peer().last_of(node.as_str());
        // After its clock was set back, earlier events have later times.
        let mut known = std::collections::HashSet::new();
        self.events.of_peer().look_back(|_, event| {
            known.extend((event.time_ms > after_ms).then_some((event.sequence, event.time_ms)));
            ControlFlow::Continue(())
        });
        let wanted =
            StreamEventsRequest { limit: EVENT_LIMIT, follow: true, after, after_ms, ..Default::default() };
        let mut batches = other.stream_events(forwarded(wanted)).await?.into_inner().ready_chunks(COPY_BATCH);
        while let Some(batch) = batches.next().await {
            let new = batch
                .iter()
                .flatten()
                .filter(|event| is_after(event, last) && !known.contains(&(event.sequence, event.time_ms)));
            let (log, events) = (
                self.events.clone(),
                new.map(|event| Event { node: node.to_string(), ..event.clone() }).collect(),
            );
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || log.of_peer().append(events)).await {
                tracing::error!(%error, "cannot save the other node's events");
            }
            batch.into_iter().try_for_each(|event| event.map(drop))?;
        }
        Ok(())
    }
}

/// Number of events buffered for a subscriber.
const EVENT_BUFFER: usize = 64;
/// Maximum number of past events that one call can request.
const EVENT_LIMIT: u32 = 100_000;
/// Within this time, the same message from both nodes is one event.
const SAME_EVENT_MS: u64 = 30_000;
const MAX_RECENT: usize = 10_000;
const COPY_BATCH: usize = 1024;
const COPY_RETRY: Duration = Duration::from_millis(500);
