//! What a node's runner runs: each kind of job, and the periodic work.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::imports::UndoImports;
use super::verification::steps::Verifier;
use super::{Control, OwnPortals};
use gemel_jobs::Runner;
use gemel_jobs::detach::Detaches;
use gemel_jobs::group_rollback::GroupRollbacks;
use gemel_jobs::migration::Migrations;
use gemel_jobs::unmirror::Unmirrors;
use gemel_node::peer_clients::PeerClients;
use gemel_peer::runtime::ThreadRuntime;

impl Control {
    /// Runs the jobs and the periodic work, until it is dropped.
    pub fn run(self: Arc<Self>, others: Option<PeerClients>) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let (runner, others, mut round) = (self.runner(), others.as_ref(), 0);
            let Self { snapshots, imports, migrations, retention, verifications, .. } = &*self;
            let verifier = Verifier::new(verifications, others);
            let work = [
                self.clone().follow(OwnPortals::new(&self.config)).boxed_local(),
                runner.run(Migrations(&*self)).boxed_local(),
                runner.run(Unmirrors(&*self)).boxed_local(),
                runner.run(GroupRollbacks(&*self)).boxed_local(),
                runner.run(gemel_jobs::verification::Verifications(&verifier)).boxed_local(),
                self.run_volume_work().boxed_local(),
                // Reads wait for it, so it begins at once.
                migrations
                    .attach_sources()
                    .then(|_| runner.every(0.1, "attach sources", || migrations.attach_sources()))
                    .boxed_local(),
                runner
                    .every(0.5, "reach the other node's sources", || migrations.check_relays(others))
                    .boxed_local(),
                runner.every(3.0, "save verifications", || verifier.keep_records()).boxed_local(),
                runner
                    .every(10.0, "end abandoned exports", async || {
                        imports.expire_export_snapshots(&mut round).await
                    })
                    .boxed_local(),
                runner
                    .every(1.0, "delete the snapshots of former clones", || {
                        snapshots.expire_clone_snapshots()
                    })
                    .boxed_local(),
                retention.keep_windows(&runner).boxed_local(),
                runner.run(UndoImports(imports)).boxed_local(),
                snapshots.resume_hosts().boxed_local(),
                snapshots.keep_clock(&runner).boxed_local(),
                retention.cuts.run(&runner, others.cloned()).boxed_local(),
                self.volumes.expire_deleted_volumes(&runner).boxed_local(),
                crate::pool_watch::run(&self).boxed_local(),
                crate::disk_health::run(&self).boxed_local(),
                runner.each_second(|missed| self.hosts.sample_load(missed)).boxed_local(),
            ];
            FuturesUnordered::from_iter(work).count().await;
        })
    }

    /// The part of that which detaches clones, follows rollbacks, and frees deleted origins.
    async fn run_volume_work(&self) {
        let (runner, mut started) = (self.runner(), Default::default());
        futures::future::join3(
            runner.run(Detaches(self)),
            runner.every(3.0, "save the cursors of rollbacks", || self.jobs.save_rollbacks()),
            runner.every(1.0, "free a deleted origin", async || {
                self.volumes.free_kept_volumes(&mut started).await
            }),
        )
        .await;
    }

    /// The runner of this node's jobs and periodic work.
    pub fn runner(&self) -> Runner<'_> {
        Runner {
            node: self,
            runtime: &ThreadRuntime,
            second: Duration::from_secs(1),
            progress: &self.core.progress,
        }
    }
}
