//! The ceiling: the disk itself, one file with O_DIRECT through the product's own disk engine, no network, no
//! flush. And the floor of a pool, whose writes are stripes on four such files, each flushed.

use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use gemel_base::buffer::BufferPool;
use gemel_disk::open::open;
use gemel_disk::{Disk, DiskError, Engine, EnginePreference, OpenOptions};
use gemel_load::{Access, Accesses, Contents, Measurement, Workload};

use crate::case::Case;
use crate::profile::Profile;
use crate::target::{Sample, Target};
use crate::{Result, process};

pub const NAME: &str = "raw";
pub const FLOOR: &str = "floor";
const MEMBER_BYTES: u64 = 128 << 20;

#[derive(Clone)]
pub struct Raw {
    engine: Engine,
    disk: Rc<dyn Disk>,
    /// The files for stripes, if this is the floor.
    members: Vec<Rc<dyn Disk>>,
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
        Ok(Self {
            engine,
            disk,
            members: Vec::new(),
            pool: BufferPool::new(64 << 20),
            bytes: file.metadata()?.len(),
            position: 0,
        })
    }

    /// The floor, which reads from the same `file`, and creates others beside it.
    pub fn floor(&self, file: &Path) -> Result<Self> {
        let mut floor = self.clone();
        for path in (0..4).map(|number| file.with_extension(number.to_string())) {
            process::prewrite(&path, MEMBER_BYTES)?;
            floor.members.push(open(&floor.engine, &path, &OpenOptions::default())?);
        }
        Ok(floor)
    }

    /// Writes all commands in flight as one stripe with a header and parity, and flushes it, for `window`.
    async fn write_stripes(&self, workload: Workload, window: Duration) -> Result<Measurement> {
        let commands = workload.queue_depth * workload.sessions;
        let rows =
            (1 + commands as u32 * workload.block_bytes / 4096).div_ceil(self.members.len() as u32 - 1);
        let column = self.pool.copy_of(&Contents::new(rows * 4096, rand::random()).next_block()).freeze();
        let (start, mut measurement) = (Instant::now(), Measurement::default());
        let offsets = (0..=MEMBER_BYTES - column.len() as u64).step_by(column.len()).cycle();
        for offset in offsets.take_while(|_| start.elapsed() < window) {
            let started = Instant::now();
            let write = async |disk: &Rc<dyn Disk>| {
                disk.write(offset, vec![column.clone()]).await?;
                disk.flush().await
            };
            try_join_all(self.members.iter().map(write)).await?;
            (0..commands).for_each(|_| measurement.record(workload.block_bytes, started.elapsed()));
        }
        measurement.elapsed = start.elapsed();
        Ok(measurement)
    }

    /// Keeps the workload's depth of all sessions in flight for `window`.
    async fn run(
        &self,
        workload: Workload,
        accesses: &mut Accesses,
        window: Duration,
    ) -> Result<Measurement> {
        if workload.write_percent == 100 && !self.members.is_empty() {
            return self.write_stripes(workload, window).await;
        }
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
        if self.members.is_empty() { NAME } else { FLOOR }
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
