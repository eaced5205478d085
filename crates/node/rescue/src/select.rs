//! Finds the volume or snapshot that the user named. It never chooses between several: they may differ in age.

use std::str::FromStr;
use std::time::SystemTime;

use crate::catalog::{Snapshot, Volume, id_name, show_version};
use crate::error::{RescueError, lines};
use crate::findings::Warning;
use crate::pool::Pool;
use crate::survey::Survey;
use crate::view::View;
use gemel_rpc::time::{self, DefaultTime};
use gemel_volume::recovery_point_at;

/// `VOLUME[@SNAPSHOT]`. The volume is a name or `id:NUMBER`, and the snapshot is a name or a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    volume: String,
    snapshot: Option<String>,
}

impl FromStr for Selector {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (volume, snapshot) =
            text.split_once('@').map_or((text, None), |(volume, snapshot)| (volume, Some(snapshot)));
        if volume.is_empty() || snapshot == Some("") {
            return Err("expected VOLUME or VOLUME@SNAPSHOT");
        }
        Ok(Self { volume: volume.to_owned(), snapshot: snapshot.map(str::to_owned) })
    }
}

/// What a [`Selector`] names.
pub(crate) struct Selection<'s> {
    pub(crate) pool: &'s Pool,
    pub(crate) volume: &'s Volume,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) view: View<'s>,
}

impl Selection<'_> {
    /// The warnings of the pool and of the volume.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let at = self.snapshot.as_ref().map(|snapshot| snapshot.version);
        [self.pool.warnings.clone(), self.volume.warnings(at, &self.pool.volumes)].concat()
    }
}

impl Survey {
    /// The volume or snapshot that `selector` names, in the pool that `pool` names or in any.
    ///
    /// # Errors
    /// Unless exactly one matches.
    pub fn view(&self, pool: Option<&str>, selector: &Selector) -> Result<View<'_>, RescueError> {
        Ok(self.select(pool, selector)?.view)
    }

    pub(crate) fn select(
        &self,
        pool: Option<&str>,
        selector: &Selector,
    ) -> Result<Selection<'_>, RescueError> {
        let (pools, wanted) = (self.pools_named(pool)?, selector.volume.clone());
        let open: Vec<_> = pools.iter().filter_map(|pool| Some((*pool, pool.store.as_ref().ok()?))).collect();
        let all = open
            .iter()
            .flat_map(|(pool, store)| pool.volumes.iter().map(move |volume| (*pool, *store, volume)));
        let found: Vec<_> = all.filter(|(_, _, volume)| volume.is_named(&wanted)).collect();
        let (pool, store, volume) = match found[..] {
            [one] => one,
            [] if open.is_empty() => return Err(RescueError::NoPool(lines(self.obstacles(&pools, true)))),
            [] => {
                return Err(RescueError::NoSuchVolume {
                    wanted,
                    obstacles: lines(self.obstacles(&pools, false)),
                });
            }
            _ => {
                let found = lines(found.iter().map(|(pool, _, volume)| describe_copy(pool, volume)));
                return Err(RescueError::AmbiguousVolume { wanted, found });
            }
        };
        let snapshot = selector.snapshot.as_deref().map(|wanted| snapshot_of(volume, wanted)).transpose()?;
        let view = View::new(store, volume, snapshot.as_ref().map(|snapshot| snapshot.version));
        Ok(Selection { pool, volume, snapshot, view })
    }

    /// The pools that `--pool` names, or all without it.
    pub(crate) fn pools_named(&self, wanted: Option<&str>) -> Result<Vec<&Pool>, RescueError> {
        let pools: Vec<_> =
            self.pools.iter().filter(|pool| wanted.is_none_or(|wanted| pool.is_named(wanted))).collect();
        match wanted {
            Some(wanted) if pools.is_empty() => {
                let found = lines(self.pools.iter().map(Pool::title).chain(self.obstacles(&[], false)));
                Err(RescueError::NoSuchPool { wanted: wanted.to_owned(), found })
            }
            _ => Ok(pools),
        }
    }

    /// Describes what may hide a volume: the damage to these pools, and the other disks, all or those that may be gemel's.
    pub(crate) fn obstacles(&self, pools: &[&Pool], with_all_disks: bool) -> Vec<String> {
        let of_pool = |pool: &&Pool| {
            let error =
                pool.store.as_ref().err().map(|error| format!("{} cannot be opened: {error}", pool.title()));
            let partial = pool.warnings.iter().filter(|warning| warning.is_partial);
            Vec::from_iter(
                partial.map(|warning| format!("{}: {}", pool.title(), warning.message)).chain(error),
            )
        };
        let disks = self.other_disks.iter().filter(|disk| with_all_disks || disk.may_be_of_a_pool());
        pools
            .iter()
            .flat_map(of_pool)
            .chain(disks.map(|disk| format!("{}: {}", disk.path, disk.reason)))
            .collect()
    }
}

fn describe_copy(pool: &Pool, volume: &Volume) -> String {
    let state = match (volume.complete_through, &volume.staleness) {
        (Some(_), _) => ", resync unfinished",
        (None, Some(_)) => ", stale",
        (None, None) => "",
    };
    format!("{} in {}: version {}{state}", id_name(volume.id), pool.title(), show_version(volume.newest))
}

/// The snapshot with this name, or else the recovery point for this time.
fn snapshot_of(volume: &Volume, wanted: &str) -> Result<Snapshot, RescueError> {
    let at_time = || {
        let since_epoch =
            time::parse(wanted, DefaultTime::End).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        // Times are shown to the second, so a point within that second counts.
        let point = recovery_point_at(&volume.recovery_points, since_epoch.as_secs() * 1000 + 999)?;
        let taken_unix_ms = point.times.taken_unix_ms;
        let name = time::show_seconds(taken_unix_ms);
        (!point.times.begins_gap()).then_some(Snapshot {
            version: point.version,
            is_overlay: false,
            name,
            taken_unix_ms: Some(taken_unix_ms),
        })
    };
    // An earlier snapshot of the same name is a deleted one that a clone needs.
    let named = volume.snapshots.iter().rfind(|snapshot| snapshot.name == wanted).cloned();
    if named.is_none() && time::parse(wanted, DefaultTime::End).is_ok() {
        time::parse_unambiguous(wanted, DefaultTime::End)
            .map_err(|why| RescueError::AmbiguousTime(why.to_string()))?;
    }
    named
        .or_else(at_time)
        .ok_or_else(|| RescueError::NoSuchSnapshot { volume: volume.name(), wanted: wanted.to_owned() })
}
