//! Alerts about what is configured but cannot work, and about what expires soon.

use super::Monitor;
use crate::control::attention::Kind;
use crate::control::core::has_copy;
use crate::control::now_ms;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_node::event_log::ReportFaults;
use gemel_node::faults::{FaultKind, FaultsBySubject};
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_seconds;

impl Monitor {
    /// The alerts for this node's faults and the cluster's API tokens.
    pub(super) fn fault_alerts(&self, state: &ControlState, report: &EngineReport) -> Vec<Attention> {
        let (node, mut faults) = (&self.core.node, self.core.events.faults().all());
        if report.nvme_portals.is_empty() && !report.is_silent {
            let is_here = |record: &&VolumeRecord| has_copy(record, node);
            let mapped = state.live_volumes().filter(is_here).filter(|record| state.is_nvme(record.id));
            let names = Vec::from_iter(mapped.map(|record| record.name.to_string()));
            if !names.is_empty() {
                let reason = message!("fault-no-nvme-portal", volumes = list(&names));
                faults.insert((FaultKind::Unavailable, "nvme.portals".to_owned()), reason);
            }
        }
        let alert = |((fault, subject), reason): (&(FaultKind, String), &Message)| {
            let (kind, action) = match fault {
                FaultKind::Unavailable => (Kind::FeatureUnavailable, message!("action-repair-feature", node)),
                FaultKind::Expiring => (Kind::CertificateExpires, message!("action-renew-certificate", node)),
                FaultKind::StartBlocked | FaultKind::KeyFileAbsent => {
                    (Kind::StartBlocked, message!("action-check-config", node))
                }
            };
            let severity =
                if *fault == FaultKind::KeyFileAbsent { Severity::Info } else { Severity::Warning };
            Attention {
                node: node.to_string(),
                ..kind.item(severity, subject, self.fault_message(*fault, subject, reason), action)
            }
        };
        faults.iter().map(alert).chain(token_alert(state, now_ms())).collect()
    }

    /// Logs the faults that are not among those `logged` by the last call.
    pub(super) fn log_faults(&self, logged: &mut FaultsBySubject) {
        let faults = self.core.events.faults().all();
        for ((fault, subject), reason) in faults.iter().filter(|(key, _)| !logged.contains_key(*key)) {
            let message = self.fault_message(*fault, subject, reason);
            match fault {
                FaultKind::Unavailable => self.core.events.log_warning("feature-unavailable", message, &[]),
                FaultKind::StartBlocked => self.core.events.log_warning("start-blocked", message, &[]),
                FaultKind::Expiring | FaultKind::KeyFileAbsent => {}
            }
        }
        *logged = faults;
    }

    fn fault_message(&self, fault: FaultKind, subject: &str, reason: &Message) -> Message {
        let node = &self.core.node;
        match fault {
            FaultKind::Unavailable => message!("status-feature-unavailable", node, subject, reason),
            FaultKind::Expiring => message!("status-certificate-expires", node, reason),
            FaultKind::StartBlocked | FaultKind::KeyFileAbsent => {
                message!("status-start-blocked", node, reason)
            }
        }
    }
}

fn token_alert(state: &ControlState, now_ms: u64) -> Option<Attention> {
    let tokens =
        state.users().flat_map(|(user, record)| record.tokens.iter().map(move |token| (user, token)));
    let mut due = Vec::from_iter(tokens.filter_map(|(user, (name, token))| {
        let until_ms = token.until_unix_ms?;
        Some((token_severity(token.created_unix_ms, until_ms, now_ms)?, until_ms, user, name))
    }));
    due.sort_by_key(|(severity, until_ms, ..)| (std::cmp::Reverse(*severity), *until_ms));
    let severity = due.first()?.0;
    let named = due.iter().take(MAX_NAMED_TOKENS).map(|(_, until_ms, user, name)| {
        message!("status-token-expires", user, name, end = show_seconds(*until_ms))
    });
    Some(Kind::TokenExpires.item(severity, "", Message::clauses(named), message!("action-renew-token")))
}

/// A token for a short time is meant to expire. One for longer is probably in a program that will stop working.
fn token_severity(created_ms: u64, until_ms: u64, now_ms: u64) -> Option<Severity> {
    match until_ms.abs_diff(now_ms) <= TOKEN_WARNING_MS {
        true if until_ms.saturating_sub(created_ms) >= 4 * TOKEN_WARNING_MS => Some(Severity::Warning),
        is_near => (is_near && now_ms < until_ms).then_some(Severity::Info),
    }
}

const DAY_MS: u64 = 86_400_000;
/// How long before and after its expiry a token is reported.
const TOKEN_WARNING_MS: u64 = 14 * DAY_MS;
const MAX_NAMED_TOKENS: usize = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_token_for_a_long_time_raises_a_warning() {
        let on = |days: u64, day: u64| token_severity(0, days * DAY_MS, day * DAY_MS);
        let warning = Some(Severity::Warning);
        assert_eq!([350, 351, 366, 380].map(|day| on(365, day)), [None, warning, warning, None]);
        assert_eq!([0, 3].map(|day| on(2, day)), [Some(Severity::Info), None]);
    }
}
