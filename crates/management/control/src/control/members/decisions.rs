//! Reports cluster decisions as events: every new epoch of a volume, with the reason given for it, and the end of an
//! upgrade, when all members switch to a newer format of the control state.

use std::collections::BTreeMap;

use super::Members;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_message::{Message, message};
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;

/// The epochs and the format that have already been reported.
#[derive(Default)]
pub(crate) struct ReportedDecisions {
    epochs: BTreeMap<VolumeId, u32>,
    format: u32,
    has_begun: bool,
}

impl Members {
    /// Reports the epochs that have begun since the last call. The first call only records the current state.
    pub(crate) fn report_decisions(&self, state: &ControlState, last_reported: &mut ReportedDecisions) {
        let format = state.format();
        if last_reported.has_begun && last_reported.format < format {
            let message = message!("cluster-format-raised", format);
            self.core.events.log_info("format-raised", message, &[("format", format.to_string())]);
        }
        last_reported.format = format;
        for record in state.volumes() {
            let before = last_reported.epochs.insert(record.id, record.epoch);
            let is_news = match before {
                Some(before) => before < record.epoch,
                None => last_reported.has_begun,
            };
            if is_news && record.epoch > 0 && !record.is_deleted() {
                self.report_decision(record, before.unwrap_or(0));
            }
        }
        last_reported.epochs.retain(|id, _| state.volume_by_id(*id).is_some());
        last_reported.has_begun = true;
    }

    fn report_decision(&self, record: &VolumeRecord, before: u32) {
        let Some(decision) = Decision::of(record) else { return };
        let message = decision.message(record);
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
        match decision.is_abnormal {
            true => self.core.events.log_warning(decision.kind, message, &evidence),
            false => self.core.events.log_info(decision.kind, message, &evidence),
        }
    }
}

/// A volume's last decision as an event, without time or sequence number, for a node that may have missed it.
pub(crate) fn last_decision(record: &VolumeRecord) -> Option<messages::Event> {
    let decision = Decision::of(record)?;
    let (message, message_text) = encode(&decision.message(record));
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
    fn message(&self, record: &VolumeRecord) -> Message {
        let (volume, decision) = (&record.name, &self.what);
        match record.reason_message() {
            reason if reason.is_empty() => message!("volume-decision", volume, decision),
            reason => message!("volume-decision-with-reason", volume, decision, reason),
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
