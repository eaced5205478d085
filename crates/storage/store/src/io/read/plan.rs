//! The plan of a read: its runs in address order, and the data that has been found for them.
//!
//! A plan is made right after the lookup, without yielding, and pins the segments that it needs until it is dropped.

use std::rc::Rc;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Tier};
use gemel_base::checksum::Checksums;
use gemel_base::read_plan::{self, Outcome, ReadMode, Transfer};
use gemel_format::runs::{Run, Source};
use gemel_format::stripe::zero_block;
use gemel_store_api::StoreError;

use super::BlockReader;
use crate::base::statistics::add;
use gemel_segments::OwnedPin;

pub(super) struct Plan {
    reader: Rc<BlockReader>,
    pub(super) parts: Vec<Part>,
    blocks: u64,
    uses_cache: bool,
}

/// One run of a plan.
pub(super) struct Part {
    pub(super) run: Run,
    cached: Option<Bytes>,
    /// What the fetch has found.
    pub(super) data: Option<Result<RunData, StoreError>>,
    _pin: Option<OwnedPin>,
}

/// The verified data of a run.
pub(super) enum RunData {
    /// A whole buffer.
    Buffer(Bytes),
    Slices(Vec<Bytes>),
}

impl Plan {
    pub(super) fn new(reader: &Rc<BlockReader>, mut runs: Vec<Run>, mode: ReadMode) -> Self {
        let mut cache = reader.cache.borrow_mut();
        let uses_cache = mode != ReadMode::Stored && cache.is_on();
        let blocks = runs.iter().map(|run| u64::from(run.count)).sum();
        let part = |run: Run| {
            let cached = uses_cache.then(|| cache.get(reader.cached_rows(&run)?)).flatten();
            let rows =
                run.source.rows().filter(|_| cached.is_none() && !mutant::is(Mutant::ReleaseUnderReaders));
            let pin = rows.map(|(place, _)| reader.segments.pin_owned(place.segment()));
            Part { run, cached, data: None, _pin: pin }
        };
        let mut parts = reader.spare_parts.borrow_mut().pop().unwrap_or_default();
        parts.extend(runs.drain(..).map(part));
        reader.spare_runs.set(runs);
        Self { reader: reader.clone(), parts, blocks, uses_cache }
    }

    pub(super) fn uncached(&self) -> impl Iterator<Item = &Run> + Clone {
        self.parts.iter().filter(|part| part.cached.is_none()).map(|part| &part.run)
    }

    /// The fetch as work for any thread, if each missing run takes only one read from flash and its checksums. Hard disks
    /// are too slow for a transfer's timeout, and have read-ahead.
    pub(super) fn transfer(&self) -> Option<Transfer> {
        let (reader, array) = (&self.reader, &self.reader.env.array);
        let is_portable = |Part { run, .. }: &Part| {
            run.source.rows().is_some_and(|(place, _)| {
                let is_flash =
                    !reader.env.options.has_hard_disks || array.tier_of(place.segment()) == Tier::Fast;
                is_flash && !array.lacks_column(place.slot(), place.segment()) && !reader.is_unkeyed(run)
            })
        };
        if !self.parts.iter().filter(|part| part.is_missing()).all(is_portable) {
            return None;
        }
        let mut transfer = Transfer { keeps_data: self.uses_cache, ..Transfer::default() };
        for part in &self.parts {
            let Some((place, rows)) = part.run.source.rows().filter(|_| part.is_missing()) else {
                transfer.parts.extend(part.in_memory().map(read_plan::Part::InMemory));
                continue;
            };
            let (read, key) = (array.portable_read(place)?, array.block_key().clone());
            transfer.parts.push(match &part.run.source {
                Source::Compressed(frames) => {
                    let frames = frames.clone();
                    let decode: read_plan::Decode =
                        Box::new(move |stored, buffers| frames.decode(stored, &key, buffers));
                    read_plan::Part::Encoded(read, rows as usize, decode)
                }
                source => read_plan::Part::OnDisk(read, key, Checksums::from(source.checksums())),
            });
        }
        Some(transfer)
    }

