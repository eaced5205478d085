//! Converts an image's ranges, which arrive in ascending order at any alignment, into whole 4 KiB blocks.

use std::io;

use super::changes::Change;
use super::progress::Progress;
use super::refused;

pub const BLOCK_BYTES: u64 = 4096;
/// The maximum data in one change.
pub(crate) const PIECE_BYTES: u64 = 1 << 20;

/// Collects ranges, and passes them on as changes.
pub struct Blocks<'a> {
    put: &'a mut dyn FnMut(Change) -> io::Result<()>,
    /// Whether gaps keep their old contents. Otherwise gaps are zeros, and blocks of zeros are skipped.
    is_increment: bool,
    progress: Progress,
    /// The offset of `buffer`, aligned to a block.
    start: u64,
    buffer: Vec<u8>,
}

impl<'a> Blocks<'a> {
    /// Passes changes to `put`.
    pub fn new(
        is_increment: bool,
        progress: Progress,
        put: &'a mut dyn FnMut(Change) -> io::Result<()>,
    ) -> Self {
        Self { put, is_increment, progress, start: 0, buffer: Vec::new() }
    }

    /// Whether zeros must be distinguished from gaps.
    pub(crate) fn is_increment(&self) -> bool {
        self.is_increment
    }

    /// Data at an offset.
    pub fn data(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.skip_to(offset)?;
        self.buffer.extend_from_slice(data);
        while self.buffer.len() as u64 >= PIECE_BYTES {
            let rest = self.buffer.split_off(PIECE_BYTES as usize);
            self.flush()?;
            self.buffer = rest;
        }
        Ok(())
    }

    /// Zeros at an offset.
    pub fn zeros(&mut self, offset: u64, length: u64) -> io::Result<()> {
        if !self.is_increment {
            return Ok(());
        }
        const ZEROS: &[u8] = &[0; BLOCK_BYTES as usize];
        let end = offset + length;
        let first = offset.next_multiple_of(BLOCK_BYTES).min(end);
        let last = (end / BLOCK_BYTES * BLOCK_BYTES).max(first);
        self.data(offset, &ZEROS[..(first - offset) as usize])?;
        if last > first {
            self.flush()?;
            (self.put)(Change::Zeros(first, last - first))?;
            self.start = last;
        }
        self.data(last, &ZEROS[..(end - last) as usize])
    }

    /// Flushes the rest. Returns the end of the last range, and the bytes of data.
    pub fn finish(mut self) -> io::Result<(u64, u64)> {
        let end = self.start + self.buffer.len() as u64;
        self.flush()?;
        Ok((end, self.progress.done()))
    }

    fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        let end = self.start + self.buffer.len() as u64;
        if offset == end {
            return Ok(());
        }
        if offset < end {
            return Err(io::Error::other("its ranges overlap"));
        }
        if self.is_increment && !(end.is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES)) {
            return Err(refused(
                "it changes partial 4 KiB blocks: import it with its backing file, without --incremental",
            ));
        }
        let block = offset / BLOCK_BYTES * BLOCK_BYTES;
        if block >= end {
            self.flush()?;
            self.start = block;
        }
        self.buffer.resize((offset - self.start) as usize, 0);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        let mut data = std::mem::take(&mut self.buffer);
        data.resize(data.len().next_multiple_of(BLOCK_BYTES as usize), 0);
        let (blocks, _) = data.as_chunks::<{ BLOCK_BYTES as usize }>();
        let is_increment = self.is_increment;
        let is_needed =
            |block: &[u8; BLOCK_BYTES as usize]| is_increment || *block != [0; BLOCK_BYTES as usize];
        for run in blocks.chunk_by(|one, next| is_needed(one) == is_needed(next)) {
            let (length, is_sent) = (run.len() as u64 * BLOCK_BYTES, is_needed(&run[0]));
            if is_sent {
                (self.put)(Change::Data(self.start, run.as_flattened().to_vec()))?;
            }
            self.start += length;
            self.progress.at(self.start, if is_sent { length } else { 0 });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(
        is_increment: bool,
        give: impl FnOnce(&mut Blocks<'_>) -> io::Result<()>,
    ) -> io::Result<Vec<Change>> {
        let mut all = Vec::new();
        let mut put = |change| {
            all.push(change);
            Ok(())
        };
        let mut blocks = Blocks::new(is_increment, Progress::new("", 0), &mut put);
        give(&mut blocks)?;
        blocks.finish()?;
        Ok(all)
    }

    #[test]
    fn sectors_become_blocks_and_zeros_are_left_out() {
        let all = changes(false, |blocks| {
            blocks.data(512, &[1; 512])?;
            blocks.data(2048, &[2; 512])?;
            blocks.data(8192, &[0; 8192])?;
            blocks.data(5 << 20, &[3; 100])
        });
        let first = [&[0; 512][..], &[1; 512], &[0; 1024], &[2; 512], &[0; 1536]].concat();
        let last = [&[3; 100][..], &[0; 3996]].concat();
        assert_eq!(all.unwrap(), [Change::Data(0, first), Change::Data(5 << 20, last)]);
    }

    #[test]
    fn an_increment_keeps_its_zeros_and_changes_whole_blocks() {
        let all = changes(true, |blocks| {
            blocks.data(4096, &[1; 512])?;
            blocks.zeros(4608, 3584 + 8192)?;
            blocks.data(1 << 20, &[0; 4096])
        });
        let first = [&[1; 512][..], &[0; 3584]].concat();
        let expected =
            [Change::Data(4096, first), Change::Zeros(8192, 8192), Change::Data(1 << 20, vec![0; 4096])];
        assert_eq!(all.unwrap(), expected);
        assert!(changes(true, |blocks| blocks.data(512, &[1; 512])).is_err());
    }
}
