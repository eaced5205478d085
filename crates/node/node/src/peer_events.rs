//! This node's copy of the other node's events, so that they outlast that node. It is as long as the node's own log, and apart
//! from it: neither can push out the other's events. A second copy holds the events of the machine that this one has replaced.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use prost::Message;
use tokio::sync::watch;

use super::state_directory::{EventTable, StateDirectory, StateError};
use gemel_base::sync::Mutex;
use gemel_rpc::management::Event;

pub struct PeerEvents {
    state: Arc<StateDirectory>,
    table: EventTable,
    keep: usize,
    /// Each with its position in the copy: a node that is set up again starts its sequence numbers anew.
    recent: Mutex<VecDeque<(u64, Event)>>,
    newest: watch::Sender<u64>,
}

impl PeerEvents {
    pub(crate) fn open(
        state: Arc<StateDirectory>,
        table: EventTable,
        keep: usize,
    ) -> Result<Self, StateError> {
        let decoded = |(position, bytes): (u64, Vec<u8>)| Some((position, Event::decode(&*bytes).ok()?));
        let recent: VecDeque<_> = state.rows(table)?.into_iter().filter_map(decoded).collect();
        let newest = watch::Sender::new(recent.back().map_or(0, |(position, _)| *position));
        Ok(Self { state, table, keep, recent: Mutex::new(recent), newest })
    }

    /// The sequence number and the time of the last event of `node`.
    pub fn last_of(&self, node: &str) -> (u64, u64) {
        self.recent
            .lock()
            .iter()
            .rfind(|(_, event)| event.node == node)
            .map_or((0, 0), |(_, event)| (event.sequence, event.time_ms))
    }

    /// Adds events and saves them.
    pub fn append(&self, events: Vec<Event>) -> Result<(), StateError> {
        let mut recent = self.recent.lock();
        let numbered: Vec<_> = (*self.newest.borrow() + 1..).zip(events).collect();
        let saved: Vec<_> =
            numbered.iter().map(|(position, event)| (*position, event.encode_to_vec())).collect();
        recent.extend(numbered);
        let surplus = recent.len().saturating_sub(self.keep);
        recent.drain(..surplus);
        let oldest_kept = recent.front().map_or(0, |(position, _)| *position);
        drop(recent);
        let Some((newest, _)) = saved.last() else { return Ok(()) };
        self.newest.send_replace(*newest);
        self.state.append(self.table, &saved, oldest_kept)
    }

    /// Visits the events with their positions, from newest to oldest, until `look` breaks.
    pub fn look_back(&self, mut look: impl FnMut(u64, &Event) -> ControlFlow<()>) {
        let _ = self.recent.lock().iter().rev().try_for_each(|(position, event)| look(*position, event));
    }

    /// Subscribes to the newest position.
    pub fn newest(&self) -> watch::Receiver<u64> {
        self.newest.subscribe()
    }
}
