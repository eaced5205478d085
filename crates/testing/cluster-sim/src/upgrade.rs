//! Rolling upgrades during faults. Members start on an older release that lacks the newest control state format, and
//! are upgraded at random restarts. Meanwhile, commands that need the newest format are proposed.
//!
//! The checks: no member ever receives an entry that it cannot read, and the cluster switches to the newest format by
//! itself once all members are upgraded.

use std::rc::Rc;

use super::{Cluster, Feature};
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_cluster::state::{Command, Settings};
use gemel_cluster::versions::SupportedVersions;

/// A release that supports only older protocol versions.
pub(super) fn older_release() -> SupportedVersions {
    let claims = ["control=1..1", "mirror=2..2"];
    SupportedVersions::default()
        .with(&claims.map(|claim| claim.parse().expect("it is PROTOCOL=OLDEST..NEWEST")))
}

/// A command that the older release can't read.
pub(super) fn newest_command(percent: u8) -> Command {
    Command::ChangeSettings {
        settings: Settings { space_error_percent: Some(percent), ..Settings::default() },
    }
}

/// Occasionally proposes a command that only the current release supports.
pub(super) fn maybe_propose_new_command(cluster: &Rc<Cluster>) {
    check_that_all_can_read(cluster);
    if cluster.has(Feature::Upgrade)
        && cluster.random.below(3) == 0
        && let Some(incarnation) = cluster.incarnation(cluster.random.index(2))
    {
        drop(incarnation.member.propose(newest_command(cluster.random.below(99) as u8 + 1)));
    }
}

fn check_that_all_can_read(cluster: &Rc<Cluster>) {
    for failure in (0..3).filter_map(|member| cluster.incarnation(member)?.member.view().failure) {
        if failure.contains("newer program") {
            cluster.fail(failure.to_string());
        }
    }
}

/// Randomly upgrades a stopped member.
pub(super) fn maybe_upgrade(cluster: &Rc<Cluster>, member: usize) {
    if cluster.has(Feature::Upgrade) && cluster.incarnation(member).is_none() && cluster.random.coin() {
        cluster.count_event("members upgraded");
        cluster.network.install(member, SupportedVersions::default());
    }
}

/// Upgrades a member that still has the older release.
pub(super) fn finish_upgrade(cluster: &Rc<Cluster>, member: usize) {
    if cluster.has(Feature::Upgrade) && cluster.network.newest_format(member) < NEWEST_FORMAT {
        cluster.kill(member);
        cluster.network.install(member, SupportedVersions::default());
    }
}

/// Waits until all members use the newest format.
pub(super) async fn until_upgraded(cluster: &Rc<Cluster>) -> Result<(), String> {
    let has_gone_over = |member: usize| {
        cluster
            .incarnation(member)
            .is_some_and(|incarnation| incarnation.member.state().format() == NEWEST_FORMAT)
    };
    cluster.until("all members use the newest format", 2000, || (0..3).all(has_gone_over)).await
}
