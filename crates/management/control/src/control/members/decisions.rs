//! Reports cluster decisions as events: every new epoch of a volume, with the reason given for it, and the end of an
//! upgrade, when all members switch to a newer format of the control state. The same decision for many volumes is one event,
//! whose evidence names them all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Members;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_message::{Message, message};
use gemel_node::event_log::EventReporter;
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

/// The state whose epochs and format have been reported.
#[derive(Default)]
pub(crate) struct ReportedDecisions {
    state: Option<Arc<ControlState>>,
    /// Decisions that may be the first of many, in the order of their arrival.
    pending: Vec<Pending>,
    events: Option<EventReporter>,
}

/// The same decision for one or more volumes.
struct Pending {
    /// Each with the epoch that was reported before, and the reason for the new one.
    volumes: BTreeMap<VolumeId, (Arc<VolumeRecord>, u32, Message)>,
    first: Instant,
    last: Instant,
}

impl ReportedDecisions {
    fn add(&mut self, record: &Arc<VolumeRecord>, before: u32, reason: Message, now: Instant) {
        let key = |record: &VolumeRecord, reason: &Message| {
            // Other reasons have figures that differ by volume.
            let purpose = (record.began_by == Some(Transition::Move)).then(|| record.reason.clone());
            (record.began_by, record.primary.clone(), reason.id().to_owned(), purpose)
        };
        // A volume's decisions stay in their order.
        let mut later =
            self.pending.iter_mut().rev().take_while(|pending| !pending.volumes.contains_key(&record.id));
        let own = key(record, &reason);
        match later.find(|pending| {
            pending.volumes.values().next().is_some_and(|(first, _, why)| key(first, why) == own)
        }) {
            Some(pending) => {
                pending.volumes.insert(record.id, (record.clone(), before, reason));
                pending.last = now;
            }
            None => self.pending.push(Pending {
                volumes: [(record.id, (record.clone(), before, reason))].into(),
                first: now,
                last: now,
            }),
        }
    }

    /// Reports the first `count` of the pending decisions.
    fn flush(&mut self, count: usize) {
        let Some(events) = &self.events else { return };
        for Pending { volumes, .. } in self.pending.drain(..count) {
            match Vec::from_iter(volumes.into_values()) {
                few if few.len() <= MAX_SEPARATE => few
                    .iter()
                    .for_each(|(record, before, reason)| report_decision(events, record, *before, reason)),
                many => report_together(events, &many),
            }
        }
    }
}

impl Drop for ReportedDecisions {
    fn drop(&mut self) {
        self.flush(self.pending.len());
    }
}

impl Members {
    /// Reports the epochs that have begun since the last call. The first call only records the current state.
    pub(crate) fn report_decisions(&self, state: &Arc<ControlState>, last_reported: &mut ReportedDecisions) {
        let Some(before) = last_reported.state.replace(state.clone()) else { return };
        let format = state.format();
        if before.format() < format {
            let message = message!("cluster-format-raised", format);
            self.core.events.log_info("format-raised", message, &[("format", format.to_string())]);
        }
        let now = Instant::now();
        for record in
            state.changed_volumes(Some(&before)).into_iter().filter_map(|id| state.shared_volume(id))
        {
            let epoch = before.volume_by_id(record.id).map_or(0, |before| before.epoch);
            if epoch < record.epoch && !record.is_deleted() {
                last_reported.add(record, epoch, self.core.epoch_reason(record), now);
            }
        }
        let is_few = state.volumes().nth(MAX_SEPARATE).is_none();
        let is_due = |pending: &&Pending| {
            is_few || now - pending.last >= QUIET_TIME || now - pending.first >= MAX_DELAY
        };
        let due = last_reported.pending.iter().take_while(is_due).count();
        last_reported.events.get_or_insert_with(|| self.core.events.clone());
        last_reported.flush(due);
    }
}

