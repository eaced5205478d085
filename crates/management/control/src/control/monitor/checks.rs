//! Grades the subjects of monitoring, for `gemel check`, Zabbix and Prometheus alike.
//!
//! Guarantee: every alert counts for exactly one check, so all checks are ok only if the status is.

use gemel_model::attention::Kind;
use gemel_model::conditions::nodes::CLOCK;
use gemel_rpc::management::{Attention, Check, Checks, Health, Measurement, Severity, Status};

/// The checks of a status. `silent` is a node that is up, but whose part of the status is missing.
pub fn grade(status: &Status, measurements: Vec<Measurement>, silent: Option<&str>) -> Checks {
    let alerts = &status.attention;
    let mut checks = NAMES.map(|name| Check { name: name.to_owned(), ..Check::default() });
    let mut report = |name: &str, state: u32, text: String| {
        if let Some(check) = checks.iter_mut().find(|check| check.name == name) {
            check.state = check.state.max(state);
            if state == 0 { check.notices.push(text) } else { check.problems.push(text) }
        }
    };
    for alert in alerts {
        report(check_of(alert), state_of(alert), alert.message.clone());
    }
    let worst = alerts.iter().map(state_of).max().unwrap_or(0);
    match status.health() {
        Health::Down | Health::Unspecified if worst < 2 => {
            report("redundancy", 2, "data is unavailable".to_owned())
        }
        Health::Degraded if worst == 0 => report("redundancy", 1, "redundancy is reduced".to_owned()),
        _ => {}
    }
    for (node, name) in silent.into_iter().flat_map(|node| {
        ["redundancy", "space", "snapshots", "replication", "scrub"].map(|name| (node, name))
    }) {
        report(name, 1, format!("node {node} has not reported"));
    }
    Checks {
        standby: false,
        cluster: status.cluster.clone(),
        time_ms: gemel_service::now_ms(),
        checks: checks.into(),
        measurements,
    }
}

fn state_of(alert: &Attention) -> u32 {
    match alert.severity() {
        Severity::Info => 0,
        Severity::Error => 2,
        Severity::Warning | Severity::Unspecified => 1,
    }
}

fn check_of(alert: &Attention) -> &'static str {
    match Kind::named(&alert.kind) {
        Some(Kind::NodesDiffer) if alert.about == CLOCK => "clocks",
        kind => kind.map_or("other", Kind::check),
    }
}

const NAMES: [&str; 9] =
    ["redundancy", "space", "paths", "snapshots", "replication", "scrub", "clocks", "expiry", "other"];

#[cfg(test)]
mod tests {
    use super::*;

    fn failing(status: &Status, measurements: Vec<Measurement>) -> Vec<String> {
        grade(status, measurements, None)
            .checks
            .into_iter()
            .filter(|check| check.state > 0)
            .map(|check| check.name)
            .collect()
    }

    #[test]
    fn every_alert_fails_one_check_and_every_check_can_fail() {
        let check = |kind: Kind| {
            let attention = vec![kind.item(Severity::Warning, CLOCK, Default::default(), Default::default())];
            failing(&Status { health: Health::Degraded.into(), attention, ..Status::default() }, vec![])
        };
        let failed = Kind::ALL.map(check);
        assert!(failed.iter().all(|names| names.len() == 1));
        assert!(NAMES.iter().all(|name| failed.iter().any(|names| names[0] == *name)));
    }

    #[test]
    fn bad_health_and_a_silent_node_need_no_alert() {
        let status = |health: Health| Status { health: health.into(), ..Status::default() };
        assert!(failing(&status(Health::Ok), vec![]).is_empty());
        assert_eq!(failing(&status(Health::Degraded), vec![]), ["redundancy"]);
        assert_eq!(
            grade(&status(Health::Ok), vec![], Some("b")).checks[1].problems,
            ["node b has not reported"]
        );
        let replication = grade(&status(Health::Ok), vec![], Some("b")).checks.remove(4);
        assert_eq!((replication.name.as_str(), replication.state), ("replication", 1));
    }
}
