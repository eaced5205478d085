//! Detects failing pool disks, from their own health data ([`smart`]) and from their behaviour in the pool
//! ([`DiskBehaviour`]). Findings appear as events and in the status.
//!
//! A failing disk is retired before it fails, if that is safe: a spare is available, and all other disks are healthy
//! and fully rebuilt. Otherwise it stays in use and the administrator decides.
//!
//! The pool itself handles disks that fail a write or hang.

use std::collections::BTreeSet;

use std::time::Instant;

use super::control::disks::is_failed_successor;
use super::control::{Control, now_ms};

use gemel_message::{Message, message};
use gemel_node::disk_health::behaviour::DiskBehaviour;
use gemel_node::disk_health::{Health, POLL_INTERVAL, smart};
use gemel_node::engine::{DiskReport, DiskState, PoolReport};
use gemel_node::event_log::EventReporter;

/// Monitors the disks forever.
pub(crate) async fn run(control: &Control) {
    let (events, retires) = (&control.core.events, control.config.pool.retire_failing_disks);
    let (mut conduct, mut refused, mut is_first_poll) = (DiskBehaviour::default(), Refusals::default(), true);
    let (records, node) = (&control.data_plane.disk_records, control.core.node());
    let poll = async || {
        let Ok(before) = control.data_plane.report().await.map(|report| report.pool.disks) else { return };
        if std::mem::take(&mut is_first_poll) {
            conduct.observe(Instant::now(), &records.a_day_ago(&before, now_ms()));
        }
        let faults = conduct.observe(Instant::now(), &before);
        records.update((&before, faults), (Instant::now(), now_ms()), smart::poll).await;
        let mut after = before.clone();
        records.complete(&mut after);
        before
            .iter()
            .zip(&after)
            .for_each(|(before, after)| report_change(events, node.as_str(), before, after));
        let Ok(report) = control.data_plane.report().await else { return };
        refused.note_spares(&report.pool);
        if let Some((disk, reason)) = to_be_retired(&report.pool)
            && retires
            && !refused.disks.contains(&disk.id)
            && control.monitor.facts(control.monitor.own_facts().await, None).await.may_retire(node, &disk.id)
            && !control.disks.retire_disk(disk, reason, !conduct.is_slow(disk)).await
        {
            refused.disks.insert(disk.id.clone());
        }
    };
    control.runner().repeat(POLL_INTERVAL, poll).await;
}

/// The disks that could not be retired. That is reported once, and tried again only with other spares.
#[derive(Default)]
struct Refusals {
    disks: BTreeSet<String>,
    spares: BTreeSet<String>,
}

impl Refusals {
    fn note_spares(&mut self, pool: &PoolReport) {
        let spares = pool.disks.iter().filter(|disk| disk.state == DiskState::Spare);
        let spares = BTreeSet::from_iter(spares.map(|spare| spare.id.clone()));
        if spares != self.spares {
            *self = Self { disks: BTreeSet::new(), spares };
        }
    }
}

/// The disk to retire and the reason, if exactly one disk is failing and its tier has a healthy spare.
fn to_be_retired(pool: &PoolReport) -> Option<(&DiskReport, &Message)> {
    let (spares, members): (Vec<_>, Vec<_>) = pool
        .disks
        .iter()
        .filter(|disk| !is_failed_successor(pool, disk))
        .partition(|disk| disk.state == DiskState::Spare);
    let is_idle = members.iter().all(|disk| disk.state != DiskState::Rebuilding);
    // The pool chooses the spare, so all spares must be healthy.
    let are_spares_healthy = spares.iter().all(|spare| spare.failing().is_none());
    let has_spare = |disk: &DiskReport| spares.iter().any(|spare| spare.is_fast == disk.is_fast);
    let failing: Vec<_> = members.into_iter().filter_map(|disk| Some((disk, disk.failing()?))).collect();
    match failing.as_slice() {
        [one] if is_idle && are_spares_healthy && has_spare(one.0) => Some(*one),
        _ => None,
    }
}

fn report_change(events: &EventReporter, node: &str, before: &DiskReport, disk: &DiskReport) {
    let Some(now) = &disk.health else { return };
    let evidence =
        [("disk", disk.id.clone()), ("path", disk.path.clone()), ("detail", now.detail().to_string())];
    let was_failing = before.failing().is_some();
    match now {
        Health::Failing(detail) if !was_failing => {
            let message = message!("disk-health-failing", disk = disk.id, path = disk.path, node, detail);
            events.log_warning("disk-failing", message, &evidence);
        }
        Health::Good(_) if was_failing => {
            let message = message!("disk-health-recovered", disk = disk.id, path = disk.path, node);
            events.log_info("disk-well", message, &evidence);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_retired_only_if_it_fails_alone_and_there_is_a_healthy_spare() {
        let disk = |path: &str, state| DiskReport { path: path.to_owned(), state, ..DiskReport::default() };
        let pool = |states: &[DiskState]| {
            let disks = ["a", "b", "c", "spare"].into_iter().zip(states);
            PoolReport {
                disks: disks.map(|(path, state)| disk(path, *state)).collect(),
                ..PoolReport::default()
            }
        };
        let (ok, spare) = (DiskState::Ok, DiskState::Spare);
        let whole = pool(&[ok, ok, ok, spare]);
        let found = |pool: &PoolReport, failing: &[&str]| {
            let mut pool = pool.clone();
            for disk in pool.disks.iter_mut().filter(|disk| failing.contains(&disk.path.as_str())) {
                disk.health = Some(Health::Failing("why".into()));
            }
            to_be_retired(&pool).map(|(disk, reason)| (disk.path.clone(), reason.to_owned()))
        };
        assert_eq!(found(&whole, &["b"]), Some(("b".to_owned(), "why".into())));
        assert_eq!(found(&whole, &[]), None);
        assert_eq!(found(&whole, &["a", "b"]), None, "two: the cause may be elsewhere");
        assert_eq!(found(&whole, &["b", "spare"]), None);
        assert_eq!(found(&pool(&[ok, ok, ok]), &["b"]), None, "nothing takes its place");
        let mut tiered = pool(&[ok, ok, ok, spare]);
        tiered.disks[3].is_fast = true;
        assert_eq!(found(&tiered, &["b"]), None, "the spare is for the other tier");
        assert_eq!(found(&pool(&[ok, ok, DiskState::Rebuilding, spare]), &["b"]), None);
    }

    #[test]
    fn a_refusal_holds_until_the_spares_change() {
        let with_spare = |id: &str| PoolReport {
            disks: vec![DiskReport { id: id.to_owned(), state: DiskState::Spare, ..DiskReport::default() }],
            ..PoolReport::default()
        };
        let mut refused = Refusals::default();
        refused.note_spares(&with_spare("dead"));
        refused.disks.insert("failing".to_owned());
        refused.note_spares(&with_spare("dead"));
        assert!(refused.disks.contains("failing"));
        refused.note_spares(&with_spare("good"));
        assert!(refused.disks.is_empty());
    }
}
