//! An unplanned loss of the data's redundancy is an error, although hosts are still served. A planned one is a warning.

use gemel_rpc::management::{Attention, Severity, Status};

use crate::attention::Kind;

/// Raises the warnings that report such a loss, and sorts the alerts, the worst first.
pub fn escalate(status: &mut Status) {
    for index in 0..status.attention.len() {
        let alert = &status.attention[index];
        if alert.severity() == Severity::Warning && is_redundancy_lost(alert, status) == Some(true) {
            status.attention[index].set_severity(Severity::Error);
        }
    }
    status.attention.sort_by_key(|alert| std::cmp::Reverse(alert.severity));
}

/// Whether an alert is of a kind that [`escalate`] raises.
pub fn may_escalate(alert: &Attention) -> bool {
    is_redundancy_lost(alert, &Status::default()).is_some()
}

/// Whether an alert reports an unplanned loss of the data's redundancy. `None` if its kind never does.
fn is_redundancy_lost(alert: &Attention, status: &Status) -> Option<bool> {
    let is_planned = || {
        status
            .attention
            .iter()
            .any(|other| other.kind == Kind::Maintenance.name() && other.about == alert.about)
    };
    match Kind::named(&alert.kind)? {
        Kind::NotRedundant => Some(!is_planned()),
        Kind::MemberUnreachable => {
            Some(status.nodes.iter().any(|node| node.name == alert.about) && !is_planned())
        }
        Kind::DiskOutOfService => {
            Some(status.pools.iter().any(|pool| pool.node == alert.node && pool.redundancy == Some(0)))
        }
        Kind::DataUnrecoverable => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_rpc::management::{Node, Pool};

    #[test]
    fn each_unplanned_loss_of_redundancy_is_an_error() {
        let alert = |(kind, about): (&str, &str)| Attention {
            severity: Severity::Warning.into(),
            kind: kind.into(),
            about: about.into(),
            ..Attention::default()
        };
        let active = [
            ("not-redundant", "b"),
            ("member-unreachable", "b"),
            ("member-unreachable", "w"),
            ("disk-out-of-service", "1"),
            ("volume-quota", "x"),
        ];
        let mut status = Status {
            attention: active.map(alert).into(),
            nodes: vec![Node { name: "b".into(), ..Node::default() }],
            pools: vec![Pool { redundancy: Some(0), ..Pool::default() }],
            ..Status::default()
        };
        let errors = |mut status: Status| {
            escalate(&mut status);
            status.attention.retain(|alert| alert.severity() == Severity::Error);
            Vec::from_iter(status.attention.into_iter().map(|alert| alert.about))
        };
        assert_eq!(errors(status.clone()), ["b", "b", "1"]);
        status.attention.push(alert(("maintenance", "b")));
        status.pools[0].redundancy = Some(1);
        assert!(errors(status).is_empty());
    }
}
