//! Keeps the queues of a workload's sessions full, and measures the commands that complete.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::iscsi::IscsiSession;
use crate::session::{Ended, MAX_RETRIES, Session, exchange};
use crate::{Access, Accesses, Contents, Endpoint, LoadError, Measurement, TIMEOUT, Workload};
use crate::{Controller, InitiatorError};

/// A workload on a logical unit. Its sessions share one sequence of accesses.
pub struct Load {
    workload: Workload,
    /// The range that it was opened with.
    max_range_bytes: u64,
    range_bytes: u64,
    sector_bytes: u32,
    accesses: Accesses,
    contents: Contents,
    sessions: Vec<Box<dyn Session>>,
    /// One for each session.
    queues: Vec<Queue>,
}

/// The commands in flight in a session.
#[derive(Default)]
struct Queue {
    by_tag: Vec<Option<Pending>>,
    depth: usize,
}

#[derive(Clone, Copy)]
struct Pending {
    access: Access,
    started: Instant,
    retries: u8,
}

impl Load {
    /// Logs in. The load stays within the first `limit_bytes` of the logical unit, which may be
    /// [`WHOLE_VOLUME`](crate::WHOLE_VOLUME).
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn open(endpoint: &Endpoint, workload: Workload, limit_bytes: u64) -> Result<Self, LoadError> {
        if workload.sessions == 0 || workload.queue_depth == 0 || workload.block_bytes == 0 {
            return Err(LoadError::Workload(
                "the block size, queue depth and session count must not be zero",
            ));
        }
        let (mut sessions, mut range_bytes, mut sector_bytes) = (Vec::new(), limit_bytes, 1);
        for _ in 0..workload.sessions {
            let mut session: Box<dyn Session> = match gemel_base::nqn::is_nqn(&endpoint.target_name) {
                true if workload.queue_depth > gemel_nvme::limits::QUEUE_ENTRIES.into() => {
                    return Err(LoadError::Workload("the queue depth is more than an NVMe queue holds"));
                }
                true => Box::new(Controller::open(endpoint, TIMEOUT)?),
                false => Box::new(IscsiSession::open(endpoint)?),
            };
            let capacity = session.capacity()?;
            sector_bytes = capacity.sector_bytes;
            range_bytes = capacity.bytes.min(limit_bytes - limit_bytes % u64::from(sector_bytes));
            sessions.push(session);
        }
        if !workload.block_bytes.is_multiple_of(sector_bytes) {
            return Err(LoadError::Workload("the block size is not a multiple of the volume's sector size"));
        }
        if range_bytes < workload.block_bytes.into() {
            return Err(LoadError::Workload("the block size is larger than the address range"));
        }
        let seed = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64);
        Ok(Self {
            workload,
            max_range_bytes: range_bytes,
            range_bytes,
            sector_bytes,
            accesses: Accesses::new(workload, range_bytes, seed),
            contents: Contents::new(workload.block_bytes, !seed),
            queues: sessions.iter().map(|_| Queue::default()).collect(),
            sessions,
        })
    }

    /// Continues in the same sessions with another workload, whose accesses and data depend only on `seed`.
    ///
    /// # Panics
    /// If the range is smaller than a block.
    pub fn restart(&mut self, workload: Workload, limit_bytes: u64, seed: u64) {
        (self.workload, self.range_bytes) = (workload, self.max_range_bytes.min(limit_bytes));
        self.accesses = Accesses::new(workload, self.range_bytes, seed);
        self.contents = Contents::new(workload.block_bytes, !seed);
    }

    /// The size of the address range: the limit, or the logical unit's size if that is smaller.
    pub fn range_bytes(&self) -> u64 {
        self.range_bytes
    }

    /// The offset of the next sequential access.
    pub fn position(&self) -> u64 {
        self.accesses.position()
    }

    /// Continues a sequential workload at `offset`, modulo the range.
    pub fn seek(&mut self, offset: u64) {
        self.accesses.seek(offset);
    }

    /// Runs for `duration`. Commands stay in flight afterwards, so that a warm-up and a measurement can follow each
    /// other without a gap. A pause before the next call adds to their latency, unless [`Self::drain`] precedes it.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn run_for(&mut self, duration: Duration) -> Result<Measurement, LoadError> {
        self.run(u64::MAX, duration)
    }

    /// Runs as many commands as the range has blocks, and waits for them. A sequential workload, such as
    /// [`Workload::FILL`], accesses each byte once.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn run_once(&mut self) -> Result<Measurement, LoadError> {
        self.run_commands(self.range_bytes.div_ceil(self.workload.block_bytes.into()))
    }

    /// Runs this many commands, and waits for them.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn run_commands(&mut self, commands: u64) -> Result<Measurement, LoadError> {
        self.run(commands, Duration::MAX)
    }

    /// Waits for the commands in flight.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn drain(&mut self) -> Result<Measurement, LoadError> {
        self.run_commands(0)
    }

    /// Waits for the commands in flight, and logs out.
    ///
    /// # Errors
    /// [`LoadError`].
    pub fn close(mut self) -> Result<(), LoadError> {
        self.drain()?;
        self.sessions.iter_mut().try_for_each(|session| session.close())
    }

    /// Starts up to `commands`. Returns when none is in flight, or after `duration`.
    fn run(&mut self, mut commands: u64, duration: Duration) -> Result<Measurement, LoadError> {
        let mut measurement = Measurement::default();
        let start = Instant::now();
        let (mut now, mut progressed) = (start, start);
        while now - start < duration {
            for index in 0..self.sessions.len() {
                while commands > 0 && self.queues[index].depth < self.workload.queue_depth {
                    let access = self.accesses.next_access();
                    self.submit(index, Pending { access, started: now, retries: 0 });
                    commands -= 1;
                }
            }
            if self.queues.iter().all(|queue| queue.depth == 0) {
                break;
            }
            exchange(&mut Vec::from_iter(self.sessions.iter_mut().map(|session| session.socket())), TIMEOUT)?;
            now = Instant::now();
            let before = measurement.operations;
            for index in 0..self.sessions.len() {
                self.complete(index, now, &mut measurement)?;
            }
            // A target's pings keep the socket active even if its commands hang.
            if measurement.operations > before {
                progressed = now;
            } else if now - progressed > TIMEOUT {
                return Err(std::io::Error::from(std::io::ErrorKind::TimedOut).into());
            }
        }
        measurement.elapsed = now - start;
        Ok(measurement)
    }

    /// Counts the completed commands of a session. Repeats those that a host would repeat.
    fn complete(
        &mut self,
        index: usize,
        now: Instant,
        measurement: &mut Measurement,
    ) -> Result<(), LoadError> {
        while let Some(Ended { tag, failure, is_transient }) = self.sessions[index].poll_ended() {
            let queue = &mut self.queues[index];
            let pending = queue.by_tag.get_mut(tag).and_then(Option::take);
            let pending = pending.ok_or(InitiatorError::Protocol("a status for an unknown task"))?;
            queue.depth -= 1;
            match failure {
                None => measurement.record(pending.access.bytes, now - pending.started),
                Some(_) if is_transient && pending.retries < MAX_RETRIES => {
                    measurement.retries += 1;
                    self.submit(index, Pending { retries: pending.retries + 1, ..pending });
                }
                Some(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    fn submit(&mut self, index: usize, pending: Pending) {
        let Access { offset, bytes, writes } = pending.access;
        let sectors = (offset / u64::from(self.sector_bytes), bytes / self.sector_bytes);
        let data = writes.then(|| self.contents.next_block().split_to(bytes as usize));
        let tag = self.sessions[index].submit(sectors, bytes, data);
        let queue = &mut self.queues[index];
        if queue.by_tag.len() <= tag {
            queue.by_tag.resize(tag + 1, None);
        }
        queue.by_tag[tag] = Some(pending);
        queue.depth += 1;
    }
}
