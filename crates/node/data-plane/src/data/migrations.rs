//! Carries out the steps of migrations and detaches in this node's pool. The control thread decides which are due, and opens the sources.

use std::ops::Range;

use super::DataThread;
use super::replica_records::recorded_coverage;
use gemel_base::units::BlockAddress;
use gemel_base::units::VolumeId;
use gemel_message::ToMessage;
use gemel_migration::{Copier, Copies, may_copy};
use gemel_migration::{Step, StepError, Stepped, Survey};
use gemel_mirror::Coverage;
use gemel_node::engine::EngineError;
use gemel_node::internal_requests::Source;
use gemel_store_api::INHERITED;

impl DataThread {
    pub(super) async fn copy(
        &self,
        volume: VolumeId,
        step: Option<Step>,
        source: Option<Source>,
    ) -> Result<Option<Result<Stepped, StepError>>, EngineError> {
        let store = &**self.pool.store();
        let is_migrated =
            source.is_some() || store.origin(volume).is_none() && store.source_link(volume).is_some();
        if is_migrated && !self.is_ready_for_copies(volume) {
            return Ok(None);
        }
        let unlinked = match (step, source) {
            (Some(_), Some(_)) if store.source_link(volume).is_none() => return Ok(None),
            (Some(step), Some(source)) => {
                let copier = Copier { store, runtime: &*self.runtime, volume, source: &*source, step };
                return Ok(Some(store.in_background(1.0, copier.run()).await));
            }
            (Some(step), None) => return Ok(self.copy_inherited(volume, step.blocks).await?.map(Ok)),
            (None, _) if is_migrated => store.unlink_source(volume).await,
            (None, _) => store.unlink_clone(volume).await,
        };
        unlinked.map(|()| Some(Ok(Stepped::default()))).map_err(|error| error.to_message().into())
    }

    /// Copies the next part of what a clone inherits. Each node does this in its own pool.
    async fn copy_inherited(&self, id: VolumeId, blocks: Range<u64>) -> Result<Option<Stepped>, EngineError> {
        let is_mirrored = self.mirrored.as_ref().is_some_and(|mirrored| mirrored.is_mirrored(id));
        if is_mirrored && recorded_coverage(&self.pool, id) != Coverage::Whole {
            return Ok(None);
        }
        if self.pool.newest(id) <= INHERITED {
            // Otherwise the copies would become the newest version, and the replicas would seem to differ.
            if let Ok(volume) = self.device(id) {
                drop(volume.append_mark());
            }
            return Ok(None);
        }
        let next = self.pool.copy_inherited(id, BlockAddress(blocks.start)).await?;
        Ok(Some(Stepped { next: next.map_or(blocks.end, |next| next.0), ..Stepped::default() }))
    }

    pub(super) async fn survey(
        &self,
        volume: VolumeId,
        compared: Option<(Source, u64)>,
    ) -> Result<Result<Survey, StepError>, EngineError> {
        let (store, runtime) = (&**self.pool.store(), &*self.runtime);
        let copies = Copies { store, volume };
        if let Some((disk, end)) = compared {
            let equal = copies.compare_with(&*disk, end, runtime, runtime.now().after(COMPARING_TIME)).await;
            return Ok(equal.map(|equal_blocks| Survey { equal_blocks, ..Survey::default() }));
        }
        self.device(volume)?;
        let end = store.source_link(volume).map_or(0, |link| link.blocks);
        Ok(Ok(copies.survey(runtime, end).await.map_err(|error| error.to_message())?))
    }

    fn is_ready_for_copies(&self, id: VolumeId) -> bool {
        if !may_copy(self.pool.newest(id)) {
            drop(self.device(id).map(|volume| drop(volume.append_mark())));
            return false;
        }
        self.device(id).is_ok()
            || (self.volumes.get(id).is_some() && recorded_coverage(&self.pool, id) == Coverage::Whole)
    }
}

/// A call waits for it.
const COMPARING_TIME: std::time::Duration = std::time::Duration::from_secs(10);
