//! A recipient of errors only is promised every loss of service or redundancy. The status shows a loss of redundancy as a
//! warning, because hosts are still served. For such a recipient it is an error.

use gemel_model::attention::Kind;
use gemel_rpc::management::{Attention, Severity, Status};

/// The active alerts, as a recipient with the minimum severity `least` gets them. A loss of redundancy that it `has_got` lasts
/// until its alert ends.
pub fn alerts_for(least: Severity, status: &Status, has_got: impl Fn(&Attention) -> bool) -> Vec<Attention> {
    let mut alerts = status.attention.clone();
    for alert in
        alerts.iter_mut().filter(|alert| least == Severity::Error && alert.severity() == Severity::Warning)
    {
        if is_redundancy_lost(alert, status).is_some_and(|is_lost| is_lost || has_got(alert)) {
            alert.set_severity(Severity::Error);
        }
    }
    alerts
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
    fn a_pager_gets_each_unplanned_loss_of_redundancy() {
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
        let paged = |status: &Status, got: &str| {
            let alerts = alerts_for(Severity::Error, status, |alert| alert.kind == got);
            Vec::from_iter((0..alerts.len()).filter(|index| alerts[*index].severity() == Severity::Error))
        };
        assert_eq!(paged(&status, ""), [0, 1, 3]);
        assert_eq!(alerts_for(Severity::Warning, &status, |_| true), status.attention);
        status.attention.push(alert(("maintenance", "b")));
        status.pools[0].redundancy = Some(1);
        assert!(paged(&status, "volume-quota").is_empty());
        assert_eq!(paged(&status, "not-redundant"), [0], "maintenance does not resolve it");
    }
}
