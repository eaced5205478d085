//! Carries out the steps of migrations in this node's pool. The control thread decides which are due, and opens the sources.

use std::rc::Rc;

use super::replica_records::recorded_coverage;
use super::{DataThread, answer};
use gemel_base::units::VolumeId;
use gemel_message::ToMessage;
use gemel_migration::{Copier, Copies, may_copy};
use gemel_mirror::Coverage;
use gemel_node::engine::EngineError;
use gemel_node::internal_requests::MigrationRequest;
use gemel_store_api::source::ForeignDisk;

impl DataThread {
    pub(super) fn handle_migration(self: &Rc<Self>, request: MigrationRequest) {
        match request {
            MigrationRequest::Attach(id, source, reply) => {
                let source = source.map(|source| Rc::from(source as Box<dyn ForeignDisk>));
                self.pool.store().attach_source(id, source);
                answer(reply, Ok(()));
            }
            MigrationRequest::SetKnown(volumes, reply) => {
                self.pool.store().set_known_migrations(volumes);
                answer(reply, Ok(()));
            }
            MigrationRequest::Step(volume, source, step, reply) => {
                self.spawn_on(reply, async move |thread| {
                    let store = &**thread.pool.store();
                    if !thread.is_ready_for_copies(volume) || store.source_link(volume).is_none() {
                        return Ok(None);
                    }
                    let copier = Copier { store, runtime: &*thread.runtime, volume, source: &*source, step };
                    Ok(Some(store.in_background(1.0, copier.run()).await))
                })
            }
            MigrationRequest::Unlink(id, reply) => self.spawn_on(reply, async move |thread| {
                if !thread.is_ready_for_copies(id) {
                    return Ok(false);
                }
                let unlinked = thread.pool.store().unlink_source(id).await;
                unlinked.map(|()| true).map_err(|error| EngineError::Failed(error.to_message()))
            }),
            MigrationRequest::Survey(volume, reply) => self.spawn_on(reply, async move |thread| {
                let (store, _) = (&**thread.pool.store(), thread.device(volume)?);
                let end = store.source_link(volume).map_or(0, |link| link.blocks);
                Copies { store, volume }
                    .survey(&*thread.runtime, end)
                    .await
                    .map_err(|error| EngineError::Failed(error.to_message()))
            }),
            MigrationRequest::ReadCopy(volume, blocks, reply) => self.spawn_on(reply, async move |thread| {
                Ok(Copies { store: &**thread.pool.store(), volume }.read(blocks).await)
            }),
            MigrationRequest::Compare(volume, disk, end, reply) => {
                self.spawn_on(reply, async move |thread| {
                    let deadline = thread.runtime.now().after(COMPARING_TIME);
                    Ok(Copies { store: &**thread.pool.store(), volume }
                        .compare_with(&*disk, end, &*thread.runtime, deadline)
                        .await)
                })
            }
            MigrationRequest::Links(reply) => {
                let link = |id| Some((id, self.pool.store().source_link(id)?));
                answer(reply, Ok(self.volumes.all().iter().filter_map(|served| link(served.id)).collect()));
            }
        }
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
