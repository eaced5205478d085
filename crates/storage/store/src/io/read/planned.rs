//! Plans hosts' reads ([`gemel_base::read_plan`]) in a healthy pool of flash. Other pools need the ordinary read path,
//! for reconstruction, read-ahead or tiering.

use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_base::read_plan::{Failure, Outcome, Part, ReadPlan, Transfer};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::stripe::zero_block;

use super::BlockReader;
use crate::base::statistics::add;
use crate::state::runs::{Run, Source};

impl BlockReader {
    pub(crate) async fn plan_transfer(
        self: &Rc<Self>,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
    ) -> Option<ReadPlan> {
        let array = &self.env.array;
        if self.env.options.has_hard_disks || self.tiers.is_on() || !array.is_whole() || array.is_offline() {
            return None;
        }
        let command = self.env.budget.host_command();
        let runs = self.plan(volume, None, address, count).await.ok()?;
        let mut cache = self.cache.borrow_mut();
        // The runs that are read from disks, each with the index of its part and its pin.
        let (mut parts, mut on_disks) = (Vec::with_capacity(runs.len()), Vec::new());
        for run in runs {
            let (place, rows) = match &run.source {
                _ if self.is_unkeyed(&run) => return None,
                Source::Rows { .. } | Source::Compressed(_) => run.source.rows()?,
                Source::Lost => return None,
                Source::Zeros => {
                    parts.extend((0..run.count).map(|_| Part::InMemory(zero_block())));
                    continue;
                }
            };
            if let Some(data) = cache.is_on().then(|| cache.get(self.cached_rows(&run)?)).flatten() {
                parts.push(Part::InMemory(data));
                continue;
            }
            let read = array.portable_read(place)?;
            let key = array.block_key().clone();
            parts.push(match &run.source {
                Source::Compressed(frames) => {
                    let frames = frames.clone();
                    Part::Encoded(
                        read,
                        rows as usize,
                        Box::new(move |stored, buffers| frames.decode(stored, &key, buffers)),
                    )
                }
                source => Part::OnDisk(read, key, source.checksums().to_vec()),
            });
            let pin =
                (!mutant::is(Mutant::ReleaseUnderReaders)).then(|| self.segments.pin_owned(place.segment()));
            on_disks.push((parts.len() - 1, run, pin));
        }
        let (transfer, reader) = (Transfer { parts, keeps_data: cache.is_on() }, self.clone());
        let finish = move |outcome: &Outcome| {
            drop(command);
            add(&reader.env.statistics.read_blocks, if outcome.is_ok() { count } else { 0 });
            on_disks.iter().for_each(|(index, run, _pin)| reader.finish_run((*index, run), count, outcome));
        };
        Some(ReadPlan { transfer, finish: Box::new(finish) })
    }

    /// Counts the disk read of a run that is part `index` of a read of `blocks` blocks, and offers its data to the cache.
    fn finish_run(&self, (index, run): (usize, &Run), blocks: u64, outcome: &Outcome) {
        let Some((place, _)) = run.source.rows() else { return };
        match outcome {
            Ok(read) => {
                self.env.array.note_portable_read(place.slot(), read.elapsed);
                let mut cache = self.cache.borrow_mut();
                if let Some((data, rows)) =
                    read.pieces.get(index).filter(|_| cache.is_on()).zip(self.cached_rows(run))
                {
                    cache.offer(rows, blocks, || data.clone());
                }
            }
            Err(failure) if *failure == Failure::Unreadable(index) => {
                self.env.array.note_read_error(place.slot())
            }
            Err(_) => {}
        }
    }
}
