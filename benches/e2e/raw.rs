//! The ceiling: the disk itself, one file with O_DIRECT through the product's own disk engine, no network, no
//! flush.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use gemel::base::buffer::BufferPool;
use gemel::disk::{Disk, DiskError, Engine, EnginePreference, OpenOptions, open};
use gemel_load::{Access, Accesses, Contents, Measurement, Workload};

use crate::Result;
use crate::case::Case;
use crate::profile::Profile;
use crate::target::{Sample, Target};

pub const NAME: &str = "raw";

pub struct Raw {
    engine: Engine,
    disk: Rc<dyn Disk>,
    pool: BufferPool,
    bytes: u64,
    /// Where a sequential case continues.
    position: u64,
}

impl Raw {
    /// Opens a prewritten file.
    pub fn open(file: &Path) -> Result<Self> {
        let engine = Engine::start(EnginePreference::Automatic)?;
        let disk = open(&engine, file, &OpenOptions::default())?;
        Ok(Self { engine, disk, pool: BufferPool::new(64 << 20), bytes: file.metadata()?.len(), position: 0 })
    }

    /// Keeps the workload's depth of all sessions in flight for `window`.
    async fn run(
        &self,
        workload: Workload,
        accesses: &mut Accesses,
        window: Duration,
    ) -> Result<Measurement> {
        let data =
            &self.pool.copy_of(&Contents::new(workload.block_bytes, rand::random()).next_block()).freeze();
        let (mut running, mut measurement) = (FuturesUnordered::new(), Measurement::default());
        let start = Instant::now();
        loop {
            while running.len() < workload.queue_depth * workload.sessions && start.elapsed() < window {
                let (Access { offset, bytes, writes }, started) = (accesses.next_access(), Instant::now());
                running.push(async move {
                    if writes {
                        self.disk.write(offset, vec![data.clone()]).await?;
                    } else {
                        self.disk.read(offset, self.pool.get(bytes as usize)).await?;
                    }
                    Ok::<_, DiskError>(started)
                });
            }
            let Some(started) = running.next().await else { break };
            measurement.record(workload.block_bytes, started?.elapsed());
        }
        measurement.elapsed = start.elapsed();
        Ok(measurement)
    }
}

impl Target for Raw {
    fn name(&self) -> &'static str {
        NAME
    }

    fn processes(&self) -> Vec<u32> {
        vec![std::process::id()]
    }

    fn measure(&mut self, case: &Case, window: Duration, profile: &mut Profile) -> Result<Sample> {
        let mut accesses = Accesses::new(case.workload, self.bytes, rand::random());
        accesses.seek(self.position);
        let run = || self.engine.block_on(self.run(case.workload, &mut accesses, window));
        let sample = Sample::take(&self.processes(), profile, run)?;
        self.position = accesses.position();
        Ok(sample)
    }
}