    /// Counts the disk reads of the transfer, and offers their data to the cache.
    pub(super) fn finish_transfer(&self, outcome: &Outcome) {
        let (env, mut index) = (&self.reader.env, 0);
        add(&env.statistics.read_blocks, if outcome.is_ok() { self.blocks } else { 0 });
        for part in &self.parts {
            let Some((place, _)) = part.run.source.rows().filter(|_| part.is_missing()) else {
                index += part.in_memory().count();
                continue;
            };
            // After an error the store reads the run itself, and counts it then.
            if let Ok(read) = outcome {
                env.array.note_portable_read(place.slot(), read.elapsed);
                if let Some(data) = read.pieces.get(index) {
                    self.offer(&part.run, || data.clone());
                }
            }
            index += 1;
        }
    }

    /// The data, or the error of the first run that is lost. Offers what was fetched to the cache.
    pub(super) fn finish(mut self) -> Result<Vec<Bytes>, StoreError> {
        add(&self.reader.env.statistics.read_blocks, self.blocks);
        let mut pieces = Vec::with_capacity(self.parts.len());
        for index in 0..self.parts.len() {
            let part = &mut self.parts[index];
            assert!(!part.is_missing(), "every run has been fetched");
            match part.cached.take() {
                Some(cached) => pieces.push(cached),
                None => pieces.extend(part.in_memory()),
            }
            let Some(data) = part.data.take().transpose()? else { continue };
            self.offer(&self.parts[index].run, || data.to_buffer(&self.reader.env.array));
            match data {
                RunData::Buffer(buffer) => pieces.push(buffer),
                RunData::Slices(slices) => pieces.extend(slices),
            }
        }
        Ok(pieces)
    }

    fn offer(&self, run: &Run, data: impl FnOnce() -> Bytes) {
        if self.uses_cache
            && let Some(rows) = self.reader.cached_rows(run)
        {
            self.reader.cache.borrow_mut().offer(rows, self.blocks, || self.reader.env.runtime.now(), data);
        }
    }
}

impl Drop for Plan {
    fn drop(&mut self) {
        /// Together less than a megabyte.
        const MAX_SPARES: usize = 1024;
        const MAX_SPARE_PARTS: usize = 4;
        self.parts.clear();
        let mut spares = self.reader.spare_parts.borrow_mut();
        if spares.len() < MAX_SPARES && self.parts.capacity() <= MAX_SPARE_PARTS {
            spares.push(std::mem::take(&mut self.parts));
        }
    }
}

impl Part {
    /// A run that the caller has pinned.
    pub(super) fn new(run: Run) -> Self {
        Self { run, cached: None, data: None, _pin: None }
    }

    /// Whether it has yet to be fetched.
    pub(super) fn is_missing(&self) -> bool {
        self.cached.is_none() && self.data.is_none() && !matches!(self.run.source, Source::Zeros)
    }

    /// Its data, if that takes no fetch.
    fn in_memory(&self) -> impl Iterator<Item = Bytes> + use<> {
        let zeros = if matches!(self.run.source, Source::Zeros) { self.run.count } else { 0 };
        self.cached.clone().into_iter().chain((0..zeros).map(|_| zero_block()))
    }
}

impl RunData {
    pub(super) fn to_buffer(&self, array: &Array) -> Bytes {
        match self {
            Self::Buffer(buffer) => buffer.clone(),
            Self::Slices(slices) => {
                let (mut buffer, mut done) = (array.buffers().get(slices.iter().map(Bytes::len).sum()), 0);
                for slice in slices {
                    buffer[done..][..slice.len()].copy_from_slice(slice);
                    done += slice.len();
                }
                buffer.freeze()
            }
        }
    }
}