fn report_together(events: &EventReporter, volumes: &[(Arc<VolumeRecord>, u32, Message)]) {
    let (first, count) = (&volumes[0].0, volumes.len());
    let Some(decision) = Decision::of(first) else { return };
    let message = match &volumes[0].2 {
        reason if reason.is_empty() => message!("volumes-decision", count, decision = decision.what),
        reason => message!("volumes-decision-with-reason", count, decision = decision.what, reason),
    };
    let mut evidence = vec![("primary", first.primary.to_string())];
    evidence.extend(volumes.iter().map(|(record, ..)| ("volume", record.name.to_string())));
    log(events, &decision, message, &evidence);
}

fn report_decision(events: &EventReporter, record: &VolumeRecord, before: u32, reason: &Message) {
    let Some(decision) = Decision::of(record) else { return };
    let message = decision.message(record, reason);
    let in_sync: Vec<&str> = record.in_sync.iter().map(|node| node.as_str()).collect();
    let mut evidence = vec![
        ("volume", record.name.to_string()),
        ("epoch", record.epoch.to_string()),
        ("primary", record.primary.to_string()),
        ("in_sync", in_sync.join(" ")),
    ];
    if record.epoch > before + 1 {
        evidence.push(("epoch_seen_before", before.to_string()));
    }
    log(events, &decision, message, &evidence);
}

fn log(events: &EventReporter, decision: &Decision, message: Message, evidence: &[(&str, String)]) {
    match decision.is_abnormal {
        true => events.log_warning(decision.kind, message, evidence),
        false => events.log_info(decision.kind, message, evidence),
    }
}

/// A volume's last decision as an event, without time or sequence number, for a node that may have missed it.
pub(crate) fn last_decision(record: &VolumeRecord, reason: &Message) -> Option<messages::Event> {
    let decision = Decision::of(record)?;
    let (message, message_text) = encode(&decision.message(record, reason));
    let severity = if decision.is_abnormal { messages::Severity::Warning } else { messages::Severity::Info };
    let evidence = vec![format!("volume={}", record.name), format!("epoch={}", record.epoch)];
    let (kind, severity) = (decision.kind.to_owned(), severity.into());
    Some(messages::Event { kind, severity, message, message_text, evidence, ..messages::Event::default() })
}

/// The description of a new epoch.
struct Decision {
    kind: &'static str,
    is_abnormal: bool,
    what: Message,
}

impl Decision {
    fn message(&self, record: &VolumeRecord, reason: &Message) -> Message {
        let (volume, decision) = (&record.name, &self.what);
        match reason.is_empty() {
            true => message!("volume-decision", volume, decision),
            false => message!("volume-decision-with-reason", volume, decision, reason),
        }
    }

    fn of(record: &VolumeRecord) -> Option<Self> {
        let node = &record.primary;
        let (kind, is_abnormal, what) = match record.began_by? {
            Transition::Restart => ("volume-opened", false, message!("decision-opened", node)),
            Transition::Shrink => ("volume-solo", true, message!("decision-solo", node)),
            Transition::Expand => ("volume-in-sync", false, message!("decision-in-sync")),
            Transition::TakeOver => ("volume-taken-over", true, message!("decision-failed-over", node)),
            Transition::Move => ("volume-moved", false, message!("decision-moved", node)),
            Transition::Yield => ("volume-yielded", true, message!("decision-yielded", node)),
            Transition::Stop => ("volume-stopped", false, message!("decision-stopped")),
            Transition::Start => ("volume-started", false, message!("decision-started", node)),
            Transition::Force => ("volume-forced", true, message!("decision-forced", node)),
        };
        Some(Self { kind, is_abnormal, what })
    }
}

/// Up to this many volumes get an event each.
const MAX_SEPARATE: usize = 3;
/// A decision is reported when no further volume has followed for this long.
const QUIET_TIME: Duration = Duration::from_millis(900);
const MAX_DELAY: Duration = Duration::from_secs(30);
