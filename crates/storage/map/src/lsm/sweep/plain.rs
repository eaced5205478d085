//! The fast path of a sweep, for the majority of blocks: those for which no source has a hole or a second row. Runs stay whole
//! as far as the other sources allow.

use gemel_base::units::VolumeId;

use super::super::block::Stored;
use super::super::record::{LogRecord, ordinal};
use super::{Source, Sweep, TableHandle};

/// Takes the blocks of the fast path. The checksums of a run are among `checksums`.
pub(in crate::lsm) trait PlainSink {
    /// Takes a [plain write](Stored::is_plain_write) whose blocks have no other record, if it can take all of it.
    fn take_alone(&mut self, row: &Stored, checksums: &[u32]) -> bool;

    /// The same for the first of `rows`, as long as `is_alone` accepts each with its successor. It may stop at any row, and returns
    /// how many it has taken.
    fn take_entries(&mut self, rows: &[Stored], is_alone: impl Fn(&Stored, &Stored) -> bool) -> usize;

    /// The same for blocks that all resolve like the first, which has `records` in log order. `last` is the last of their rows.
    fn take_together(&mut self, records: &[LogRecord], last: &Stored, checksums: &[u32]) -> bool;
}

impl<T: TableHandle> Sweep<T> {
    /// Passes on the next blocks of a volume, until the fast path ends.
    #[inline(always)]
    pub(in crate::lsm) fn take_plain(
        &mut self,
        volume: VolumeId,
        records: &mut Vec<LogRecord>,
        sink: &mut impl PlainSink,
    ) {
        if self.taking || !self.active.is_empty() || !self.unsettled.is_empty() {
            return;
        }
        loop {
            // The source with the smallest address, and the smallest address of the others.
            let (mut rank, mut smallest, mut others) = (0, u64::MAX, u64::MAX);
            for (index, (_, head)) in self.heads.iter().enumerate().filter(|(_, head)| head.0 == volume) {
                (rank, others) =
                    (if *head < smallest { index } else { rank }, others.min(smallest.max(*head)));
                smallest = smallest.min(*head);
            }
            if smallest < others
                && let Some(next) = self.sources[rank].take_alone(volume, others, sink)
            {
                (self.heads[rank].1, smallest) = (next, next.min(others));
            }
            if self.take_together((volume, smallest), records, sink).is_none() {
                return;
            }
        }
    }

    /// Passes on the blocks from the smallest key on for which all sources stay within one row, or have none.
    #[inline(always)]
    fn take_together(
        &mut self,
        (volume, start): (VolumeId, u64),
        records: &mut Vec<LogRecord>,
        sink: &mut impl PlainSink,
    ) -> Option<()> {
        let (mut count, mut last) = (u64::MAX, None::<(&Source<T>, &Stored)>);
        records.clear();
        for (source, (_, head)) in self.sources.iter().zip(&self.heads).filter(|(_, head)| head.0 == volume) {
            if *head > start {
                count = count.min(head - start);
                continue;
            }
            let (row, entries) = source.plain_entries()?;
            let record = row.record(source.offset, &source.rows.checksums);
            count = if record.place()?.is_packed() { 1 } else { count.min(entries) };
            if let Some((before, moved)) = last.filter(|_| count > 1 && record.is_move) {
                // Whether a move takes effect depends on each block's data.
                let [one, other] = [(before, moved), (source, row)].map(|(source, row)| {
                    &row.checksums(&source.rows.checksums)[source.offset as usize..][..count as usize]
                });
                count = if one == other { count } else { 1 };
            }
            records.push(record);
            last = Some((source, row));
        }
        let (Source { rows, offset, .. }, row) = last?;
        while !sink.take_together(
            records,
            &row.part(*offset..offset + count, &rows.checksums),
            &rows.checksums,
        ) {
            count = Some(count / 2).filter(|half| *half > 0)?;
        }
        for (source, head) in
            self.sources.iter_mut().zip(&mut self.heads).filter(|(_, head)| **head == (volume, start))
        {
            source.advance(count);
            let (volume, first) = source.rows.stored[source.position].key();
            *head = (volume, first + source.offset);
        }
        Some(())
    }
}

impl<T: TableHandle> Source<T> {
    /// Passes on whole rows that end by `until`. Returns the address of the next, if it has passed any.
    #[inline(always)]
    fn take_alone(&mut self, volume: VolumeId, until: u64, sink: &mut impl PlainSink) -> Option<u64> {
        let end = if self.keys.end.0 == volume { self.keys.end.1 } else { u64::MAX };
        let (all, checksums) =
            ((self.offset == 0).then_some(&self.rows.stored[self.position..])?, &self.rows.checksums[..]);
        let is_alone = std::convert::identity(
            #[inline(always)]
            |row: &Stored, next: &Stored| {
                row.end() <= until
                    && (row.end()..end).contains(&next.key().1)
                    && next.key().0 == volume
                    && row.is_plain_write()
            },
        );
        let mut rest = all;
        loop {
            rest = &rest[sink.take_entries(rest, is_alone)..];
            match rest {
                [row, next, ..] if is_alone(row, next) && sink.take_alone(row, checksums) => {
                    rest = &rest[1..]
                }
                _ => break,
            }
        }
        self.position += all.len() - rest.len();
        (rest.len() < all.len()).then(|| rest[0].key().1)
    }

    /// The current row, and how many of its entries are known to be followed by a later block within the range.
    #[inline(always)]
    fn plain_entries(&self) -> Option<(&Stored, u64)> {
        let (row, later) = self.rows.stored[self.position..].split_first()?;
        let (own_end, end) = (ordinal((row.key().0, row.end())), ordinal(self.keys.end));
        let has_next = later.first().is_some_and(|next| (own_end..end).contains(&ordinal(next.key())));
        let entries = row.entries() - self.offset - u64::from(!has_next);
        (entries > 0 && own_end <= end).then_some((row, entries))
    }
}
