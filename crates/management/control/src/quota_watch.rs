//! Reports events when a volume approaches or reaches its quota, and when its usage drops again.

use std::collections::BTreeMap;

use super::control::quotas::{QuotaUse, WARNING_PERCENT};
use super::pool_watch::Level;
use gemel_base::units::VolumeId;
use gemel_node::event_log::EventReporter;

/// The last reported level of each volume that this node serves.
#[derive(Default)]
pub(super) struct QuotaWatch {
    levels: BTreeMap<VolumeId, Level>,
}

impl QuotaWatch {
    /// Checks the volumes that have quotas, and forgets all others.
    pub(super) fn look(&mut self, quotas: &[QuotaUse], events: &EventReporter) {
        let before = std::mem::take(&mut self.levels);
        for quota in quotas {
            let level = before.get(&quota.volume).copied().unwrap_or_default();
            let next = level.after(quota.percent().into(), 100, (WARNING_PERCENT, 100));
            self.levels.insert(quota.volume, next);
            let evidence = [
                ("volume", quota.name.clone()),
                ("used_bytes", quota.used_bytes.to_string()),
                ("quota_bytes", quota.quota_bytes.to_string()),
            ];
            match next {
                _ if next == level => {}
                _ if next < level => events.log_info("volume-space-back", quota.message(), &evidence),
                Level::Error => events.log_error("volume-quota", quota.message(), &evidence),
                _ => events.log_warning("volume-quota", quota.message(), &evidence),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use gemel_node::event_log;
    use gemel_node::state_directory::StateDirectory;

    #[test]
    fn each_level_is_reported_once_and_falls_with_a_margin() {
        let place = tempfile::tempdir().unwrap();
        let state = Arc::new(StateDirectory::open(place.path()).unwrap());
        let (reporter, log, writer) = event_log::open(state, 100).unwrap();
        let mut watch = QuotaWatch::default();
        for percent in [50, 90, 91, 90, 100, 99, 97, 89, 87] {
            let quota = QuotaUse {
                volume: VolumeId(1),
                name: "x".to_owned(),
                used_bytes: percent << 30,
                quota_bytes: 100 << 30,
            };
            watch.look(&[quota], &reporter);
        }
        watch.look(&[], &reporter);
        drop(reporter);
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(writer.run());
        let mut reported = Vec::new();
        log.look_back(|event| {
            reported.push((event.kind.clone(), event.message.clone()));
            std::ops::ControlFlow::Continue(())
        });
        reported.reverse();
        let kinds: Vec<&str> = reported.iter().map(|(kind, _)| kind.as_str()).collect();
        assert_eq!(kinds, ["volume-quota", "volume-quota", "volume-space-back", "volume-space-back"]);
        assert!(reported[1].1.contains("has reached its 100G quota"), "{reported:?}");
    }
}
