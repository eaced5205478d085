//! Resumes an import: skips the beginning of an image for as long as the volume has the same hash.
//!
//! Nothing is remembered of the earlier attempt, so the result is right even if the image or the volume has changed.

use std::io;
use std::ops::Range;

use super::blocks::BLOCK_BYTES;
use super::identity::Identity;
use super::pieces::Pieces;
use crate::client::Client;
use gemel_rpc::management::{ReadVolumeRequest, Volume, WriteVolumeRequest};
use gemel_rpc::size::show as show_size;
use gemel_service::terminal;
use gemel_volume::digest::Digest;

/// Filters the messages of a full image.
pub struct Skipper<'a> {
    digest_of: &'a dyn Fn(Range<u64>) -> Option<Digest>,
    send: &'a dyn Fn(WriteVolumeRequest) -> io::Result<()>,
    is_comparing: bool,
    /// The volume equals the image before this offset.
    equal_until: u64,
    held: Vec<WriteVolumeRequest>,
}

impl<'a> Skipper<'a> {
    /// Unless `is_comparing`, every message goes straight to `send`.
    pub fn new(
        is_comparing: bool,
        digest_of: &'a dyn Fn(Range<u64>) -> Option<Digest>,
        send: &'a dyn Fn(WriteVolumeRequest) -> io::Result<()>,
    ) -> Self {
        Self { digest_of, send, is_comparing, equal_until: 0, held: Vec::new() }
    }

    /// Takes the next data, or the commit.
    pub fn put(&mut self, piece: WriteVolumeRequest) -> io::Result<()> {
        if self.is_comparing && (piece.commit || piece.offset >= self.equal_until + WINDOW_BYTES) {
            self.compare(piece.offset)?;
        }
        if !self.is_comparing || piece.commit {
            return (self.send)(piece);
        }
        self.held.push(piece);
        Ok(())
    }

    /// Skips what is held, or has the rest of the volume cleared and written.
    fn compare(&mut self, end: u64) -> io::Result<()> {
        let (held, mut wanted) = (std::mem::take(&mut self.held), Digest::default());
        for piece in &held {
            wanted += Digest::of(piece.offset / BLOCK_BYTES, &piece.data);
        }
        if (self.digest_of)(self.equal_until..end).is_some_and(|found| found.hash() == wanted.hash()) {
            self.equal_until = end;
            // The node counts this as progress.
            return (self.send)(WriteVolumeRequest { offset: end, ..Default::default() });
        }
        self.is_comparing = false;
        if self.equal_until > 0 {
            terminal::notice(&format!("resuming at {}", show_size(self.equal_until)));
        }
        (self.send)(WriteVolumeRequest { offset: self.equal_until, clear: true, ..Default::default() })?;
        held.into_iter().try_for_each(self.send)
    }
}

/// The digest of a range of a volume; `None` if it cannot be read, and so must be written.
pub async fn digest(client: &Client, volume: &Volume, bytes: Range<u64>) -> Option<Digest> {
    let request = ReadVolumeRequest {
        volume: volume.name.clone(),
        from: bytes.start,
        end: bytes.end,
        ranges_only: true,
        digests: true,
        ..ReadVolumeRequest::default()
    };
    let (mut pieces, mut sum) =
        (Pieces::new(client, &Identity::new(&volume.wwid, &[]), request), Digest::default());
    while let Some(piece) = pieces.next().await.ok()? {
        sum += Digest::decode(piece.digest?, &piece.data)?;
    }
    Some(sum)
}

/// About this much data is held and compared at a time.
const WINDOW_BYTES: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// A block of each byte, at the start of each window. Zero is a hole.
    fn blocks(bytes: [u8; 3]) -> impl Iterator<Item = (u64, Vec<u8>)> {
        (0u64..)
            .zip(bytes)
            .filter(|(_, byte)| *byte != 0)
            .map(|(at, byte)| (at * WINDOW_BYTES, vec![byte; 4096]))
    }

    /// The window from which the volume is cleared, and the bytes that are written.
    fn resume(volume: [u8; 3], image: [u8; 3]) -> (Option<u64>, Vec<u8>) {
        let digest_of = |range: Range<u64>| {
            let mut sum = Digest::default();
            for (offset, data) in blocks(volume).filter(|(offset, _)| range.contains(offset)) {
                sum += Digest::of(offset / BLOCK_BYTES, &data);
            }
            Some(sum)
        };
        let sent = RefCell::new(Vec::<WriteVolumeRequest>::new());
        let send = |piece| {
            sent.borrow_mut().push(piece);
            io::Result::Ok(())
        };
        let mut skipper = Skipper::new(true, &digest_of, &send);
        for (offset, data) in blocks(image) {
            skipper.put(WriteVolumeRequest { offset, data, ..Default::default() }).unwrap();
        }
        skipper
            .put(WriteVolumeRequest { offset: 3 * WINDOW_BYTES, commit: true, ..Default::default() })
            .unwrap();
        let sent = sent.take();
        assert!(sent.last().unwrap().commit);
        let cleared = sent.iter().find(|piece| piece.clear).map(|piece| piece.offset / WINDOW_BYTES);
        (cleared, sent.iter().filter_map(|piece| piece.data.first().copied()).collect())
    }

    #[test]
    fn only_an_equal_beginning_is_skipped() {
        assert_eq!(resume([1, 2, 3], [1, 2, 3]), (None, vec![]));
        assert_eq!(resume([1, 2, 0], [1, 2, 3]), (Some(2), vec![3]));
        assert_eq!(resume([1, 2, 0], [9, 2, 3]), (Some(0), vec![9, 2, 3]));
        assert_eq!(resume([1, 2, 3], [1, 2, 0]), (Some(1), vec![2]));
        assert_eq!(resume([1, 2, 3], [0, 2, 3]), (Some(0), vec![2, 3]));
    }
}
