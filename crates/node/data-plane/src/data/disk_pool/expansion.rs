//! Expands and shrinks the pool on real disks. Every disk is checked before the first one is written.
//!
//! The new paths are recorded as optional before the disks join, so that the next start finds them after a crash, and is
//! not hindered by them if they never joined.

use std::path::{Path, PathBuf};

use super::super::blocking;
use super::super::disk_changes::{new_uuid, with_hint};
use super::super::new_pool;
use super::{DiskPool, note_disks};
use gemel_array::Geometry;
use gemel_array::{ExpandError, NewDisks, Tier};
use gemel_array::{MemberSet, Slot};
use gemel_disk::DiskProperties;
use gemel_disk::encrypted::record::DATA_START;
use gemel_message::{ToMessage, message};
use gemel_node::engine::{EngineError, ExpandRequest, ExpansionPlan};

impl DiskPool {
    /// Adds disks, or takes the space of disks that have grown. A dry run only returns the plan. Also returns the tier's
    /// parity before and after.
    pub(crate) async fn expand(
        &self,
        request: ExpandRequest,
        parity: Option<u32>,
    ) -> Result<ExpansionPlan, EngineError> {
        let ExpandRequest { paths, is_fast, force, is_dry_run } = request;
        let tier = if is_fast { Tier::Fast } else { Tier::Capacity };
        let adds_parity = self.adds_parity(tier, parity, &paths)?;
        // As in a new pool, leave space for an encryption header on later replacements.
        let mut new =
            NewDisks { tier, disks: Vec::new(), overwrite_foreign: force, unused_bytes: DATA_START };
        let mut to_wipe = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            let earlier = Vec::from_iter(paths[..index].iter().map(|path| path.display().to_string()));
            if blocking::find_same_disk(earlier, path).await.is_some() {
                return Err(message!("pool-expand-disk-twice", path = path.display()).into());
            }
            self.refuse_own(path).await?;
            let offered = self.open_offered(path, force).await?;
            to_wipe.extend(offered.has_contents.then(|| path.display().to_string()));
            new.disks.push((self.ready_to_join(offered, None, force).await?, new_uuid()?));
        }
        // The sizes of files are then taken from the kernel's cache.
        for member in self.store.array().status().into_iter().filter_map(|disk| disk.path) {
            blocking::metadata(Path::new(&member)).await;
        }
        let properties: Vec<_> = new.disks.iter().map(|(disk, _)| disk.properties().clone()).collect();
        let refusal = |error: ExpandError| match error {
            ExpandError::Disk(error) => with_hint(&error, self.encryption.is_wanted()),
            error => error.to_message().into(),
        };
        let plan =
            self.store.plan_expansion((tier, adds_parity), &properties, new.unused_bytes).map_err(refusal)?;
        if !is_fast {
            let (geometry, data_disks) =
                (self.store.array().geometry(), (plan.disks.1 - plan.parity.1) as usize);
            // Volumes get 85 % of a pool of such a size.
            let segments = plan.capacity_bytes.1 / 85 * 100
                / (u64::from(geometry.rows) * 4096 * data_disks.max(1) as u64);
            new_pool::check_size(
                &Geometry { segment_count: u32::try_from(segments).unwrap_or(u32::MAX), ..geometry },
                data_disks,
            )?;
        }
        if !is_dry_run {
            let recorded = self.registry.change(|pages| {
                pages.optional.retain(|path| !paths.contains(path));
                pages.optional.extend(paths.iter().cloned());
            });
            recorded.await?;
            for path in &to_wipe {
                new_pool::wipe_signatures(path).await?;
            }
            self.store.expand(new, adds_parity).await.map_err(refusal)?;
            self.remeasure_spares().await;
            // If this fails, the paths stay optional, and are still found.
            let _ =
                self.registry.change(|pages| note_disks(self.store.array(), &self.configured, pages)).await;
        }
        Ok(plan)
    }

    /// Begins to take disks out, unless it is a dry run. Without slots, the leaving disks stay. Returns the remaining capacity in bytes.
    pub(crate) async fn shrink(&self, slots: &[u8], is_dry_run: bool) -> Result<u64, EngineError> {
        let slots = slots.iter().copied().map(Slot).fold(MemberSet::EMPTY, MemberSet::with);
        let present_bytes = self.store.usage().capacity_bytes;
        if slots == self.store.array().leaving() && slots != MemberSet::EMPTY {
            return Ok(present_bytes);
        }
        let capacity_bytes =
            if slots == MemberSet::EMPTY { present_bytes } else { self.store.plan_shrink(slots)? };
        if !is_dry_run {
            match slots == MemberSet::EMPTY {
                true => self.store.cancel_shrink().await?,
                false => self.store.shrink(slots).await?,
            }
            self.registry.change(|pages| note_disks(self.store.array(), &self.configured, pages)).await?;
        }
        Ok(capacity_bytes)
    }

    /// Whether adding `paths` with `parity` converts a tier to double parity.
    fn adds_parity(&self, tier: Tier, parity: Option<u32>, paths: &[PathBuf]) -> Result<bool, EngineError> {
        let array = self.store.array();
        // A new fast tier gets the parity of the capacity tier.
        let is_double =
            array.has_double_parity(if array.segment_count(tier) == 0 { Tier::Capacity } else { tier });
        match parity {
            Some(1) if is_double => Err(message!("pool-parity-cannot-be-removed").into()),
            Some(2) if !is_double && paths.is_empty() => Err(message!("pool-parity-needs-disk").into()),
            None | Some(1 | 2) => Ok(parity == Some(2)),
            Some(parity) => Err(message!("pool-parity-invalid", parity).into()),
        }
    }

    /// Opens the spares again that seem too small now, because they may have grown too. Reports and drops those that have not.
    async fn remeasure_spares(&self) {
        let array = self.store.array();
        for DiskProperties { path, size_bytes, .. } in array.spares() {
            let tier = array.tier_of_spare(&path).unwrap_or(Tier::Capacity);
            if size_bytes < array.needed_bytes(tier)
                && array.remove_spare(&path)
                && let Err(error) = self.add_spare_again(Path::new(&path), tier).await
            {
                self.events.log_warning("spare-unusable", message!("pool-spare-unusable", path, error), &[]);
            }
        }
    }

    async fn add_spare_again(&self, path: &Path, tier: Tier) -> Result<(), EngineError> {
        let disk = self.open_spare(path).await?;
        let added = self.store.array().add_spare_for(tier, disk, new_uuid()?).await;
        added.map_err(|error| error.to_message().into())
    }

    /// Refuses a disk that is a member or a spare.
    async fn refuse_own(&self, path: &Path) -> Result<(), EngineError> {
        let array = self.store.array();
        let members = array.status().into_iter().chain(array.successor_status()).filter_map(|disk| disk.path);
        if blocking::find_same_disk(members, path).await.is_some() {
            return Err(message!("pool-expand-disk-is-member", path = path.display()).into());
        }
        match blocking::find_same_disk(array.spares().into_iter().map(|spare| spare.path), path)
            .await
            .is_some()
        {
            true => Err(message!("pool-expand-disk-is-spare", path = path.display()).into()),
            false => Ok(()),
        }
    }
}
