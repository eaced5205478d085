//! Reads a volume's ranges past those that are unreadable, which it leaves out and lists.
//!
//! A node ends a stream at the first error, which may lie well ahead of the last piece. So the range that is asked for is halved
//! after each error, down to one block, and doubled again after each success.

use std::ops::Range;

use super::pieces::{Pieces, is_unreadable};
use crate::client::Client;
use crate::error::CliError;
use gemel_rpc::management::{ReadVolumeRequest, VolumePiece};

/// The pieces of a whole volume.
pub struct Salvage {
    client: Client,
    /// Its range is what remains of the one that is being read.
    request: ReadVolumeRequest,
    asked_bytes: u64,
    size_bytes: u64,
    pieces: Pieces,
    /// If unreadable data is skipped: the caller's granularity. The node's is then one block.
    grain: Option<u64>,
    /// What was received beyond the last piece that was returned.
    rest: Option<VolumePiece>,
    /// The unreadable bytes so far.
    pub unreadable: Vec<Range<u64>>,
}

impl Salvage {
    /// Unless it `may_skip`, unreadable data is an error.
    pub fn new(client: &Client, mut request: ReadVolumeRequest, size_bytes: u64, may_skip: bool) -> Self {
        let grain = may_skip.then(|| std::mem::replace(&mut request.granularity, BLOCK_BYTES as u32).into());
        let (pieces, client) = (Pieces::new(client, request.clone()), client.clone());
        request.end = size_bytes;
        Self {
            client,
            request,
            asked_bytes: size_bytes,
            size_bytes,
            pieces,
            grain,
            rest: None,
            unreadable: Vec::new(),
        }
    }

    /// The next piece; none at the end.
    pub async fn next(&mut self) -> Result<Option<VolumePiece>, CliError> {
        let Some(grain) = self.grain else {
            return self.pieces.next_or_status(false).await.map_err(|status| match is_unreadable(&status) {
                true => CliError::Refused(format!("{}. {ADVICE}", CliError::from(status))),
                false => status.into(),
            });
        };
        let Some(first) = self.next_readable().await? else { return Ok(None) };
        let offset = first.offset / grain * grain;
        let end = (first.offset + first.length).next_multiple_of(grain).min(self.size_bytes);
        let mut whole = VolumePiece { offset, length: end - offset, mapped: true, ..VolumePiece::default() };
        if self.request.ranges_only {
            return Ok(Some(whole));
        }
        whole.data = vec![0; (end - offset) as usize];
        self.rest = Some(first);
        while let Some(mut piece) = self.next_readable().await? {
            let inside = end.saturating_sub(piece.offset).min(piece.length);
            let beyond = piece.data.split_off(inside as usize);
            whole.data[(piece.offset.min(end) - offset) as usize..][..inside as usize]
                .copy_from_slice(&piece.data);
            if !beyond.is_empty() {
                self.rest = Some(VolumePiece {
                    offset: piece.offset + inside,
                    length: piece.length - inside,
                    data: beyond,
                    ..piece
                });
                break;
            }
        }
        Ok(Some(whole))
    }

    async fn next_readable(&mut self) -> Result<Option<VolumePiece>, CliError> {
        if let Some(rest) = self.rest.take() {
            return Ok(Some(rest));
        }
        while self.request.from < self.size_bytes {
            let (from, end) = (self.request.from, self.request.end);
            match self.pieces.next_or_status(true).await {
                Ok(Some(piece)) => {
                    self.request.from = piece.offset + piece.length;
                    return Ok(Some(piece));
                }
                Ok(None) => self.ask(end, 2 * self.asked_bytes),
                Err(status) if !is_unreadable(&status) => return Err(status.into()),
                Err(_) if end - from > BLOCK_BYTES => {
                    self.ask(from, ((end - from) / 2).next_multiple_of(BLOCK_BYTES))
                }
                Err(_) => {
                    let end = self.end_of_damage(from / BLOCK_BYTES).await? * BLOCK_BYTES;
                    self.unreadable.push(from..end);
                    self.ask(end, BLOCK_BYTES);
                }
            }
        }
        Ok(None)
    }

    fn ask(&mut self, from: u64, length: u64) {
        (self.request.from, self.request.end, self.asked_bytes) =
            (from, self.size_bytes.min(from + length), length);
        self.pieces = Pieces::new(&self.client, self.request.clone());
    }

    /// The next readable block after an unreadable one. A lost part of the map may span billions of blocks, so the probes spread
    /// out. They may miss a readable stretch that is shorter than 1/64 of the damage before it.
    async fn end_of_damage(&self, first: u64) -> Result<u64, CliError> {
        let (mut bad, mut good, end) = (first, first + 1, self.size_bytes / BLOCK_BYTES);
        while good < end && !self.is_readable(good).await? {
            (bad, good) = (good, end.min(good + 1 + (good - first) / 64));
        }
        while good - bad > 1 {
            let middle = bad.midpoint(good);
            *(if self.is_readable(middle).await? { &mut good } else { &mut bad }) = middle;
        }
        Ok(good)
    }

    async fn is_readable(&self, block: u64) -> Result<bool, CliError> {
        let request = ReadVolumeRequest {
            from: block * BLOCK_BYTES,
            end: (block + 1) * BLOCK_BYTES,
            ..self.request.clone()
        };
        match Pieces::new(&self.client, request).next_or_status(true).await {
            Err(status) if !is_unreadable(&status) => Err(status.into()),
            read => Ok(read.is_ok()),
        }
    }
}

/// The same bytes as ascending ranges that do not touch.
pub fn merged(mut ranges: Vec<Range<u64>>) -> Vec<Range<u64>> {
    ranges.sort_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let touches = next.start <= last.end;
        last.end = if touches { last.end.max(next.end) } else { last.end };
        touches
    });
    ranges
}

const BLOCK_BYTES: u64 = 4096;
const ADVICE: &str = "To export the rest of a whole volume, add --skip-unreadable";
