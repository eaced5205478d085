//! What the active alerts mean for redundancy, and for stopping a member on purpose.

use gemel_model::attention::{Kind, Risk};
use gemel_rpc::management::{Attention, Health, PoolState, Severity, Status, VolumeState};

/// The health, with its meaning.
pub(crate) fn headline(status: &Status) -> &'static str {
    let is_reduced =
        missing_redundancy(status).is_some() || problems(status).any(|alert| risk(alert) == Risk::Redundancy);
    match status.health() {
        Health::Ok => "ok",
        Health::Degraded if is_reduced => "degraded: data is available, but redundancy is reduced",
        Health::Degraded => "degraded: volumes are online, but alerts need attention",
        Health::Down | Health::Unspecified => "down: data is unavailable",
    }
}

/// The first alert that speaks against stopping a member, unless its kind is `ignored`. An unknown kind does.
pub(crate) fn obstacle<'a>(status: &'a Status, ignored: &[String]) -> Option<&'a Attention> {
    let is_harmless = |alert: &Attention| match alert.kind.as_str() {
        _ if risk(alert) == Risk::None => true,
        // A resync needs space.
        "pool-filling" => alert.severity() == Severity::Warning,
        // To take over, a node needs the floating addresses, and the key for CHAP secrets.
        "feature-unavailable" | "nodes-differ" => {
            !alert.about.starts_with("floating.") && alert.about != "pair.tls_dir"
        }
        // Even as a notice.
        "start-blocked" => false,
        _ => alert.severity() == Severity::Info,
    };
    status.attention.iter().find(|alert| !is_harmless(alert) && !ignored.contains(&alert.kind))
}

/// A volume that is not in sync, or a pool that lacks a disk.
fn missing_redundancy(status: &Status) -> Option<String> {
    let volume = status.volumes.iter().find(|volume| volume.state() != VolumeState::InSync);
    let pool = status.pools.iter().find(|pool| pool.state() != PoolState::Ok);
    volume
        .map(|volume| format!("volume {} is not in sync", volume.name))
        .or_else(|| pool.map(|pool| format!("the pool of node {} lacks redundancy", pool.node)))
}

/// Why stopping a node would be a risk to data or service. An alert explains more than a state, so it comes first.
pub(crate) fn failover_risk(status: &Status) -> Option<String> {
    obstacle(status, &[]).map(|alert| alert.message.clone()).or_else(|| missing_redundancy(status))
}

fn problems(status: &Status) -> impl Iterator<Item = &Attention> {
    status.attention.iter().filter(|alert| alert.severity() != Severity::Info)
}

fn risk(alert: &Attention) -> Risk {
    Kind::named(&alert.kind).map_or(Risk::Other, Kind::risk)
}

/// The end of the status page.
pub(crate) fn notices(notices: &[Attention]) -> String {
    let lines = notices.iter().map(|notice| format!("  {}\n    -> {}\n", notice.message, notice.action));
    if notices.is_empty() { String::new() } else { format!("\nNotices\n{}", String::from_iter(lines)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_reduces_redundancy_is_called_so_and_only_risks_stop_an_upgrade() {
        for (kind, severity, is_reduced, is_obstacle) in [
            ("volume-quota", Severity::Error, false, false),
            ("pool-filling", Severity::Warning, false, false),
            ("pool-filling", Severity::Error, false, true),
            ("member-unreachable", Severity::Warning, true, true),
            ("start-blocked", Severity::Info, false, true),
            ("of-a-later-release", Severity::Warning, false, true),
        ] {
            let attention =
                vec![Attention { kind: kind.into(), severity: severity.into(), ..Attention::default() }];
            let status = Status { health: Health::Degraded.into(), attention, ..Status::default() };
            assert_eq!(
                (headline(&status).contains("redundancy"), failover_risk(&status).is_some()),
                (is_reduced, is_obstacle),
                "{kind}"
            );
            assert_eq!(obstacle(&status, &[kind.into()]), None);
        }
    }
}
