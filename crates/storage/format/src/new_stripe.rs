//! A batch on its way to the disks. One pass over its payload computes the MAC's hashes, the tags and the parity.

use bytes::Bytes;
use gemel_array::geometry::StripeLayout;
use gemel_array::stripe::{Part, Stripe};
use gemel_base::buffer::BufferPool;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::batch::{BatchHeader, Content};
use super::mac::{Authenticator, PayloadHashes};

/// A batch that is being built or written. One after the other can use its memory.
#[derive(Default)]
pub struct NewStripe {
    pub stripe: Stripe,
    /// The encoded header, with or without its padding.
    pub header: Vec<u8>,
    hashes: PayloadHashes,
}

impl NewStripe {
    /// A batch with one piece for each payload block. Also returns the header's checksum, which the next header refers to.
    pub fn of(header: &BatchHeader, payload: Vec<Bytes>) -> (Self, Crc32) {
        let (encoded, checksum) = header.encode();
        let mut new = Self { header: encoded, ..Self::default() };
        let contents = header.entries.iter().filter(|entry| entry.has_payload()).map(|entry| &entry.content);
        new.begin(
            header.layout(),
            (header.height as usize, header.header_blocks()),
            payload.into_iter().zip(contents),
        );
        (new, checksum)
    }

    /// As [`Stripe::begin`]. Each piece comes with what the entries of its blocks record.
    pub fn begin<'a>(
        &mut self,
        layout: StripeLayout,
        rows: (usize, usize),
        payload: impl Iterator<Item = (Bytes, &'a Content)>,
    ) {
        self.hashes.clear();
        let pieces = payload.map(|(piece, content)| {
            self.hashes.expect(piece.len() / BLOCK_SIZE, matches!(content, Content::Moved { .. }));
            piece
        });
        self.stripe.begin(layout, rows, pieces);
    }

    /// Makes a part ready to be written, on any thread. The head needs the body, and [`Self::header`].
    pub fn compute(&mut self, part: Part, authenticator: &Authenticator, buffers: &BufferPool) {
        if part != Part::Head {
            self.stripe
                .add_parity(buffers, &mut |index, block| authenticator.hash(index, block, &mut self.hashes));
        }
        if part != Part::Body {
            authenticator.sign(&mut self.header, &mut self.hashes);
            self.stripe.set_head(&self.header);
        }
    }

    /// The tags that were added to the checksums of the data entries.
    pub fn tags(&self) -> &[u32] {
        &self.hashes.tags
    }
}
