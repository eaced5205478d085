//! Carries out a node's steps of making clones independent, as the daemon's control thread does.

use std::rc::Rc;

use super::room::DataPlane;
use super::{micros, name};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_cluster::state::Command;
use gemel_cluster::state::detach::DetachStep;
use gemel_store_api::{INHERITED, StoreError};

impl DataPlane {
    /// Runs until the incarnation ends.
    pub(super) async fn detach_clones(self: Rc<Self>) {
        let incarnation = self.incarnation();
        let node = name(incarnation.index);
        loop {
            incarnation.world.sleep(micros(5000)).await;
            let state = incarnation.member.state();
            for (volume, step) in
                state.volumes().filter_map(|record| Some((record.id, record.detach_step(&node)?)))
            {
                if self.take_step(volume, step).await == Ok(true) {
                    self.cluster.count_event(if step == DetachStep::Unlink {
                        "clones unlinked"
                    } else {
                        "clones copied"
                    });
                    incarnation
                        .clone()
                        .propose(Command::ReportDetach { volume, node: node.clone(), step })
                        .await;
                }
            }
        }
    }

    /// Returns whether the step is complete.
    async fn take_step(&self, volume: VolumeId, step: DetachStep) -> Result<bool, StoreError> {
        if step == DetachStep::Unlink {
            return self.store.unlink_clone(volume).await.map(|()| true);
        }
        if !self.is_whole(volume) {
            return Ok(false);
        }
        if self.store.newest(volume) <= Some(INHERITED) {
            let device = self.luns.borrow().get(&volume).and_then(|lun| lun.unit.device());
            if let Some(device) = device {
                drop(device.volume().append_mark());
            }
            return Ok(false);
        }
        let mut next = Some(BlockAddress(0));
        while let Some(from) = next {
            next = self.store.copy_inherited(volume, from).await?;
        }
        Ok(true)
    }
}
